/** Relays between a real PostgreSQL and a real node with four shards. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import type pg from "pg";
import {
  type Client,
  type ClientOptions,
  createClient,
  defineTask,
  type QuorumQError,
  type TaskRecord,
} from "../../../src/clients/typescript/index.ts";
import { runCli, startCli } from "../cli/run.ts";
import { needsPostgres, type Postgres, startPostgres } from "../postgres.ts";
import { freePort, makeDirectory, type Server, startServer } from "../process.ts";
import { createDatabase, inTransaction, until } from "./support.ts";

const tokenOf = (name: string) => name.padEnd(32, "-");
const tokens = [
  { subject: "admin", roles: ["producer", "worker", "admin", "publisher"] },
  { subject: "producer", roles: ["producer"] },
  { subject: "restricted", roles: ["producer"], queues: ["allowed"] },
].map((entry) => ({ ...entry, token: tokenOf(entry.subject), tenantId: "shop" }));

describe("a relay", { ...needsPostgres, concurrency: 4 }, () => {
  const directory = makeDirectory();
  let postgres: Postgres;
  let server: Server;
  let admin: Client;
  before(async () => {
    const tokensFile = join(directory.path, "tokens.json");
    writeFileSync(tokensFile, JSON.stringify(tokens), { mode: 0o600 });
    const env = {
      QUORUMQ_AUTH_TOKENS_FILE: tokensFile,
      QUORUMQ_DEV: "false",
      QUORUMQ_STORAGE_NUM_SHARDS: "4",
      QUORUMQ_RETENTION_DONE_SECONDS: "1",
    };
    postgres = await startPostgres();
    server = await startServer(join(directory.path, "data"), env);
    admin = createClient(server.url, { token: tokenOf("admin") });
  });
  after(async () => {
    await admin.close();
    server.signal("SIGTERM");
    await Promise.all([server.ended, postgres.stop()]);
    directory.remove();
  });

  async function setUp(t: TestContext, isMigrated = true) {
    const db = await createDatabase(postgres, isMigrated);
    const clients: Client[] = [];
    t.after(() => Promise.all(clients.map((one) => one.close())).then(() => db.pool.end()));
    const errors: QuorumQError[] = [];
    const connect = (options: ClientOptions = {}, url = server.url) => {
      clients.push(createClient(url, { token: tokenOf("producer"), ...options }));
      return clients.at(-1) as Client;
    };
    const startRelay = async (client = connect(), pool: object = db.pool) => {
      const relay = client.outbox(pool).createRelay({ onError: (error) => errors.push(error) });
      await relay.start();
      return relay;
    };
    const outbox = admin.outbox(db.pool);
    const insert = (queue: string, payload: unknown, options: unknown = null) =>
      db.pool.query("INSERT INTO quorumq.outbox (queue, payload, options) VALUES ($1, $2, $3)", [
        queue,
        JSON.stringify(payload),
        JSON.stringify(options),
      ]);
    const drained = () =>
      until("no row is pending", async () => (await outbox.status()).pending === 0);
    return { ...db, queue: db.name, errors, connect, startRelay, outbox, insert, drained };
  }

  async function tasksOf(queue: string): Promise<TaskRecord[]> {
    const tasks = [];
    for await (const task of admin.tasks.list({ queue })) tasks.push(task);
    return tasks;
  }

  /** Completes the tasks of a queue that can run, and returns their payloads in order. */
  async function complete(queue: string): Promise<unknown[]> {
    const payloads = [];
    for (;;) {
      const task = await admin.workers.claim({ queues: [queue] });
      if (task === null) return payloads;
      await admin.workers.complete(task.id, { leaseToken: task.leaseToken });
      payloads.push(task.payload);
    }
  }

  /** Runs a relay that sends the rows and dies before it can delete them, some time ago. */
  async function sendAndDie(
    db: Awaited<ReturnType<typeof setUp>>,
    ago: string,
    client = db.connect(),
  ) {
    let hasSent = false;
    const dying = {
      query(text: string, values: unknown[]) {
        hasSent ||= text.includes("DELETE FROM quorumq.outbox");
        return hasSent ? Promise.reject(new Error("dead")) : db.pool.query(text, values);
      },
    };
    const relay = await db.startRelay(client, dying);
    await until("the rows are sent", () => hasSent);
    await relay.stop();
    const age = "claimed_at = now() - $1::interval, expires_at = now() - $1::interval";
    await db.pool.query(`UPDATE quorumq.outbox_claims SET ${age}`, [ago]);
  }

  test("in a worker runs a task whose handle then has its result", async (t) => {
    const { pool, queue, connect } = await setUp(t);
    const client = connect({ token: tokenOf("admin") });
    const task = defineTask({ name: queue, handler: (bytes: unknown) => bytes });
    const handle = await inTransaction(pool, (tx) => client.tasks.enqueue(task, { n: 1n }, { tx }));
    const result = handle.result();
    const worker = client.createWorker({ tasks: [task], outbox: pool });
    await worker.start();
    assert.deepEqual(await result, { n: 1n });
    await worker.stop();
    assert.equal(pool.listenerCount("error"), 1);
  });

  test("refuses to start without its tables, or with those of another format", async (t) => {
    const { pool, connect, outbox, startRelay } = await setUp(t, false);
    const worker = connect().createWorker({ handler: () => undefined, outbox: pool });
    await assert.rejects(worker.start(), /quorumq relay migrate/);
    await Promise.all([outbox.migrate(), outbox.migrate()]);
    await pool.query(
      "CREATE OR REPLACE VIEW quorumq.outbox_format AS SELECT 2 AS format, NULL::uuid AS id",
    );
    await assert.rejects(startRelay(), /has the format 2/);
  });

  test("can be started again while it stops", async (t) => {
    const { queue, startRelay, insert, drained } = await setUp(t);
    const relay = await startRelay();
    await Promise.all([relay.stop(), relay.start()]);
    await insert(queue, 1);
    await drained();
  });

  test("does not skip a transaction that commits late", async (t) => {
    const { pool, queue, startRelay, insert, drained } = await setUp(t);
    await startRelay();
    await inTransaction(pool, async (tx: pg.PoolClient) => {
      await admin.tasks.enqueue(queue, "late", { tx });
      await insert(queue, "early");
      await drained();
      assert.equal((await tasksOf(queue)).length, 1);
    });
    await drained();
    assert.deepEqual((await tasksOf(queue)).map(({ payload }) => payload).sort(), [
      "early",
      "late",
    ]);
  });

  test("stores bytes and large payloads unchanged, and counts times from the insert", async (t) => {
    const db = await setUp(t);
    const { pool, queue, startRelay, drained } = db;
    const large = Array.from({ length: 20 }, () => ({ queue, payload: "x".repeat(1_000_000) }));
    const [bytes, delayed] = await inTransaction(pool, async (tx) => {
      await admin.tasks.enqueueMany(large, { tx });
      return [
        await admin.tasks.enqueue(queue, Uint8Array.of(0, 255), { tx }),
        await admin.tasks.enqueue(queue, 1, { tx, delaySeconds: "1h" }),
      ];
    });
    for (const startWithinSeconds of ["59m", "61m"])
      await db.insert(`${queue}-urgent`, 1, { startWithinSeconds });
    await pool.query("UPDATE quorumq.outbox SET created_at = now() - interval '1 hour'");
    await startRelay();
    await drained();
    assert.equal((await bytes.get()).payloadBase64, "AP8=");
    assert.equal((await delayed.get()).state, "ready");
    assert.equal((await admin.queues.get(queue)).ready, 22);
    const limits = (await tasksOf(`${queue}-urgent`)).map((task) => task.startWithinSeconds ?? 0);
    assert.ok(limits.length === 1 && limits.every((seconds) => seconds <= 60), String(limits));
    assert.ok(db.errors.some(({ message }) => message.includes("has expired")));
  });

  test("sets invalid rows aside, and they hold up only their own ordered keys", async (t) => {
    const { queue, startRelay, outbox, insert, drained, errors } = await setUp(t);
    const plain = `${queue}-plain`;
    await admin.queues.set(queue, { ordered: true, priorities: [0] });
    await insert(queue, "a1", { fairnessKey: "a" });
    await insert(queue, "a2", { fairnessKey: "a", priority: 5 });
    await insert(queue, "a3", { fairnessKey: "a" });
    await insert(queue, "c1", { fairnessKey: "c", delay: 1 });
    await insert(queue, "c2", { fairnessKey: "c" });
    const invalid = [
      { priority: 10 },
      { "\0\ud800": 1 },
      { fairnessKey: "k".repeat(5000) },
      [],
      "text",
    ];
    for (const options of invalid) await insert(plain, 1, options);
    await insert("no queue", 1);
    await insert(plain, null, { fairnessKey: "a" });
    await insert(plain, "x".repeat(2 ** 21), { fairnessKey: "a" });
    await insert(plain, "x".repeat(2 ** 24));
    await insert(plain, "valid", { fairnessKey: "a" });
    await insert(queue, "b1", { fairnessKey: "b" });
    await startRelay();
    await drained();
    await insert(queue, "a4", { fairnessKey: "a" });
    await drained();
    assert.deepEqual(await outbox.status(), { pending: 0, lagSeconds: 0, refused: 11, held: 3 });
    assert.equal(errors.filter(({ message }) => message.includes("was refused")).length, 11);
    assert.match((await outbox.listFailed())[1]?.error ?? "", /^invalid_argument: delay: unknown/);
    assert.deepEqual((await complete(queue)).sort(), ["a1", "b1"]);
    assert.deepEqual(await complete(plain), ["valid"]);

    await admin.queues.set(queue, { ordered: true });
    assert.equal(await outbox.retry(["2", "3"]), 1);
    await drained();
    assert.deepEqual(await complete(queue), ["a2", "a3", "a4"]);
    assert.equal(await outbox.discard("all"), 10);
    await drained();
    assert.deepEqual(await complete(queue), ["c2"]);
  });

  test("keeps the rows of a closed queue, and those that its token may not create", async (t) => {
    const { queue, connect, startRelay, outbox, insert, drained } = await setUp(t);
    const errorsAre = (pattern: RegExp) =>
      until(String(pattern), async () => pattern.test((await outbox.listFailed())[0]?.error ?? ""));
    await admin.queues.close(queue);
    await insert(queue, 1);
    await insert("allowed", 2);
    const restricted = await startRelay(connect({ token: tokenOf("restricted") }));
    await errorsAre(/^permission_denied/);
    assert.deepEqual(await complete("allowed"), [2]);
    await restricted.stop();
    await startRelay();
    await errorsAre(/^queue_closed/);
    await admin.queues.open(queue);
    await drained();
    assert.deepEqual(await complete(queue), [1]);
  });

  test("drains a burst that exceeds the tenant's quota many times", async (t) => {
    const { pool, connect, startRelay, drained } = await setUp(t);
    const server = await startServer(join(directory.path, "quota"), {
      QUORUMQ_TENANTS_TASKS: "30",
    });
    const client = connect({ token: undefined }, server.url);
    t.after(() => {
      server.signal("SIGTERM");
      return server.ended;
    });
    const seen: unknown[] = [];
    const task = defineTask({ name: "q", handler: (n) => void seen.push(n) });
    const burst = Array.from({ length: 120 }, (_, n) => task.with(n));
    await inTransaction(pool, (tx) => client.tasks.enqueueMany(burst, { tx }));
    await client.createWorker({ tasks: [task] }).start();
    await startRelay(client);
    await drained();
    await until("all have run", () => new Set(seen).size === burst.length);
  });

  test("makes the queue of an ordered definition ordered before its first task", async (t) => {
    const { pool, queue, connect, startRelay, drained } = await setUp(t);
    const task = defineTask({
      name: queue,
      queue: { ordered: true },
      options: { fairnessKey: "k" },
    });
    await inTransaction(pool, (tx) =>
      admin.tasks.enqueueMany([task.with(1), task.with(2)], { tx }),
    );
    await startRelay(connect({ token: tokenOf("admin") }));
    await drained();
    assert.equal((await admin.queues.get(queue)).ready, 1);
    assert.deepEqual(await complete(queue), [1, 2]);
  });

  test("lets the last replacement of a unique task win", async (t) => {
    const { queue, startRelay, insert, drained } = await setUp(t);
    const options = { uniqueKey: "u", uniqueFor: "waiting", onDuplicate: "replace" };
    for (let n = 1; n <= 20; n++) await insert(queue, n, options);
    await Promise.all([startRelay(), startRelay()]);
    await drained();
    assert.deepEqual(await complete(queue), [20]);
  });

  for (const [name, settings, options] of [
    ["the server's", {}, {}],
    ["the queue's", { doneRetentionSeconds: 1 }, {}],
    ["the task's", { doneRetentionSeconds: 86_400 }, { doneRetentionSeconds: 1 }],
    ["a unique task's", {}, { uniqueKey: "u" }],
  ] as const) {
    test(`creates a task once after a crash, although ${name} retention has passed`, async (t) => {
      const db = await setUp(t);
      const { queue } = db;
      await admin.queues.set(queue, settings);
      await db.insert(queue, 1, options);
      await sendAndDie(db, "1 millisecond");
      assert.deepEqual(await complete(queue), [1]);
      // A task without the relay's minimum shows when the retention has passed.
      const witness = await admin.tasks.enqueue(queue, 2, { doneRetentionSeconds: 1 });
      await complete(queue);
      await until("it is removed", () =>
        witness.get().then(
          () => false,
          () => true,
        ),
      );
      // The id of a unique task must not depend on what its producer has sent before.
      await db.pool.query("UPDATE quorumq.outbox_claims SET expires_at = 'infinity'");
      await db.startRelay();
      await db.insert(`${queue}-other`, 1, { uniqueKey: "u" });
      await until("it is relayed", async () => (await db.outbox.status()).pending === 1);
      await db.pool.query("UPDATE quorumq.outbox_claims SET expires_at = now()");
      await db.drained();
      assert.deepEqual([await complete(queue), await db.outbox.listFailed()], [[], []]);
    });
  }

  test("after a long outage, sends a row again only if its task would still be retained", async (t) => {
    const db = await setUp(t);
    const [long, short, counted] = ["long", "short", "counted"].map(
      (name) => `${db.queue}-${name}`,
    ) as [string, string, string];
    await admin.queues.set(long, { doneRetentionSeconds: "1d" });
    await admin.queues.set(counted, { doneRetentionSeconds: "1d", maxCompleted: 0 });
    for (const queue of [long, short, counted]) await db.insert(queue, "gone");
    await db.insert(`${short}-kept`, "kept");
    await db.pool.query("UPDATE quorumq.outbox SET created_at = now() - interval '2 hours'");
    await sendAndDie(db, "2 hours");
    for (const queue of [long, short, counted])
      await admin.queues.purge(queue, { states: ["ready"] });
    await db.startRelay();
    await db.drained();
    const refused = await db.outbox.listFailed();
    assert.deepEqual(
      refused.map(({ queue }) => queue),
      [short, counted],
    );
    assert.match(refused[0]?.error ?? "", /may have run/);
    assert.deepEqual([await complete(long), await complete(`${short}-kept`)], [["gone"], ["kept"]]);
    await db.outbox.retry("all");
    await db.drained();
    assert.deepEqual(await complete(short), ["gone"]);
  });

  test("over HTTP, does not send a unique task again that may exist", async (t) => {
    const db = await setUp(t);
    await db.insert(db.queue, 1, { uniqueKey: "u" });
    await db.insert(db.queue, 2);
    await sendAndDie(db, "1 millisecond", db.connect({ transport: "http" }));
    assert.deepEqual((await complete(db.queue)).sort(), [1, 2]);
    await db.startRelay(db.connect({ transport: "http" }));
    await db.drained();
    assert.deepEqual([await complete(db.queue), (await db.outbox.status()).refused], [[], 1]);
  });

  test("is a command, with metrics and the calls for operators", async (t) => {
    const { url, queue, insert, drained, pool } = await setUp(t, false);
    const env = { QUORUMQ_URL: server.url, QUORUMQ_TOKEN: tokenOf("producer"), DATABASE_URL: url };
    const run = (...args: string[]) => runCli(["relay", ...args], { env });
    assert.match((await run(url)).stderr, /quorumq relay migrate/);
    const down = await run("status", "postgres://test:secret@127.0.0.1:1/none");
    assert.deepEqual([down.code, down.stderr.includes("secret")], [69, false]);
    await pool.query((await run("migrate", "--print")).stdout);
    assert.equal((await run("migrate")).code, 0);
    const address = `127.0.0.1:${await freePort()}`;
    const relay = startCli(["relay", url, "--metrics", address], { env });
    await insert(queue, 1);
    await insert(queue, 2, { priority: 10 });
    await relay.until("row 2 was refused");
    await drained();
    const metrics = await (await fetch(`http://${address}/metrics`)).text();
    assert.match(metrics, /^quorumq_outbox_refused_rows 1$/m);
    assert.match(metrics, /^quorumq_outbox_lag_seconds 0$/m);
    assert.match((await run("status")).stdout, /refused +invalid_argument: priority/);
    assert.equal((await run("retry", "--id", "1")).code, 4);
    assert.equal((await run("discard", "--id", "2")).stdout, "1 rows discarded\n");
    relay.child.kill("SIGTERM");
    assert.equal((await relay.ended).code, 0);
    assert.deepEqual(await complete(queue), [1]);
  });
});
