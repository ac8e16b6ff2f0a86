import assert from "node:assert/strict";
import { test } from "node:test";
import { ThrottledLog } from "../../../../src/common/api/throttled-log.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { createLogger } from "../../../../src/common/platform/logger.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

test("rejections are logged individually up to a limit per second, then only counted", () => {
  const effects = new ManualEffects();
  const lines: string[] = [];
  const logger = createLogger({ level: "info", format: "json", write: (line) => lines.push(line) });
  const log = new ThrottledLog(
    { logger, clock: effects.clock, timers: effects.timers },
    "more requests were rejected",
  );
  for (let i = 0; i < 1000; i++)
    log.write("request rejected", { requestId: `r${i}`, code: "timeout" });
  assert.equal(lines.length, constants.logLinesPerSecond);
  assert.match(lines[0] ?? "", /"requestId":"r0","code":"timeout","text":"request rejected"/);
  effects.advance(1_000);
  assert.equal(lines.length, constants.logLinesPerSecond + 1);
  assert.match(
    lines.at(-1) ?? "",
    new RegExp(
      `"count":${1000 - constants.logLinesPerSecond},"codes":"timeout \\d+","text":"more requests`,
    ),
  );
  log.write("request rejected", { requestId: "later" });
  assert.match(lines.at(-1) ?? "", /later/);
  effects.advance(10_000);
  assert.equal(effects.pending, 0);
});

test("client input cannot forge a log line or inject terminal escapes", () => {
  const effects = new ManualEffects();
  const lines: string[] = [];
  const logger = createLogger({ level: "info", format: "text", write: (line) => lines.push(line) });
  const log = new ThrottledLog(
    { logger, clock: effects.clock, timers: effects.timers },
    "more requests were rejected",
  );
  log.write("request rejected", { route: "/v1/x\r\n2026 INFO forged\x1b[2J\u2028\u202e" });
  assert.equal(lines.length, 1);
  assert.doesNotMatch(lines[0]?.trimEnd() ?? "", /[\p{Cc}\u2028\u202e]/u);
});

test("a flood of one kind of rejection hides no other kind", () => {
  const effects = new ManualEffects();
  const lines: string[] = [];
  const logger = createLogger({ level: "info", format: "json", write: (line) => lines.push(line) });
  const log = new ThrottledLog(
    { logger, clock: effects.clock, timers: effects.timers },
    "more requests were rejected",
  );
  for (let i = 0; i < 1000; i++) log.write("request rejected", { code: "not_found" });
  for (let i = 0; i < 3; i++) log.write("request rejected", { code: "unauthenticated" });
  assert.equal(lines.filter((line) => line.includes("unauthenticated")).length, 1);
  effects.advance(1_000);
  assert.match(lines.at(-1) ?? "", /"codes":"not_found 950, unauthenticated 2"/);
});
