/** Blocks that keyed tasks join, and from which tasks are removed one by one. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { taskState } from "../../../../src/engine/queue/state/block.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { putCheckpoint } from "../../../../src/engine/shard/checkpoint.ts";
import { setRank } from "../../../../src/server/features/transactions/section-module.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf } from "./ops.ts";

const queue = "q";
const [first, second] = [blockKeyOf(1, true), blockKeyOf(2, true)];

function create(driver: Driver, key: string) {
  const tasks = [{ payload: "payload", max: 3, delayMs: 0, runAtMs: 0 }];
  return driver.run({ kind: "create", tenant, queue, priority: 0, key, tasks });
}

/** Returns a shard with a saved block, whose first task was then purged. */
async function withPurgedTask(): Promise<Driver> {
  const driver = new Driver();
  await driver.setQueue(queue, { doneRetentionSeconds: 10 });
  await create(driver, first);
  await create(driver, second);
  driver.engine.checkpoint();
  const ids = [{ key: first, offset: 0 }];
  await driver.run({ kind: "purge", tenant, queue, ids, states: 1 << taskState.ready });
  return driver;
}

test("one expire removes a block's last task and passes the time of its erasure", async () => {
  const driver = await withPurgedTask();
  await driver.settle((await driver.claim(queue))[0], "complete");
  await driver.advance(2 * constants.eraseMs);
  equal(driver.stateOf(second), "removed");
});

test("a checkpoint deletes erased records before it writes them, so that the compactor finds them", async () => {
  const driver = await withPurgedTask();
  await driver.advance(2 * constants.eraseMs);
  const { kv, state, index } = driver.engine;
  const batch = kv.batch();
  const changes: string[] = [];
  const record = (name: string) => (key: Uint8Array) => {
    if (key[0] === prefixes.payload.charCodeAt(0)) changes.push(name);
  };
  Object.assign(batch, { del: record("del"), put: record("put") });
  putCheckpoint(state, batch, { index, term: 1 }, 2, new ByteWriter(256));
  deepEqual(changes, ["del", "put"]);
});

test("a ranked task of an open block is delivered again after a release", async () => {
  const driver = new Driver();
  await driver.setQueue(queue, { singleShard: true });
  await create(driver, first);
  const task = driver.engine.find({ key: first, offset: 0 });
  ok(task);
  setRank(driver.engine.state, task.block, task.offset, 1, false);
  for (let i = 0; i < 3; i++) await driver.settle((await driver.claim(queue))[0], "release");
  equal((await driver.claim(queue)).length, 1);
});
