import assert from "node:assert/strict";
import { test } from "node:test";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import { startLeadershipTransfer } from "../../../../src/server/cluster/leadership-transfer.ts";

interface Voter {
  readonly id: number;
  readonly match: number;
  readonly isLearner?: boolean;
}

/** A shard with this node as leader, and the requests made to it. */
function shardOf(voters: readonly Voter[]) {
  const requested: number[] = [];
  const shard = {
    leads: true,
    group: {
      selfId: 1,
      status: () => ({
        transferee: 0,
        progress: [{ id: 1, match: 9 }, ...voters].map((of) => ({ isLearner: false, ...of })),
      }),
      transferLeadership: (id: number) => requested.push(id),
    },
  };
  return { shard, requested, slot: shard as unknown as Shard };
}

const stoppingId = 6;

function transferOf(
  slots: (Shard | null)[],
  connected: readonly number[],
  { ineligible = [] as readonly number[], eligibleOnly = false } = {},
) {
  const due: (() => void)[] = [];
  const timers = {
    after: (_ms: number, callback: () => void) => {
      due.push(callback);
      return { cancel: () => void due.splice(due.indexOf(callback), 1) };
    },
    soon: () => undefined,
  };
  const cluster = {
    isConnected: (id: number) => connected.includes(id),
    isStopping: (id: number) => id === stoppingId,
    isEligible: (id: number) => connected.includes(id) && !ineligible.includes(id),
  };
  const transfer = startLeadershipTransfer({
    shards: slots,
    cluster,
    timers,
    eligibleOnly,
  } as never);
  return { transfer, look: () => due.shift()?.(), due };
}

test("the most up-to-date voter becomes leader, never a learner, or an unreachable or stopping node", () => {
  const { shard, requested, slot } = shardOf([
    { id: 2, match: 5 },
    { id: 3, match: 8 },
    { id: 4, match: 9, isLearner: true },
    { id: 5, match: 9 },
    { id: stoppingId, match: 9 },
  ]);
  const { transfer } = transferOf([null, slot], [2, 3, 4, stoppingId]);
  assert.deepEqual(requested, [3]);
  assert.equal(transfer.isInProgress, true);
  shard.leads = false;
  assert.equal(transfer.isInProgress, false);
});

test("an eligible voter is preferred to a more up-to-date one", () => {
  const voters = [
    { id: 2, match: 9 },
    { id: 3, match: 5 },
  ];
  const one = shardOf(voters);
  transferOf([one.slot], [2, 3], { ineligible: [2] });
  assert.deepEqual(one.requested, [3]);
  const stopping = shardOf(voters);
  transferOf([stopping.slot], [2, 3], { ineligible: [2, 3] });
  assert.deepEqual(stopping.requested, [2]);
  const ineligible = shardOf(voters);
  const { transfer } = transferOf([ineligible.slot], [2, 3], {
    ineligible: [2, 3],
    eligibleOnly: true,
  });
  assert.deepEqual(ineligible.requested, []);
  assert.equal(transfer.isInProgress, false);
});

test("a node without a possible successor does not wait", () => {
  const { requested, slot } = shardOf([]);
  assert.equal(transferOf([slot], []).transfer.isInProgress, false);
  assert.deepEqual(requested, []);
});

test("a shard that this node wins again is transferred again until stop is called", () => {
  const first = shardOf([{ id: 2, match: 9 }]);
  const slots: (Shard | null)[] = [first.slot];
  const { transfer, look, due } = transferOf(slots, [2]);
  first.shard.leads = false;
  look();
  assert.deepEqual(first.requested, [2]);
  const second = shardOf([{ id: 2, match: 9 }]);
  slots[0] = second.slot;
  look();
  assert.deepEqual(second.requested, [2]);
  transfer.stop();
  assert.deepEqual(due, []);
});
