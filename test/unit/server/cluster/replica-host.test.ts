import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as microtasksDone } from "node:timers/promises";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { ClusterMap } from "../../../../src/server/cluster/placement/cluster-map.ts";
import {
  ReplicaHost,
  type ReplicaHostDeps,
} from "../../../../src/server/cluster/placement/replica-host.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";

const [self, other] = [toStoreId(1), toStoreId(2)];
const ignore = () => undefined;

/** Starts a host whose only replica has moved to another node while a backup reads it. */
async function startDropping() {
  const effects = new ManualEffects();
  const membership = { voters: [other], votersOutgoing: [], learners: [], learnersNext: [] };
  const shard = { group: { status: () => ({ membership }) } };
  const replica = {
    id: 0,
    shard,
    hasOpenCopy: true,
    start: ignore,
    abandon: ignore,
    close: ignore,
  };
  const removed: number[] = [];
  const host = new ReplicaHost({
    timers: effects.timers,
    logger: { info: ignore },
    storeId: self,
    shards: [null],
    directories: {
      find: () => (removed.length === 0 ? { shard: 0 } : null),
      tombstoneOf: () => null,
      remove: (number: number) => removed.push(number),
    },
    open: async () => replica,
    listener: () => ({}),
    fatal: assert.fail,
  } as unknown as ReplicaHostDeps);
  await host.open(() => null);
  const shards = [{ voters: [other], learners: [], leaving: [] }];
  const table = { version: 2, nodes: [{ storeId: self }], shards };
  host.follow({ table, onChange: ignore } as unknown as ClusterMap);
  const wait = async (ms: number) => {
    for (let left = ms; left > 0; left -= constants.dropDelayMs) {
      await microtasksDone();
      effects.advance(constants.dropDelayMs);
    }
    await microtasksDone();
  };
  return { replica, removed, wait };
}

test("a dropped replica stays on disk until the backup that reads it has ended", async () => {
  const { replica, removed, wait } = await startDropping();
  await wait(60_000);
  assert.deepEqual(removed, []);
  replica.hasOpenCopy = false;
  await wait(constants.dropDelayMs);
  assert.deepEqual(removed, [0]);
});

test("a stalled backup does not keep a dropped replica for ever", async () => {
  const { removed, wait } = await startDropping();
  await wait(constants.dropBackupWaitMs);
  assert.deepEqual(removed, [0]);
});
