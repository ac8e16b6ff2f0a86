/** What `restore --to` adds to a server, from a backup or from a diverged replica. */
import assert from "node:assert/strict";
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { createTimers } from "../../../../src/common/platform/system.ts";
import {
  formatExtent,
  lostHistoryOf,
  readDivergence,
  writeDivergence,
} from "../../../../src/engine/storage/divergence-file.ts";
import { createNodeFiles } from "../../../../src/engine/storage/node-files.ts";
import { rights } from "../../../../src/server/auth/rights.ts";
import { DivergedDirectory } from "../../../../src/server/ops/backup/diverged-directory.ts";
import { QueuesRestorer } from "../../../../src/server/ops/backup/restore-queues.ts";
import { createTestServer } from "../../../../src/testing/index.ts";
import { BatchNode, restrictedTo } from "../features/batches/node.ts";

async function start(t: TestContext) {
  const source = await BatchNode.start(1);
  const server = await createTestServer({ startAt: source.loop.wallMs() + 60_000 });
  const path = mkdtempSync(join(tmpdir(), "quorumq-diverged-"));
  t.after(() => rmSync(path, { recursive: true }));
  t.after(server.close);
  const files = createNodeFiles();
  const [shard] = source.shards;
  assert.ok(shard);
  const warnings: string[] = [];
  const effects = { clock: source.loop, timers: createTimers() };
  return {
    source,
    server,
    warnings,
    listPath: `${path}/restored`,
    ledger: async () => {
      const response = await fetch(`${server.url}/v1/queues/quorumq.restored/values`);
      return ((await response.json()) as { values: { key: string; revision: unknown }[] }).values;
    },
    timers: effects.timers,
    add: (payload: string, fields: object = {}) =>
      source.ok("POST /tasks", { body: { queue: "q", payload, ...fields } }),
    payloads: async () => (await server.enqueued("q")).map(({ payload }) => payload).sort(),
    /** Makes the source a replica whose later writes are lost. */
    async diverge(isExact = true) {
      mkdirSync(`${path}/shard-0`);
      writeDivergence(files, `${path}/shard-0`, {
        lostAfterMs: shard.state.wallMs,
        isExact,
        lastToken: 0,
      });
      await source.loop.finish(new Promise<void>((resolve) => source.loop.after(10, resolve)));
    },
    /** Sets how far a directory's replica got, and returns what its node reports. */
    setLastWrite(index: number, directory = path) {
      const divergence = readDivergence(files, `${directory}/shard-0`);
      assert.ok(divergence);
      const lastWrite = { term: 2, index };
      writeDivergence(files, `${directory}/shard-0`, { ...divergence, lastWrite });
      return formatExtent(lostHistoryOf(0, divergence), lastWrite);
    },
    /** Returns the directory of another node that has set aside the same replica. */
    copy() {
      cpSync(`${path}/shard-0`, `${path}/copy/shard-0`, { recursive: true });
      return `${path}/copy`;
    },
    async restore(queues = ["q"], more: { createdAfterMs?: number } = {}, directory = path) {
      const tenant = [...shard.queues()][0]?.tenant.name ?? "";
      const target = { url: server.url, token: "", tenant, queues: new Set(queues), ...more };
      const diverged = DivergedDirectory.open(files, directory, [0]);
      const restorer = new QueuesRestorer(target, effects, (text) => warnings.push(text), diverged);
      const query: typeof shard.reads.query = (...args) =>
        source.loop.finish(shard.reads.query(...args));
      await restorer.restoreShard(Object.create(shard, { reads: { value: { query } } }));
      const report = diverged?.describe().join("\n") ?? "";
      return { ...restorer.counts, isNeeded: diverged?.isNeeded, report };
    },
  };
}

test("a diverged replica gives back only the tasks that the cluster has never had", async (t) => {
  const { add, diverge, restore, payloads } = await start(t);
  await add("finished since");
  await diverge();
  await add("lost");
  const { restored, earlier, isNeeded, report } = await restore();
  assert.deepEqual([restored, earlier, isNeeded], [1, 1, false]);
  assert.match(report, /can be deleted/u);
  assert.deepEqual(await payloads(), ["lost"]);
  await restore(["q"], { createdAfterMs: 0 });
  assert.deepEqual(await payloads(), ["finished since", "lost"]);
});

test("a task is not restored again after the server has forgotten it", async (t) => {
  const { add, diverge, restore, payloads, server } = await start(t);
  await diverge();
  await add("lost");
  await restore();
  await server.client.queues.purge("q", { states: ["ready"] });
  assert.equal((await restore()).isNeeded, false);
  assert.deepEqual(await payloads(), []);
});

test("a task that the server has forgotten is not restored again from another directory", async (t) => {
  const { add, diverge, restore, copy, payloads, server } = await start(t);
  await diverge();
  await add("in both");
  const other = copy();
  await restore();
  await server.client.queues.purge("q", { states: ["ready"] });
  await add("in the second");
  const { restored, known, isNeeded } = await restore(["q"], {}, other);
  assert.deepEqual([restored, known, isNeeded], [1, 1, false]);
  assert.deepEqual(await payloads(), ["in the second"]);
});

test("a restore waits while that of another directory holds the lock", async (t) => {
  const { add, diverge, restore, payloads, server, timers } = await start(t);
  await diverge();
  await add("first");
  await restore();
  await add("second");
  const session = server.client.queues.openSession("quorumq.restored");
  await session.transact({ operations: [{ op: "put", key: "lock", value: "1" }] });
  const waiting = new Promise<() => void>((resolve) => {
    const after = (_ms: number, callback: () => void) => resolve(callback);
    t.mock.method(timers, "after", after, { times: 1 });
  });
  const restored = restore();
  const resume = await waiting;
  assert.deepEqual(await payloads(), ["first"]);
  await session.transact({ operations: [{ op: "delete", key: "lock" }] });
  await session.close();
  resume();
  assert.equal((await restored).restored, 1);
});

/** Passes the command's requests to `handle`, which may send them. */
function intercept(
  t: TestContext,
  handle: (request: string, send: () => Promise<Response>) => Promise<Response>,
) {
  const real = fetch;
  const replaced = (url: string, init?: RequestInit) =>
    handle(`${url} ${init?.body}`, () => real(url, init));
  t.mock.method(globalThis, "fetch", replaced);
}

test("a lagging directory waits for one with later writes, and then adds nothing", async (t) => {
  const { add, diverge, restore, copy, setLastWrite, payloads, warnings } = await start(t);
  await diverge();
  const lagging = copy();
  const problems = [`node n4: ${setLastWrite(9, lagging)}`, `node n1: ${setLastWrite(10)}`];
  intercept(t, async (request, send) =>
    request.includes("/overview") ? Response.json({ problems }) : send(),
  );
  // The later replica has finished and removed the task that is added next.
  await restore();
  await add("finished", { queue: "other" });
  await add("finished");
  assert.equal((await restore(["q", "other"], {}, lagging)).restored, 0);
  assert.match(warnings.join(), /other is skipped .* the directory of node n1, which/u);
  const { report } = await restore([], {}, lagging);
  assert.match(report, /queue other .*unfinished tasks: 1/u);
  assert.doesNotMatch(report, /queue q /u);
  problems.pop();
  assert.equal((await restore(["q", "other"], {}, lagging)).restored, 1);
  assert.deepEqual(await payloads(), []);
});

test("a lost retry or update keeps a directory needed until the server has it", async (t) => {
  const { add, diverge, restore, source, warnings } = await start(t);
  await add("retried");
  const { id, leaseToken } = await source.ok("POST /tasks/claim", { body: { queues: ["q"] } });
  const params = { id: String(id) };
  const body = { state: "failed", error: "broken", leaseToken };
  await source.ok("POST /tasks/:id/result", { params, body });
  const ids = [id, (await add("old"))["id"], (await add("same"))["id"]].map(String);
  const copies = new Map<string, object>();
  const copy = async () => {
    for (const id of ids) copies.set(id, await source.ok("GET /tasks/:id", { params: { id } }));
  };
  await copy();
  await diverge();
  await source.ok("POST /tasks/:id/retry", { params, body: {} });
  await source.ok("POST /tasks/:id/update", {
    params: { id: String(ids[1]) },
    body: { payload: "new" },
  });
  intercept(t, async (request, send) => {
    const found = ids.find((id) => request.includes(`/v1/tasks/${id}`));
    return found ? Response.json(copies.get(found)) : send();
  });
  for (const queues of [["q"], []])
    assert.match((await restore(queues)).report, /changed tasks: 2 /u);
  assert.deepEqual(
    ids.map((id) => warnings.join().includes(id)),
    [true, true, false],
  );
  await copy();
  assert.equal((await restore()).isNeeded, false);
});

test("a lost unique task is listed if another payload holds its key, or if it has run again", async (t) => {
  const { add, diverge, restore, payloads, server } = await start(t);
  await diverge();
  for (const key of ["ran", "queued", "taken"]) await add(key, { uniqueKey: key });
  const post = async (path: string, body: object) => {
    const headers = { "content-type": "application/json" };
    const init = { method: "POST", headers, body: JSON.stringify(body) };
    return (await fetch(`${server.url}/v1/tasks/${path}`, init)).text();
  };
  await server.client.tasks.enqueue("q", "ran", { uniqueKey: "ran" });
  const { id, leaseToken } = JSON.parse(await post("claim", { queues: ["q"] }));
  await post(`${id}/result`, { state: "completed", leaseToken });
  await server.client.tasks.enqueue("q", "queued", { uniqueKey: "queued" });
  await server.client.tasks.enqueue("q", "other", { uniqueKey: "taken" });
  const before = await payloads();
  const { resent, known, held, report } = await restore();
  assert.deepEqual([resent, known, held], [1, 1, 1]);
  assert.match(report, /STILL NEEDED.*unfinished tasks: 2 /su);
  assert.deepEqual(await payloads(), before);
});

test("the marks of a run against another cluster do not reach this cluster's record", async (t) => {
  const { add, diverge, restore, payloads, listPath } = await start(t);
  await diverge();
  writeFileSync(listPath, String((await add("lost"))["id"]));
  await restore();
  rmSync(listPath);
  await restore();
  assert.deepEqual(await payloads(), ["lost"]);
});

test("the cluster keeps no record of the tasks from before the divergence", async (t) => {
  const { add, diverge, restore, ledger } = await start(t);
  const { id } = await add("on both sides");
  await diverge();
  intercept(t, async (request, send) =>
    request.includes(`/v1/tasks/${id}`) ? Response.json({}) : send(),
  );
  assert.equal((await restore()).known, 1);
  assert.deepEqual(await ledger(), []);
});

test("a failure to unlock does not hide an earlier error", async (t) => {
  const { add, diverge, restore } = await start(t);
  await diverge();
  await add("lost");
  intercept(t, async (request, send) => {
    const [error] = /bulk|delete/u.exec(request) ?? [];
    return error ? Response.json({ error }, { status: 400 }) : send();
  });
  await assert.rejects(restore(), /rejected a task: bulk/u);
});

test("a command recognizes and renews its own lock, and releases no other", async (t) => {
  const { add, diverge, restore, ledger, server, timers } = await start(t);
  await diverge();
  await add("lost");
  const after = t.mock.method(timers, "after");
  let onRenewed: (() => void) | null = null;
  intercept(t, async (request, send) => {
    // The first response is lost.
    if (request.includes('"revision":0')) await send();
    if (request.includes("/bulk")) {
      const before = await ledger();
      await new Promise<void>((resolve) => {
        onRenewed = resolve;
        after.mock.calls[0]?.result?.cancel();
        after.mock.calls[0]?.arguments[1]();
      });
      assert.notEqual((await ledger())[0]?.revision, before[0]?.revision);
      const session = server.client.queues.openSession("quorumq.restored");
      await session.transact({ operations: [{ op: "put", key: "lock", value: "another" }] });
      await session.close();
    }
    return send().finally(request.includes("ttlSeconds") ? onRenewed : null);
  });
  assert.equal((await restore()).restored, 1);
  assert.ok((await ledger()).some(({ key }) => key === "lock"));
});

test("earlier tasks keep a directory needed if the histories may have parted before them", async (t) => {
  const { add, diverge, restore } = await start(t);
  await add("perhaps lost");
  await diverge(false);
  const { restored, isNeeded } = await restore();
  assert.deepEqual([restored, isNeeded], [0, true]);
});

test("failed tasks, schedules and other queues keep a directory needed", async (t) => {
  const { add, diverge, restore, source } = await start(t);
  await diverge();
  await add("failed");
  const { id, leaseToken } = await source.ok("POST /tasks/claim", { body: { queues: ["q"] } });
  const body = { state: "failed", error: "broken", leaseToken };
  await source.ok("POST /tasks/:id/result", { params: { id: String(id) }, body });
  await add("other", { queue: "other" });
  const schedule = { queue: "s", payload: 1, cron: "0 6 * * *" };
  await source.ok("PUT /schedules/:name", { params: { name: "nightly" }, body: schedule });
  const { isNeeded, report } = await restore();
  assert.equal(isNeeded, true);
  assert.doesNotMatch(report, /can be deleted/u);
  assert.match(report, new RegExp(`queue q .*failed tasks: 1 \\(${id}\\)`, "u"));
  assert.match(report, /queue other .*not named.*unfinished tasks: 1/u);
  assert.match(report, /schedules .*: 1 \(nightly\)/u);
  await restore(["other"]);
  assert.doesNotMatch((await restore([])).report, /queue other/u);
});

test("a restored task keeps its idempotency key", async (t) => {
  const { source, restore, payloads, server } = await start(t);
  // An id depends on the tenant, which must be that of the server.
  const owner = { ...restrictedTo("q"), tenant: "default" };
  const keys = [{ idempotencyKey: "a" }, { idempotencyKey: "b", fairnessKey: "k" }];
  for (const key of keys)
    await source.ok(
      "POST /tasks",
      { body: { queue: "q", payload: key.idempotencyKey, ...key } },
      owner,
    );
  assert.equal((await restore()).restored, 2);
  for (const key of keys) await server.client.tasks.enqueue("q", key.idempotencyKey, key);
  assert.deepEqual(await payloads(), ["a", "b"]);
});

test("only an operator may name a task's id in an idempotency key", () => {
  const as = (own: string) => ({ ...restrictedTo("q"), hasRole: (role: string) => role === own });
  const allowed = ["admin", "operator"].map((role) =>
    rights.idempotencyKey.allows(as(role), "$restored/x"),
  );
  assert.deepEqual(allowed, [false, true]);
});

test("a restored task keeps its unique key, unless another task holds it", async (t) => {
  const { add, restore, payloads, server, warnings } = await start(t);
  await add("free", { uniqueKey: "ä", uniqueSeconds: 600, delaySeconds: 60 });
  await add("old", { uniqueKey: "taken" });
  await server.client.tasks.enqueue("q", "holder", { uniqueKey: "taken" });
  const { restored, held } = await restore();
  assert.deepEqual([restored, held], [1, 1]);
  assert.match(warnings.join(), /another task holds its key/u);
  await server.client.tasks.enqueue("q", "resent", { uniqueKey: "ä" });
  const free = (await server.enqueued("q")).find(({ payload }) => payload === "free");
  assert.equal(free?.state, "delayed");
  await server.client.tasks.cancel(free.id);
  assert.equal((await restore()).known, 1);
  assert.deepEqual(await payloads(), ["free", "holder"]);
});

test("an ordered key whose later tasks are ahead is reported once", async (t) => {
  const { add, restore, source, server, warnings } = await start(t);
  await source.ok("PUT /queues/:queue", { params: { queue: "q" }, body: { ordered: true } });
  for (const fairnessKey of ["a", "a", "b"]) await add("early", { fairnessKey });
  const headers = { "content-type": "application/json" };
  await fetch(`${server.url}/v1/queues/q`, { method: "PUT", headers, body: '{"ordered":true}' });
  await server.client.tasks.enqueue("q", "late", { fairnessKey: "a" });
  await restore();
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /^key a of q is out of order/u);
});

test("a token of another tenant is refused", async (t) => {
  const { source, server } = await start(t);
  const { tenant } = (await (await fetch(`${server.url}/v1/identity`)).json()) as {
    tenant: string;
  };
  const effects = { clock: source.loop, timers: createTimers() };
  const check = (tenant: string) => {
    const target = { url: server.url, token: "any", tenant, queues: new Set(["q"]) };
    return new QueuesRestorer(target, effects, assert.fail).checkTenant();
  };
  await check(tenant);
  await assert.rejects(check("other"), /tenant "other", but QUORUMQ_TOKEN belongs to/u);
});
