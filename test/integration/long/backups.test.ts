/**
 * Takes many backups of a three-node cluster under a steady load. Each is restored to a different
 * number of nodes and compared with the acknowledgements. Most are restored and read in this
 * process, which takes a second; some are restored by the CLI to a server, and a few to a five-node
 * cluster.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createReadStream, rmSync } from "node:fs";
import { afterEach, test } from "node:test";
import { promisify } from "node:util";
import { constants } from "../../../src/common/base/constants/index.ts";
import { formatTaskId } from "../../../src/common/base/task/id.ts";
import { taskStates } from "../../../src/common/base/task/state.ts";
import { createLogger } from "../../../src/common/platform/logger.ts";
import { createMetrics } from "../../../src/common/platform/metrics.ts";
import { createClock, createRandom, createTimers } from "../../../src/common/platform/system.ts";
import { scanQuery } from "../../../src/engine/shard/queries/core-queries.ts";
import type { Scan } from "../../../src/engine/shard/queries/listing.ts";
import { maskOf } from "../../../src/engine/shard/queries/task-reads.ts";
import type { Shard } from "../../../src/engine/shard/shard-port.ts";
import { createStorageEngine } from "../../../src/engine/storage/default-engine.ts";
import { createNodeFiles } from "../../../src/engine/storage/node-files.ts";
import { defaultTenant } from "../../../src/server/auth/token-entries.ts";
import { parseConfig } from "../../../src/server/config/config.ts";
import { createSystemFiles } from "../../../src/server/config/system-files.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import { readArchive } from "../../../src/server/ops/backup/archive.ts";
import { restoreDirectory } from "../../../src/server/ops/backup/restore.ts";
import { program, requires } from "../../prerequisites.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { makeDirectory, runQuorumq, startServer } from "../process.ts";
import { SteadyLoad } from "./steady-load.ts";

const backups = Number(process.env["BACKUPS"] ?? 20);
const shards = 2;
const queues = ["mail", "later"];
/** One backup in ten is restored by the command line, one in fifty into a cluster of five. */
const intoServer = 10;
const intoFive = 50;
/**
 * Throughput is measured around one backup in four: for a period without a backup, and for the same
 * period with one.
 */
const measuredIn = 4;
const windowMs = 1000;
const shortMs = 100;
/** Minimum fraction of the throughput that must remain during a backup. */
const throughputShareMin = 0.9;
const settings = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_NUM_SHARDS: `${shards}` };
const directory = makeDirectory();
let cluster: Cluster | null = null;

afterEach(async () => {
  await cluster?.stop();
  directory.remove();
});

/** Returns the state of each task on a server, by id. @throws AssertionError on a duplicate task */
async function tasksOn(url: string): Promise<ReadonlyMap<string, string>> {
  const found = new Map<string, string>();
  for (const queue of queues) {
    for (let cursor = ""; ;) {
      const query = new URLSearchParams({
        queue,
        limit: "1000",
        ...(cursor && { cursor }),
      });
      const response = await fetch(`${url}/v1/tasks?${query}`);
      assert.equal(response.status, 200);
      const page = (await response.json()) as {
        readonly tasks: readonly { readonly id: string; readonly state: string }[];
        readonly cursor?: string;
      };
      for (const { id, state } of page.tasks) {
        assert.ok(!found.has(id), `${id} is there twice`);
        found.set(id, state);
      }
      if (!page.cursor) break;
      cursor = page.cursor;
    }
  }
  return found;
}

/** Restores a backup as `quorumq backup verify` does, and reads the state of each task: completed, or another one. */
async function readHere(file: string): Promise<ReadonlyMap<string, string>> {
  const found = new Map<string, string>();
  const files = createNodeFiles();
  const configFiles = createSystemFiles();
  const env = { ...settings, QUORUMQ_STORAGE_PATH: `${directory.path}/here` };
  const { config } = parseConfig({ argv: [], env, files: configFiles });
  const effects = {
    clock: createClock(),
    timers: createTimers(),
    random: createRandom(),
    logger: createLogger({ ...config.log, level: "error" }),
    metrics: createMetrics(),
    configFiles,
  };
  const visit = async (shard: Shard): Promise<void> => {
    const others = taskStates.filter((state) => state !== "completed");
    for (const queue of queues) {
      for (const states of [["completed"], others] as const) {
        const filter = { tenant: defaultTenant, queue, states: maskOf(states), tag: null };
        for (let after: string | null = ""; after !== null;) {
          const bounds = { after, limit: 1000, rows: constants.listRowsExamined };
          const scan: Scan = await shard.reads.query(scanQuery, { filter, bounds });
          for (const ref of scan.refs) {
            const id = formatTaskId(Buffer.from(ref.id, "latin1"), 0);
            assert.ok(!found.has(id), `${id} is there twice`);
            found.set(id, states[0] as string);
          }
          after = scan.end;
        }
      }
    }
  };
  const deps = {
    files,
    engine: createStorageEngine(files),
    registry: moduleRegistry,
    effects,
    visit,
  };
  const source = await readArchive(createReadStream(file), file);
  const { damages } = await restoreDirectory(deps, config, [source], false);
  assert.deepEqual(damages, []);
  return found;
}

async function restore(file: string, env: Readonly<Record<string, string>>): Promise<void> {
  const done = await runQuorumq(["restore", file], env);
  assert.equal(done.code, 0, done.stderr);
}

async function readOne(file: string): Promise<ReadonlyMap<string, string>> {
  const path = `${directory.path}/one`;
  await restore(file, { ...settings, QUORUMQ_STORAGE_PATH: path });
  const server = await startServer(path, settings);
  try {
    return await tasksOn(server.url);
  } finally {
    server.signal("SIGKILL");
    await server.ended;
    rmSync(path, { recursive: true });
  }
}

/** Follows the operations guide: one node is restored, and the others start empty and join. */
async function readFive(file: string): Promise<ReadonlyMap<string, string>> {
  const five = await Cluster.start({
    nodes: 5,
    shards,
    env: { QUORUMQ_REJOIN: "true" },
    before: ([first]) => restore(file, (first as ClusterNode).settings),
  });
  try {
    await five.until("five voters", async () => {
      const groups = (await five.nodes[4]?.groups().catch(() => [])) ?? [];
      return (groups.length === shards && groups.every((one) => one.voters.length === 5)) || null;
    });
    const found = await tasksOn((five.nodes[4] as ClusterNode).url);
    await five.nodes[0]?.kill();
    await five.until("creates continue without the restored node", async () => {
      const response = await fetch(`${five.nodes[1]?.url}/v1/tasks`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ queue: "new", payload: 1 }),
      });
      return response.ok || null;
    });
    return found;
  } finally {
    await five.stop();
  }
}

function readBackup(file: string, number: number): Promise<ReadonlyMap<string, string>> {
  if (number % intoFive === 0) return readFive(file);
  return number % intoServer === 0 ? readOne(file) : readHere(file);
}

function wait(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Downloads in another process. In this one, the download itself slows the clients by a tenth. */
async function save(url: string, file: string): Promise<void> {
  await promisify(execFile)("curl", ["-fsS", "-o", file, `${url}/v1/admin/backup`]);
}

test(
  `${backups} backups under load have each acknowledged task once, wherever they are restored`,
  requires(program("curl")),
  async (t) => {
    cluster = await Cluster.start({ shards });
    const load = new SteadyLoad(cluster);
    const { made, completed } = load;
    const source = await cluster
      .until("tasks", async () => (made.length > 200 ? true : null))
      .then(async () => (await cluster?.followers())?.[0] as ClusterNode);
    const unknown = new Set<string>();
    const calm = { tasks: 0, ms: 0 };
    const saving = { tasks: 0, ms: 0 };
    const measured = async (sum: typeof calm, work: () => Promise<unknown>) => {
      const [tasks, fromMs] = [made.length, performance.now()];
      await work();
      sum.tasks += made.length - tasks;
      sum.ms += performance.now() - fromMs;
    };
    for (let i = 0; i < backups; i++) {
      const file = `${directory.path}/${i}.tar`;
      const isMeasured = i % measuredIn === 1;
      load.goOn();
      await (isMeasured ? measured(calm, () => wait(windowMs)) : wait(shortMs));
      const before = { made: made.length, completed: completed.length };
      if (!isMeasured) await save(source.url, file);
      else await measured(saving, () => Promise.all([save(source.url, file), wait(windowMs)]));
      load.hold();
      const found = await readBackup(file, i);
      rmSync(file);
      const lost = made.slice(0, before.made).filter((id) => !found.has(id));
      assert.deepEqual(lost, [], `backup ${i}: acknowledged, and not there`);
      const again = completed
        .slice(0, before.completed)
        .filter((id) => found.get(id) !== "completed");
      assert.deepEqual(again, [], `backup ${i}: completed, and to be done again`);
      for (const id of found.keys()) unknown.add(id);
    }
    await load.end();
    for (const id of made) unknown.delete(id);
    assert.deepEqual([...unknown], [], "never created");
    const rates = [calm, saving].map(({ tasks, ms }) => (tasks / ms) * 1000);
    const [alone = 0, under = 0] = rates;
    t.diagnostic(
      `${made.length} tasks; ${alone.toFixed()} a second, ${under.toFixed()} while a backup was taken`,
    );
    assert.ok(
      under >= alone * throughputShareMin,
      `the load went down to ${(under / alone).toFixed(2)}`,
    );
  },
);
