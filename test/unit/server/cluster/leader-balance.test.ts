/** Leadership transfers that balance leaders across nodes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  type LeaderBalanceDeps,
  startLeaderBalance,
} from "../../../../src/server/cluster/leader-balance.ts";

const n1 = { storeId: 1, nodeId: "n1" };
const n2 = { storeId: 2, nodeId: "n2" };

/** n1 leads a shard whose preferred leader is n2, which has long been caught up. */
function balanceOf({ isEligible }: { readonly isEligible: boolean }) {
  const requested: number[] = [];
  const due: (() => void)[] = [];
  let nowMs = 0;
  const group = {
    selfId: 1,
    isChanging: () => false,
    status: () => ({
      membership: { voters: [1, 2], votersOutgoing: [] },
      progress: [{ id: 2, recentActive: true, state: "replicate", match: 9 }],
      commitIndex: 9,
    }),
    steadyMs: () => constants.balanceSteadyMs,
    transferLeadership: (id: number) => requested.push(id),
  };
  const deps = {
    cluster: {
      isConnected: () => true,
      isEligible: () => isEligible,
    },
    map: { table: { nodes: [n1, n2], shards: [{ leader: 1 }, { leader: 2 }] } },
    shards: [{ id: 1, shardCount: 2, leads: true, group }],
    clock: { monotonicMs: () => nowMs },
    timers: { after: (_ms: number, callback: () => void) => due.push(callback) },
    logger: { info: () => undefined },
  } as unknown as LeaderBalanceDeps;
  startLeaderBalance(deps);
  due.shift()?.();
  const early = [...requested];
  nowMs = constants.balanceSteadyMs;
  due.shift()?.();
  return { early, requested };
}

test("leadership moves to the preferred leader once it has been connected for a while", () => {
  assert.deepEqual(balanceOf({ isEligible: true }), { early: [], requested: [2] });
});

test("leadership does not move to an ineligible node", () => {
  assert.deepEqual(balanceOf({ isEligible: false }).requested, []);
});
