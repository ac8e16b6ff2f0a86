import assert from "node:assert/strict";
import { test } from "node:test";
import { format } from "node:util";
import { createClient } from "../../../../../src/clients/typescript/index.ts";
import { withChild } from "../../../../../src/clients/typescript/logger.ts";

test("a logger without child, such as console, receives the bound fields with each line", () => {
  const lines: unknown[][] = [];
  const write = (...line: unknown[]) => void lines.push(line);
  const logger = withChild({ debug: write, info: write, warn: write, error: write });
  const bound = logger.child({ queue: "mail" }).child({ attempt: 2 });
  bound.warn({ to: "ada" }, "slow");
  Reflect.apply(bound.info, bound, ["only a message"]);
  assert.deepEqual(lines, [
    [{ queue: "mail", attempt: 2, to: "ada" }, "slow"],
    [{ queue: "mail", attempt: 2 }, "only a message"],
  ]);
});

test("a logger that lacks a level is rejected", () => {
  const logger = { info: console.info, child: () => logger };
  assert.throws(() => Reflect.apply(createClient, null, [{ logger }]), /logger: must have/);
});

test("the console gets no empty fields", (t) => {
  const { mock } = t.mock.method(console, "warn", () => undefined);
  const logger = withChild(console);
  logger.warn({}, "lost");
  logger.child({ queue: "mail" }).warn({}, "slow");
  assert.deepEqual(
    mock.calls.map((call) => format(...call.arguments)),
    ["lost", "{ queue: 'mail' } slow"],
  );
});
