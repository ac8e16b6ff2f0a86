/**
 * Transactions from 32 connections, of which a fifth roll back and some stay open for seconds, while relays,
 * nodes and PostgreSQL are killed. Exactly the committed tasks must run, each created once, and those of an
 * ordered key in order. The nightly run has 200,000 transactions.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { createClient, defineTask } from "../../../src/clients/typescript/index.ts";
import { isNightly } from "../../prerequisites.ts";
import { Cluster } from "../cluster/cluster.ts";
import { needsPostgres, startPostgres } from "../postgres.ts";
import { entry } from "../process.ts";
import { createDatabase, inTransaction, until } from "./support.ts";

const transactions = isNightly ? 200_000 : 2_000;
/** The faults are spread evenly over the transactions. */
const faultCount = isNightly ? 40 : 4;
const connections = 32;
const keysPerConnection = 4;

test("exactly the committed tasks run, once and in order", needsPostgres, async (t) => {
  const [postgres, cluster] = await Promise.all([startPostgres(), Cluster.start({ shards: 4 })]);
  const db = await createDatabase(postgres);
  const urls = cluster.nodes.map(({ url }) => url).join();
  const relayUrl = (await postgres.startBouncer())(db.name);
  const launchRelay = () =>
    spawn(process.execPath, [entry, "relay", relayUrl, "--url", urls], { stdio: "ignore" });
  const relays = [launchRelay(), launchRelay()];
  const ignore = () => undefined;
  const pool = new pg.Pool({ connectionString: db.url, max: connections }).on("error", ignore);
  pool.on("connect", (connection) => connection.on("error", ignore));
  const client = createClient(urls.split(","));
  t.after(async () => {
    for (const relay of relays) relay.kill("SIGKILL");
    await Promise.all([client.close(), pool.end(), db.pool.end()]);
    await Promise.all([postgres.stop(), cluster.stop()]);
  });

  /** By order, the ids of the tasks that have run. Delivery is at least once. */
  const runs = new Map<number, Set<string>>();
  const lastOfKey = new Map<string, number>();
  const overtaken: number[] = [];
  type Order = { readonly n: number; readonly key: string };
  const record = ({ n }: Order, { task }: { readonly task: { readonly id: string } }) =>
    void runs.set(n, (runs.get(n) ?? new Set()).add(task.id));
  const shared = { doneRetentionSeconds: 1, leaseSeconds: 5, maxAttempts: 100, maxCrashes: 100 };
  const tasks = [
    defineTask({ name: "plain", options: shared, handler: record }),
    defineTask({
      name: "ordered",
      queue: { ordered: true },
      options: { ...shared, fairnessKey: ({ key }: Order) => key },
      handler(order: Order, context) {
        if (!runs.has(order.n) && order.n < (lastOfKey.get(order.key) ?? 0))
          overtaken.push(order.n);
        lastOfKey.set(order.key, Math.max(order.n, lastOfKey.get(order.key) ?? 0));
        record(order, context);
      },
    }),
    defineTask({
      name: "unique",
      options: { ...shared, uniqueKey: ({ n }: Order) => String(n) },
      handler: record,
    }),
  ] as const;
  await client.createWorker({ tasks, concurrency: 200, onError: ignore }).start();

  let next = 0;
  let faults = 0;
  const dueAt = (fault: number) => (transactions * (fault + 1)) / (faultCount + 1);
  const produce = async (_: unknown, connection: number) => {
    while (next < transactions) {
      // Each fault must find transactions in progress, however slow the previous one was.
      await until(
        "the next fault",
        () => next < dueAt(faults + 1) || faults >= faultCount - 1,
        180_000,
      );
      const n = ++next;
      const order = { n, key: `${connection}-${n % keysPerConnection}` };
      const write = async (tx: pg.PoolClient) => {
        await tx.query("INSERT INTO orders VALUES ($1)", [n]);
        await client.tasks.enqueue(tasks[n % 21 === 0 ? 2 : n % 3 === 0 ? 1 : 0], order, { tx });
        if (n % 997 === 0) await sleep(3000);
      };
      await inTransaction(pool, write, n % 5 === 0 ? "ROLLBACK" : "COMMIT").catch(() =>
        until("PostgreSQL is back", () => db.pool.query("SELECT").catch(() => false)),
      );
    }
  };
  const killRelay = async () => {
    const relay = relays.shift();
    // A relay that is killed between two claims leaves nothing to take over.
    await until(
      "a claim is open",
      async () =>
        next >= Math.min(dueAt(faults + 1), transactions) ||
        (await db.column("SELECT number FROM quorumq.outbox_claims")).length > 0,
    );
    if (relay?.kill("SIGKILL")) await once(relay, "exit");
    relays.push(launchRelay());
  };
  const killLeader = async () => {
    const leader = await cluster.leader((faults >> 2) % 4);
    await leader.kill();
    await leader.start();
  };
  const injectFaults = async () => {
    for (; faults < faultCount; faults++) {
      await until("the next fault is due", () => next >= dueAt(faults), 600_000);
      await [killRelay, killLeader, killRelay, () => postgres.crash()][faults % 4]?.();
    }
  };
  const [first] = relays;
  await inTransaction(pool, (tx) => client.tasks.enqueue("warm-up", {}, { tx })).then((handle) =>
    handle.created({ timeoutMs: 60_000 }),
  );
  assert.equal(first?.exitCode, null);
  await Promise.all([injectFaults(), ...Array.from({ length: connections }, produce)]);

  // A relay that was started while PostgreSQL was down has exited.
  relays.push(launchRelay());
  const outbox = client.outbox(db.pool);
  await until("all rows are relayed", async () => (await outbox.status()).pending === 0, 600_000);
  const isIdle = async ({ name }: { readonly name: string }) => {
    const { ready, delayed, leased } = await client.queues.get(name);
    return ready + delayed + leased === 0;
  };
  for (const task of tasks) await until(`${task.name} is empty`, () => isIdle(task), 600_000);

  const committed = await db.column("SELECT id FROM orders ORDER BY id");
  t.diagnostic(`${committed.length} of ${next} transactions committed, with ${faults} faults`);
  assert.deepEqual(await outbox.listFailed(), []);
  assert.ok(committed.length > 0.7 * transactions);
  assert.deepEqual(
    [...runs.keys()].sort((a, b) => a - b),
    committed,
  );
  assert.deepEqual(
    [...runs].filter(([, ids]) => ids.size > 1),
    [],
  );
  assert.deepEqual(overtaken, []);
});
