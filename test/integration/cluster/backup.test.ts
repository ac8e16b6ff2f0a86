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
      const response = await call<{ results: { task?: TaskJson }[] }>(url, "/tasks/batch", {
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

async function idsOn(url: string): Promise<readonly string[]> {
  const ids: string[] = [];
  for (let cursor = ""; ; ) {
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
  const task = await call<TaskJson>(restored.url, `/tasks/${claimed.id}`);
  assert.equal(task?.state, "ready");
  assert.equal(task.attempts, 0);
  const next = await call<TaskJson>(restored.url, "/tasks/claim", { queues: ["mail"] });
  assert.ok(Number(next?.leaseToken) > Number(claimed.leaseToken), "no token is given twice");
});
