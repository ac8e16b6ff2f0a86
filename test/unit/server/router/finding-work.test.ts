/** Claims find work in a cluster of real routers, whose frames and logs the test delivers. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import type { Transport } from "../../../../src/engine/transport/transport.ts";
import { createHandler, moduleRegistry } from "../../../../src/server/node/features.ts";
import { isWorkFrame } from "../../../../src/server/router/claims/work-frames.ts";
import { RpcClient } from "../../../../src/server/router/remote/rpc-client.ts";
import type { ClaimOutcome, ClaimRequest } from "../../../../src/server/router/router.ts";
import { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import type { PeerReceiver } from "../../../../src/server/router/shard-routes.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";
import { HandShard } from "./waiters-harness.ts";

interface TestNode {
  readonly router: ShardRouter;
  readonly shards: (Shard | null)[];
  readonly calls: RpcClient;
  readonly receiver: PeerReceiver;
  readonly onRoutes: () => void;
}

const addressOf = (node: number) => toStoreId(node + 1);

/** Unreplicated shards, of which shard k starts on node k modulo the number of nodes. */
class TestCluster {
  readonly nodes: TestNode[];
  readonly shards: HandShard[];
  /** The frames between nodes, including claims and their responses. */
  frames = 0;
  /** Pairs of nodes that cannot reach each other. */
  private readonly cuts = new Set<string>();
  private readonly owners: number[];
  private readonly effects = new ManualEffects();
  private readonly due: (() => void)[] = [];

  constructor(size: number, shardCount = 2 * size) {
    const group = { leaderId: 1, commitIndex: 0, members: [] };
    const rest = { group, shardCount, hasCapacity: () => true };
    this.shards = Array.from({ length: shardCount }, (_, id) =>
      Object.assign(new HandShard(id), rest),
    );
    this.owners = this.shards.map(({ id }) => id % size);
    this.nodes = Array.from({ length: size }, (_, i) => this.createNode(i));
    for (const [i, { receiver }] of this.nodes.entries()) {
      for (const k of this.nodes.keys()) if (k !== i) receiver.connected(addressOf(k));
    }
  }

  private createNode(index: number): TestNode {
    const { clock, random } = this.effects;
    const timers = { ...this.effects.timers, soon: (run: () => void) => void this.due.push(run) };
    const self = addressOf(index);
    const send = (to: StoreId, type: number, parts: readonly Uint8Array[]) => {
      if (this.cuts.has(`${index} ${to - 1}`)) return false;
      const { receiver, calls } = this.node(to - 1);
      this.frames++;
      timers.soon(() =>
        (isWorkFrame(type) ? receiver : calls).frame(self, type, Buffer.concat(parts)),
      );
      return true;
    };
    const sendFrame: Transport["send"] = (to, _channel, _group, type, parts) =>
      send(to, type, parts);
    const calls = new RpcClient({
      timers,
      random,
      transport: { send: sendFrame } as Transport,
      isConnected: () => false,
    });
    const shards = this.shards.map((one) => (this.owners[one.id] === index ? one.asShard : null));
    const [receivers, listeners]: [PeerReceiver[], (() => void)[]] = [[], []];
    const router = new ShardRouter({
      clock,
      createHandler,
      timers,
      shards,
      registry: moduleRegistry,
      nodeId: `n${index}`,
      cluster: {
        calls,
        forward: false,
        leaderOf: (shard) => {
          const owner = this.owners[shard] as number;
          const hint = { shard, term: 1, leaderId: `n${owner}`, leaderHttp: "", leaderGrpc: "" };
          return owner === index ? null : { storeId: addressOf(owner), hint };
        },
        onRoutes: (listener) => listeners.push(listener),
        peers: {
          self,
          send,
          addressOf: (id) => id,
          handle: (receiver) => receivers.push(receiver),
        },
      },
    });
    const onRoutes = () => listeners.map((listener) => listener());
    return { router, shards, calls, receiver: receivers[0] as PeerReceiver, onRoutes };
  }

  node(index: number): TestNode {
    return this.nodes[index] as TestNode;
  }

  shard(id: number): HandShard {
    return this.shards[id] as HandShard;
  }

  /** Delivers frames and applies commands, while the clock advances in steps of 10 ms. */
  run(ms = 0): void {
    for (let left = ms; ; left -= 10) {
      for (let steps = 0; this.due.length > 0 || this.shards.some(isBusy); steps++) {
        assert.ok(steps < 100_000, "the cluster comes to rest");
        for (const callback of this.due.splice(0)) callback();
        for (const shard of this.shards.filter(isBusy)) shard.answer();
      }
      if (left <= 0) return;
      this.effects.advance(10);
    }
  }

  add(id: number, count = 1, priority = 0): void {
    const queue = this.shard(id).create("q", count, priority);
    this.node(this.owners[id] as number).router.ready(this.shard(id).asShard, [queue]);
  }

  ready(id: number): number {
    return this.shard(id).tenant("t")?.queues.get("q")?.openTotal ?? 0;
  }

  get backlog(): number {
    return this.shards.reduce((sum, { id }) => sum + this.ready(id), 0);
  }

  move(id: number, to: number): void {
    this.node(this.owners[id] as number).shards[id] = null;
    this.node(to).shards[id] = this.shard(id).asShard;
    this.owners[id] = to;
    for (const { onRoutes } of this.nodes) onRoutes();
  }

  cut(a: number, b: number): void {
    this.cuts.add(`${a} ${b}`).add(`${b} ${a}`);
    this.node(a).receiver.disconnected(addressOf(b));
    this.node(b).receiver.disconnected(addressOf(a));
  }

  claim(node: number, request: Partial<ClaimRequest> = {}, then?: () => void): ClaimOutcome[] {
    const outcomes: ClaimOutcome[] = [];
    const fixed = { tenant: "t", queues: ["q"], count: 1, bytesMax: 1e6, leaseMs: 60_000 };
    const whole = { ...fixed, workerId: "w", waitMs: Number.POSITIVE_INFINITY, ...request };
    this.node(node).router.claim(whole, (outcome) => {
      outcomes.push(outcome);
      if (outcome.kind === "granted") then?.();
    });
    return outcomes;
  }

  /** Starts a worker that takes no time, or `taskMs` for each task. */
  work(node: number, request: Partial<ClaimRequest> = {}, taskMs = 0): void {
    const next = () => this.work(node, request, taskMs);
    this.claim(node, request, taskMs > 0 ? () => this.effects.timers.after(taskMs, next) : next);
  }
}

function isBusy(shard: HandShard): boolean {
  return shard.onTheWay.length > 0;
}

for (const size of [3, 50]) {
  describe(`in a cluster of ${size}`, () => {
    for (const queues of [["q"], null]) {
      test(`one worker for ${queues ?? "any queue"} drains every shard`, () => {
        const cluster = new TestCluster(size);
        for (const { id } of cluster.shards) cluster.add(id, 2);
        cluster.work(1, { queues });
        cluster.run(20);
        assert.equal(cluster.backlog, 0);
        for (const { id } of cluster.shards) cluster.add(id);
        cluster.run(20);
        assert.equal(cluster.backlog, 0);
      });
    }

    test("a first claim that does not wait gets the most urgent task", () => {
      const cluster = new TestCluster(size);
      for (const { id } of cluster.shards) cluster.add(id, 1, id === size + 2 ? 9 : 0);
      cluster.run();
      cluster.claim(0, { waitMs: 0 });
      cluster.run();
      assert.equal(cluster.ready(size + 2), 0);
    });

    test("a claim that names a shard reaches it", () => {
      const cluster = new TestCluster(size);
      for (const { id } of cluster.shards) cluster.add(id);
      cluster.run();
      cluster.claim(0, { waitMs: 0, shard: size - 1 });
      cluster.run();
      assert.deepEqual([cluster.ready(size - 1), cluster.backlog], [0, 2 * size - 1]);
    });

    test("no shard starves beside a local backlog that never ends", () => {
      const cluster = new TestCluster(size, size);
      for (const { id } of cluster.shards) cluster.add(id, 100);
      for (let i = 0; i < 4; i++) cluster.work(0, {}, 10);
      for (
        let round = 0;
        round < 200 && cluster.shards.some(({ id }) => id && cluster.ready(id) === 100);
        round++
      ) {
        cluster.add(0, 40);
        cluster.run(100);
      }
      assert.deepEqual(
        cluster.shards.filter(({ id }) => id && cluster.ready(id) === 100).map(({ id }) => id),
        [],
      );
    });

    test("a waiting claim gets the tasks of a shard that moves, wherever it goes", () => {
      const cluster = new TestCluster(size);
      cluster.work(0);
      for (const to of [2, 0, 1]) {
        cluster.run(20);
        cluster.shard(1).create("q", 1);
        cluster.move(1, to);
        cluster.run(20);
        assert.equal(cluster.backlog, 0, `to node ${to}`);
      }
    });

    test("a node without a replica of the shard learns of a canceled lease", () => {
      const cluster = new TestCluster(size);
      const workers: string[] = [];
      cluster.node(0).router.onCancel(({ workerId }) => workers.push(workerId));
      const queue = cluster.shard(1).create("q", 1);
      cluster
        .node(1)
        .router.leaseCanceled(cluster.shard(1).asShard, Buffer.alloc(16), queue, 7, "w");
      cluster.run();
      assert.deepEqual(workers, ["w"]);
    });
  });
}

test("a node that holds every shard sends nothing, and its claims follow a shard that leaves", () => {
  const cluster = new TestCluster(2);
  for (const id of [1, 3]) cluster.move(id, 0);
  cluster.work(0);
  cluster.add(1, 3);
  cluster.run(20);
  assert.deepEqual([cluster.backlog, cluster.frames], [0, 0]);
  cluster.move(1, 1);
  cluster.add(1);
  cluster.run();
  assert.equal(cluster.backlog, 0);
});

test("a node that loses its last shard spreads its claims over the leaders", () => {
  const cluster = new TestCluster(4, 4);
  const claims = Array.from({ length: 4 }, () => cluster.claim(0));
  cluster.run();
  cluster.move(0, 1);
  const leaders = claims.map(([one]) => one?.kind === "failed" && one.error.leader?.leaderId);
  assert.deepEqual(leaders.sort(), ["n1", "n1", "n2", "n3"]);
});

test("work is found after the directory has moved, or if a leader cannot reach it", () => {
  const cluster = new TestCluster(20, 20);
  for (const { id } of cluster.shards) cluster.add(id);
  cluster.run();
  for (const { id } of cluster.shards) cluster.move(id, (id + 1) % 20);
  cluster.work(0);
  cluster.run(20);
  assert.equal(cluster.backlog, 0);
  for (let node = 1; node < 20; node++) if (node !== 7) cluster.cut(7, node);
  cluster.add(6);
  cluster.run(20 * constants.watchIdleMs);
  assert.equal(cluster.backlog, 0);
});

/** Counts frames while every other node has an idle worker, and tasks arrive at the others. */
function costOf(size: number) {
  const cluster = new TestCluster(size);
  const count = (act: () => void, per: number) => {
    cluster.frames = 0;
    act();
    cluster.run();
    return Math.round(cluster.frames / per);
  };
  const workers = [...cluster.nodes.keys()].filter((node) => node % 2 === 0);
  const subscribe = count(() => workers.map((node) => cluster.work(node)), workers.length);
  const task = count(() => {
    for (const node of workers) {
      cluster.add(node + 1);
      cluster.run(20);
    }
  }, workers.length);
  const burst = count(() => workers.map((node) => cluster.add(node + 1)), workers.length);
  cluster.run(20);
  assert.equal(cluster.backlog, 0);
  const poll = count(() => cluster.claim(0, { waitMs: 0 }), 1);
  const idleMinute = count(() => cluster.run(60_000), workers.length);
  return { subscribe, task, burst, poll, idleMinute };
}

test("the frames per worker, task and empty poll do not grow with the cluster", (t) => {
  for (const size of [8, 16, 32, 64]) {
    const cost = costOf(size);
    t.diagnostic(`${size} nodes: ${JSON.stringify(cost)}`);
    const max = size > constants.directWatchNodes ? 30 : 4 * size * 2;
    for (const [name, frames] of Object.entries(cost)) {
      assert.ok(frames <= (name === "idleMinute" ? 40 : max), `${size} nodes, ${name}: ${frames}`);
    }
  }
});
