/** Repeats, held values and a queue's own limit, on a whole node with virtual time. */
import { deepEqual, equal, match } from "node:assert/strict";
import { test } from "node:test";
import type {
  QueueReadRecord,
  TransactionResponseRecord,
} from "../../../../../src/common/api/generated/types.ts";
import { ByteWriter } from "../../../../../src/common/base/bytes.ts";
import { defaultTenantQuotas } from "../../../../../src/common/base/constants/tenancy.ts";
import { keyedIdIn } from "../../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import type { Queue } from "../../../../../src/engine/queue/state/queue.ts";
import { encodeTaskRecord } from "../../../../../src/engine/queue/state/task-record.ts";
import { findQueueTask } from "../../../../../src/server/features/transactions/check.ts";
import { transactionConstants } from "../../../../../src/server/features/transactions/constants.ts";
import {
  createQueueTask,
  storeDeferredTask,
} from "../../../../../src/server/features/transactions/deferred-tasks.ts";
import { findBlockedRepeats } from "../../../../../src/server/features/transactions/health.ts";
import type { LoggedCreate } from "../../../../../src/server/features/transactions/operations.ts";
import { createRepeatsModule } from "../../../../../src/server/features/transactions/repeats.ts";
import { externalTaskId } from "../../../../../src/server/router/keyed-ids.ts";
import { Product } from "../../../../spec/product/product.ts";
import { Driver, tenant } from "../../../engine/queue/driver.ts";
import { recover } from "../../../engine/queue/sections.ts";

const hourMs = 3_600_000;

async function start(settings = {}, tenants = defaultTenantQuotas) {
  const product = new Product(2, 1);
  const { loop } = product;
  product.tenants = tenants;
  await product.start();
  const send = async <Body>(route: string, body = {}) => {
    const exchange = product.send({ route, params: { queue: "q" }, body });
    await loop.runUntil(() => exchange.response !== null);
    equal(exchange.response?.status, 200, JSON.stringify(exchange.response));
    return exchange.response?.body as Body;
  };
  const request = (body: object) =>
    send<TransactionResponseRecord>("POST /queues/:queue/transactions", body);
  const wait = (ms: number) => loop.finish(new Promise<void>((done) => loop.after(ms, done)));
  await send("PUT /queues/:queue", { singleShard: true, ...settings });
  const atMs = loop.wallMs();
  const everyHour = { everyMs: hourMs };
  return {
    send,
    wait,
    transact: async (...operations: object[]) =>
      (await request({ transactions: [{ operations }] })).results[0] ?? {},
    /** Returns the number of tasks. */
    claim: async (workerId = "w") => {
      const claim = { count: 10, leaseSeconds: 600, workerId };
      return (await request({ transactions: [], claim })).claim?.tasks?.length;
    },
    restart: async () => {
      product.crash();
      await product.start();
    },
    /** Lets the leader catch up first. */
    statesOf: async (...externalIds: string[]) => {
      await wait(2000);
      await product.checkRows();
      const tasks = externalIds.map((externalId) => ({ externalId }));
      const read = await send<QueueReadRecord>("POST /queues/:queue/read", { tasks });
      return read.tasks.map((task) => task?.state);
    },
    warnings: () => product.shards.flatMap(({ state }) => findBlockedRepeats(state)),
    idAt: (hours: number) => `repeat:r:${atMs + hours * hourMs}`,
    repeat: (timing: object = everyHour, externalId = "repeat:r") => {
      return { op: "repeat", externalId, payload: 1, value: "{}", timing: { atMs, ...timing } };
    },
  };
}

const create = (externalId: string, more = {}) => ({
  op: "create",
  externalId,
  payload: 1,
  ...more,
});
const complete = (externalId: string) => ({ op: "complete", externalId, workerId: "w" });

test("a repeat that waits at a quota is reported, and continues once after a restart", async () => {
  const node = await start({}, { ...defaultTenantQuotas, tasks: 1 });
  const ids = [0, 1, 2].map(node.idAt);
  await node.transact(create(node.idAt(0)), node.repeat());
  await node.claim();
  await node.statesOf();
  await node.restart();
  deepEqual(await node.statesOf(...ids), ["leased", undefined, undefined]);
  match(node.warnings()[0]?.text ?? "", /^repeat:r creates no tasks: .*tenants\.tasks/u);
  await node.transact(complete(node.idAt(0)));
  await node.restart();
  deepEqual(await node.statesOf(...ids), ["completed", "delayed", undefined]);
  deepEqual(node.warnings(), []);
});

test("a repeat that is stored while its task runs continues", async () => {
  const node = await start();
  await node.transact(create(node.idAt(0)));
  await node.claim();
  await node.transact(node.repeat());
  deepEqual(await node.statesOf(node.idAt(1)), ["delayed"]);
});

test("a repeat whose workers compute its times is reported once another worker takes its task", async () => {
  const node = await start();
  await node.transact(create(node.idAt(0)), node.repeat({ workerPrefix: "own/" }));
  await node.claim("own/1");
  await node.statesOf();
  deepEqual(node.warnings(), []);
  await node.transact({ op: "release", externalId: node.idAt(0), workerId: "own/1" });
  await node.claim();
  await node.statesOf();
  match(node.warnings()[0]?.text ?? "", /only workers whose id starts with own\//u);
});

test("a tenant with too many blocked repeats can change them, but add none", async (t) => {
  const { dueRepeatsPerTenant } = transactionConstants;
  Object.assign(transactionConstants, { dueRepeatsPerTenant: 2 });
  t.after(() => Object.assign(transactionConstants, { dueRepeatsPerTenant }));
  const node = await start();
  const store = async (name: string) =>
    (await node.transact(node.repeat({ workerPrefix: "own/" }, `repeat:${name}`))).code;
  deepEqual([await store("a"), await store("b")], [undefined, undefined]);
  await node.restart();
  deepEqual([await store("c"), await store("a")], ["overloaded", undefined]);
  await node.transact({ op: "delete", key: "repeat:a" });
  equal(await store("c"), undefined);
});

test("a deferred task does not disturb the transaction that finishes its holder", async () => {
  const node = await start();
  const holds = { key: "k", value: "v" };
  await node.transact(create("a", { holds }), create("b", { op: "defer", holds }));
  await node.claim();
  const finished = create("b", { finished: { state: "completed" } });
  const retry = { op: "retry", externalId: "b" };
  deepEqual(await node.transact(complete("a"), finished, retry), {});
  await node.transact(create("c", { holds }), create("d", { op: "defer", holds }));
  await node.claim();
  await node.transact(complete("c"), { op: "increment", key: "n", by: 1 });
  deepEqual(await node.statesOf("b", "d"), ["leased", "ready"]);
});

test("no task holds the value of a repeat or of a deferred task", async () => {
  const node = await start();
  for (const key of ["repeat:r", "next:k"]) {
    const { field } = await node.transact(create("a", { holds: { key, value: '{"\\x":1}' } }));
    equal(field, "transactions[0].operations[0].holds.key");
  }
});

test("a queue's own limit and its throttle outlast a restart", async () => {
  const node = await start({ maxStarts: 2, startsPeriodSeconds: 10, maxLeased: 3 });
  await node.transact(...[..."abcde"].map((id) => create(id)));
  equal(await node.claim(), 2);
  await node.restart();
  equal(await node.claim(), 0);
  await node.transact({ op: "throttle", delaySeconds: 30 });
  await node.wait(20_000);
  await node.restart();
  equal(await node.claim(), 0);
  await node.wait(20_000);
  equal(await node.claim(), 1);
});

test("after `recover`, a repeat continues if and only if its pending task was lost", async () => {
  const driver = new Driver();
  const { engine } = driver;
  await driver.setQueue("q", { singleShard: true });
  const queue = () => engine.state.findQueue(tenant, "q") as Queue;
  const atMs = driver.now;
  const taskOf = (externalId: string): LoggedCreate => {
    const out = new ByteWriter(128);
    const metadata = encodeMetadata({ externalId });
    const header = { maxAttempts: 1, delayMs: 0, runAtMs: 0, metadata };
    encodeTaskRecord(out, header, Buffer.from("1"), 0, 1);
    const { shard, shards } = engine.state.home;
    const id = keyedIdIn(externalTaskId(tenant, "q", externalId), shard, shards);
    const address = { blockKey: id.toString("latin1"), offset: 0 };
    const unset = { eventData: null, rules: null, outcome: null, priority: 0, rank: 0 };
    return { kind: "create", ...address, ...unset, front: false, record: out.finish() };
  };
  const bounds = { endAtMs: null, added: 0, maxAdded: null, workerPrefix: "" };
  const repeat = { atMs, sinceMs: atMs, everyMs: hourMs, cron: "", ...bounds };
  const keys = ["repeat:a", "repeat:b", "repeat:lost"];
  for (const key of keys) {
    const task = taskOf(`${key}:${atMs}`);
    storeDeferredTask(engine.state, queue(), key, { task, repeat });
    if (key !== "repeat:lost") createQueueTask(engine.state, queue(), task);
  }
  await recover(engine);
  const { leaderJob } = createRepeatsModule(externalTaskId);
  const now = { queueMs: driver.now, wallMs: driver.now };
  await driver.run(leaderJob.command(engine.state, now));
  equal(leaderJob.wait(engine.state, now), Number.POSITIVE_INFINITY);
  const ids = keys.flatMap((key) => [`${key}:${atMs}`, `${key}:${atMs + hourMs}`]);
  const found = ids.flatMap((id) => {
    const { block, offset } = findQueueTask(engine.state, queue(), taskOf(id));
    return block?.externalIds?.[offset] ?? [];
  });
  deepEqual(found, [ids[0], ids[2], ids[5]]);
});
