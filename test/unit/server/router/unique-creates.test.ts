/** Unique tasks in a batch of creates: their order, their shards, and batches that are resent. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { defaultTenantQuotas } from "../../../../src/common/base/constants/tenancy.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import {
  blockKeyBytes,
  createBlockKeySource,
  writeTaskId,
} from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { type UniqueFields, uniqueRuleOf } from "../../../../src/common/base/task/unique.ts";
import { createRandom } from "../../../../src/common/platform/system.ts";
import type { CreateResults } from "../../../../src/server/router/router.ts";
import { plain, Shards } from "./shards.ts";

const shardCount = 4;
const payload = Buffer.from("1");
const blockKeys = createBlockKeySource(createRandom());
const replacing = { uniqueKey: "a", uniqueFor: "waiting", onDuplicate: "replace" } as const;

async function start(t: TestContext, tasks = 0) {
  const node = new Shards({ tenants: { ...defaultTenantQuotas, tasks } });
  await node.open(shardCount);
  t.after(() => node.close());
  return node;
}

function newRunId(): Buffer {
  const id = Buffer.alloc(16);
  blockKeys.next(1, id, 0);
  writeTaskId(id.subarray(0, blockKeyBytes), 0, 0, shardCount, id);
  return id;
}

/** @param tasks - null for a task that is not unique */
async function send(
  node: Shards,
  runId: Buffer | null,
  tasks: readonly (UniqueFields | QueueError | null)[],
) {
  const batch = node.router.createBatch("t");
  for (const task of tasks) {
    if (task instanceof QueueError) batch.addRejected(task);
    else batch.add({ ...plain, unique: task && uniqueRuleOf(task) }, payload, 0, 1);
  }
  const results = await new Promise<CreateResults>((done) => batch.send(runId, done));
  return {
    outcomes: tasks.map((_, i) => results.error(i)?.code ?? results.outcomes?.[i]),
    ids: tasks.map((_, i) => results.ids.subarray(16 * i, 16 * i + 16)),
  };
}

test("unique and other tasks of a batch get their results in order", async (t) => {
  const node = await start(t);
  const [a, b] = [{ uniqueKey: "a" }, { uniqueKey: "b" }];
  const { outcomes, ids } = await send(node, null, [a, null, b, a, null]);
  assert.deepEqual(outcomes, ["created", undefined, "created", "kept", undefined]);
  assert.deepEqual(ids[3], ids[0]);
  const tasks = await Promise.all(ids.map((id) => node.router.task("t", id, "stale")));
  assert.equal(new Set(tasks.map(({ id }) => id)).size, 4);
});

for (const [name, tasks, expected] of [
  [
    "in several shards",
    [..."abcdef"].map((uniqueKey) => ({ uniqueKey })),
    new Array(6).fill("created"),
  ],
  ["that refuses repeats", [{ uniqueKey: "a", onDuplicate: "reject" }], ["created"]],
  ["with replacements", [replacing, replacing], ["created", "replaced"]],
] as const) {
  test(`a resent batch ${name} creates nothing, also after its keys were released`, async (t) => {
    const node = await start(t);
    const runId = newRunId();
    const first = await send(node, runId, tasks);
    assert.deepEqual(first.outcomes, expected);
    assert.deepEqual(await send(node, runId, tasks), first);
    for (const id of first.ids.slice(first.outcomes.includes("replaced") ? 1 : 0))
      await node.router.cancel("t", id);
    assert.deepEqual(await send(node, runId, tasks), first);
    assert.equal(node.router.admission.usage.tasks("t"), 0);
  });
}

test("a full quota rejects new unique tasks, but not a resent batch or a held key", async (t) => {
  const node = await start(t, 1);
  const runId = newRunId();
  const tasks = [{ uniqueKey: "a", onDuplicate: "reject" }] as const;
  const first = await send(node, runId, tasks);
  assert.deepEqual(await send(node, runId, tasks), first);
  const { outcomes } = await send(node, newRunId(), [{ uniqueKey: "a" }, { uniqueKey: "b" }]);
  assert.deepEqual(outcomes, ["kept", "rate_limited"]);
});

test("a run id cannot cover both unique and other tasks", async (t) => {
  const { outcomes } = await send(await start(t), newRunId(), [{ uniqueKey: "a" }, null]);
  assert.deepEqual(outcomes, ["invalid_argument", "invalid_argument"]);
});

test("a resent replacement does not undo a later one of its batch", async (t) => {
  const node = await start(t);
  const runId = newRunId();
  const first = await send(node, runId, [new QueueError("overloaded", "busy"), replacing]);
  assert.deepEqual(first.outcomes, ["overloaded", "created"]);
  const { outcomes, ids } = await send(node, runId, [replacing, replacing]);
  assert.deepEqual(outcomes, ["kept", "created"]);
  assert.deepEqual(ids, [first.ids[1], first.ids[1]]);
});

test("the unique tasks of a batch form one command per shard", async (t) => {
  const node = await start(t);
  const submits = Array.from({ length: shardCount }, (_, shard) =>
    t.mock.method(node.router.routes.target(shard, false), "submit"),
  );
  const tasks = Array.from({ length: 64 }, (_, i) => ({ uniqueKey: `${i % 50}` }));
  const { outcomes, ids } = await send(node, newRunId(), tasks);
  assert.deepEqual(
    outcomes,
    tasks.map((_, i) => (i < 50 ? "created" : "kept")),
  );
  assert.deepEqual(ids.slice(50), ids.slice(0, 14));
  assert.deepEqual(
    submits.map(({ mock }) => mock.callCount()),
    [1, 1, 1, 1],
  );
});

test("a quota admits the unique tasks of a batch one by one", async (t) => {
  const node = await start(t, 3);
  const tasks = [..."abcdefghijkl"].map((uniqueKey) => ({ uniqueKey }));
  const { outcomes, ids } = await send(node, null, tasks);
  assert.equal(outcomes.filter((outcome) => outcome === "created").length, 3);
  const again = await send(node, newRunId(), tasks);
  const expected = outcomes.map((outcome) => (outcome === "created" ? "kept" : "rate_limited"));
  assert.deepEqual(again, { outcomes: expected, ids });
});

test("unique tasks with different fairness keys stay unique", async (t) => {
  const node = await start(t);
  const tasks = [..."abcdefghijkl"].map((key) => ({
    unique: uniqueRuleOf({ uniqueKey: key }),
    metadata: encodeMetadata({ fairnessKey: key }),
  }));
  const ids = await node.create("t", tasks);
  assert.deepEqual(await node.create("t", tasks), ids);
  assert.equal(node.router.admission.usage.tasks("t"), tasks.length);
});
