/** One circuit breaker across several shards, with the real states and the real coordinator. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { BreakerCoordinator } from "../../../../src/server/features/breakers/jobs.ts";
import {
  type BreakersArgs,
  viewBreakers,
} from "../../../../src/server/features/breakers/queries.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { iterations } from "../../../prerequisites.ts";
import { admitAll } from "./admit-all.ts";
import type { Engine } from "./engine.ts";
import { MultiShardEnv, tenant } from "./multi-shard.ts";
import type { Op, SettleOp } from "./ops.ts";

const shards = [0, 1, 2, 3];
const windowMs = 10_000;
const settings = { breakerFailures: 3, breakerSeconds: windowMs / 1000 };

class BreakerEnv extends MultiShardEnv {
  /** Unreachable shards. */
  readonly unreachable = new Set<number>();
  /** What a lagging replica shows until its next barrier, by shard. */
  readonly lagging = new Map<number, ReturnType<typeof viewBreakers>>();
  /** Runs before each command of the coordinator. Returns whether the command is delivered. */
  onCommand = async (): Promise<boolean> => true;
  private readonly coordinator = new BreakerCoordinator(
    new ShardClient({
      admission: admitAll,
      routes: {
        shardCount: shards.length,
        leads: (shard: number) => !this.unreachable.has(shard),
        leaderOf: () => null,
        reads: (shard: number) => ({
          barrier: async () => this.lagging.delete(shard),
          query: async (_: unknown, { which }: BreakersArgs) => this.view(shard, which),
        }),
        target: (shard: number) => ({
          submit: async (
            op: Op,
            _: number,
            sink: { done(result: unknown): void; failed(error: QueueError): void },
          ) =>
            (await this.onCommand())
              ? sink.done(await this.run(shard, op))
              : sink.failed(new QueueError("unknown_outcome", "lost")),
        }),
      },
    } as unknown as ShardRouter),
  );

  /** @param tasks - the number of tasks in each shard */
  static async start(tasks: readonly number[], seed = 1, otherQueues = 0): Promise<BreakerEnv> {
    const env = new BreakerEnv(seed, shards.length);
    const queues = [...Array.from({ length: otherQueues }, (_, i) => `other${i}`), "q"];
    for (const [shard, count] of tasks.entries()) {
      for (const queue of queues)
        await env.run(shard, { kind: "setQueue", tenant, queue, settings });
      if (count > 0) await env.create(shard, count);
    }
    return env;
  }

  view(shard: number, which: BreakersArgs["which"]) {
    if (this.unreachable.has(shard)) throw new QueueError("no_leader", "the shard is away");
    const { state } = this.engines[shard] as Engine;
    return this.lagging.get(shard) ?? viewBreakers(state, { which }, this.now);
  }

  /** Runs the coordinator until it has nothing left to do. */
  async coordinate(): Promise<void> {
    for (let rounds = 0; await this.coordinator.round(); rounds++)
      assert.ok(rounds < 200, "the keeper never ends");
  }

  /** Claims up to two tasks from each reachable shard, and returns how many are running. */
  async claimAll(): Promise<number> {
    for (const shard of shards) if (!this.unreachable.has(shard)) await this.claim(shard, 2);
    return this.running();
  }

  /** Settles all running tasks. */
  async end(op: SettleOp): Promise<void> {
    this.now++;
    for (const [shard, held] of this.held.entries()) {
      const items = held.splice(0).map((task) => ({ ...task, op, ms: 0, result: null, error: "" }));
      if (items.length > 0) await this.run(shard, { kind: "settle", tenant, worker: "w", items });
    }
  }

  /** Runs one task in each of these shards, one after the other. */
  async work(op: SettleOp, inShards: readonly number[]): Promise<void> {
    for (const shard of inShards) {
      assert.equal((await this.claim(shard, 1)).length, 1, `shard ${shard} works`);
      await this.end(op);
      await this.coordinate();
    }
  }
}

test("failures in different shards add up, and only one shard runs a probe task", async () => {
  const env = await BreakerEnv.start([9, 9, 9, 9]);
  await env.work("fail", [1, 2, 3]);
  for (const op of ["fail", "complete"] as const) {
    env.now += windowMs - 1;
    assert.equal(await env.claimAll(), 0);
    env.now++;
    assert.equal(await env.claimAll(), 1);
    await env.end(op);
    await env.coordinate();
  }
  assert.equal(await env.claimAll(), 8);
});

test("a success in one shard resets the consecutive failures in the others", async () => {
  const env = await BreakerEnv.start([9, 9, 9, 9]);
  await env.work("fail", [0, 1]);
  await env.work("complete", [3]);
  await env.work("fail", [0, 1, 2]);
  assert.equal(await env.claimAll(), 0);
});

test("the probe moves to a shard that has a task, even if that task arrives later", async () => {
  const env = await BreakerEnv.start([3, 0, 0, 0]);
  await env.work("fail", [0, 0, 0]);
  env.now += windowMs;
  await env.coordinate();
  const before = env.view(2, 0);
  await env.create(2, 5);
  await env.create(3, 5);
  await env.coordinate();
  env.lagging.set(2, before);
  await env.coordinate();
  assert.equal(await env.claimAll(), 1, "a replica that lags does not open the queue");
});

test("a probe that starts while the coordinator is moving it remains the only one", async () => {
  const env = await BreakerEnv.start([3, 9, 0, 0]);
  await env.work("fail", [0, 0, 0]);
  env.now += windowMs;
  env.onCommand = async () => {
    await env.create(0, 1);
    await env.claim(0, 1);
    return true;
  };
  await env.coordinate();
  assert.equal(await env.claimAll(), 1);
});

test("held shards are released when the open shard or the setting is gone", async () => {
  const env = await BreakerEnv.start([9, 9, 9, 9]);
  await env.work("fail", [0, 0, 0]);
  env.unreachable.add(0);
  await env.coordinate();
  await env.work("fail", [1, 2, 3]);
  assert.equal(await env.claimAll(), 0);
  for (const shard of shards)
    await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings: null });
  assert.equal(await env.claimAll(), 6);
});

test("a queue beyond the first page is coordinated too", async () => {
  const env = await BreakerEnv.start([9, 9, 9, 9], 1, constants.breakerRoundQueues);
  await env.work("fail", [1, 2, 3]);
  await env.coordinate();
  assert.equal(await env.claimAll(), 0);
});

test("one probe runs at a time, despite lost commands and restarts", async () => {
  for (let seed = 1; seed <= iterations(40); seed++) {
    const env = await BreakerEnv.start([2, 3, 2, 20], seed);
    await env.work("fail", [0, 1, 2]);
    env.onCommand = async () => {
      if (env.below(2) === 0) assert.ok((await env.claimAll()) <= 1, `seed ${seed}`);
      return env.below(2) === 0;
    };
    for (let probe = 0; probe < 8; probe++) {
      await env.end(env.below(4) === 0 ? "release" : "fail");
      const engine = env.engines[env.below(shards.length)] as Engine;
      engine.beginCheckpoint();
      await engine.crash(env.below(2) === 0);
      env.now += windowMs;
      await env.coordinate();
      assert.equal(await env.claimAll(), 1, `seed ${seed}`);
    }
    await env.end("complete");
    env.onCommand = async () => env.below(2) === 0;
    await env.coordinate();
    for (const shard of shards) await env.create(shard, 2);
    assert.equal(await env.claimAll(), 8, `seed ${seed}`);
  }
});

for (const [change, afterMs, breakerSeconds, waitMs] of [
  ["a shorter open time", 1000, 3, 2000],
  ["an open time that has already passed", 5000, 3, 0],
  ["a longer open time", 1000, 20, 19_000],
  ["a longer open time once it is half-open", windowMs, 20, 0],
] as const) {
  for (const kind of ["breakerFailures", "keyBreakerFailures"]) {
    test(`a breaker opened by ${kind} admits its probe ${waitMs} ms after ${change}`, async () => {
      const env = await BreakerEnv.start([0, 0, 0, 0]);
      const set = async (seconds: number) => {
        const changed = { [kind]: 1, breakerSeconds: seconds };
        for (const shard of shards) {
          await env.run(shard, { kind: "setQueue", tenant, queue: "q", settings: changed });
        }
        await env.coordinate();
      };
      await set(windowMs / 1000);
      await env.create(1, 3, "k");
      await env.work("fail", [1]);
      env.now += afterMs;
      await set(breakerSeconds);
      if (waitMs > 0) {
        env.now += waitMs - 1;
        assert.equal(await env.claimAll(), 0);
        env.now++;
      }
      assert.equal(await env.claimAll(), 1);
    });
  }
}
