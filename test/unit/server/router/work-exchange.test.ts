/** Nodes that hold no replicas of each other's shards report ready work to each other. */
import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { decodeWith, encodeWith } from "../../../../src/common/base/codec.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { ClaimCommand } from "../../../../src/engine/queue/command.ts";
import { WorkExchange } from "../../../../src/server/router/claims/work-exchange.ts";
import {
  watchCodec,
  workCodec,
  workFrames,
} from "../../../../src/server/router/claims/work-frames.ts";
import {
  anyQueue,
  type WorkQueue,
  type WorkSource,
} from "../../../../src/server/router/claims/work-source.ts";
import { ManualEffects } from "../../clients/typescript/manual-effects.ts";
import { HandShard } from "./waiters-harness.ts";

const effects = new ManualEffects();

/** One of two nodes. Its shard is real, and its connection to the other node is an array. */
class Side {
  readonly storeId: StoreId;
  readonly shard: HandShard;
  readonly woken: [number, string, number][] = [];
  sent: { readonly type: number; readonly body: Buffer }[] = [];
  /** Tasks that waiting claims of this node request, by queue. */
  readonly asked = new Map<string, number>();
  lineIsFull = false;
  readonly exchange: WorkExchange;

  constructor(number: number) {
    this.storeId = toStoreId(100 + number);
    this.shard = new HandShard(number);
    this.exchange = new WorkExchange({
      clock: effects.clock,
      timers: effects.timers,
      self: this.storeId,
      shards: [0, 1].map((id) => (id === number ? this.shard.asShard : null)),
      leaderOf: (shard) => toStoreId(100 + shard),
      send: (_, type, parts) => {
        if (!this.lineIsFull) this.sent.push({ type, body: Buffer.concat(parts) });
        return !this.lineIsFull;
      },
      addressOf: (id) => id,
      canceled: () => undefined,
      peersChanged: () => this.exchange.update(),
      available: (_, queue) =>
        queue.paused ? 0 : queue.openTotal - (this.asked.get(queue.name) ?? 0),
      wake: (source: WorkSource, queue: WorkQueue) => {
        this.woken.push([source.id, queue.name, queue.openTotal]);
      },
    });
  }

  get reported(): WorkSource | undefined {
    return this.exchange.subscriber.sourceOf(1 - this.shard.id) ?? undefined;
  }
}

let a: Side;
let b: Side;

beforeEach(() => {
  a = new Side(0);
  b = new Side(1);
  a.exchange.connected(b.storeId);
  b.exchange.connected(a.storeId);
});

/** Delivers all messages and their responses. */
async function talk(): Promise<void> {
  for (let i = 0; i < 4; i++) {
    await new Promise((resolve) => setImmediate(resolve));
    for (const frame of a.sent.splice(0)) b.exchange.frame(a.storeId, frame.type, frame.body);
    for (const frame of b.sent.splice(0)) a.exchange.frame(b.storeId, frame.type, frame.body);
  }
}

function spare(side: Side, name: string, count: number, priority = 0): void {
  side.exchange.publisher.reportSurplus(side.shard.create(name, count, priority));
}

function claimOf(queues: readonly string[] | null): ClaimCommand {
  const fixed = { kind: "claim", tenant: "t", count: 1, bytesMax: 1e6 } as const;
  return { ...fixed, queues, leaseMs: 60_000, workerId: "w" };
}

describe("a node reports", () => {
  test("the current work when a claim begins to wait, and new work later", async () => {
    b.shard.create("q", 2, 3);
    a.exchange.subscriber.watch("t", ["q"]);
    await talk();
    assert.deepEqual(a.woken.splice(0), [[1, "q", 2]]);
    assert.deepEqual(a.reported?.tenant("t")?.queues.get("q")?.open[3], 2);
    spare(b, "q", 3);
    await talk();
    assert.deepEqual(a.woken, [[1, "q", 5]]);
  });

  test("nothing about queues or tenants without waiting claims", async () => {
    a.exchange.subscriber.watch("t", ["other"]);
    a.exchange.subscriber.watch("u", ["q"]);
    await talk();
    spare(b, "q", 1);
    await talk();
    assert.deepEqual(a.woken, []);
  });

  test("the sum of all queues by priority, for a claim on any queue", async () => {
    b.shard.create("p", 1, 7);
    a.exchange.subscriber.watch("t", null);
    await talk();
    assert.deepEqual(a.woken.splice(0), [[1, anyQueue, 1]]);
    spare(b, "q", 2);
    await talk();
    const tenant = a.reported?.tenant("t");
    assert.deepEqual(
      [7, 0, 3].map((priority) => tenant?.claimable[priority]?.length),
      [1, 1, 0],
    );
    assert.deepEqual(a.woken, [[1, anyQueue, 3]]);
  });

  test("only tasks that no claim of its own node requests, the highest priority first", async () => {
    b.shard.create("q", 2, 9);
    b.asked.set("q", 3);
    a.exchange.subscriber.watch("t", ["q"]);
    await talk();
    assert.deepEqual(a.woken, []);
    spare(b, "q", 4, 1);
    await talk();
    const ready = a.reported?.tenant("t")?.queues.get("q")?.open;
    assert.deepEqual([ready?.[9], ready?.[1]], [0, 3]);
  });

  test("the tasks that a claim left, after its response, even if nothing else has changed", async () => {
    b.shard.create("q", 1);
    a.exchange.subscriber.watch("t", ["q"]);
    await talk();
    let seen = 0;
    const { reported } = a;
    assert.ok(reported);
    reported.whenApplied(0, () => seen++);
    await talk();
    assert.equal(seen, 0);
    b.asked.set("q", 1);
    b.exchange.publisher.claimed(a.storeId, claimOf(["q"]));
    await talk();
    assert.equal(seen, 1);
    assert.equal(reported.tenant("t"), undefined);
    // A claim for a queue that is no longer watched is followed by a report, too.
    spare(b, "q", 1);
    await talk();
    reported.whenApplied(0, () => seen++);
    assert.equal(seen, 1);
    b.exchange.publisher.claimed(a.storeId, claimOf(["else"]));
    await talk();
    assert.equal(seen, 2);
  });

  test("later, and completely, if the connection is congested", async () => {
    const names = Array.from({ length: constants.watchFrameQueues + 5 }, (_, i) => `q${i}`);
    for (const name of names.slice(1)) b.shard.create(name, 1);
    a.lineIsFull = true;
    a.exchange.subscriber.watch("t", names);
    await talk();
    a.lineIsFull = false;
    effects.advance(20);
    await talk();
    assert.equal(a.reported?.tenant("t")?.queues.size, names.length - 1);
    a.woken.length = 0;
    b.lineIsFull = true;
    spare(b, "q0", 1);
    await talk();
    assert.deepEqual(a.woken, []);
    b.lineIsFull = false;
    effects.advance(20);
    await talk();
    assert.deepEqual(a.woken, [[1, "q0", 1]]);
  });
});

test("a surplus is left for a moment to a local worker that has just claimed", async () => {
  a.exchange.subscriber.watch("t", ["q"]);
  b.exchange.subscriber.watch("t", ["q"]);
  await talk();
  b.exchange.reportSurplus(b.shard.asShard, b.shard.create("q", 1));
  await talk();
  assert.deepEqual(a.woken.splice(0), []);
  effects.advance(constants.surplusDelayMs);
  await talk();
  assert.deepEqual(a.woken.splice(0), [[1, "q", 1]]);
  b.exchange.reportSurplus(b.shard.asShard, b.shard.create("q", 1));
  await talk();
  assert.deepEqual(a.woken, [[1, "q", 2]]);
});

describe("a queue", () => {
  test("is watched for a while after the last claim that waited for it", async () => {
    a.exchange.subscriber.watch("t", ["q"]);
    a.exchange.subscriber.unwatch("t", ["q"]);
    await talk();
    spare(b, "q", 1);
    await talk();
    assert.equal(a.woken.splice(0).length, 1);
    effects.advance(2 * constants.watchIdleMs);
    await talk();
    spare(b, "q", 1);
    await talk();
    assert.deepEqual(a.woken, []);
    assert.equal(a.reported?.tenant("t"), undefined);
    assert.equal(effects.pending, 0);
  });

  test("stays watched while a claim waits for it", async () => {
    a.exchange.subscriber.watch("t", ["q"]);
    a.exchange.subscriber.watch("t", ["q"]);
    a.exchange.subscriber.unwatch("t", ["q"]);
    effects.advance(3 * constants.watchIdleMs);
    await talk();
    spare(b, "q", 1);
    await talk();
    assert.deepEqual(a.woken, [[1, "q", 1]]);
  });
});

describe("a claim that does not wait", () => {
  test("gets a current report before it completes", async () => {
    b.shard.create("q", 1);
    let done = 0;
    a.exchange.subscriber.poll("t", ["q"], () => {
      done++;
      assert.equal(a.reported?.tenant("t")?.queues.get("q")?.openTotal, 1);
    });
    a.exchange.subscriber.poll("t", null, () => done++);
    assert.equal(done, 0);
    await talk();
    assert.equal(done, 2);
  });

  test("does not wait for a node that is silent for long, disconnected, or missing", async () => {
    let done = 0;
    a.exchange.subscriber.poll("t", ["q"], () => done++);
    await new Promise((resolve) => setImmediate(resolve));
    effects.advance(constants.workQueryMs);
    assert.equal(done, 1);
    a.exchange.subscriber.poll("t", ["q"], () => done++);
    await new Promise((resolve) => setImmediate(resolve));
    a.exchange.disconnected(b.storeId);
    assert.equal(done, 2);
    a.exchange.subscriber.poll("t", ["q"], () => done++);
    await new Promise((resolve) => setImmediate(resolve));
    assert.equal(done, 3);
  });
});

describe("a node that reconnects", () => {
  test("receives the watched queues again, and is forgotten while disconnected", async () => {
    b.shard.create("q", 1);
    a.exchange.subscriber.watch("t", ["q"]);
    await talk();
    let seen = 0;
    const { reported } = a;
    assert.ok(reported);
    reported.whenApplied(0, () => seen++);
    a.exchange.disconnected(b.storeId);
    b.exchange.disconnected(a.storeId);
    assert.equal(seen, 1);
    assert.deepEqual([a.reported, reported.tenant("t")], [undefined, undefined]);
    a.woken.length = 0;
    a.exchange.connected(b.storeId);
    await talk();
    assert.deepEqual(a.woken, [[1, "q", 1]]);
  });

  test("leaves no list behind: a disconnected node gets no reports", async () => {
    a.exchange.subscriber.watch("t", ["q"]);
    await talk();
    b.exchange.disconnected(a.storeId);
    spare(b, "q", 1);
    await talk();
    assert.deepEqual(a.woken, []);
  });
});

test("the number of queues that a node can make another one watch is limited", async () => {
  const queues = (from: number) =>
    Array.from({ length: 1000 }, (_, i) => ({ tenant: "t", queue: `q${from + i}` }));
  for (let from = 0; from <= constants.watchedQueues; from += 1000) {
    const body = encodeWith(watchCodec, { poll: 0, added: queues(from), dropped: [] });
    b.exchange.frame(a.storeId, workFrames.watch, body);
  }
  await new Promise((resolve) => setImmediate(resolve));
  b.sent = [];
  spare(b, `q${constants.watchedQueues - 1}`, 1);
  spare(b, `q${constants.watchedQueues}`, 1);
  await new Promise((resolve) => setImmediate(resolve));
  const reported = b.sent.flatMap(({ body }) =>
    decodeWith(workCodec, body).reports.map(({ queue }) => queue),
  );
  assert.deepEqual(reported, [`q${constants.watchedQueues - 1}`]);
});
