/** What the leader of a shard admits of transactions and claims, and what a restore sends it. */
import { deepEqual, equal, fail, ok, rejects, throws } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ByteWriter } from "../../../../../src/common/base/bytes.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { keyedIdIn } from "../../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { createClock, createTimers } from "../../../../../src/common/platform/system.ts";
import { remoteKeyPool } from "../../../../../src/engine/queue/pools.ts";
import type { Command } from "../../../../../src/engine/queue/registry.ts";
import { encodeTaskRecord } from "../../../../../src/engine/queue/state/task-record.ts";
import type { LiveShard } from "../../../../../src/engine/shard/shard.ts";
import type { FeatureContext } from "../../../../../src/server/features/feature.ts";
import type { LoggedOperation } from "../../../../../src/server/features/transactions/operations.ts";
import { TransactionService } from "../../../../../src/server/features/transactions/service.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { QueuesRestorer } from "../../../../../src/server/ops/backup/restore-queues.ts";
import { externalTaskId } from "../../../../../src/server/router/keyed-ids.ts";
import { encodeCommand, rpcKinds } from "../../../../../src/server/router/remote/rpc-codec.ts";
import {
  executeForwarded,
  type PeerRequestDeps,
} from "../../../../../src/server/router/remote/rpc-server.ts";
import { changeAllShards } from "../../../../../src/server/router/settings-delivery.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { blockKeyOf } from "../../../engine/queue/ops.ts";
import { openShards } from "../../router/shards.ts";

const [tenant, queue] = ["acme", "q"];
const effects = { clock: createClock(), timers: createTimers() };
const part = { tenant, queue, session: "", sequence: 0, follows: null, position: 0 };
const task = { blockKey: blockKeyOf(1, true), offset: 0, eventData: null };
const remove = { kind: "remove", ...task } as const;
const alone = (...operations: LoggedOperation[]) => ({
  rejection: null,
  conditions: [],
  operations,
});

function create(fields: Parameters<typeof encodeMetadata>[0] = {}, payload = "1") {
  const metadata = encodeMetadata({ externalId: "a", ...fields }) as Buffer;
  const out = new ByteWriter(64);
  const header = { maxAttempts: 1, delayMs: 0, runAtMs: 0, metadata };
  encodeTaskRecord(out, header, Buffer.from(payload), 0, payload.length);
  const placed = { priority: 0, rank: 7, front: false, outcome: null };
  return { kind: "create", ...task, ...placed, record: out.finish(), rules: null } as const;
}

async function start(t: TestContext, shardCount = 1) {
  const node = await openShards(shardCount);
  t.after(() => node.close());
  const { router } = node;
  const shards = new ShardClient(router);
  await node.admin.setQueue(tenant, queue, { singleShard: true, eventLogSize: 10 });
  const service = new TransactionService({
    shards,
    router,
    clock: createClock(),
  } as FeatureContext);
  const home = node.shards[shards.shardOf(tenant, queue)] as LiveShard;
  /** Runs each operation as a transaction, and returns their error codes. */
  const run = async (...operations: LoggedOperation[]) => {
    const transactions = operations.map((one) => alone(one));
    const { results } = await service.submit({ ...part, transactions, claim: null });
    return results.map((json) => (JSON.parse(json) as { code?: string }).code ?? "");
  };
  const { admission } = router;
  const forward = (command: Command) => {
    const deps = { registry: moduleRegistry, leader: () => home, admission };
    const body = encodeCommand(moduleRegistry, command, 0);
    const request = { from: "", shard: 0, kind: rpcKinds.command, body };
    const callbacks = { reply: () => true, reject: () => undefined };
    executeForwarded(deps as unknown as PeerRequestDeps, { ...request, ...callbacks } as never);
  };
  return { node, shards, home, admission, run, forward };
}

test("the leader checks forwarded results against its disk, and claims against its memory", async (t) => {
  const { node, admission, forward } = await start(t);
  const value = Buffer.alloc(1000);
  const put = { kind: "put", key: "k", value, ttlMs: 0, keepTtl: false } as const;
  await node.create(tenant, new Array(constants.pressureLeases).fill({}));
  while ((await node.claim(tenant, queue, 1000)).length > 0);
  admission.setSpaceLevel("no_creates");
  const transactions = [alone(remove, put)];
  throws(() => forward({ kind: "transact", ...part, transactions }), /results have at most/u);
  admission.setMemoryPressure("low");
  const claim = { count: 1, bytesMax: 1000, leaseMs: 1000, workerId: "w" };
  const unconditional = { conditions: [], window: null };
  throws(() => forward({ kind: "claimInQueue", ...part, ...claim, ...unconditional }), /leased/u);
});

test("below the disk reserve, eventData is rejected except on a removal", async (t) => {
  const { admission, run } = await start(t);
  await run(create());
  admission.setSpaceLevel("no_creates");
  const eventData = Buffer.from("{}");
  const rank = { kind: "rank", ...task, rank: 1, front: false } as const;
  const codes = await run({ ...rank, eventData }, rank, { ...remove, eventData });
  deepEqual(codes, ["insufficient_storage", "", ""]);
});

test("an overload fails a request of creates as a whole, unless it also frees something", async (t) => {
  const { admission, run } = await start(t);
  await run(create());
  admission.setMemoryPressure("low", true);
  await rejects(run(create()), { code: "overloaded" });
  deepEqual(await run(remove, create()), ["", "overloaded"]);
});

test("creates declare the memory of keys whose home is another shard", async (t) => {
  const { node, shards, home } = await start(t, 4);
  const limit = { tenant, name: "api", settings: { perKey: { concurrency: 1 } } };
  await changeAllShards(shards, { kind: "setLimit", ...limit }, { errors: {} });
  await node.admin.setQueue(tenant, queue, { singleShard: true, limits: ["api"] });
  await node.admin.setQueue(tenant, "other", { limits: ["api"] });
  const transactions = [..."abcdef"].map((fairnessKey) => alone(create({ fairnessKey })));
  const command = { kind: "transact", ...part, transactions } as const;
  const growth = moduleRegistry.commandType("transact")?.growth?.(home.state, command);
  equal(growth?.pool, remoteKeyPool);
});

test("an update declares the block that it rewrites", async (t) => {
  const { home, run } = await start(t);
  await run(create({}, "1".repeat(5000)));
  const command = { kind: "updateTask", tenant, ...task, payload: null, attributes: "{}" } as const;
  const rule = moduleRegistry.commandType("updateTask")?.admission;
  ok(typeof rule === "function" && rule(home.state, command).bytes > 5000);
});

test("a worker replaces the payload only of a leased task", async (t) => {
  const { node, run } = await start(t);
  const change = { payload: Buffer.from("2"), attributes: null, report: null };
  const update = { kind: "update", ...task, ...change, onlyIfLeased: true } as const;
  deepEqual(await run(create(), update), ["", "permission_denied"]);
  await node.claim(tenant, queue, 1);
  deepEqual(await run(update), [""]);
});

test("restored tasks keep their order", async (t) => {
  const { shards, home, run } = await start(t, 4);
  const names = Array.from({ length: 250 }, (_, i) => `job-${i}`);
  const named = (externalId: string) => {
    const id = keyedIdIn(externalTaskId(tenant, queue, externalId), home.id, shards.ids.length);
    return { ...create({ externalId }), blockKey: id.toString("latin1") };
  };
  await run(...names.map(named));
  const { url, client, close } = await createTestServer();
  t.after(close);
  await client.queues.declare(queue, {});
  const target = { url, token: "", tenant, queues: new Set([queue]) };
  await new QueuesRestorer(target, effects, fail).restoreShard(home);
  const restored: unknown[] = [];
  for await (const { externalId } of client.queues.listTasks(queue, { section: "ready" }))
    restored.push(externalId);
  deepEqual(restored, names);
});

test("a restored task keeps its external id, its rank and a null payload", async (t) => {
  const { home, run } = await start(t);
  await run(create({}, "null"));
  const { url, client, close } = await createTestServer();
  t.after(close);
  await client.queues.declare(queue, {});
  const target = { url, token: "", tenant, queues: new Set([queue]) };
  const restorer = new QueuesRestorer(target, effects, fail);
  await restorer.restoreShard(home);
  await restorer.restoreShard(home);
  deepEqual([restorer.counts.restored, restorer.counts.known], [1, 1]);
  const [restored] = (await client.queues.read(queue, { tasks: [{ externalId: "a" }] })).tasks;
  deepEqual([restored?.rank, restored?.payload], [7, null]);
});

test("a repeated restore recognizes a task whose attributes were full", async (t) => {
  const { home, run } = await start(t);
  const attributes = JSON.stringify({ a: "x".repeat(constants.attributesBytes - 8) });
  await run(create({ attributes }));
  const { url, client, close } = await createTestServer();
  t.after(close);
  await client.queues.declare(queue, {});
  const target = { url, token: "", tenant, queues: new Set([queue]) };
  const restorer = new QueuesRestorer(target, effects, fail);
  await restorer.restoreShard(home);
  await restorer.restoreShard(home);
  deepEqual([restorer.counts.restored, restorer.counts.known], [1, 1]);
});
