/** What the ledger of a limit knows after a change of its settings. */
import { deepEqual } from "node:assert/strict";
import { test } from "node:test";
import type { LimitRule } from "../../../../src/common/base/limit-rules.ts";
import { carryOver } from "../../../../src/server/features/limits/allocation/carry-over.ts";
import { Ledger } from "../../../../src/server/features/limits/allocation/state.ts";

const none = { tasks: 0, permits: 0 };

/** Shard 0 has 2 tasks and 5 rate permits, and shard 1 has never reported. */
function reservedAfter(before: LimitRule, after: LimitRule, hasQueues = true) {
  const ledger = new Ledger([
    [0, { version: 1, target: none, reserved: { tasks: 2, permits: 5 } }],
  ]);
  const allocation = { id: 9, version: 9, shards: 2, ...none };
  const { entries } = carryOver({ before, after, ledger, hasQueues }, allocation);
  return [0, 1].map((shard) => entries.get(shard)?.reserved);
}

test("a shard keeps its bound, for as many old windows as a new one spans", () => {
  const before = { concurrency: 4, rate: 10 };
  deepEqual(reservedAfter(before, { concurrency: 8 }), [{ tasks: 2, permits: 0 }, undefined]);
  deepEqual(reservedAfter(before, { rate: 90, periodSeconds: 2.5 })[0], { tasks: 0, permits: 15 });
  deepEqual(reservedAfter(before, { rate: 9, periodSeconds: 0.5 })[0], { tasks: 0, permits: 5 });
});

test("what was unlimited has no bound, unless the limit has no queues", () => {
  deepEqual(reservedAfter({ rate: 10 }, { rate: 10, concurrency: 4 }), [undefined, undefined]);
  deepEqual(reservedAfter({}, { concurrency: 4 }, false), [none, none]);
});
