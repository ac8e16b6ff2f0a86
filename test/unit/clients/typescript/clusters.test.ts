/** One client for several independent clusters. */
import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import {
  type ClientLifecycle,
  createClient,
  type MultiClusterClient,
  type MultiClusterOptions,
  QuorumQError,
  type Worker,
} from "../../../../src/clients/typescript/index.ts";
import {
  ClusterAvailability,
  chooseCluster,
  homesOf,
} from "../../../../src/clients/typescript/multi-cluster/selection.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { timeLimit } from "../../../prerequisites.ts";
import { FakeServer } from "./fake-server.ts";

/** The fake servers speak only gRPC. */
const url = "http://127.0.0.1:1";
let east: FakeServer;
let west: FakeServer;
let connect: MultiClusterOptions;
let endpoints: string[];
const producers: ClientLifecycle[] = [];
const workers: Worker[] = [];

beforeEach(async () => {
  east = new FakeServer();
  west = new FakeServer();
  [east.clusterId, west.clusterId] = ["e", "w"];
  endpoints = [await east.listen(), await west.listen()];
  connect = {
    clusters: [
      { name: "east", url, grpc: endpoints[0] as string },
      { name: "west", url, grpc: endpoints[1] as string },
    ],
  };
});

afterEach(async () => {
  await Promise.all(workers.splice(0).map((worker) => worker.stop({ graceSeconds: 0 })));
  await Promise.all(producers.splice(0).map((producer) => producer.close()));
  east.close();
  west.close();
});

function produce(timeoutMs?: number): MultiClusterClient {
  const producer = createClient({ ...connect, timeoutMs });
  producer.on("waiting", () => undefined); // A listener suppresses the stderr warning.
  producers.push(producer);
  return producer;
}

describe("a producer for several clusters", () => {
  test("spreads tasks and reports the cluster of each", async () => {
    const producer = produce();
    const created = [];
    for (let i = 0; i < 10; i++) created.push(await producer.tasks.enqueue("mail", i));
    assert.deepEqual([east.created.size, west.created.size], [5, 5]);
    for (const { id, cluster } of created) {
      assert.ok((cluster === "east" ? east : west).created.has(id));
    }
  });

  test("skips an unreachable cluster within a second", async () => {
    west.close();
    const producer = produce();
    const begin = performance.now();
    const calls = Array.from({ length: 20 }, (_, i) => producer.tasks.enqueue("mail", i));
    for (const { cluster } of await Promise.all(calls)) assert.equal(cluster, "east");
    assert.ok(performance.now() - begin < timeLimit(1_000));
    const later = performance.now();
    await producer.tasks.enqueue("mail", 20);
    assert.ok(performance.now() - later < timeLimit(300), "it is not asked again and again");
  });

  test("does not fail over a task whose outcome is unknown", async () => {
    west.holdAcks = true;
    const producer = produce(1_500);
    const calls = await Promise.allSettled([
      producer.tasks.enqueue("mail", 1),
      producer.tasks.enqueue("mail", 2),
    ]);
    const failed = calls.filter((call) => call.status === "rejected");
    assert.deepEqual(
      failed.map(({ reason }) => (reason as QuorumQError).code),
      ["unknown_outcome"],
    );
    assert.deepEqual([east.created.size, west.created.size], [1, 1]);
  });

  test("fails over tasks that a closed cluster rejects, including keyed tasks", async () => {
    west.rejectCreates = "queue_closed";
    const producer = produce();
    for (let i = 0; i < 6; i++) {
      const { cluster } = await producer.tasks.enqueue("mail", i, { idempotencyKey: `k${i}` });
      assert.equal(cluster, "east");
    }
    const many = await producer.tasks.enqueueMany(
      [6, 7].map((payload) => ({ queue: "mail", payload })),
    );
    assert.deepEqual(
      many.map(({ kind }) => kind),
      ["created", "created"],
    );
    east.rejectCreates = "queue_closed";
    await assert.rejects(producer.tasks.enqueue("mail", 8), { code: "queue_closed" });
  });

  test("sends all tasks of a unique key to one cluster", async () => {
    const producer = produce();
    const homes = new Set<string | undefined>();
    for (let i = 0; i < 8; i++) {
      const options = { uniqueKey: `key-${i}` };
      const { cluster } = await producer.tasks.enqueue("mail", 1, options);
      const [again] = await producer.tasks.enqueueMany(
        [2].map((payload) => ({ queue: "mail", payload, ...options })),
      );
      assert.equal(again?.kind === "created" && again.handle.cluster, cluster);
      homes.add(cluster);
    }
    assert.equal(homes.size, 2);
  });

  test("finds the existing task for an idempotency key", async () => {
    const producer = produce();
    const items = Array.from({ length: 8 }, (_, i) => {
      return { queue: "mail", payload: i, idempotencyKey: `key-${i}` };
    });
    const first = await producer.tasks.enqueueMany(items);
    const again = await produce().tasks.enqueueMany(items);
    assert.ok(west.created.size > 0 && east.created.size > 0);
    for (const [i, outcome] of again.entries()) {
      const original = first[i];
      assert.ok(outcome.kind === "created" && original?.kind === "created");
      assert.deepEqual({ ...outcome.handle }, { ...original.handle, duplicate: true });
    }
  });
});

describe("a worker for several clusters", () => {
  test("claims from all clusters, settles at the source, and respects its concurrency", async () => {
    let running = 0;
    let most = 0;
    const worker = createClient(connect).createWorker({
      concurrency: 3,
      async handler(task) {
        most = Math.max(most, ++running);
        await new Promise<void>((resolve) => setImmediate(resolve));
        running--;
        return task.json();
      },
    });
    workers.push(worker);
    const drained = new Promise<void>((resolve) => worker.once("drained", () => resolve()));
    const done = new Promise<void>((resolve) => {
      let left = 20;
      worker.on("completed", () => --left === 0 && resolve());
    });
    const tasks = [east, west].map((server) =>
      Array.from({ length: 10 }, (_, i) => server.addTask("mail", String(i)).id),
    );
    await worker.start();
    await Promise.all([done, drained]);
    for (const [i, server] of [east, west].entries()) {
      const settled = server.settlesOf("result_batch").flatMap(({ results }) => results);
      const ids = settled.map(({ task_id }: { task_id: string }) => task_id);
      assert.deepEqual(ids.sort(), tasks[i]);
    }
    assert.equal(most, 3);
  });

  test("keeps working for the other clusters while one is down", async () => {
    west.close();
    const worker = createClient(connect).createWorker({ handler: () => 1 });
    worker.on("waiting", () => undefined);
    workers.push(worker);
    const completed = new Promise<void>((resolve) => worker.once("completed", () => resolve()));
    await worker.start();
    east.addTask("mail", "1");
    await completed;
  });
});

describe("endpoints of different clusters", () => {
  test("are rejected when a single cluster is expected", async () => {
    const producer = createClient({ grpc: endpoints });
    producers.push(producer);
    for (let i = 0; i < 2; i++) {
      await assert.rejects(producer.tasks.enqueue("mail", 1), (error: unknown) => {
        assert.ok(error instanceof QuorumQError);
        assert.match(error.message, /belong to different clusters; pass them as "clusters"/);
        return error.code === "invalid_argument";
      });
    }
    assert.equal(east.created.size + west.created.size, 0);
    const worker = createClient({ grpc: endpoints }).createWorker({ handler: () => 1 });
    workers.push(worker);
    await assert.rejects(worker.start(), { code: "invalid_argument" });
  });

  test("may be aliases of one cluster's nodes, or nodes that are down", async () => {
    west.clusterId = "e";
    const dead = new FakeServer();
    const gone = await dead.listen();
    dead.close();
    const producer = createClient({ grpc: [...endpoints, gone] });
    producers.push(producer);
    await producer.tasks.enqueue("mail", 1);
  });

  test("invalid cluster options are rejected", () => {
    const [one] = connect.clusters;
    assert.ok(one);
    for (const clusters of [[], [one, one], [{ ...one, name: "" }]]) {
      assert.throws(() => createClient({ clusters }), { code: "invalid_argument" });
    }
  });
});

test("an unresponsive cluster is probed by one call at a time, with backoff", () => {
  const health = new ClusterAvailability("a");
  const wait = constants.clientFailoverMs;
  health.callStarted(0);
  health.checkTimeout(wait - 1);
  assert.ok(health.isUp(wait - 1));
  health.checkTimeout(wait);
  assert.deepEqual([health.isUp(wait), health.isUp(2 * wait)], [false, true]);
  health.callStarted(2 * wait);
  assert.equal(health.isUp(9e9), false, "a call is under way");
  health.checkTimeout(3 * wait);
  assert.deepEqual([health.isUp(5 * wait - 1), health.isUp(5 * wait)], [false, true]);
  health.callStarted(5 * wait);
  health.callFinished(5 * wait, true);
  assert.equal(health.isSkipped, false);
});

test("a key's home depends only on cluster names; with all clusters down, the next due one is chosen", () => {
  const members = ["a", "b", "c"].map((name) => ({ health: new ClusterAvailability(name) }));
  const names = (key: string, all = members) =>
    (homesOf(all, key) as typeof members).map(({ health }) => health.name);
  assert.deepEqual(names("x"), names("x", members.toReversed()));
  const homes = new Set(Array.from({ length: 50 }, (_, i) => names(`key ${i}`)[0]));
  assert.equal(homes.size, 3);
  for (const [i, { health }] of members.entries()) {
    health.callStarted(0);
    health.checkTimeout(1_000 - i);
  }
  assert.equal(chooseCluster(members, 7, 1_001)?.health.name, "c");
});
