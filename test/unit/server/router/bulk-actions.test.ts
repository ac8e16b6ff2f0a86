/** Bulk actions across shards and queues. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { createClock, createTimers } from "../../../../src/common/platform/system.ts";
import {
  type BulkAction,
  type BulkFilter,
  BulkRouter,
} from "../../../../src/server/router/admin/bulk-actions.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { Shards } from "./shards.ts";

const node = new Shards();
let many: BulkRouter;
const signal = new AbortController().signal;
const all: BulkFilter = { queue: null, states: null, tag: null, more: {}, allowed: null };

before(async () => {
  await node.open(2);
  many = new BulkRouter({
    shards: new ShardClient(node.router),
    clock: createClock(),
    timers: createTimers(),
  });
});
after(() => node.close());

async function change(action: BulkAction, filter: Partial<BulkFilter>): Promise<number[]> {
  const steps: number[] = [];
  for (let after: Buffer | null = null; ;) {
    const what = { action, filter: { ...all, ...filter }, ids: null, after, limit: 7 };
    const { changed, next } = await many.change("t", what);
    steps.push(changed);
    if (next === null) return steps;
    after = next;
  }
}

const sum = (steps: readonly number[]) => steps.reduce((a, b) => a + b, 0);
const count = async (filter: Partial<BulkFilter>) =>
  (await many.count("t", { ...all, ...filter }, signal)).count;

test("tasks are moved, canceled, retried and removed, in steps", async () => {
  const delayed = Array(10).fill({ queue: "a", delayMs: 60_000 });
  for (let i = 0; i < 4; i++) await node.create("t", [...delayed, { queue: "b" }]);
  await node.create("other", delayed);
  assert.deepEqual([await count({}), await count({ states: ["delayed"] })], [44, 40]);
  const moved = await change({ kind: "move", atMs: 0 }, { states: ["delayed"] });
  assert.equal(sum(moved), 40);
  assert.ok(moved.length > 5 && moved.every((changed) => changed <= 7), `${moved}`);
  assert.equal(
    (await node.claim("t", "a", 5)).reduce((n, grant) => n + grant.count, 0),
    5,
  );
  const later = { kind: "move", atMs: createClock().wallMs() + 60_000 } as const;
  assert.equal(sum(await change(later, { queue: "b", states: ["ready"] })), 4);
  assert.equal(await count({ states: ["delayed"] }), 4);
  const allowed = new Set(["b"]);
  assert.equal(sum(await change({ kind: "cancel" }, { allowed })), 4);
  assert.equal(sum(await change({ kind: "cancel" }, { queue: "a" })), 40);
  assert.equal(await count({ states: ["canceled"] }), 44);
  assert.equal(sum(await change({ kind: "retry" }, { states: ["canceled"], queue: "a" })), 40);
  assert.equal(sum(await change({ kind: "delete" }, {})), 44);
  assert.deepEqual([await count({}), (await node.admin.queue("other", "a")).delayed], [0, 10]);
});

test("a step continues in the next shard until it reaches its limit", async () => {
  for (let i = 0; i < 4; i++) await node.create("t", [{ queue: "c" }]);
  assert.ok(node.shards.every((shard) => shard.tenant("t")?.queues.get("c")?.readyTotal === 2));
  const filter = { ...all, queue: "c", states: ["ready"] } as const;
  const step = { action: { kind: "cancel" }, filter, ids: null, after: null } as const;
  assert.equal((await many.change("t", { ...step, limit: 3 })).changed, 3);
  assert.deepEqual(await many.change("t", { ...step, limit: 1000 }), {
    changed: 1,
    rejected: 0,
    next: null,
  });
});

test("tasks given by id are changed in any shard, but only in the caller's queues", async () => {
  const ids = await node.create("t", [{ queue: "a" }, { queue: "b" }, { queue: "a" }]);
  const step = { action: { kind: "cancel" }, ids, after: null, limit: 1000 } as const;
  const filter = { ...all, allowed: new Set(["a"]) };
  assert.deepEqual(await many.change("t", { ...step, filter }), {
    changed: 2,
    rejected: 0,
    next: null,
  });
  assert.deepEqual(await many.change("other", { ...step, filter: all }), {
    changed: 0,
    rejected: 0,
    next: null,
  });
});
