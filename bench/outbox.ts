/**
 * `npm -C bench run outbox`: measures tasks that are enqueued in PostgreSQL transactions, with payloads of
 * 1 KB. PostgreSQL and the node both sync every write.
 *
 * - `cost`: the time of an enqueue, against the insert of an ordinary row. Transactions of both kinds
 *   alternate on one connection.
 * - `backlog`: tasks per second from a committed backlog to their completion, against the peers.
 * - `live`: the same while 32 connections commit an order and a task each. The application's transactions
 *   share the machine, and take most of it.
 * - `latency`: the time from a commit to the handler on an idle system.
 * - `size`: the size of the outbox's tables under a constant load.
 */
import { EventEmitter, once } from "node:events";
import { parseArgs } from "node:util";
import pg from "pg";
import type * as Sdk from "../src/clients/typescript/index.ts";
import { describeMachine } from "./measure/machine.ts";
import { sleep } from "./measure/sleep.ts";
import { median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { startPostgresServer } from "./peers/postgres-server.ts";
import { formatMachine } from "./report.ts";

const { values } = parseArgs({
  options: {
    scenario: { type: "string", default: "cost,backlog,live,latency" },
    systems: { type: "string", default: "quorumq,pg-boss,pg-boss-batches,graphile-worker" },
    rounds: { type: "string", default: "3" },
    /** The tasks of a backlog. `live` has a fifth of them. */
    tasks: { type: "string", default: "50000" },
    /** The tasks that a worker holds at a time. */
    concurrency: { type: "string", default: "1000" },
    /** The duration and the tasks per second of `size`. */
    minutes: { type: "string", default: "30" },
    rate: { type: "string", default: "1000" },
    dir: { type: "string", default: "/var/tmp" },
  },
});
const concurrency = Number(values.concurrency);
const sdk = (await import(new URL("client/index.js", distFolder).href)) as typeof Sdk;

/** Does not compress, as an application's ids and texts hardly do. */
const text = Buffer.from(crypto.getRandomValues(new Uint8Array(730))).toString("base64");
const payloadOf = (n: number) => ({ n, text });
type Payload = ReturnType<typeof payloadOf>;

interface System {
  enqueue(tx: pg.ClientBase, payloads: readonly Payload[]): Promise<unknown>;
  work(handler: (payload: Payload) => void): Promise<unknown>;
  /** Returns whether all tasks have completed durably. */
  isDone(total: number): Promise<boolean>;
  stop(): Promise<unknown>;
}

const insertEvent = "INSERT INTO events (kind, data) VALUES ($1, $2)";

const isEmpty = async (pool: pg.Pool, rows: string) =>
  (await pool.query(`SELECT FROM ${rows} LIMIT 1`)).rowCount === 0;

async function startQuorumq(pool: pg.Pool): Promise<System & { readonly client: Sdk.Client }> {
  const node = await NodeProcess.start({ folder: values.dir, env: {}, execArgv: [] });
  const client = sdk.createClient(node.target.http, { token: node.target.token });
  await client.outbox(pool).migrate();
  const task = sdk.defineTask({ name: "bench" });
  return {
    client,
    enqueue: (tx, payloads) =>
      payloads.length === 1
        ? client.tasks.enqueue(task, payloads[0], { tx })
        : client.tasks.enqueueMany(
            payloads.map((one) => task.with(one)),
            { tx },
          ),
    work(handler) {
      const tasks = [sdk.defineTask({ name: "bench", handler })];
      return client.createWorker({ tasks, concurrency, outbox: pool }).start();
    },
    isDone: async (total) =>
      (await client.queues.get("bench")).completed === total &&
      (await isEmpty(pool, "quorumq.outbox")),
    stop: () => client.close().then(() => node.stop()),
  };
}

async function startPgBoss(
  pool: pg.Pool,
  connectionString: string,
  settings: object,
): Promise<System> {
  const { PgBoss } = await import("pg-boss");
  const boss = await new PgBoss({ connectionString }).on("error", () => undefined).start();
  await boss.createQueue("bench");
  return {
    enqueue(tx, payloads) {
      const db = { executeSql: (sql: string, given?: unknown[]) => tx.query(sql, given) };
      return payloads.length === 1
        ? boss.send("bench", payloads[0], { db })
        : boss.insert(
            "bench",
            payloads.map((data) => ({ data })),
            { db },
          );
    },
    work: (handler) =>
      boss.work<Payload>("bench", { ...settings, pollingIntervalSeconds: 0.5 }, async (jobs) => {
        for (const { data } of jobs) handler(data);
      }),
    isDone: () => isEmpty(pool, "pgboss.job WHERE name = 'bench' AND state < 'completed'"),
    stop: () => boss.stop(),
  };
}

const systems: Record<string, (pool: pg.Pool, url: string) => Promise<System>> = {
  quorumq: startQuorumq,
  /** The floor of `live`: the application's transactions with an ordinary row in place of a task. */
  async "no-queue"() {
    let handle = (_: Payload): void => undefined;
    return {
      async enqueue(tx, [payload]) {
        await tx.query(insertEvent, ["bench", payload]);
        handle(payload as Payload);
      },
      work: async (handler) => (handle = handler),
      isDone: async () => true,
      stop: async () => undefined,
    };
  },
  /** The floor of `backlog`: the same tasks from memory, without PostgreSQL. */
  async "no-database"(pool) {
    const system = await startQuorumq(pool);
    const stored: Payload[] = [];
    const tasksOf = function* () {
      for (const payload of stored)
        yield { queue: "bench", payload, idempotencyKey: crypto.randomUUID() };
    };
    return {
      ...system,
      enqueue: async (_, payloads) => stored.push(...payloads),
      work: (handler) =>
        Promise.all([system.work(handler), system.client.tasks.enqueueMany(tasksOf())]),
    };
  },
  /** As its documentation advises for throughput: a handler gets hundreds of jobs, with one outcome. */
  "pg-boss-batches": (pool, url) =>
    startPgBoss(pool, url, {
      localConcurrency: 2,
      batchSize: concurrency / 2,
      burstWhenBatchFull: true,
    }),
  /** One job per call of the handler, as in the other systems. Each of its workers polls twice a second. */
  "pg-boss": (pool, url) => startPgBoss(pool, url, { localConcurrency: concurrency }),
  /** With its local queue and batched completions. */
  async "graphile-worker"(pool) {
    const graphile = await import("graphile-worker");
    const logger = new graphile.Logger(() => () => undefined);
    await graphile.runMigrations({ pgPool: pool, logger });
    let runner: { stop(): Promise<void> } | undefined;
    const worker = {
      localQueue: { size: concurrency },
      completeJobBatchDelay: 0,
      failJobBatchDelay: 0,
    };
    const addJobs = `SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(
      SELECT ('bench', payload, NULL, NULL, NULL, NULL, NULL, NULL)::graphile_worker.job_spec
      FROM json_array_elements($1) payload))`;
    return {
      enqueue: (tx, payloads) =>
        payloads.length === 1
          ? tx.query("SELECT FROM graphile_worker.add_job('bench', $1)", [payloads[0]])
          : tx.query(addJobs, [JSON.stringify(payloads)]),
      async work(handler) {
        const taskList = { bench: (payload: unknown) => handler(payload as Payload) };
        const options = { pgPool: pool, logger, taskList, concurrency: 24 };
        runner = await graphile.run({ ...options, noHandleSignals: true, preset: { worker } });
      },
      isDone: () => isEmpty(pool, "graphile_worker._private_jobs"),
      stop: async () => runner?.stop(),
    };
  },
};

/** Runs a measurement on a new PostgreSQL server. */
async function withSystem<Result>(
  name: string,
  measure: (system: System, pool: pg.Pool) => Promise<Result>,
): Promise<Result> {
  const server = await startPostgresServer(values.dir);
  const url = `${server.url}/postgres`;
  const pool = new pg.Pool({ connectionString: url, max: 48 });
  const ignore = () => undefined;
  pool.on("error", ignore).on("connect", (client) => client.on("error", ignore));
  try {
    await pool.query(`CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int);
      CREATE TABLE events (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        created_at timestamptz NOT NULL DEFAULT now(), kind text NOT NULL, data jsonb NOT NULL)`);
    const system = await (systems[name] as (typeof systems)[string])(pool, url);
    return await measure(system, pool).finally(() => system.stop());
  } finally {
    await pool.end();
    await server.stop();
  }
}

/** Commits an order, together with whatever `more` writes. */
async function commitOrder(pool: pg.Pool, more: (tx: pg.ClientBase) => Promise<unknown>) {
  const tx = await pool.connect();
  await tx.query("BEGIN");
  await tx.query("INSERT INTO orders (n) VALUES ($1)", [1]);
  await more(tx);
  await tx.query("COMMIT");
  tx.release();
}

const payloadsOf = (count: number) => Array.from({ length: count }, (_, n) => payloadOf(n));

/** Returns the tasks per second from the call until `total` tasks have completed. */
async function completionRate(system: System, total: number, produce?: () => Promise<unknown>) {
  const startMs = performance.now();
  const events = new EventEmitter();
  const handled = once(events, "all");
  let count = 0;
  await system.work(() => void (++count === total && events.emit("all")));
  await Promise.all([produce?.(), handled]);
  while (!(await system.isDone(total))) await sleep(20);
  return (total / (performance.now() - startMs)) * 1000;
}

/** Prints the median of each system, and its ratio to the first. */
async function compare(title: string, measure: (system: System, pool: pg.Pool) => Promise<number>) {
  const rates = new Map(values.systems.split(",").map((name) => [name, [] as number[]]));
  for (let round = 0; round < Number(values.rounds); round++)
    for (const [name, own] of rates) own.push(await withSystem(name, measure));
  const [first = []] = rates.values();
  for (const [name, own] of rates) {
    const ratio = median(own.map((rate, i) => (first[i] as number) / rate)).toFixed(2);
    const all = own.map(Math.round).join(", ");
    console.log(`${title}, ${name}: ${Math.round(median(own))} tasks/s (${all}); ratio ${ratio}`);
  }
}

async function cost(system: System, pool: pg.Pool): Promise<string> {
  const kinds = [
    (tx: pg.ClientBase, n: number) => system.enqueue(tx, [payloadOf(n)]),
    (tx: pg.ClientBase, n: number) => tx.query(insertEvent, ["bench", payloadOf(n)]),
  ].map((write) => ({ write, statement: [] as number[], transaction: [] as number[] }));
  const timed = async (times: number[], work: () => Promise<unknown>) => {
    const startMs = performance.now();
    await work();
    times.push(1000 * (performance.now() - startMs));
  };
  for (let n = 0; n < 6000; n++) {
    for (const { write, statement, transaction } of kinds)
      await timed(transaction, () =>
        commitOrder(pool, (tx) => timed(statement, () => write(tx, n))),
      );
  }
  const parts = (["statement", "transaction"] as const).map((part) => {
    const [own = 0, row = 0] = kinds.map((kind) => median(kind[part].slice(2000)));
    return `${part} ${own.toFixed(0)} µs against ${row.toFixed(0)} µs, ratio ${(own / row).toFixed(2)}`;
  });
  return parts.join("; ");
}

async function latency(system: System, pool: pg.Pool): Promise<string> {
  const committedMs: number[] = [];
  const latencies: number[] = [];
  const total = 300;
  await system.work(({ n }) => void latencies.push(performance.now() - (committedMs[n] as number)));
  for (let n = 0; n < total; n++) {
    await sleep(50 + 100 * Math.random());
    await commitOrder(pool, async (tx) => {
      await system.enqueue(tx, [payloadOf(n)]);
      committedMs[n] = performance.now();
    });
  }
  while (latencies.length < total) await sleep(20);
  const sorted = latencies.sort((a, b) => a - b);
  const at = (share: number) => sorted[Math.ceil(share * total) - 1]?.toFixed(0);
  return `p50 ${at(0.5)} ms, p99 ${at(0.99)} ms, max ${at(1)} ms`;
}

async function size(system: System, pool: pg.Pool): Promise<void> {
  const bytes = `SELECT sum(pg_total_relation_size(oid))::float8 AS sum FROM pg_class
    WHERE relnamespace = 'quorumq'::regnamespace AND relkind = 'r'`;
  const batch = payloadsOf(Number(values.rate) / 50);
  await system.work(() => undefined);
  const startMs = performance.now();
  for (let tick = 1; tick <= Number(values.minutes) * 3000; tick++) {
    await commitOrder(pool, (tx) => system.enqueue(tx, batch));
    await sleep(Math.max(startMs + 20 * tick - performance.now(), 0));
    if (tick % 3000 !== 0) continue;
    const mebibytes = (await pool.query(bytes)).rows[0].sum / 2 ** 20;
    console.log(`size, minute ${tick / 3000}: ${mebibytes.toFixed(0)} MiB`);
  }
}

const scenarios: Record<string, () => Promise<unknown>> = {
  async cost() {
    for (const name of values.systems.split(","))
      console.log(`cost, ${name}: ${await withSystem(name, cost)}`);
  },
  backlog: () =>
    compare("backlog", async (system, pool) => {
      const batch = payloadsOf(1000);
      const commits = Math.ceil(Number(values.tasks) / batch.length);
      for (let i = 0; i < commits; i++) await commitOrder(pool, (tx) => system.enqueue(tx, batch));
      await pool.query("VACUUM ANALYZE");
      return completionRate(system, commits * batch.length);
    }),
  live: () =>
    compare("live", (system, pool) => {
      const total = Math.ceil(Number(values.tasks) / 5);
      let next = 0;
      const produce = async () => {
        while (next++ < total)
          await commitOrder(pool, (tx) => system.enqueue(tx, [payloadOf(next)]));
      };
      return completionRate(system, total, () => Promise.all(Array.from({ length: 32 }, produce)));
    }),
  async latency() {
    for (const name of values.systems.split(","))
      console.log(`latency, ${name}: ${await withSystem(name, latency)}`);
  },
  size: () => withSystem("quorumq", size),
};

console.log(formatMachine(describeMachine(values.dir)));
for (const name of values.scenario.split(",")) {
  if (!scenarios[name]) throw new Error(`--scenario: there is no scenario ${name}`);
  await scenarios[name]();
}
