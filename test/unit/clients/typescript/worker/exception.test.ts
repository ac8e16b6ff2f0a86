import assert from "node:assert/strict";
import { test } from "node:test";
import { FailTask, PostponeTask } from "../../../../../src/clients/typescript/index.ts";
import { exceptionOf } from "../../../../../src/clients/typescript/worker/exception.ts";
import {
  effects,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
} from "../worker-harness.ts";

function renderGreeting(): never {
  throw new TypeError("no name", { cause: new RangeError("no profile") });
}

test("a failed attempt is sent with the class, the stack and the causes of its error", async () => {
  await start(renderGreeting);
  server.addTask("mail", "1");
  await server.until(() => server.settlesOf("nack").length === 1);
  const { type, message, stack, causes } = server.settlesOf("nack")[0].exception;
  assert.deepEqual([type, message, causes[0].type], ["TypeError", "no name", "RangeError"]);
  assert.match(stack, /renderGreeting/u);
});

test("a permanent failure has an exception, and a postponement has none", async () => {
  await start((task) => {
    if (task.json() === 1) throw new PostponeTask("later", { delaySeconds: 1 });
    throw new FailTask("no account", { cause: new Error("404") });
  });
  server.addTask("mail", "1");
  server.addTask("mail", "2");
  await server.until(() => results().length + server.settlesOf("nack").length === 2);
  const { type, causes } = results()[0].exception;
  assert.deepEqual([type, causes[0].message], ["FailTask", "404"]);
  assert.equal(server.settlesOf("nack")[0].exception, null);
});

test("a time limit is reported as a TimeoutError", async () => {
  const work = manualHandler();
  await start(work.handler, { timeLimitSeconds: 1, manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(3_000);
  await server.until(() => server.settlesOf("nack").length === 1);
  const { type, message } = server.settlesOf("nack")[0].exception;
  assert.deepEqual([type, message], ["TimeoutError", "exceeded its time limit of 1 s"]);
});

test("any thrown value has a type and a message", () => {
  class PaymentError extends Error {}
  const hostile = new Proxy({}, { get: renderGreeting });
  const thrown = [new PaymentError("a"), new DOMException("b", "AbortError"), "c", null, { d: 1 }];
  assert.deepEqual(
    [...thrown, hostile].map(exceptionOf).map(({ type, message }) => `${type}: ${message}`),
    [
      "PaymentError: a",
      "AbortError: b",
      "string: c",
      "null: null",
      "Object: { d: 1 }",
      "undefined: an error whose message cannot be read",
    ],
  );
});

test("the members of an AggregateError are causes, and cycles and long chains end", () => {
  const messages = (error: unknown) => exceptionOf(error).causes?.map(({ message }) => message);
  const inner = new Error("a");
  const all = new AggregateError([inner, new Error("b", { cause: "c" })], "all");
  inner.cause = all;
  assert.deepEqual(messages(all), ["a", "b", "c"]);
  const endless = (): object => ({
    get cause() {
      return endless();
    },
  });
  assert.equal(messages(endless())?.length, 5);
});
