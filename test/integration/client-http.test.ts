/** The SDK's calls over HTTP, with the built server as a process. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { type Client, QuorumQError } from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;
let http: Client;

before(async () => {
  server = await startServer(directory.path);
  http = httpClient(server.url);
});

after(async () => {
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function codeIs(code: string): (error: unknown) => boolean {
  return (error) => error instanceof QuorumQError && error.code === code;
}

async function claimed(queue: string) {
  const task = await http.workers.claim({ queues: [queue], leaseSeconds: 30 });
  assert.ok(task !== null);
  return task;
}

describe("tasks", () => {
  test("are created with every option, and deduplicated by their key", async () => {
    const options = {
      priority: 7,
      maxAttempts: 2,
      runAt: new Date(Date.now() + 60_000),
      idempotencyKey: "all-options",
      webhook: "https://example.org/hook",
      traceParent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
      traceState: "a=b",
    };
    const handle = await http.tasks.enqueue("options", { n: 1 }, options);
    const task = await handle.get();
    assert.deepEqual(
      [task.state, task.priority, task.maxAttempts, task.runAt, handle.duplicate],
      ["delayed", 7, 2, options.runAt.toISOString(), false],
    );
    const again = await http.tasks.enqueue("options", { n: 1 }, options);
    assert.deepEqual([again.id, again.duplicate], [task.id, true]);
    const { webhook, traceParent, traceState, payload } = await http.tasks.get(task.id);
    const { webhook: w, traceParent: p, traceState: s } = options;
    assert.deepEqual([webhook, traceParent, traceState, payload], [w, p, s, { n: 1 }]);
    const other = http.tasks.enqueue("options", { n: 2 }, options);
    await assert.rejects(other, codeIs("idempotency_conflict"));
  });

  test("are created as a batch, with one result per task", async () => {
    await http.queues.close("closed");
    const outcomes = await http.tasks.enqueueMany([
      { queue: "batch", payload: 1 },
      { queue: "closed", payload: 2 },
      { queue: "batch", payload: 3, priority: 9 },
    ]);
    const seen = outcomes.map(async (one) =>
      one.kind === "created" ? (await one.handle.get()).payload : one.error.code,
    );
    assert.deepEqual(await Promise.all(seen), [1, "queue_closed", 3]);
  });

  test("are listed page by page, by state and queue", async () => {
    const items = Array.from({ length: 25 }, (_, payload) => ({ queue: "listed", payload }));
    await http.tasks.enqueueMany(items);
    const page = await http.tasks.list({ queue: "listed", limit: 10 });
    assert.equal(page.items.length, 10);
    assert.ok(page.cursor !== undefined);
    const seen = new Set<unknown>();
    for await (const task of http.tasks.list({ queue: "listed", state: "ready", limit: 10 })) {
      seen.add(task.payload);
    }
    assert.equal(seen.size, 25);
    for await (const task of http.tasks.list({ queue: "listed", state: "failed" }))
      assert.fail(task.id);
  });

  test("are canceled once, and read with each consistency", async () => {
    const { id } = await http.tasks.enqueue("cancel", 1);
    assert.equal((await http.tasks.cancel(id)).state, "canceled");
    for (const consistency of ["linearizable", "stale", "leader"] as const) {
      assert.equal((await http.tasks.get(id, { consistency })).state, "canceled");
    }
    const { result } = await http.tasks.getResult(id, { waitSeconds: 1 });
    assert.equal(result?.state, "canceled");
    await assert.rejects(http.tasks.get("0"), codeIs("not_found"));
  });
});

describe("work", () => {
  test("is claimed, extended and completed", async () => {
    await http.tasks.enqueue("work", { n: 1 });
    const task = await claimed("work");
    assert.deepEqual([task.state, task.attempts, task.payload], ["leased", 1, { n: 1 }]);
    const { leaseToken } = task;
    const beat = await http.workers.heartbeat(task.id, { leaseToken, extendSeconds: 600 });
    assert.ok(beat.leaseUntil > task.leaseUntil);
    const result = await http.workers.complete(task.id, { leaseToken, result: { ok: true } });
    assert.deepEqual([result.state, result.result], ["completed", { ok: true }]);
    assert.deepEqual(
      await http.workers.complete(task.id, { leaseToken, result: { ok: true } }),
      result,
    );
    const late = http.workers.fail(task.id, { leaseToken, error: "no" });
    await assert.rejects(late, codeIs("lease_lost"));
    assert.equal(await http.workers.claim({ queues: ["work"], waitSeconds: 1 }), null);
  });

  test("is released, retried, and failed after its last attempt", async () => {
    await http.tasks.enqueue("back", 1, { maxAttempts: 2 });
    const first = await claimed("back");
    await http.workers.abandon(first.id, { leaseToken: first.leaseToken });
    const second = await claimed("back");
    assert.equal(second.attempts, 1);
    const retried = await http.workers.nack(second.id, {
      leaseToken: second.leaseToken,
      delaySeconds: 0,
      error: "soon",
    });
    assert.deepEqual(retried, { state: "ready", delaySeconds: 0 });
    const third = await claimed("back");
    assert.equal((await http.tasks.get(third.id)).attempts, 2);
    const failed = await http.workers.nack(third.id, {
      leaseToken: third.leaseToken,
      error: "over",
    });
    assert.equal(failed.state, "failed");
    assert.equal((await http.tasks.get(third.id)).state, "failed");
    assert.deepEqual(await http.queues.retry("back"), { retried: 1, more: false });
    assert.equal((await http.tasks.get(third.id)).state, "ready");
  });

  test("is settled as a batch, with one result per task", async () => {
    await http.tasks.enqueueMany([1, 2, 3].map((payload) => ({ queue: "settle", payload })));
    const tasks = await http.workers.claimMany({ queues: ["settle"], count: 10 });
    assert.equal(tasks.length, 3);
    const [a, b, c] = tasks.map(({ id, leaseToken }) => ({ taskId: id, leaseToken }));
    assert.ok(a && b && c);
    const outcomes = await http.workers.settleMany([
      { ...a, state: "completed", result: "done" },
      { ...b, state: "failed", error: "broken" },
      { ...c, leaseToken: "1", state: "completed" },
    ]);
    assert.deepEqual(
      outcomes.map((one) => (one.kind === "settled" ? one.result.state : one.error.code)),
      ["completed", "failed", "lease_lost"],
    );
    const failed = await http.tasks.getResult(b.taskId);
    assert.equal(failed.result?.error, "broken");
    assert.deepEqual(await http.workers.claimMany({ queues: ["settle"] }), []);
  });
});

describe("admin", () => {
  test("queues are counted, paused, purged and cleaned up", async () => {
    await http.tasks.enqueueMany([1, 2].map((payload) => ({ queue: "admin", payload })));
    assert.deepEqual(await http.queues.pause("admin"), { paused: true });
    assert.equal(await http.workers.claim({ queues: ["admin"] }), null);
    const queue = await http.queues.get("admin");
    assert.deepEqual([queue.queue, queue.ready, queue.paused], ["admin", 2, true]);
    assert.deepEqual(await http.queues.resume("admin"), { paused: false });
    const purged = await http.queues.purge("admin", { states: ["ready"] });
    assert.deepEqual(purged, { purged: 2, more: false });
    const names = new Set<string>();
    for await (const { queue: name } of http.queues.list({ limit: 2 })) names.add(name);
    assert.ok(names.has("admin") && names.size > 3);
    const cleaned = await http.tasks.cleanup({ before: 0, limit: 5 });
    assert.deepEqual(cleaned, {
      deleted: 0,
      more: false,
      before: "1970-01-01T00:00:00.000Z",
      limit: 5,
    });
  });

  test("the node reports its state", async () => {
    const { enabled, groups } = await http.cluster.getRaftStatus();
    assert.deepEqual([enabled, groups.length, groups[0]?.isLeader], [false, 1, true]);
    const { nodes, leader } = await http.cluster.getNodes();
    assert.deepEqual([nodes.length, nodes[0]?.isLeader, leader], [1, true, nodes[0]?.id]);
    const health = await http.cluster.getHealth();
    assert.deepEqual([health.status, health.shards[0]?.role], ["ok", "leader"]);
    assert.deepEqual(await http.cluster.getReadiness(), { isReady: true, reason: undefined });
  });

  test("a single node cannot change its members", async () => {
    const member = { id: "n2", raft: "127.0.0.1:7000" };
    await assert.rejects(http.cluster.addMember(member), codeIs("invalid_argument"));
    await assert.rejects(http.cluster.removeMember("n2"), codeIs("invalid_argument"));
    await assert.rejects(http.cluster.transferLeader(), codeIs("invalid_argument"));
  });
});
