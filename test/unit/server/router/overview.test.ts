/** A tenant's overview, and searching tasks by text or time. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import type { HealthWarning } from "../../../../src/common/base/health-warning.ts";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { createTimers } from "../../../../src/common/platform/system.ts";
import { type OverviewDeps, OverviewRouter } from "../../../../src/server/router/admin/overview.ts";
import { Shards } from "./shards.ts";

const node = new Shards();
let deps: OverviewDeps;
let overview: OverviewRouter;
const warnings: HealthWarning[] = [
  { kind: "hung_worker", about: "t/mail", text: "mail hangs" },
  { kind: "hung_worker", about: "other/mail", text: "another tenant's queue hangs" },
  { kind: "slow_disk", about: "n1", text: "the disk is slow" },
];

before(async () => {
  await node.open(2);
  deps = {
    nodeId: "n1",
    routes: node.router.routes,
    admin: node.admin,
    health: () => node.router.health(),
    warnings: () => warnings,
    peers: () => [],
    disk: () => ({ freeBytes: 1, totalBytes: 2, level: "ok" }),
    timers: createTimers(),
  };
  overview = new OverviewRouter(deps);
});
after(() => node.close());

describe("the overview", () => {
  test("sums up the queues that the caller may see, over all shards", async () => {
    await node.create("t", Array(10).fill({ queue: "mail" }));
    await node.create("t", [{ queue: "sms", delayMs: 60_000 }]);
    await node.create("other", [{ queue: "mail" }]);
    const grants = await node.claim("t", "mail", 4);
    const [grant] = grants;
    assert.ok(grant);
    await node.settle("t", (batch) => batch.nack(grant.ids, 0, grant.leaseToken, 60_000, "no"));
    const { problems, totals, leader } = await overview.overview("t", null);
    assert.deepEqual(problems, ["mail hangs", "the disk is slow"]);
    assert.equal(leader, "n1");
    const { queues, ready, delayed, leased, failed, failing, oldest } = totals;
    assert.deepEqual(
      { queues, ready, delayed, leased, failed },
      { queues: 2, ready: 6, delayed: 2, leased: 3, failed: 0 },
    );
    assert.deepEqual(failing, [{ queue: "mail", failedPerMinute: 0.1 }]);
    assert.equal(oldest?.queue, "mail");
    const some = await overview.overview("t", new Set(["sms", "none"]));
    assert.deepEqual([some.totals.queues, some.totals.ready], [1, 0]);
    assert.deepEqual(some.problems, ["the disk is slow"]);
  });

  test("reports only the sizes of a disk", async () => {
    const { disks } = await overview.overview("t", null);
    assert.deepEqual(disks, [{ node: "n1", freeBytes: 1, totalBytes: 2 }]);
  });

  test("lists the workers with their tasks, oldest lease first", async () => {
    const { workers, isAll } = await overview.workers("t", null, 10);
    assert.equal(isAll, true);
    assert.deepEqual(
      workers.map(({ worker, tasks, oldest }) => [worker, tasks, oldest.length]),
      [["w", 3, 3]],
    );
    assert.ok(workers[0]?.oldest.every((task) => task.queue === "mail" && task.attempts === 1));
    assert.deepEqual((await overview.workers("t", new Set(["sms"]), 10)).workers, []);
    assert.deepEqual((await overview.workers("other", null, 10)).workers, []);
  });
});

describe("a list", () => {
  const query = { state: null, queue: null, tag: null, limit: 100, after: null };

  test("finds a text in id, queue, payload, fields and last error", async () => {
    const tagged = { queue: "b", metadata: encodeMetadata({ tags: ["needle-tag"] }) };
    const [first] = await node.create("find", [{ queue: "a" }], '"needle-payload"');
    const [second, third] = await node.create("find", [tagged, { queue: "needle-queue" }]);
    const [fourth] = await node.create("find", [{ queue: "failing" }]);
    const [grant] = await node.claim("find", "failing", 1);
    assert.ok(grant && first && second && third && fourth);
    const error = Buffer.from("needle-error");
    await node.settle("find", (batch) => batch.fail(grant.ids, 0, grant.leaseToken, error, null));
    const find = async (text: string) => {
      const { tasks } = await node.admin.list("find", { ...query, more: { text } });
      return tasks.map(({ id }) => id);
    };
    const ids = [first, second, third, fourth].map((id) => formatTaskId(id));
    assert.deepEqual((await find("needle")).sort(), [...ids].sort());
    assert.deepEqual(await find("needle-error"), [ids[3]]);
    assert.deepEqual(await find(String(ids[1]).toUpperCase()), [ids[1]]);
    assert.deepEqual(await find("haystack"), []);
  });

  test("finds tasks by creation time", async () => {
    const { tasks } = await node.admin.list("find", query);
    const times = tasks.map(({ createdAtMs }) => createdAtMs);
    const [from, before] = [Math.min(...times), Math.max(...times) + 1];
    const count = async (more: object) =>
      (await node.admin.list("find", { ...query, more })).tasks.length;
    assert.equal(await count({ fromMs: from, beforeMs: before }), tasks.length);
    assert.equal(await count({ fromMs: before }), 0);
    assert.equal(await count({ beforeMs: from }), 0);
  });
});
