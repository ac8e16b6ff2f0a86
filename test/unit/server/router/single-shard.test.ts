/** Where the router stores the tasks of a single-shard queue, and when a queue may become one. */

import { deepEqual, equal, rejects } from "node:assert/strict";
import { after, before, test } from "node:test";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { homeShardOfQueue } from "../../../../src/common/base/task/home-shard.ts";
import { formatTaskId, shardOfTask, writeTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { uniqueRuleOf } from "../../../../src/common/base/task/unique.ts";
import type { CreateResults } from "../../../../src/server/router/router.ts";
import { openShards, plain, type Shards } from "./shards.ts";

const tenant = "acme";
const count = 4;
const all = Array.from({ length: count }, (_, shard) => shard);
const singleShard = true;
let shards: Shards;

before(async () => {
  shards = await openShards(count);
});

after(() => shards.close());

const shardsOf = (ids: readonly Buffer[]) => [
  ...new Set(ids.map((id) => shardOfTask(id, 0, count))),
];

test("tasks with any kind of key land in the queue's home shard", async () => {
  const queue = "keys";
  await shards.admin.setQueue(tenant, queue, { singleShard });
  const ids: Buffer[] = [];
  for (const key of "abcdef") {
    const metadata = encodeMetadata({ fairnessKey: key });
    const keyed = [
      { queue, idempotencyKey: key },
      { queue, metadata, idempotencyKey: `${key}2` },
      { queue, unique: uniqueRuleOf({ uniqueKey: key }) },
    ];
    const created = await shards.create(tenant, [...keyed, { queue }, { queue, metadata }]);
    deepEqual(await shards.create(tenant, keyed), created.slice(0, 3));
    ids.push(...created);
  }
  deepEqual(shardsOf(ids), [homeShardOfQueue(tenant, queue, count)]);
});

test("a run moves to the home shard, and is still safe to repeat", async () => {
  const queue = "runs";
  await shards.admin.setQueue(tenant, queue, { singleShard, ordered: true });
  const send = (runId: Buffer) => {
    const batch = shards.router.createBatch(tenant, "ifLeading");
    const metadata = encodeMetadata({ fairnessKey: "a" });
    batch.add({ ...plain, queue, metadata }, Buffer.from("1"), 0, 1);
    return new Promise<CreateResults>((resolve) => batch.send(runId, resolve));
  };
  for (const shard of all) {
    const runId = Buffer.alloc(16);
    writeTaskId(Buffer.from(`01890a5dac96774b80000000000${shard}`, "hex"), 0, shard, count, runId);
    const [first, again] = [await send(runId), await send(runId)];
    deepEqual([first.codes[0], first.duplicates[0], again.duplicates[0]], [0, 0, 1]);
    deepEqual(shardsOf([first.ids, again.ids]), [homeShardOfQueue(tenant, queue, count)]);
  }
});

test("the keys of an ordered queue keep their order, and can be retried, in any shard", async () => {
  const queue = "ordered";
  await shards.admin.setQueue(tenant, queue, { singleShard, ordered: true });
  const tasks = [..."abcdefabcdef"].map((fairnessKey) => ({
    queue,
    metadata: encodeMetadata({ fairnessKey }),
  }));
  const ids = await shards.create(tenant, tasks);
  const claimed = (await shards.claim(tenant, queue, 12)).map((grant) => formatTaskId(grant.ids));
  deepEqual(
    claimed.sort(),
    ids
      .slice(0, 6)
      .map((id) => formatTaskId(id))
      .sort(),
  );
  for (const id of ids) await shards.router.cancel(tenant, id);
  const selection = {
    ids,
    states: ["canceled"],
    limit: 12,
    signal: new AbortController().signal,
  } as const;
  equal((await shards.admin.retry(tenant, queue, selection)).count, 12);
});

test("the setting changes only while the queue has no tasks, and only explicitly", async () => {
  const set = (settings: object) => shards.admin.setQueue(tenant, "switch", settings);
  const refusal = { code: "invalid_argument", field: "singleShard" };
  await set({ singleShard });
  await rejects(set({ maxAttempts: 2 }), refusal);
  await set({ singleShard: false });
  const [id] = await shards.create(tenant, [{ queue: "switch" }]);
  await shards.router.cancel(tenant, id as Buffer);
  await rejects(set({ singleShard }), refusal);
  await rejects(shards.admin.setQueue(tenant, "keys", { singleShard: false }), refusal);
});

test("a single-shard queue receives no copies or dead letters", async () => {
  const set = (queue: string, settings: object) => shards.admin.setQueue(tenant, queue, settings);
  await set("target", { singleShard });
  await rejects(set("source", { copyTo: ["target=red"] }), { field: "copyTo" });
  await rejects(set("source", { deadLetterQueue: "target" }), { field: "deadLetterQueue" });
  await set("source", { deadLetterQueue: "later" });
  await rejects(set("later", { singleShard }), { field: "singleShard" });
});

test("a name requires the home shard as the setting does, also before the queue has settings", async () => {
  const queue = "single:named";
  const set = (name: string, settings: object) => shards.admin.setQueue(tenant, name, settings);
  const tasks = [..."abcdef"].flatMap((key) => [
    { queue },
    { queue, idempotencyKey: `named-${key}` },
    { queue, metadata: encodeMetadata({ fairnessKey: key }) },
    { queue, unique: uniqueRuleOf({ uniqueKey: key }) },
  ]);
  deepEqual(shardsOf(await shards.create(tenant, tasks)), [homeShardOfQueue(tenant, queue, count)]);
  await rejects(set(queue, { singleShard }), { message: /has no tasks.* it has 24/ });
  await rejects(set("origin", { copyTo: [queue] }), { field: "copyTo" });
  await rejects(set("origin", { deadLetterQueue: queue }), { field: "deadLetterQueue" });
  await set("sequence", { ordered: true });
  await rejects(set(queue, { deadLetterQueue: "sequence" }), { code: "invalid_argument" });
});

test("a single-shard queue does not feed an ordered queue, whichever setting comes last", async () => {
  const set = (queue: string, settings: object) => shards.admin.setQueue(tenant, queue, settings);
  await set("line", { ordered: true });
  await rejects(set("feed", { singleShard, copyTo: ["line"] }), { field: "singleShard" });
  await set("feed", { singleShard, ordered: true, copyTo: ["between"] });
  await rejects(set("between", { ordered: true }), { field: "ordered" });
  await rejects(set("between", { deadLetterQueue: "line" }), { field: "deadLetterQueue" });
});

test("only a tenant with maxFailed reads a task before it cancels it", async () => {
  const removesCanceled = () => shards.router.routes.any()?.tenant("cancels")?.removesCanceled;
  await shards.admin.setQueue("cancels", "q", { maxAttempts: 2 });
  equal(removesCanceled(), false);
  await shards.admin.setQueue("cancels", "q", { maxFailed: 0 });
  const [id] = await shards.create("cancels", [{}]);
  equal((await shards.router.cancel("cancels", id as Buffer)).state, "canceled");
});

test("the permits of a limit's keys do not move while a shard is unavailable", async (t) => {
  const { admin } = shards;
  const limits = ["moving"];
  await admin.setQueue(tenant, "first", { singleShard, limits });
  await admin.setQueue(tenant, "second", { singleShard, limits: ["shared"] });
  await admin.setQueue(tenant, "third", { limits: ["shared"] });
  const { routes } = shards.router;
  const reads = routes.reads.bind(routes);
  const down = t.mock.method(routes, "reads", (shard: number) => {
    if (shard === 3) throw new QueueError("no_leader", "down");
    return reads(shard);
  });
  const refusal = { code: "no_leader", message: /moves the per-key permits.*: 3$/ };
  await rejects(admin.setQueue(tenant, "joining", { limits }), refusal);
  await rejects(admin.setQueue(tenant, "third", {}), refusal);
  deepEqual(await admin.queueSettings(tenant, "joining"), {});
  // A change that moves nothing is saved, and reaches the shard later.
  await rejects(admin.setQueue(tenant, "fourth", { limits: ["shared"] }), {
    code: "unknown_outcome",
  });
  down.mock.restore();
  await admin.setQueue(tenant, "joining", { limits });
});
