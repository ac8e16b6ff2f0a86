/** `enqueue` with `tx` in every supported library, and the test kit's relay. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, describe, type TestContext, test } from "node:test";
import { z } from "zod";
import {
  aesGcmCodec,
  createClient,
  defineTask,
  type TaskRecord,
} from "../../../src/clients/typescript/index.ts";
import { createTestServer, type TestServerOptions } from "../../../src/testing/index.ts";
import { needsPostgres, type Postgres, startPostgres } from "../postgres.ts";
import { libraries } from "./libraries.ts";
import { createDatabase, inTransaction } from "./support.ts";

/** No server listens here. */
const offline = createClient("http://127.0.0.1:1");
const notOpen = { code: "precondition_failed", message: /tx: is not an open transaction/ };
const rollback = new Error("roll back");
const payloads = "SELECT payload FROM quorumq.outbox ORDER BY id";

/** A definition whose validation ends when the test says so. */
function slowTask() {
  let release = (): void => undefined;
  const released = new Promise<boolean>((resolve) => {
    release = () => resolve(true);
  });
  return { slow: defineTask({ name: "q", payload: z.number().refine(() => released) }), release };
}

describe("enqueue with tx", needsPostgres, () => {
  let postgres: Postgres;
  let bouncerUrl: (database: string) => string;
  before(async () => {
    postgres = await startPostgres({ fsync: "off", timezone: "Europe/Berlin" });
    bouncerUrl = await postgres.startBouncer();
  });
  after(() => postgres.stop());

  async function withKit(t: TestContext, options: TestServerOptions = {}) {
    const db = await createDatabase(postgres, false);
    const server = await createTestServer({ ...options, outbox: db.pool });
    t.after(() => server.close().then(() => db.pool.end()));
    return { ...db, server, tasks: server.client.tasks };
  }

  for (const [name, open] of Object.entries(libraries)) {
    async function setUp(t: TestContext, { isPooled = false, isMigrated = true } = {}) {
      const db = await createDatabase(postgres, isMigrated);
      const library = open(isPooled ? bouncerUrl(db.name) : db.url, isPooled);
      t.after(() => Promise.all([library.close(), db.pool.end()]));
      return { ...db, library };
    }

    test(`${name}: behind PgBouncer, exactly the committed tasks are relayed unchanged`, async (t) => {
      const { library } = await setUp(t, { isPooled: true, isMigrated: false });
      const server = await createTestServer({ outbox: library.pool, startAt: "2030-07-01T00:00Z" });
      const { tasks } = server.client;
      const runAt = new Date("2030-07-02T12:00:00Z");
      const values = [[], [1, 2], '{"a":1}', "\0\ud800'\\?$1", { at: runAt, big: 2n ** 70n }];
      await library.transaction(async (tx) => {
        for (const value of values) await tasks.enqueue("q", value, { tx, runAt });
        const many = values.map((payload) => ({ queue: "q", payload, runAt }));
        await tasks.enqueueMany(many, { tx });
      });
      const failing = library.transaction(async (tx) => {
        await tasks.enqueue("q", "rolled back", { tx });
        throw rollback;
      });
      await assert.rejects(failing, rollback);
      await server.drain();
      const created = await server.enqueued("q");
      assert.deepEqual(await server.client.outbox(library.pool).listFailed(), []);
      await server.close();
      assert.deepEqual(
        created.map((task) => [task.payload, new Date(task.runAt ?? 0)]),
        [...values, ...values].map((value) => [value, runAt]),
      );
    });

    test(`${name}: an error that the callback catches does not roll back its writes`, async (t) => {
      const { library, column, pool } = await setUp(t, { isMigrated: false });
      const attempt = (id: number, expected: object, options = {}) =>
        library.transaction(async (tx, sql) => {
          await sql(`INSERT INTO orders VALUES (${id})`);
          await assert.rejects(offline.tasks.enqueue("q", id, { ...options, tx }), expected);
        });
      await attempt(1, { code: "precondition_failed", message: /quorumq relay migrate/ });
      await offline.outbox(pool).migrate();
      await attempt(2, { code: "invalid_argument", message: /priority/ }, { priority: 10 });
      await attempt(3, { code: "invalid_argument", message: /delay/ }, { delay: 1 });
      assert.deepEqual(await column("SELECT id FROM orders ORDER BY id"), [1, 2, 3]);
      assert.deepEqual(await column(payloads), []);
    });

    test(`${name}: a pool, and a transaction that has ended, are refused`, async (t) => {
      const { library, column } = await setUp(t);
      await library.transaction((tx) => offline.tasks.enqueue("q", 1, { tx }));
      await assert.rejects(offline.tasks.enqueue("q", 2, { tx: library.pool }), notOpen);
      await library.transaction(async (tx) =>
        assert.throws(() => offline.outbox(tx).createRelay(), /must be a pool/),
      );
      let ended = {};
      const failing = library.transaction(async (tx, sql) => {
        ended = tx;
        await sql("INSERT INTO orders VALUES (1)");
        throw rollback;
      });
      await assert.rejects(failing, rollback);
      await assert.rejects(offline.tasks.enqueue("q", 3, { tx: ended }));
      assert.deepEqual(await column(payloads), [1]);
    });

    test(`${name}: concurrent calls keep their order, and an invalid one affects no other`, async (t) => {
      const { library, column } = await setUp(t);
      await library.transaction((tx) => offline.tasks.enqueue("q", 0, { tx }));
      const { slow, release } = slowTask();
      const outcomes = await library.transaction(async (tx, sql) => {
        const calls = Promise.allSettled([
          offline.tasks.enqueue("q", 1, { tx }),
          offline.tasks.enqueue(slow, 2, { tx }),
          offline.tasks.enqueue("no queue", 3, { tx }),
          offline.tasks.enqueue("q", 4, { tx }),
        ]);
        await sql("SELECT pg_sleep(0.02)::text");
        release();
        return calls;
      });
      const statuses = outcomes.map(({ status }) => status);
      assert.deepEqual(statuses, ["fulfilled", "fulfilled", "rejected", "fulfilled"]);
      assert.deepEqual(await column(payloads), [0, 1, 2, 4]);
    });
  }

  test("a call that outlives its transaction does not join the connection's next one", async (t) => {
    const { pool, column } = await createDatabase(postgres);
    t.after(() => pool.end());
    const { slow, release } = slowTask();
    let late: Promise<unknown> = Promise.resolve();
    const begin = async (tx: object) => {
      await offline.tasks.enqueue("q", 0, { tx });
      late = offline.tasks.enqueue(slow, 1, { tx });
    };
    await inTransaction(pool, begin, "ROLLBACK");
    await inTransaction(pool, async (tx) => {
      await tx.query("INSERT INTO orders VALUES (1)");
      release();
      await assert.rejects(late, notOpen);
    });
    assert.deepEqual(await column(payloads), []);
  });

  test("a call that outlives its savepoint is refused", async (t) => {
    const { pool, column } = await createDatabase(postgres);
    t.after(() => pool.end());
    const { slow, release } = slowTask();
    await inTransaction(pool, async (tx) => {
      await tx.query("SAVEPOINT inner_work");
      const late = offline.tasks.enqueue(slow, 1, { tx });
      await tx.query("ROLLBACK TO inner_work");
      const next = offline.tasks.enqueue("q", 2, { tx });
      release();
      await Promise.all([assert.rejects(late, notOpen), next]);
    });
    assert.deepEqual(await column(payloads), [2]);
  });

  test("a role needs only to insert; without that, or read-only, the transaction stays usable", async (t) => {
    const { pool, column } = await createDatabase(postgres);
    t.after(() => pool.end());
    await pool.query("CREATE ROLE app");
    const attempt = (setting: string, code: string) =>
      inTransaction(pool, async (tx) => {
        await tx.query(setting);
        await assert.rejects(offline.tasks.enqueue("q", 1, { tx }), { code });
        await tx.query("SELECT 1");
      });
    await attempt("SET TRANSACTION READ ONLY", "precondition_failed");
    await attempt("SET LOCAL ROLE app", "permission_denied");
    await pool.query("GRANT USAGE ON SCHEMA quorumq TO app");
    await attempt("SET LOCAL ROLE app", "permission_denied");
    await pool.query("GRANT INSERT ON quorumq.outbox TO app");
    await inTransaction(pool, async (tx) => {
      await tx.query("SET LOCAL ROLE app");
      await offline.tasks.enqueue("q", 2, { tx });
    });
    assert.deepEqual(await column(payloads), [2]);
  });

  test("a statement that fails is reported even if its error is caught", async (t) => {
    const { pool } = await createDatabase(postgres);
    t.after(() => pool.end());
    await pool.query("ALTER TABLE quorumq.outbox ADD CHECK (false)");
    const warning = once(process, "warning");
    await inTransaction(pool, (tx) => offline.tasks.enqueue("q", 1, { tx }).catch(() => undefined));
    assert.match((await warning)[0].message, /rolls such a transaction back/);
  });

  test("tx must be a library's object, also if it is undefined", async () => {
    for (const tx of [undefined, null, {}, "tx"] as never[]) {
      const expected = { code: "invalid_argument", field: "tx" };
      await assert.rejects(offline.tasks.enqueue("q", 1, { tx }), expected);
      await assert.rejects(
        offline.tasks.enqueueMany([{ queue: "q", payload: 1 }], { tx }),
        expected,
      );
    }
  });

  test("one key in two open transactions blocks neither, and creates one task", async (t) => {
    const { pool, server, tasks } = await withKit(t);
    const enqueue = async (tx: Parameters<Parameters<typeof inTransaction>[1]>[0]) => {
      await tx.query("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ");
      return tasks.enqueue("q", 1, { tx, idempotencyKey: "k" });
    };
    const handles = await inTransaction(pool, async (tx) => [
      await enqueue(tx),
      await inTransaction(pool, enqueue),
    ]);
    const [first, second] = await Promise.all(handles.map((handle) => handle.created()));
    assert.equal(first?.id, second?.id);
    assert.equal((await server.enqueued()).length, 1);
  });

  test("a task has the same fields as one of a plain enqueue", async (t) => {
    const { pool, tasks } = await withKit(t, {
      codec: aesGcmCodec({ keys: [Buffer.alloc(32, 1).toString("base64")] }),
      middleware: [
        {
          enqueue(call, next) {
            call.attributes["a"] = 1;
            return next();
          },
        },
      ],
    });
    const task = defineTask({ name: "q", options: { maxAttempts: 7, backoffSeconds: "1m" } });
    const options = {
      priority: 3,
      delaySeconds: "5m",
      fairnessKey: "k",
      tags: ["t"],
      cost: 2,
      timeLimitSeconds: 9,
      attributes: { b: "\0" },
      traceParent: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    } as const;
    const plain = await (await tasks.enqueue(task, { secret: 1 }, options)).get();
    const handle = await inTransaction(pool, (tx) =>
      tasks.enqueue(task, { secret: 1 }, { ...options, tx }),
    );
    const stored = await pool.query("SELECT payload::text FROM quorumq.outbox");
    assert.doesNotMatch(stored.rows[0].payload, /secret/);
    assert.deepEqual({ ...(await handle.get()), id: "" }, { ...plain, id: "" });
  });

  test("a repeated key is no conflict because of a computed default, but for another payload", async (t) => {
    const payload = z.object({ n: z.number(), id: z.string().default(() => crypto.randomUUID()) });
    const task = defineTask({ name: "q", payload, options: { idempotencyKey: "k" } });
    const codec = aesGcmCodec({ keys: [Buffer.alloc(32, 1).toString("base64")] });
    const { pool, server, tasks } = await withKit(t, { codec });
    await tasks.enqueue(task, { n: 1 });
    const [same, other] = await inTransaction(pool, (tx) =>
      tasks.enqueueMany([task.with({ n: 1 }), task.with({ n: 2 })], { tx }),
    );
    await assert.rejects(server.drain(), /row 2 was refused: idempotency_conflict/);
    assert.equal((await server.client.outbox(pool).listFailed()).length, 1);
    await assert.rejects(async () => other?.handle.cancel(), { code: "idempotency_conflict" });
    assert.equal((await same?.handle.get())?.state, "ready");
  });

  test("what the server would refuse, or could not report, is refused before the commit", async (t) => {
    const { pool, tasks, column } = await withKit(t);
    const large = "x".repeat(2 ** 20);
    await inTransaction(pool, async (tx) => {
      await assert.rejects(tasks.enqueue("q", large, { tx }), /over 1048576 bytes/);
      await assert.rejects(tasks.enqueue("q", 1, { tx, batchId: "b" }), { field: "batchId" });
      const rejecting = tasks.enqueue("q", 1, { tx, uniqueKey: "u", onDuplicate: "reject" });
      await assert.rejects(rejecting, { field: "onDuplicate" });
      await assert.rejects(tasks.enqueue("q", 1, { tx, timeoutMs: 1 } as never), /timeoutMs/);
      await offline.tasks.enqueue("q", large, { tx });
    });
    assert.deepEqual(await column(payloads), [large]);
  });

  test("a plain enqueue that may overtake the outbox causes a warning", async (t) => {
    const { pool, tasks } = await withKit(t);
    const task = defineTask({ name: "q", queue: { ordered: true }, options: { fairnessKey: "k" } });
    await inTransaction(pool, (tx) => tasks.enqueue(task, 1, { tx }));
    const warning = once(process, "warning");
    await tasks.enqueue(task, 2);
    assert.match((await warning)[0].message, /overtakes/);
  });

  test("the outbox works after its tables have been truncated", async (t) => {
    const { pool, server, tasks } = await withKit(t);
    for (const tables of ["outbox", "outbox, quorumq.outbox_claims, quorumq.outbox_counters"]) {
      await pool.query("INSERT INTO quorumq.outbox (queue, payload) VALUES ('no queue', '1')");
      await assert.rejects(server.drain(), /row \d was refused/);
      await pool.query(`TRUNCATE quorumq.${tables} RESTART IDENTITY`);
    }
    await inTransaction(pool, (tx) => tasks.enqueue("q", 1, { tx }));
    assert.equal((await server.enqueued()).length, 1);
  });

  test("the kit runs the tasks that a test and its handlers commit", async (t) => {
    const db = await createDatabase(postgres);
    const second = defineTask({ name: "second", payload: z.number(), handler: (n) => n * 2 });
    const first = defineTask({
      name: "first",
      payload: z.number(),
      async handler(n, { client }) {
        const enqueue = (tx: object) => client.tasks.enqueue(second, n, { tx, delaySeconds: "1h" });
        return (await inTransaction(db.pool, enqueue)).idempotencyKey;
      },
    });
    const server = await createTestServer({ tasks: [first, second], outbox: db.pool });
    t.after(() => server.close().then(() => db.pool.end()));
    const { tasks } = server.client;
    const handle = await inTransaction(db.pool, (tx) => tasks.enqueue(first, 21, { tx }));
    const idempotencyKey = await handle.result();
    const states = async () =>
      (await server.enqueued(second)).map((task: TaskRecord) => task.state);
    await server.advance("59m");
    assert.deepEqual(await states(), ["delayed"]);
    await server.advance("1d");
    assert.equal(await tasks.handle(second, { idempotencyKey }).result(), 42);
  });

  test("a worker's own relay follows the kit's clock", async (t) => {
    const { pool } = await createDatabase(postgres);
    const server = await createTestServer();
    t.after(() => server.close().then(() => pool.end()));
    const task = defineTask({ name: "q", handler: () => "done" });
    await server.client.createWorker({ tasks: [task], outbox: pool }).start();
    await inTransaction(pool, (tx) => server.client.tasks.enqueue(task, {}, { tx }));
    await server.advance("1h");
    assert.equal((await server.enqueued(task, { state: "completed" })).length, 1);
  });

  test("a handle explains why it has no task", async (t) => {
    const { pool, tasks } = await withKit(t);
    const lost = await inTransaction(pool, (tx) => tasks.enqueue("q", 1, { tx }), "ROLLBACK");
    await assert.rejects(lost.result(), { code: "timeout", message: /has not committed/ });
    assert.throws(() => Reflect.get(lost, "id"), /store its idempotencyKey/);
    const unique = await inTransaction(pool, (tx) => tasks.enqueue("q", 1, { tx, uniqueKey: "u" }));
    await assert.rejects(unique.result(), { code: "invalid_argument", message: /uniqueKey/ });
  });
});
