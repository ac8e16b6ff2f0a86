/** A cluster is backed up under load, and the backup is restored to a single node. */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { after, afterEach, test } from "node:test";
import { makeDirectory, runQuorumq, type Server, startServer } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";

const shards = 2;
const directory = makeDirectory();
let cluster: Cluster | null = null;
let restored: Server | null = null;

afterEach(async () => {
  restored?.signal("SIGTERM");
  await restored?.ended;
  await cluster?.stop();
});
after(() => directory.remove());

interface TaskJson {
  readonly id: string;
  readonly state: string;
  readonly leaseToken: string;
  readonly attempts: number;
  readonly duplicate?: boolean;
}

async function call<T>(url: string, path: string, body?: unknown): Promise<T | null> {
  const response = await fetch(`${url}/v1${path}`, {
    ...(body !== undefined && {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    }),
  }).catch(() => null);
  return response?.ok && response.status !== 204 ? ((await response.json()) as T) : null;
}

/** Creates tasks until it is stopped, and records the ids of the acknowledged ones. */
function createOn(url: string) {
  const created: string[] = [];
  let isOver = false;
  const tasks = Array.from({ length: 20 }, (_, n) => ({ queue: "mail", payload: { n } }));
  const run = async () => {
    while (!isOver) {
      const response = await call<{ results: { task?: TaskJson }[] }>(url, "/tasks/bulk", {
        tasks,
      });
      for (const { task } of response?.results ?? []) if (task) created.push(task.id);
    }
  };
  const ended = run();
  return {
    created,
    end: () => {
      isOver = true;
      return ended;
    },
  };
}

/** Creates tasks with idempotency keys, which share blocks. Returns their ids and whether they existed. */
async function createKeyed(url: string) {
  const tasks = Array.from({ length: 20 }, (_, n) => ({
    queue: "keyed",
    payload: n,
    idempotencyKey: `k${n}`,
  }));
  const response = await call<{ results: { task?: TaskJson }[] }>(url, "/tasks/bulk", { tasks });
  const found = (response?.results ?? []).flatMap(({ task }) => task ?? []);
  if (found.length < tasks.length) return null;
  return found.map(({ id, duplicate = false }) => ({ id, duplicate }));
}

async function idsOn(url: string): Promise<readonly string[]> {
  const ids: string[] = [];
  for (let cursor = ""; ;) {
    const query = `queue=mail&limit=1000${cursor && `&cursor=${encodeURIComponent(cursor)}`}`;
    const page = await call<{ tasks: TaskJson[]; cursor?: string }>(url, `/tasks?${query}`);
    assert.ok(page, "a page of tasks");
    ids.push(...page.tasks.map(({ id }) => id));
    if (!page.cursor) return ids;
    cursor = page.cursor;
  }
}

test("a backup under load has every task acknowledged before it, once, and no lease", async () => {
  cluster = await Cluster.start({ shards });
  const leader = await cluster.leader(0);
  const other = cluster.nodes.find(({ id }) => id !== leader.id) as ClusterNode;
  const load = createOn(leader.url);
  const { created } = load;
  await cluster.until("some tasks", async () => (created.length > 500 ? true : null));
  const claimed = await cluster.until("a leased task", () =>
    call<TaskJson>(leader.url, "/tasks/claim", { queues: ["mail"], leaseSeconds: 600 }),
  );
  const keyed = await cluster.until("keyed tasks", () => createKeyed(leader.url));
  const before = created.slice();
  const file = `${directory.path}/tasks.tar.gz`;
  const backup = await runQuorumq(["backup", file, "--url", other.url]);
  assert.equal(backup.code, 0, backup.stderr);
  await load.end();
  assert.ok(created.length > before.length, "the load went on");

  const settings = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_NUM_SHARDS: `${shards}` };
  const path = `${directory.path}/data`;
  const restore = (source: string, more = {}) =>
    runQuorumq(["restore", source], { ...settings, QUORUMQ_STORAGE_PATH: path, ...more });
  const half = `${directory.path}/half.tar.gz`;
  writeFileSync(half, readFileSync(file).subarray(0, -2000));
  const cut = await restore(half);
  assert.equal(cut.code, 74, cut.stderr);
  const few = await restore(file, { QUORUMQ_STORAGE_NUM_SHARDS: "1" });
  assert.equal(few.code, 78);
  assert.match(few.stderr, /storage\.numShards: 1, but the backup has 2 shards/u);
  const done = await restore(file);
  assert.equal(done.code, 0, done.stderr);
  assert.match(done.stdout, /1 leases released/u);
  const again = await restore(file);
  assert.match(again.stderr, /already contains a store/u);

  restored = await startServer(path, settings);
  const found = await idsOn(restored.url);
  const kept = new Set(found);
  assert.equal(kept.size, found.length, "each task once");
  assert.deepEqual(
    before.filter((id) => !kept.has(id)),
    [],
    "acknowledged, and not there",
  );
  assert.deepEqual(
    await createKeyed(restored.url),
    keyed.map(({ id }) => ({ id, duplicate: true })),
  );
  const task = await call<TaskJson>(restored.url, `/tasks/${claimed.id}`);
  assert.equal(task?.state, "ready");
  assert.equal(task.attempts, 0);
  const next = await call<TaskJson>(restored.url, "/tasks/claim", { queues: ["mail"] });
  assert.ok(Number(next?.leaseToken) > Number(claimed.leaseToken), "no token is given twice");
});

test("a cluster whose nodes hold only some shards is restored from a backup or its directories", async () => {
  cluster = await Cluster.start({ shards: 3, env: { QUORUMQ_REPLICAS: "1" } });
  const { nodes } = cluster;
  const created: string[] = [];
  for (const { url } of nodes) {
    const tasks = Array.from({ length: 100 }, (_, n) => ({ queue: "mail", payload: { n } }));
    const response = await call<{ results: { task: TaskJson }[] }>(url, "/tasks/bulk", { tasks });
    created.push(...(response?.results ?? []).map(({ task }) => task.id));
  }
  assert.equal(created.length, 300);
  const [first, second, third] = nodes as [ClusterNode, ClusterNode, ClusterNode];
  const [whole, part] = [`${directory.path}/whole.tar.gz`, `${directory.path}/part.tar.gz`];
  const backUp = (...args: string[]) => runQuorumq(["backup", ...args, "--url", first.url]);
  assert.equal((await backUp(whole)).code, 0);
  const compacted = await runQuorumq(["compact", "--url", first.url]);
  assert.match(compacted.stdout, /n1 .*\nn2 .*\nn3 /u);
  await third.kill();
  assert.match((await backUp(part)).stderr, /INCOMPLETE: shard \d is missing/u);
  assert.equal((await backUp(part, "--local")).code, 0);
  await second.kill();

  const settings = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_NUM_SHARDS: "3" };
  const restore = (path: string, sources: string[]) =>
    runQuorumq(["restore", ...sources], { ...settings, QUORUMQ_STORAGE_PATH: path });
  const recovered = await runQuorumq(["recover", "--force-new-cluster"], second.settings);
  assert.match(recovered.stderr, /holds only 1 of 3 shards/u);
  const lacking = await restore(`${directory.path}/lacking`, [part, second.path]);
  assert.match(lacking.stderr, /shard \d: not in this backup/u);
  for (const [i, sources] of [[whole], [part, second.path, third.path]].entries()) {
    const path = `${directory.path}/restored-${i}`;
    const done = await restore(path, sources);
    assert.equal(done.code, 0, done.stderr);
    restored = await startServer(path, settings);
    assert.deepEqual((await idsOn(restored.url)).toSorted(), created.toSorted());
    restored.signal("SIGTERM");
    await restored.ended;
  }
});

test("of several copies of a shard, the one with the longest log is restored", async () => {
  const settings = { QUORUMQ_DEV: "true" };
  restored = await startServer(`${directory.path}/source`, settings);
  const files = ["old", "new"].map((name) => `${directory.path}/${name}.tar.gz`);
  for (const file of files) {
    await call(restored.url, "/tasks", { queue: "mail", payload: {} });
    assert.equal((await runQuorumq(["backup", file, "--url", restored.url])).code, 0);
  }
  for (const sources of [files, files.toReversed()]) {
    const { stdout } = await runQuorumq(["backup", "verify", ...sources], settings);
    assert.match(stdout, /mail: 2 unfinished/u);
  }
});
