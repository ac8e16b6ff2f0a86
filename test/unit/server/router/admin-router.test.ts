/**
 * Lists and admin actions over real shards. Pages are complete and in order, whether tasks are in
 * memory or in the store, and during writes.
 */
import assert from "node:assert/strict";
import { afterEach, describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { ListQuery } from "../../../../src/server/router/admin/admin.ts";
import type { TaskState, TaskView } from "../../../../src/server/router/router.ts";
import { openShards, type Shards } from "./shards.ts";

let node: Shards;
afterEach(() => node.close());

const { signal } = new AbortController();
const all = { state: null, queue: null, tag: null, limit: 1000, after: null };

async function pages(
  query: Partial<ListQuery>,
  tenant = "t",
): Promise<{ readonly tasks: TaskView[]; readonly count: number }> {
  const tasks: TaskView[] = [];
  let after: Buffer | null = null;
  for (let count = 1; ; count++) {
    const page = await node.admin.list(tenant, { ...all, ...query, after });
    tasks.push(...page.tasks);
    if (page.next === null) return { tasks, count };
    assert.ok(
      after === null || Buffer.compare(after, page.next) < 0,
      "each page starts after the previous one",
    );
    after = page.next;
  }
}

function texts(ids: readonly Buffer[]): string[] {
  return ids.map((id) => formatTaskId(id)).sort();
}

/** Creates `count` failed tasks in a queue. */
async function makeFailed(queue: string, count: number): Promise<void> {
  await node.create("t", Array(count).fill({ queue, maxAttempts: 1 }));
  for (let left = count; left > 0;) {
    for (const grant of await node.claim("t", queue, 1000)) {
      left -= grant.count;
      await node.settle("t", (batch) => {
        for (let i = 0; i < grant.count; i++) {
          batch.nack(grant.ids, 16 * i, grant.leaseToken, -1, "no");
        }
      });
    }
  }
}

/** Moves everything to the store, and out of memory. */
async function forget(): Promise<void> {
  while (node.shards.some((shard) => shard.stats().overlayOps > 0)) {
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  for (const { state } of node.shards) state.blocks.clear();
}

/** Tasks with different rules, so that each has a block of its own. */
const separateTasks = Array.from({ length: 500 }, (_, i) => ({
  metadata: encodeMetadata({ maxCrashes: i + 1 }),
}));

describe("list", () => {
  for (const shards of [1, 3]) {
    test(`returns every task once and in one order, over ${shards} shards and pages of any size`, async () => {
      node = await openShards(shards);
      const ids: Buffer[] = [];
      for (let i = 0; i < 30; i++) {
        ids.push(...(await node.create("t", Array(i).fill({}))));
        ids.push(...(await node.create("t", [{ idempotencyKey: `k${i}` }])));
        if (i === 15) await forget();
      }
      await node.create("other", [{}, {}]);
      const listed = (await pages({ limit: 1000 })).tasks.map((task) => task.id);
      assert.deepEqual(listed.toSorted(), texts(ids));
      const unkeyed = listed.filter((id) => id[14] === "7");
      assert.deepEqual(unkeyed, unkeyed.toSorted());
      for (const limit of [1, 7]) {
        const { tasks } = await pages({ limit });
        assert.deepEqual(
          tasks.map((task) => task.id),
          listed,
        );
      }
      assert.equal((await pages({}, "nobody")).tasks.length, 0);
    });
  }

  test("returns keyed tasks in the order of their creation", async () => {
    node = await openShards(1);
    const keys = Array.from({ length: 150 }, (_, i) => ({ idempotencyKey: `k${i}` }));
    const ids = await node.create("t", keys);
    assert.deepEqual(
      (await pages({ limit: 50 })).tasks.map((task) => task.id),
      ids.map((id) => formatTaskId(id)),
    );
  });

  test("a last page that is exactly full has no cursor", async () => {
    node = await openShards(2);
    await node.create("t", Array(6).fill({}));
    const query = { state: null, queue: null, tag: null, after: null };
    assert.equal((await node.admin.list("t", { ...query, limit: 6 })).next, null);
    const first = await node.admin.list("t", { ...query, limit: 3 });
    assert.notEqual(first.next, null);
    const last = await node.admin.list("t", { ...query, limit: 3, after: first.next });
    assert.deepEqual([last.tasks.length, last.next], [3, null]);
  });

  test("filters by state and queue", async () => {
    node = await openShards(2);
    await node.create("t", Array(50).fill({ queue: "a" }));
    await node.create("t", [{ queue: "b", delayMs: 60_000 }, { queue: "b" }]);
    const grants = await node.claim("t", "a", 20);
    for (const grant of grants) {
      await node.settle("t", (batch) => batch.complete(grant.ids, 0, grant.leaseToken, null));
    }
    const count = async (state: TaskState | null, queue: string | null) => {
      const { tasks } = await pages({ state, queue, limit: 9 });
      assert.ok(tasks.every((task) => state === null || task.state === state));
      assert.ok(tasks.every((task) => queue === null || task.queue === queue));
      return tasks.length;
    };
    assert.equal(await count("leased", null), 20 - grants.length);
    assert.equal(await count("completed", "a"), grants.length);
    assert.equal(await count("delayed", null), 1);
    assert.equal(await count("ready", "b"), 1);
    assert.equal(await count(null, "a"), 50);
    assert.equal(await count(null, "none"), 0);
    await forget();
    assert.equal(await count("leased", null), 20 - grants.length);
    assert.equal(await count(null, "b"), 2);
  });

  test("finds the tasks with a tag, in memory and in the store, page by page", async () => {
    node = await openShards(2);
    const withTags = (...tags: string[]) => ({ metadata: encodeMetadata({ tags }) });
    const mixed = [{}, withTags("red"), withTags("blue", "red"), withTags("red-ish")];
    const ids: Buffer[] = [];
    for (let i = 0; i < 12; i++) {
      const made = await node.create("t", [
        ...mixed,
        { idempotencyKey: `${i}`, ...withTags("red") },
      ]);
      ids.push(...made.filter((_, place) => [1, 2, 4].includes(place)));
      if (i === 7) await forget();
    }
    const large = JSON.stringify("x".repeat(constants.listTagBytes / 20));
    for (let i = 0; i < 45; i++) await node.create("t", [i === 44 ? withTags("far") : {}], large);
    await forget();
    for (const limit of [1, 5, 1000]) {
      const { tasks } = await pages({ tag: "red", limit });
      assert.deepEqual(tasks.map((task) => task.id).sort(), texts(ids));
    }
    assert.equal((await pages({ tag: "blue", state: "failed" })).tasks.length, 0);
    assert.equal((await pages({ tag: "green" })).tasks.length, 0);
    const far = await pages({ tag: "far" });
    assert.equal(far.tasks.length, 1);
    assert.ok(far.count > 1, "a page reads a bounded number of bytes");
  });

  test("misses nothing and repeats nothing while checkpoints are written", async () => {
    node = await openShards(2);
    const ids: Buffer[] = [];
    let isOver = false;
    const writing = (async () => {
      for (let i = 0; i < 400; i++) ids.push(...(await node.create("t", Array(20).fill({}))));
      isOver = true;
    })();
    const turn = () => new Promise((resolve) => setImmediate(resolve));
    while (!isOver) {
      const before = texts(ids);
      const seen = (await pages({ limit: 200 })).tasks.map((task) => task.id);
      assert.equal(new Set(seen).size, seen.length);
      const has = new Set(seen);
      assert.deepEqual(
        before.filter((id) => !has.has(id)),
        [],
      );
      await turn();
    }
    await writing;
  });

  test("a page reads at most 20,000 rows: it may be empty and still not be the last", async () => {
    node = await openShards(1);
    for (let i = 0; i < 41; i++) await node.create("t", separateTasks);
    const page = await node.admin.list("t", { ...all, state: "failed" });
    assert.deepEqual(page.tasks, []);
    assert.ok(page.next !== null);
    const last = await node.admin.list("t", { ...all, state: "failed", after: page.next });
    assert.equal(last.next, null);
  });

  test("a page ends at its limit of payload bytes", async () => {
    node = await openShards(1);
    const payload = JSON.stringify("x".repeat(1 << 20));
    for (let i = 0; i < 6; i++) await node.create("t", [{}], payload);
    const page = await node.admin.list("t", all);
    assert.ok(page.tasks.length < 6 && page.tasks.length * payload.length > constants.listBytes);
    assert.equal((await pages({})).tasks.length, 6);
  });

  test("never blocks the event loop", async () => {
    node = await openShards(1);
    for (let i = 0; i < 30; i++) await node.create("t", separateTasks);
    let turns = 0;
    const count = () => {
      turns++;
      next = setImmediate(count);
    };
    let next = setImmediate(count);
    await node.admin.list("t", { ...all, state: "failed" });
    clearImmediate(next);
    assert.ok(turns >= 15, `${turns} turns of the loop for 15,000 rows`);
  });
});

describe("queues", () => {
  test("are listed by name in pages, with counts over all shards", async () => {
    node = await openShards(3);
    for (let i = 0; i < 25; i++) {
      await node.create("t", [{ queue: `q${String(i).padStart(2, "0")}` }]);
    }
    await node.create("other", [{ queue: "foreign" }]);
    const names: string[] = [];
    let after = "";
    for (;;) {
      const page = await node.admin.queues("t", { after, limit: 10 });
      names.push(...page.queues.map((queue) => queue.queue));
      assert.ok(page.queues.every((queue) => queue.ready === 1));
      if (page.next === null) break;
      after = page.next;
    }
    assert.equal(names.length, 25);
    assert.deepEqual(names, [...names].sort());
  });

  test("show the age of the oldest ready task and their rates, also from the store", async () => {
    node = await openShards(1);
    await node.create("t", Array(100).fill({ queue: "a" }));
    await new Promise((resolve) => setTimeout(resolve, 30));
    await node.create("t", [{ queue: "a", priority: 9 }]);
    const seen = await node.admin.queue("t", "a");
    assert.equal(seen.ready, 101);
    assert.ok(
      seen.oldestReadyAgeMs >= 25 && seen.oldestReadyAgeMs < 5000,
      `${seen.oldestReadyAgeMs}`,
    );
    assert.ok(seen.createdPerSecond > 5, `${seen.createdPerSecond}`);
    assert.equal(seen.settledPerSecond, 0);
    await forget();
    for (const queue of node.shards[0]?.state.queues.values() ?? []) queue.lists = null;
    const read = await node.admin.queue("t", "a");
    assert.ok(read.oldestReadyAgeMs >= seen.oldestReadyAgeMs);
  });

  test("an unused queue shows zeros", async () => {
    node = await openShards(1);
    assert.deepEqual(await node.admin.queue("t", "none"), {
      queue: "none",
      closed: false,
      ready: 0,
      delayed: 0,
      waiting: 0,
      leased: 0,
      deadLetters: 0,
      paused: false,
      oldestReadyAgeMs: 0,
      completed: 0,
      failed: 0,
      createdPerSecond: 0,
      settledPerSecond: 0,
      canceled: 0,
      completedPerSecond: 0,
      failedPerSecond: 0,
    });
  });

  test("pause and resume them on every shard", async () => {
    node = await openShards(3);
    await node.create("t", Array(10).fill({}));
    assert.equal(await node.admin.pause("t", "q", true), true);
    assert.equal((await node.admin.queue("t", "q")).paused, true);
    assert.equal((await node.claim("t", "q", 10)).length, 0);
    assert.equal(await node.admin.pause("t", "q", false), false);
    assert.ok((await node.claim("t", "q", 10)).length > 0);
  });
});

describe("retry", () => {
  test("makes failed tasks of every shard ready again, in steps, up to the limit", async () => {
    node = await openShards(2);
    await makeFailed("q", 2500);
    assert.equal(
      (await node.admin.retry("t", "q", { ids: null, states: ["failed"], limit: 300, signal }))
        .count,
      300,
    );
    assert.equal(
      (await node.admin.retry("t", "q", { ids: null, states: ["failed"], limit: 1e9, signal }))
        .count,
      2200,
    );
    assert.equal(
      (await node.admin.retry("t", "q", { ids: null, states: ["failed"], limit: 1e9, signal }))
        .count,
      0,
    );
    const { ready, failed } = await node.admin.queue("t", "q");
    assert.deepEqual([ready, failed], [2500, 0]);
  });

  test("accepts named tasks of that queue and tenant only, and only failed ones", async () => {
    node = await openShards(2);
    await makeFailed("q", 4);
    await makeFailed("p", 1);
    const live = await node.create("t", [{}]);
    const failed = (await pages({ state: "failed" })).tasks;
    const bytes = failed.map((task) => Buffer.from(task.id.replaceAll("-", ""), "hex"));
    const choice = { ids: [...bytes, ...live, Buffer.alloc(16)], limit: 1e9, signal };
    assert.equal(
      (await node.admin.retry("other", "q", { ...choice, states: ["failed"] })).count,
      0,
    );
    assert.equal((await node.admin.retry("t", "q", { ...choice, states: ["failed"] })).count, 4);
    assert.equal((await node.admin.queue("t", "p")).failed, 1);
  });

  test("accepts tasks in the given states, and lists the skipped ones", async () => {
    node = await openShards(2);
    const created = await node.create("t", Array(6).fill({}));
    for (const grant of await node.claim("t", "q", 6)) {
      await node.settle("t", (batch) => {
        for (let i = 0; i < grant.count; i++) {
          batch.fail(grant.ids, 16 * i, grant.leaseToken, Buffer.from("no"), null);
        }
      });
    }
    const [one] = created as [Buffer];
    const named = { ids: [one, Buffer.alloc(16, 0x70)], limit: 1e9, signal };
    const left = await node.admin.retry("t", "q", { ...named, states: ["canceled"] });
    assert.deepEqual(left, { count: 0, rejected: 0, others: [{ id: one, state: "failed" }] });
    const states = ["failed", "canceled"] as const;
    assert.equal((await node.admin.retry("t", "q", { ...named, states })).count, 1);
    const all = { ids: null, limit: 1e9, signal, states };
    assert.equal((await node.admin.retry("t", "q", all)).count, 5);
    assert.equal((await node.admin.queue("t", "q")).ready, 6);
  });

  test("stops between two steps when its caller disconnects", async () => {
    node = await openShards(1);
    await makeFailed("q", 3000);
    const gone = new AbortController();
    const running = node.admin.retry("t", "q", {
      ids: null,
      states: ["failed"],
      limit: 1e9,
      signal: gone.signal,
    });
    gone.abort();
    assert.ok((await running).count <= 1000);
  });
});

describe("purge", () => {
  test("removes tasks in the given states, on every shard and in steps", async () => {
    node = await openShards(2);
    const keys = Array.from({ length: 1500 }, (_, j) => ({ idempotencyKey: `k${j}` }));
    await node.create("t", keys);
    await node.create("t", Array(1000).fill({ delayMs: 60_000 }));
    await node.create("t", [{ queue: "p" }]);
    const choice = { ids: null, states: ["ready"] as const, limit: 1e9, signal };
    assert.equal(await node.admin.purge("t", "q", { ...choice, limit: 100 }), 100);
    assert.equal(await node.admin.purge("t", "q", choice), 1400);
    assert.equal((await node.admin.queue("t", "q")).delayed, 1000);
    assert.equal((await pages({})).tasks.length, 1001);
  });

  test("removes named tasks, whatever their state", async () => {
    node = await openShards(2);
    const ids = await node.create("t", Array(5).fill({}));
    await node.claim("t", "q", 2);
    const choice = { ids, states: null, limit: 1e9, signal };
    assert.equal(await node.admin.purge("other", "q", choice), 0);
    assert.equal(await node.admin.purge("t", "q", choice), 5);
    assert.equal((await pages({})).tasks.length, 0);
    await assert.rejects(node.router.task("t", ids[0] as Buffer, "linearizable"), {
      code: "not_found",
    });
  });
});

describe("cleanup", () => {
  test("removes only its tenant's finished tasks whose retention ends before the given time", async () => {
    node = await openShards(2);
    const end = async (tenant: string, count: number) => {
      await node.create(tenant, Array(count).fill({}));
      for (let left = count; left > 0;) {
        for (const grant of await node.claim(tenant, "q", count)) {
          left -= grant.count;
          await node.settle(tenant, (batch) => {
            for (let i = 0; i < grant.count; i++) {
              batch.complete(grant.ids, 16 * i, grant.leaseToken, null);
            }
          });
        }
      }
    };
    await end("t", 900);
    await end("other", 10);
    await makeFailed("q", 700);
    await node.create("t", [{}]);
    const now = Date.now();
    const clean = (beforeMs: number, limit: number) =>
      node.admin.cleanup("t", { beforeMs, limit, signal });
    assert.equal(await clean(now, 1e9), 0);
    assert.equal(await clean(now + 2 * 86_400_000, 500), 500);
    assert.equal(await clean(now + 2 * 86_400_000, 1e9), 400);
    await forget();
    assert.equal(await clean(now + 15 * 86_400_000, 1e9), 700);
    assert.equal((await pages({})).tasks.length, 1);
    assert.equal((await pages({}, "other")).tasks.length, 10);
  });
});

describe("the cluster", () => {
  test("consists of this node, which leads every shard", async () => {
    node = await openShards(2);
    const { enabled, groups } = node.admin.raftStatus();
    assert.equal(enabled, false);
    assert.deepEqual(
      groups.map((group) => [group.shard, group.isLeader, group.leaderId, group.voters]),
      [
        [0, true, "n1", ["n1"]],
        [1, true, "n1", ["n1"]],
      ],
    );
    assert.ok(groups.every((group) => group.lastIndex >= group.commitIndex));
    const { nodes, leader } = node.admin.clusterNodes();
    assert.equal(leader, "n1");
    assert.deepEqual(nodes[0]?.shardsLed, [0, 1]);
  });
});
