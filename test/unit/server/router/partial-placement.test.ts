/** Three routers share three real shards, whose replicas and leaders the tests move between them. */
import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { defaultTenantQuotas } from "../../../../src/common/base/constants/tenancy.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import { queueNamesQuery } from "../../../../src/engine/shard/queries/core-queries.ts";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import type { Transport } from "../../../../src/engine/transport/transport.ts";
import { createHandler, moduleRegistry } from "../../../../src/server/node/features.ts";
import { QueueFeed } from "../../../../src/server/router/admin/queue-feed.ts";
import { activityTopics } from "../../../../src/server/router/remote/activity.ts";
import { callFrames, RpcClient } from "../../../../src/server/router/remote/rpc-client.ts";
import { rpcKinds } from "../../../../src/server/router/remote/rpc-codec.ts";
import { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import type { PeerFrames, PeerReceiver } from "../../../../src/server/router/shard-routes.ts";
import { openShards, type Shards } from "./shards.ts";

const real = createClock();
let skippedMs = 0;
const clock = { wallMs: () => real.wallMs(), monotonicMs: () => real.monotonicMs() + skippedMs };
const timers = createTimers();

let store: Shards;
let nodes: Node[];
/** The leading node, by shard. */
let leaders: number[];
/** The kind of each request that a node has sent. */
let requests: number[];
/** The address of the process that runs a replica, if that is not its node's primary. */
let aliasOf: (storeId: StoreId, shard: number) => StoreId | null;

class Node {
  readonly shards: (Shard | null)[] = [null, null, null];
  readonly calls: RpcClient;
  readonly router: ShardRouter;
  receiver: PeerReceiver | null = null;

  constructor(number: number) {
    const self = toStoreId(number + 1);
    const send = (to: StoreId, _: string, __: number, type: number, parts: Uint8Array[]) => {
      const body = Buffer.concat(parts);
      if (type === callFrames.request) requests.push(body[10] as number);
      setImmediate(() => nodes[to - 1]?.calls.frame(self, type, body));
      return true;
    };
    const transport = { send } as unknown as Transport;
    this.calls = new RpcClient({
      timers,
      random: createRandom(),
      transport,
      isConnected: () => false,
    });
    const leaderOf = (shard: number) => {
      const leader = leaders[shard] as number;
      const hint = { shard, term: 1, leaderId: `n${leader}`, leaderHttp: "", leaderGrpc: "" };
      return leader === number ? null : { storeId: toStoreId(leader + 1), hint };
    };
    const peers: PeerFrames = {
      self,
      send: () => false,
      addressOf: (storeId, shard) => aliasOf(storeId, shard) ?? storeId,
      handle: (receiver) => {
        this.receiver = receiver;
      },
    };
    this.router = new ShardRouter({
      registry: moduleRegistry,
      createHandler,
      shards: this.shards,
      clock,
      timers,
      nodeId: `n${number}`,
      tenants: { ...defaultTenantQuotas, tasks: 100, queues: 10 },
      cluster: {
        calls: this.calls,
        forward: true,
        leaderOf,
        onRoutes: () => undefined,
        peers,
      },
    });
  }

  get tasks(): number {
    return this.router.admission.usage.tasks("t");
  }
}

const node = (number: number) => nodes[number] as Node;
const sent = (kind: number) => requests.filter((one) => one === kind).length;

/** Puts a shard on these nodes, of which the first leads. */
function place(id: number, ...holders: number[]): void {
  const shard = store.shards[id] as Shard;
  leaders[id] = holders[0] as number;
  Object.assign(shard, { listener: node(holders[0] as number).router });
  const members = holders.map((number) => ({ storeId: number + 1 }));
  for (const [number, { shards, router }] of nodes.entries()) {
    const replica: Shard = Object.create(shard, {
      leads: { get: () => leaders[id] === number },
      group: { value: Object.create(shard.group, { members: { value: members } }) },
      submit: { value: shard.submit.bind(shard) },
    });
    shards[id] = holders.includes(number) ? replica : null;
    router.leadership(replica);
  }
}

async function until(holds: () => boolean): Promise<void> {
  for (const endMs = real.monotonicMs() + 20_000; !holds(); await sleep(5)) {
    assert.ok(real.monotonicMs() < endMs, `never: ${holds}`);
  }
}

/** Resolves after the nodes have looked for changed usage at least twice. */
async function scans(): Promise<void> {
  for (let i = 0; i < 3; i++) await sleep(constants.usageScanMs);
}

/** Creates tasks in each shard in turn, and returns their ids by shard. */
async function createInEach(count: number): Promise<Buffer[][]> {
  const ids: Buffer[][] = [];
  for (const queue of ["a", "b", "c"]) {
    ids.push(await store.create("t", new Array(count).fill({ queue })));
  }
  return ids;
}

beforeEach(async () => {
  store = await openShards(3);
  leaders = [0, 1, 2];
  requests = [];
  aliasOf = () => null;
  nodes = [0, 1, 2].map((number) => new Node(number));
  for (const shard of [0, 1, 2]) place(shard, shard);
});

afterEach(async () => {
  for (const { router, calls } of nodes.splice(0)) {
    router.drain();
    calls.stop();
  }
  await store.close();
});

describe("quotas", () => {
  const allCount = (tasks: number) => until(() => nodes.every((one) => one.tasks === tasks));

  test("count each shard once at every step of a move", async () => {
    await createInEach(5);
    await allCount(15);
    for (const holders of [[0, 1], [1, 0], [1]]) {
      // The first node keeps leading a shard.
      place(2, 0, 2);
      place(0, ...holders);
      assert.deepEqual([node(0).tasks, node(1).tasks], [15, 15]);
      await scans();
      assert.deepEqual([node(0).tasks, node(1).tasks], [15, 15]);
    }
    assert.ok(node(0).router.admission.usage.hasQueue("t", "a"));
  });

  test("forget tasks that ended while the leader changed", async () => {
    const [[id] = []] = await createInEach(1);
    await allCount(3);
    place(0, 1);
    place(1, 0);
    await node(1).router.cancel("t", id as Buffer);
    await allCount(2);
  });

  test("are reported in full again to a node that has lost a report", async () => {
    await createInEach(2);
    await allCount(6);
    node(0).router.admission.usage.reported.clear();
    await createInEach(1);
    await allCount(9);
  });

  test("count commands in flight on a node that holds only the sender's first shard", async () => {
    place(0, 0, 1);
    place(2, 0);
    await scans();
    const reservation = node(0).router.admission.usage.reserve("t", 7, ["new"], false);
    await until(() => node(1).tasks === 7);
    assert.ok(node(1).router.admission.usage.hasQueue("t", "new"));
    reservation.release();
    await until(() => node(1).tasks === 0);
  });

  test("cause no message while nothing changes", async () => {
    await createInEach(1);
    await allCount(3);
    await scans();
    requests = [];
    skippedMs += 2 * constants.usageExpiryMs;
    await scans();
    assert.deepEqual([requests, node(0).tasks], [[], 3]);
  });

  test("cause no message if every node holds every shard", async () => {
    for (const shard of [0, 1, 2]) place(shard, shard, (shard + 1) % 3, (shard + 2) % 3);
    await createInEach(1);
    await scans();
    assert.deepEqual([sent(rpcKinds.usage), node(0).tasks], [0, 3]);
  });
});

test("a wait for a result outlasts the move of its shard, on the old node and on a third", async () => {
  const [[id] = []] = await createInEach(1);
  const options = { waitMs: 60_000, consistency: "linearizable" } as const;
  const waits = nodes.map(({ router }) => router.result("t", id as Buffer, options));
  await until(() => sent(rpcKinds.read) === 2);
  await sleep(0);
  place(0, 1);
  await node(2).router.cancel("t", id as Buffer);
  for (const { task } of await Promise.all(waits)) assert.equal(task.state, "canceled");
});

test("a query whose replica is dropped goes to the leader", async () => {
  await createInEach(1);
  const reads = node(0).router.routes.reads(0);
  place(0, 1);
  const names = await reads.query(queueNamesQuery, { tenant: "t", after: "", limit: 9 });
  assert.deepEqual([names, sent(rpcKinds.query)], [["a"], 1]);
});

test("a cluster is quiet until any leader logs an entry", async () => {
  const isQuiet = () => node(0).router.activity.isQuiet(activityTopics.log);
  const [, , [id] = []] = await createInEach(1);
  await until(() => nodes.every(({ calls }) => calls.waiting === 0));
  assert.equal(isQuiet(), false);
  skippedMs += constants.activityQuietMs + 1;
  assert.equal(isQuiet(), true);
  await node(2).router.cancel("t", id as Buffer);
  await until(() => !isQuiet());
});

test("a node is not quiet after a reconnection, because it may have missed a notice", () => {
  const { router, receiver } = node(0);
  const quiet = () => Object.values(activityTopics).map((topic) => router.activity.isQuiet(topic));
  receiver?.disconnected(toStoreId(2));
  skippedMs += constants.activityQuietMs + 1;
  assert.deepEqual(quiet(), [true, true]);
  receiver?.connected(toStoreId(2));
  assert.deepEqual(quiet(), [false, false]);
});

test("the primary process of a node that holds every shard is told about those of its other processes", () => {
  for (const shard of [0, 1, 2]) place(shard, shard, (shard + 1) % 3, (shard + 2) % 3);
  aliasOf = (storeId, shard) => (storeId === 2 && shard === 0 ? toStoreId(100) : null);
  assert.deepEqual([...node(0).router.routes.observers()], [[2, 1]]);
});

test("the feed of queues notices changes in every shard without a local replica", async () => {
  const { router } = node(0);
  const feed = new QueueFeed("t", { router, routes: router.routes, random: createRandom() });
  for (let created = 1; created <= 6; created++) {
    await store.create("t", [{ queue: "a" }]);
    await feed.refresh();
    assert.equal(feed.change, created);
  }
});

test("a stale read of an arrived replica waits for a barrier, if the node has read remotely", async (t) => {
  const [[id] = []] = await createInEach(1);
  const { router } = node(1);
  const args = { tenant: "t", after: "", limit: 9 };
  const reads = [
    () => router.task("t", id as Buffer, "stale"),
    () => router.routes.reads(0).query(queueNamesQuery, args),
  ];
  const { mock } = t.mock.method((store.shards[0] as Shard).reads, "barrier");
  for (const read of reads) {
    place(0, 0);
    await read();
    place(0, 0, 1);
    mock.resetCalls();
    await read();
    await read();
    assert.equal(mock.callCount(), 1);
  }
});
