import assert from "node:assert/strict";
import { test } from "node:test";
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import { releaseTasks } from "../../../../../src/server/edge/grpc/releases.ts";
import type { SettleBatch, SettleResults } from "../../../../../src/server/router/router.ts";

/** Returns the tokens of each attempt. @param codeOf - the result of a token in an attempt */
function attemptsOf(tokens: number[], codeOf: (token: number, attempt: number) => number) {
  const attempts: number[][] = [];
  const due: (() => void)[] = [];
  const newBatch = () => {
    const sent: number[] = [];
    const batch: Partial<SettleBatch> = {
      release: (_ids, _at, token) => void sent.push(token),
      send(done) {
        const attempt = attempts.push(sent);
        done({ codes: Uint8Array.from(sent, (token) => codeOf(token, attempt)) } as SettleResults);
      },
    };
    return batch as SettleBatch;
  };
  const after = (_ms: number, callback: () => void) => {
    due.push(callback);
    return { cancel: () => undefined };
  };
  const tasks = tokens.map((token) => ({ ids: new Uint8Array(16), at: 0, token }));
  releaseTasks({ timers: { after, soon: queueMicrotask }, newBatch }, tasks);
  for (const callback of due) callback();
  return attempts;
}

test("a release that fails during an election is repeated, unless the lease has ended", () => {
  const first = [0, errorCodes.no_leader.number, errorCodes.lease_lost.number];
  const attempts = attemptsOf([0, 1, 2], (token, attempt) => (attempt < 3 && first[token]) || 0);
  assert.deepEqual(attempts, [[0, 1, 2], [1], [1]]);
});

test("a release is given up when the lease has expired anyway", () => {
  assert.equal(attemptsOf([1], () => errorCodes.no_leader.number).length, 61);
});
