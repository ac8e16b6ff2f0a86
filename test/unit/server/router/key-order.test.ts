/** The shard and the order in which the router stores the tasks of a key, with four shards. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { formatTaskId, shardOfTask, writeTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import {
  keepsKeyOrder,
  type QueueSettings,
} from "../../../../src/common/base/task/queue-settings.ts";
import { existingTasksQuery } from "../../../../src/engine/shard/queries/core-queries.ts";
import { positionedTasksQuery } from "../../../../src/server/features/ordering/queries.ts";
import { keyedTaskId } from "../../../../src/server/router/keyed-ids.ts";
import type { CreateResults, TaskToCreate } from "../../../../src/server/router/router.ts";
import { openShards, plain, type Shards } from "./shards.ts";

const tenant = "acme";
const count = 4;
const home = homeShardOfKey("a", count);
const otherKey = ["b", "c", "d"].find((key) => homeShardOfKey(key, count) !== home) as string;
const awayFromHome = ["1", "2", "3", "4"].filter(
  (key) => shardOfTask(keyedTaskId(tenant, key), 0, count) !== home,
);
const [reusedKey = ""] = awayFromHome;

let shards: Shards;

const task = (queue: string, key: string, more: Partial<TaskToCreate> = {}) => {
  return { queue, metadata: encodeMetadata({ fairnessKey: key }), ...more };
};

before(async () => {
  shards = await openShards(count);
});

after(() => shards.close());

async function drain(queue: string): Promise<string[]> {
  const ids: string[] = [];
  for (;;) {
    const [grant, ...others] = await shards.claim(tenant, queue, 10);
    if (!grant) return ids;
    deepEqual([grant.count, others.length], [1, 0]);
    ids.push(formatTaskId(grant.ids));
    await shards.router.cancel(tenant, grant.ids.subarray(0, 16));
    await shards
      .settle(tenant, (batch) => batch.abandon(grant.ids, 0, grant.leaseToken))
      .catch(() => undefined);
  }
}

const variants: readonly Partial<TaskToCreate>[] = [
  {},
  { priority: 5 },
  {},
  { idempotencyKey: "" },
  {},
  { metadata: encodeMetadata({ fairnessKey: "a", cost: 2 }) },
  { idempotencyKey: "" },
  {},
];

function mixedTasks(queue: string) {
  return variants.map((more, i) =>
    task(queue, "a", more.idempotencyKey === "" ? { idempotencyKey: `${queue} ${i}` } : more),
  );
}

test("the tasks of a batch keep their order, whatever their options", async () => {
  await shards.admin.setQueue(tenant, "batch", { ordered: true });
  const ids = await shards.create(tenant, mixedTasks("batch"));
  deepEqual(
    await drain("batch"),
    ids.map((id) => formatTaskId(id)),
  );
});

test("pipelined creates keep their order, whatever their options", async () => {
  await shards.admin.setQueue(tenant, "pipe", { ordered: true });
  const ids = await Promise.all(mixedTasks("pipe").map((one) => shards.create(tenant, [one])));
  deepEqual(
    await drain("pipe"),
    ids.flat().map((id) => formatTaskId(id)),
  );
});

test("an idempotency key leads to the key's home shard, where a repeat with another key finds it", async () => {
  const request = { idempotencyKey: reusedKey };
  const [id] = await shards.create(tenant, [task("plain", "a", request)]);
  ok(id);
  equal(shardOfTask(id, 0, count), home);
  deepEqual(await shards.create(tenant, [task("plain", "a", request)]), [id]);
  deepEqual(await shards.create(tenant, [task("plain", otherKey, request)]), [id]);
  deepEqual(await shards.create(tenant, [{ queue: "plain", ...request }]), [id]);
  const twice = ["a", otherKey].map((key) => task("plain", key, { idempotencyKey: "twice" }));
  const [first, second] = await shards.create(tenant, twice);
  deepEqual(second, first);
});

test("a run id of another shard is rejected by an ordered queue", async () => {
  await shards.admin.setQueue(tenant, "runs", { ordered: true });
  const runId = Buffer.alloc(16);
  writeTaskId(
    Buffer.from("0000000000017000800000000000", "hex"),
    0,
    (home + 1) % count,
    count,
    runId,
  );
  const batch = shards.router.createBatch(tenant);
  const options = { priority: 0, maxAttempts: 1, delayMs: 0, runAtMs: 0, idempotencyKey: null };
  batch.add({ ...options, ...task("runs", "a") }, Buffer.from("1"), 0, 1);
  const results = await new Promise<CreateResults>((done) => batch.send(runId, done));
  ok(results.error(0)?.message.includes(`must hash to shard ${home}`));
});

function runIdIn(shard: number, number: number): Buffer {
  const id = Buffer.alloc(16);
  writeTaskId(
    Buffer.from([0, 0, 0, 0, 0, 2, 0x70, 0, 0x80, 0, 0, 0, 0, number]),
    0,
    shard,
    count,
    id,
  );
  return id;
}

function sendRuns(tasks: readonly Partial<TaskToCreate>[], runId: Buffer | null = null) {
  const batch = shards.router.createBatch(tenant);
  for (const one of tasks) batch.add({ ...plain, ...one }, Buffer.from("1"), 0, 1);
  return new Promise<CreateResults>((done) => batch.send(runId, done));
}

test("the runs of a batch are created like separate batches, and can be repeated as such", async () => {
  const [a, b] = [runIdIn(home, 1), runIdIn(homeShardOfKey(otherKey, count), 2)];
  const first = task("many", "a");
  const second = task("many", otherKey, { priority: 3 });
  const runs = [a, a].map((runId) => ({ ...first, runId }));
  const { ids, codes } = await sendRuns([...runs, { ...second, runId: b }]);
  deepEqual([[...codes], ids.subarray(0, 16), ids.subarray(32)], [[0, 0, 0], a, b]);
  const again = await sendRuns([first, first], a);
  deepEqual([again.ids, [...again.duplicates]], [ids.subarray(0, 32), [1, 1]]);
  deepEqual([...(await sendRuns([{ ...second, runId: b }])).duplicates], [1]);
});

test("a task that does not fit into its run is rejected, and so is only the run with a bad id", async () => {
  await shards.admin.setQueue(tenant, "strict", { ordered: true });
  const runId = runIdIn(home, 3);
  const results = await sendRuns([
    task("strict", "a", { runId }),
    task("other", "a", { runId }),
    task("strict", "a", { runId, priority: 1 }),
    task("strict", "a", { runId, idempotencyKey: "in a run" }),
    task("strict", "a", { runId: runIdIn((home + 1) % count, 4) }),
    task("strict", "a", { runId: Buffer.alloc(16) }),
    task("strict", "a", { runId: runIdIn(home, 5) }),
  ]);
  deepEqual(
    [...results.codes].map((_, i) => results.error(i)?.message.split(":")[0]),
    [undefined, "starts_run", "starts_run", "starts_run", "run_id", "run_id", undefined],
  );
  const both = await sendRuns([{ runId: runIdIn(home, 6) }], runIdIn(home, 7));
  equal(both.error(0)?.code, "invalid_argument");
});

const sameHome = [..."bcdefghijk"].find((key) => homeShardOfKey(key, count) === home) as string;

test("a run with several keys is one block, and can be repeated alone", async () => {
  const runId = runIdIn(home, 8);
  const tasks = ["a", otherKey, "", "a", sameHome].map((key) => task("mixed", key));
  const { ids, codes } = await sendRuns(tasks.map((one) => ({ ...one, runId })));
  deepEqual(
    [[...codes], codes.map((_, i) => ids[16 * i + 14] as number).join()],
    [[0, 0, 0, 0, 0], "0,1,2,3,4"],
  );
  const again = await sendRuns(tasks, runId);
  deepEqual([again.ids, [...again.duplicates]], [ids, [1, 1, 1, 1, 1]]);
});

test("an ordered queue rejects a run unless all its keys have their home in its shard", async () => {
  await shards.admin.setQueue(tenant, "homes", { ordered: true });
  const send = (keys: string[], number: number) =>
    sendRuns(
      keys.map((key) => task("homes", key)),
      runIdIn(home, number),
    );
  deepEqual([...(await send(["a", sameHome], 9)).codes], [0, 0]);
  const refused = await send(["a", otherKey], 10);
  deepEqual(
    [refused.error(0)?.code, refused.error(1)?.code],
    ["invalid_argument", "invalid_argument"],
  );
});

test("tasks without ids go to the homes of their keys, where they share a block", async () => {
  const keys = ["a", otherKey, sameHome, "a"];
  const ids = await shards.create(
    tenant,
    keys.map((key) => task("drafts", key)),
  );
  deepEqual(
    ids.map((id) => shardOfTask(id, 0, count)),
    keys.map((key) => homeShardOfKey(key, count)),
  );
  equal(new Set(ids.map((id) => id.toString("hex", 0, 14))).size, 2);
});

test("a task joins no block that precedes an earlier task of its key", async () => {
  for (const hasIds of [false, true]) {
    const queue = `overtaking-${hasIds}`;
    await shards.admin.setQueue(tenant, queue, { ordered: true });
    const tasks = [task(queue, sameHome), task(queue, "a", { priority: 5 }), task(queue, "a")];
    const [other, ...ids] = await shards.create(
      tenant,
      tasks.map((one, i) => ({ ...one, idempotencyKey: hasIds ? `${queue} ${i}` : null })),
    );
    await shards.router.cancel(tenant, other as Buffer);
    deepEqual(
      await drain(queue),
      ids.map((id) => formatTaskId(id)),
    );
  }
});

test("a repeat with another fairness key does not refuse the tasks after it", async () => {
  await shards.admin.setQueue(tenant, "repeats", { ordered: true });
  const results = await sendRuns([
    task("repeats", "a", { idempotencyKey: "repeated" }),
    task("repeats", otherKey, { idempotencyKey: "repeated" }),
    task("repeats", "a", { idempotencyKey: "after the repeat" }),
  ]);
  deepEqual([...results.codes], [0, 0, 0]);
});

test("the tasks with positions are listed once, by key, although keys share a block", async () => {
  await shards.admin.setQueue(tenant, "listed", { ordered: true });
  const create = (keys: string[]) =>
    shards.create(
      tenant,
      keys.map((key) => task("listed", key)),
    );
  const [a1, b1] = [await create(["a"]), await create([sameHome])];
  const ids = [...a1, ...b1, ...(await create(["a", sameHome]))];
  const shard = shards.shards[home];
  const queue = shard?.state.findQueue(tenant, "listed");
  ok(shard && queue);
  const { refs } = await shard.reads.query(positionedTasksQuery, { queueId: queue.id, after: "" });
  deepEqual(
    refs.map(({ id }) => ids.findIndex((one) => one.toString("latin1") === id)),
    [0, 2, 1, 3],
  );
});

test("only the keys of its own tasks give a block an arrival", async (t) => {
  const node = await openShards(1);
  t.after(() => node.close());
  await node.admin.setQueue(tenant, "q", { ordered: true });
  const keys = [...new Array<string>(constants.keyedBlockTasks).fill(""), "a"];
  await node.create(
    tenant,
    keys.map((key, i) => task("q", key, { idempotencyKey: `${i}` })),
  );
  const blocks = [...(node.shards[0]?.state.blocks.values() ?? [])];
  deepEqual(
    blocks.map(({ arrival }) => arrival > 0),
    [false, true],
  );
});

test("a queue must keep the order of keys if its copies or dead letters reach an ordered one", () => {
  const all: Record<string, QueueSettings> = {
    ordered: { ordered: true },
    dies: { deadLetterQueue: "ordered" },
    copies: { copyTo: ["plain", "dies=tag"] },
    copiesTwice: { copyTo: ["copies"] },
    plain: {},
  };
  const found = Object.keys(all).filter((queue) => keepsKeyOrder(queue, (name) => all[name]));
  deepEqual(found, ["ordered", "dies", "copies"]);
});

test("a task that was purged while it ran does not decide the id of the next one", async () => {
  const keys = Array.from({ length: 20 }, (_, i) => `purged ${i}`);
  const idempotencyKey = keys.find(
    (key) => shardOfTask(keyedTaskId(tenant, key), 0, count) !== home,
  );
  ok(idempotencyKey);
  const [purged] = await shards.create(tenant, [task("purged", "a", { idempotencyKey })]);
  ok(purged);
  await shards.claim(tenant, "purged", 1);
  const { signal } = new AbortController();
  const choice = { ids: null, states: ["leased"] as const, limit: 1, signal };
  equal(await shards.admin.purge(tenant, "purged", choice), 1);
  const ids = [purged.toString("hex")];
  deepEqual(await shards.router.routes.reads(home).query(existingTasksQuery, { tenant, ids }), [
    false,
  ]);
  // A node without a replica of the old task's shard would choose this id too.
  deepEqual(await shards.create(tenant, [{ queue: "purged", idempotencyKey }]), [
    keyedTaskId(tenant, idempotencyKey),
  ]);
});
