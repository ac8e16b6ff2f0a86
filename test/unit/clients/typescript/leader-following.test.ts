/** Which node of a cluster a client uses, and when it switches to another. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { afterEach, beforeEach, describe, test } from "node:test";
import type { GrpcDiscovery } from "../../../../src/clients/typescript/grpc/verified-opener.ts";
import { HttpRequester } from "../../../../src/clients/typescript/http/request.ts";
import {
  type Client,
  createClient,
  type Worker,
} from "../../../../src/clients/typescript/index.ts";
import { silentLogger } from "../../../../src/clients/typescript/logger.ts";
import { createClientEffects } from "../../../../src/clients/typescript/system.ts";
import { nodeWorkerPlatform } from "../../../../src/clients/typescript/worker/node-platform.ts";
import { StreamWorker } from "../../../../src/clients/typescript/worker/stream-worker.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { parseTaskId, shardOfTaskId } from "../../../../src/common/base/task/id.ts";
import { FakeServer } from "./fake-server.ts";
import { ManualEffects } from "./manual-effects.ts";
import { openProducer } from "./stream-producer.ts";

let first: FakeServer;
let second: FakeServer;
let endpoints: string[];
const open: { close(): Promise<void> }[] = [];

/** Two nodes that list each other; a client tries `first` first. */
beforeEach(async () => {
  first = new FakeServer();
  second = new FakeServer();
  endpoints = [await first.listen(), await second.listen()];
  const nodes = endpoints.map((grpc_addr, i) => ({ id: `n${i + 1}`, grpc_addr, shards_led: [] }));
  first.nodes = nodes;
  second.nodes = nodes;
});

afterEach(async () => {
  for (const server of [first, second]) server.holdAcks = false;
  await Promise.all(open.splice(0).map((client) => client.close()));
  first.close();
  second.close();
});

function produce(effects?: ManualEffects): Client {
  const producer = createClient({ grpc: endpoints.slice(0, 1), ...withEffects(effects) });
  open.push(producer);
  return producer;
}

async function work(effects?: ManualEffects): Promise<Worker & { readonly errors: string[] }> {
  const errors: string[] = [];
  const worker = createClient({
    grpc: endpoints.slice(0, 1),
    ...withEffects(effects),
  }).createWorker({ handler: () => 1, leaseSeconds: 30, onError: ({ code }) => errors.push(code) });
  open.push({ close: () => worker.stop({ graceSeconds: 0 }) });
  await worker.start();
  return Object.assign(worker, { errors });
}

function nextIteration(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}

function withEffects(effects: ManualEffects | undefined) {
  return effects === undefined ? {} : { effects };
}

/** Returns whether the condition holds soon, before a longer backoff could end. */
async function comesSoon(condition: () => boolean): Promise<boolean> {
  for (let i = 0; i < 2_000 && !condition(); i++) await nextIteration();
  return condition();
}

/**
 * Breaks the stream `times` times, and returns how often the client reconnected within its initial
 * backoff.
 */
async function losses(
  times: number,
  effects: ManualEffects,
  isOpen: () => boolean,
  use: () => Promise<unknown>,
): Promise<number> {
  for (let lost = 0; lost < times; lost++) {
    if (!(await comesSoon(isOpen))) return lost;
    await use();
    first.reset();
    second.reset();
    for (let waitedMs = 0; waitedMs < constants.clientBackoffMs; waitedMs++) {
      effects.advance(1);
      await nextIteration();
    }
  }
  return times;
}

const isProducerOpen = () => first.producers.size + second.producers.size > 0;

describe("a stream that is lost repeatedly", () => {
  test("reconnects quickly as long as it creates tasks in between", async () => {
    const effects = new ManualEffects();
    const producer = produce(effects);
    await producer.tasks.enqueue("mail", 0);
    const use = () => producer.tasks.enqueue("mail", 1);
    assert.equal(await losses(20, effects, isProducerOpen, use), 20);
  });

  test("backs off further while it is idle", async () => {
    const effects = new ManualEffects();
    const producer = produce(effects);
    await producer.tasks.enqueue("mail", 0);
    const few = await losses(20, effects, isProducerOpen, () => Promise.resolve());
    assert.ok(few < 10, `${few} at once`);
  });

  test("backs off further between two nodes that each name the other as leader", async () => {
    const effects = new ManualEffects();
    const servers = [first, second];
    servers.forEach((server, i) => {
      server.rejectCreates = "not_leader";
      const other = { leader_id: `n${2 - i}`, leader_grpc_addr: endpoints[1 - i] };
      server.leaderHint = { shard: 0, ...other };
    });
    const enqueued = produce(effects).tasks.enqueue("mail", 1);
    for (let waitedMs = 0; waitedMs < 3_000; waitedMs++) {
      effects.advance(1);
      await nextIteration();
    }
    const hellos = first.hellos.length + second.hellos.length;
    for (const server of servers) server.rejectCreates = null;
    while (first.created.size + second.created.size === 0) {
      effects.advance(10);
      await nextIteration();
    }
    await enqueued;
    assert.ok(hellos > 3 && hellos < 20, `${hellos} tries in 3 s`);
  });

  test("reconnects quickly as long as it gets work in between", async () => {
    const effects = new ManualEffects();
    await work(effects);
    const isOpen = () => first.workers.size + second.workers.size > 0;
    let given = 0;
    const use = async () => {
      const server = first.workers.size > 0 ? first : second;
      server.addTask("mail", "1");
      given++;
      const settled = () =>
        first.settlesOf("result_batch").length + second.settlesOf("result_batch").length === given;
      assert.ok(await comesSoon(settled));
    };
    assert.equal(await losses(20, effects, isOpen, use), 20);
  });
});

describe("a worker", () => {
  test("moves to the leader immediately when the response to its Ready names it", async () => {
    first.rejectReadys = "ErrNotLeader";
    first.leaderHint = { shard: 0, leader_id: "n2", leader_grpc_addr: endpoints[1] };
    const effects = new ManualEffects();
    const worker = await work(effects);
    await first.until(() => first.workers.size === 0);
    effects.advance(0);
    await second.until(() => second.readys.length === 1);
    assert.deepEqual(worker.errors, [], "that another node leads is no error");
  });

  test("sends a result to another node after repeated no_leader errors", async () => {
    await work();
    first.rejectSettles.set("result_batch", "no_leader");
    first.addTask("mail", "1");
    await second.until(() => second.settlesOf("result_batch").length === 1);
    assert.equal(first.settlesOf("result_batch").length, constants.clientNoLeaderAttempts);
  });
});

describe("a worker with several tasks", () => {
  test("stays during a burst of no_leader heartbeats, and moves when they persist", async () => {
    const effects = new ManualEffects();
    let finish = (): void => undefined;
    const finished = new Promise<void>((resolve) => {
      finish = resolve;
    });
    const worker = createClient({ grpc: endpoints.slice(0, 1), effects }).createWorker({
      handler: () => finished,
      leaseSeconds: 30,
      concurrency: 5,
    });
    open.push({
      close: () => {
        finish();
        const stopped = worker.stop({ graceSeconds: 0 });
        effects.advance(60_000);
        return stopped;
      },
    });
    await worker.start();
    const allStarted = new Promise<void>((resolve) => {
      let started = 0;
      worker.on("started", () => {
        started++;
        if (started === 5) resolve();
      });
    });
    for (let i = 0; i < 5; i++) first.addTask("mail", "1");
    await allStarted;
    first.rejectSettles.set("heartbeat", "no_leader");
    const before = first.settlesOf("heartbeat").length;
    effects.advance(10_000);
    const isReported = () => first.settlesOf("heartbeat").length >= before + 5;
    while (!isReported() && first.workers.size > 0) await nextIteration();
    for (let i = 0; i < 20; i++) await nextIteration();
    assert.equal(first.workers.size, 1);
    // The next round is the first one long after the first error.
    while (first.workers.size > 0) {
      effects.advance(100);
      await nextIteration();
    }
    first.rejectSettles.clear();
    finish();
    while (second.settlesOf("result_batch").length === 0) {
      effects.advance(10);
      await nextIteration();
    }
  });
});

describe("a producer", () => {
  test("leaves a node that repeatedly reports no leader, and keeps its run id", async () => {
    first.rejectCreates = "no_leader";
    await produce().tasks.enqueue("mail", 1);
    assert.equal(first.frames.length, constants.clientNoLeaderAttempts);
    assert.deepEqual(second.frames[0]?.run_id, first.frames[0]?.run_id);
  });

  test("stays with a node whose election finishes in time", async () => {
    first.rejectCreates = "no_leader";
    const call = produce().tasks.enqueue("mail", 1);
    await first.until(() => first.frames.length === constants.clientNoLeaderAttempts - 1);
    first.rejectCreates = null;
    await call;
    assert.equal(second.hellos.length, 0);
  });

  test("soon leaves a node that accepts the connection and sends nothing", async () => {
    first.isDeaf = true;
    const effects = new ManualEffects();
    const producer = createClient({ grpc: endpoints, effects });
    open.push(producer);
    const call = producer.tasks.enqueue("mail", 1);
    await first.until(() => first.hellos.length === 1);
    effects.advance(constants.clientHelloMs - 1);
    assert.equal(second.hellos.length, 0);
    effects.advance(1);
    effects.advance(constants.clientBackoffMs);
    await call;
    assert.equal(second.created.size, 1);
  });

  test("has the whole time for the hello after a slow check of the address", async () => {
    first.isDeaf = true;
    const effects = new ManualEffects();
    let checks = 0;
    const discovery: GrpcDiscovery = {
      addresses: () => endpoints,
      homeOf: () => undefined,
      async verify() {
        if ((await Promise.resolve(++checks)) === 1) effects.advance(constants.clientHelloMs - 1);
      },
    };
    const producer = openProducer({ endpoints, discovery, effects });
    open.push(producer);
    const call = producer.enqueue("mail", 1);
    await first.until(() => first.hellos.length === 1);
    effects.advance(constants.clientHelloMs - 1);
    const checksInTime = checks;
    effects.advance(1 + constants.clientBackoffMs);
    await call;
    assert.equal(checksInTime, 1);
  });

  test("tracks the shards that its node leads", async () => {
    first.shards = 4;
    const producer = produce();
    await producer.tasks.enqueue("mail", 1);
    first.sendNodes([{ id: "n1", grpc_addr: endpoints[0], shards_led: [2] }]);
    await new Promise<void>((resolve) => {
      producer.once("cluster", () => resolve());
    });
    const ids = [await producer.tasks.enqueue("mail", 2), await producer.tasks.enqueue("mail", 3)];
    assert.deepEqual(
      ids.map(({ id }) => shardOf(id, 4)),
      [2, 2],
    );
  });
});

describe("an unresponsive node", () => {
  /** Forwards bytes until `pause` is called, which simulates a suspended or partitioned node. */
  async function silencable(to: string): Promise<{ endpoint: string; pause(): void }> {
    const sockets: Socket[] = [];
    const server = createServer((client) => {
      const node = connect(Number(to.split(":")[1]), "127.0.0.1");
      for (const [from, into] of [
        [client, node],
        [node, client],
      ] as const) {
        from.pipe(into);
        from.on("error", () => into.destroy());
        sockets.push(from);
      }
    });
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    open.push({
      close: async () => {
        for (const socket of sockets) socket.destroy();
        server.close();
      },
    });
    const endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    return { endpoint, pause: () => sockets.forEach((socket) => void socket.unpipe().pause()) };
  }

  const nodes = (leader: number) =>
    endpoints.map((grpc_addr, i) => ({
      id: `n${i + 1}`,
      grpc_addr,
      shards_led: i === leader ? [0] : [],
    }));

  test("is abandoned for the new leader long before its connection times out", async () => {
    const line = await silencable(endpoints[0] as string);
    first.nodes = nodes(0);
    const producer = createClient({ grpc: line.endpoint });
    open.unshift(producer);
    await producer.tasks.enqueue("mail", 1);
    second.nodes = nodes(1);
    line.pause();
    await producer.tasks.enqueue("mail", 2, {
      timeoutMs: constants.clientPingMs + constants.clientPingTimeoutMs,
    });
    assert.equal(second.created.size, 1);
  });

  test("is not abandoned while no other node leads", async () => {
    const line = await silencable(endpoints[0] as string);
    first.nodes = nodes(0);
    second.nodes = nodes(0);
    const producer = createClient({ grpc: line.endpoint });
    open.unshift(producer);
    await producer.tasks.enqueue("mail", 1);
    line.pause();
    const call = producer.tasks.enqueue("mail", 2, { timeoutMs: 1_500 });
    await assert.rejects(call, { code: "unknown_outcome" });
    assert.ok(second.hellos.length > 0, "it was asked");
    assert.equal(second.created.size, 0);
  });
});

function shardOf(id: string, shards: number): number {
  const bytes = new Uint8Array(16);
  assert.ok(parseTaskId(id, bytes));
  return shardOfTaskId(bytes, 0, shards);
}

describe("in a large cluster", () => {
  /** Chooses the leader of shard 0, and counts its checks of addresses. */
  function connection(unreachable = "") {
    const checked: string[] = [];
    const discovery: GrpcDiscovery = {
      addresses: () => endpoints,
      homeOf: (nodes) => nodes.find(({ shardsLed }) => shardsLed.includes(0)),
      async verify(endpoint) {
        checked.push(endpoint);
        if (endpoint === unreachable) throw new Error("unreachable");
      },
    };
    first.nodes = first.nodes.map((node, i) => ({ ...node, shards_led: [1 - i] }));
    second.nodes = first.nodes;
    return { checked, options: { endpoints: endpoints.slice(0, 1), discovery } };
  }

  test("a producer moves to the node that discovery chooses, between two frames", async () => {
    const producer = openProducer(connection().options);
    open.push(producer);
    await producer.enqueue("q", 1);
    await producer.enqueue("q", 2);
    assert.deepEqual([first.frames.length, second.frames.length], [1, 1]);
  });

  test("a worker moves there instead of asking for tasks", async () => {
    const { options } = connection();
    const worker = new StreamWorker(
      {
        http: new HttpRequester({ endpoints: "http://127.0.0.1:1" }),
        effects: createClientEffects(),
        logger: silentLogger,
        tracer: null,
        open: (settings, events) => nodeWorkerPlatform.openGrpcTransport(options, settings, events),
      },
      { handler: () => 1 },
    );
    open.push({ close: () => worker.stop({ graceSeconds: 0 }) });
    await worker.start();
    await second.until(() => second.readys.length === 1);
    assert.equal(first.readys.length, 0);
  });

  test("a producer keeps its stream if that node cannot be reached", async () => {
    const { checked, options } = connection(endpoints[1]);
    const producer = openProducer(options);
    open.push(producer);
    for (let i = 0; i < 3; i++) await producer.enqueue("q", i);
    assert.deepEqual([first.hellos.length, checked], [1, endpoints]);
  });
});
