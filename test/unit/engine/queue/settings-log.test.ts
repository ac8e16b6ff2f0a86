/** The settings log: shards converge although commands are lost, repeated and reordered. */

import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { test } from "node:test";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { finishSlices } from "../../../../src/common/base/fair-scheduler.ts";
import {
  absentETag,
  limitETag,
  queueSettingsETag,
} from "../../../../src/common/base/settings-etag.ts";
import { changesAfter } from "../../../../src/engine/queue/commands/settings-log.ts";
import { pauseEndOf } from "../../../../src/engine/queue/commands/timed-pause.ts";
import {
  type Query,
  runQuery,
  type ShardData,
} from "../../../../src/engine/shard/queries/query.ts";
import { LimitService } from "../../../../src/server/features/limits/service.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { findMissingLimits } from "../../../../src/server/monitoring/health-warnings.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import {
  changeAllShards,
  deliverRemaining,
  type SettingsCommand,
} from "../../../../src/server/router/settings-delivery.ts";
import { ignoreQueueError, ShardClient } from "../../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { iterations } from "../../../prerequisites.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { admitAll } from "./admit-all.ts";
import { Driver, tenant } from "./driver.ts";
import type { Op, Outcome } from "./ops.ts";

/** Four state machines behind the real `ShardClient`. */
class Cluster {
  readonly shards: Driver[] = [];
  readonly client: ShardClient;
  readonly limits: LimitService;
  /** The shards that have no leader. */
  readonly down = new Set<number>();
  /** Everything that was delivered, so that it can be delivered again. */
  readonly past: { readonly shard: number; readonly op: Op }[] = [];
  /** Returns how many turns of the event loop the next command takes to arrive. */
  delay = () => 0;
  private applying: Promise<unknown> = Promise.resolve();

  private constructor() {
    const inSlices: ShardData["inSlices"] = async (_, steps) => finishSlices(steps);
    const routes = {
      shardCount: 4,
      registry: moduleRegistry,
      leads: () => true,
      shouldForward: () => false,
      withLeader: () => this.shards[0],
      reads: (shard: number) => ({
        barrier: async () => undefined,
        query: async (query: Query, args: unknown) => {
          const { engine, now } = this.shards[shard] as Driver;
          return runQuery(
            { state: engine.state, now: () => now, inSlices } as ShardData,
            query,
            args,
          );
        },
      }),
      target: (shard: number) => ({
        submit: (
          op: Op,
          _: number,
          sink: { done(result: Outcome): void; failed(e: unknown): void },
        ) => void this.send(shard, op).then(sink.done, sink.failed),
      }),
    };
    const admission = admitAll;
    this.client = new ShardClient({ routes, admission, inSlices } as unknown as ShardRouter);
    this.limits = new LimitService(this.client);
  }

  static async start(): Promise<Cluster> {
    const cluster = new Cluster();
    for (let shard = 0; shard < 4; shard++) {
      const driver = new Driver();
      driver.engine.state.home = { shard, shards: 4 };
      cluster.shards.push(driver);
    }
    return cluster;
  }

  async send(shard: number, op: Op): Promise<Outcome> {
    for (let turns = this.delay(); turns > 0; turns--) await new Promise(setImmediate);
    if (this.down.has(shard)) throw new QueueError("no_leader", "no leader");
    if (op.kind === "adoptChanges") this.past.push({ shard, op });
    const outcome = this.applying.then(() => (this.shards[shard] as Driver).run(op));
    this.applying = outcome;
    return outcome;
  }

  change(command: SettingsCommand, precondition: readonly string[] = []): Promise<void> {
    return changeAllShards(this.client, command, { errors: {}, precondition });
  }

  /** Ends all faults, restarts every shard, and runs the job. */
  async heal(): Promise<void> {
    this.down.clear();
    this.delay = () => 0;
    for (let turn = 0; turn < 8; turn++) await new Promise(setImmediate);
    await this.applying;
    for (const shard of this.shards) await shard.restart();
    await deliverRemaining(this.client);
    await this.applying;
  }

  /** Asserts that all shards agree and the log is empty, and returns their settings. */
  agreed() {
    const [first, ...others] = this.shards.map(({ engine: { state } }) => ({
      queues: ["a", "b"].map((name) => {
        const queue = state.findQueue(tenant, name);
        const pause = queue?.paused ? pauseEndOf(state, queue) : null;
        return { settings: queue?.settings ?? null, pause };
      }),
      closed: [...(state.closed ?? [])].sort(),
      limits: [...limitersOf(state).limits.values()].map(({ settings, keys }) => {
        return { settings, overrides: [...keys.values()].flatMap((pool) => pool.override ?? []) };
      }),
      log: changesAfter(state, 0, 0),
    }));
    ok(first);
    for (const other of others) deepEqual(other, first);
    return first;
  }
}

const setQueue = (queue: string, maxAttempts: number) =>
  ({ kind: "setQueue", tenant, queue, settings: { maxAttempts } }) as const;

test("racing, interrupted and repeated changes leave all shards the same", async () => {
  for (let seed = 1; seed <= iterations(20); seed++) {
    const random = createSeededRandom(seed);
    const below = (max: number) => Math.floor(random.unit() * max);
    const cluster = await Cluster.start();
    await cluster.limits.set(tenant, "api", { concurrency: 1 });
    cluster.delay = () => below(4);
    const changeOne = (): Promise<unknown> => {
      const [queue, other] = below(2) === 0 ? ["a", "b"] : ["b", "a"];
      const [kind, on] = [below(6), below(3) > 0];
      if (kind === 0) return cluster.limits.set(tenant, "api", { concurrency: below(99) });
      if (kind === 1)
        return cluster.limits.setKey(tenant, "api", "k", on ? { rate: 1 + below(9) } : null, 0);
      if (kind === 2) return cluster.change({ kind: "closeQueue", tenant, queue, closed: on });
      if (kind === 3)
        return cluster.change({ kind: "pause", tenant, queue, paused: on, forMs: below(3) * 500 });
      const settings = { maxAttempts: 1 + below(99), ...(on && { deadLetterQueue: other }) };
      return cluster.change({ kind: "setQueue", tenant, queue, settings });
    };
    for (let round = 0; round < 5; round++) {
      cluster.down.clear();
      if (below(2) === 0) cluster.down.add(1 + below(3));
      const late = cluster.past[below(cluster.past.length)];
      const changes = [
        changeOne(),
        changeOne(),
        changeOne(),
        late && cluster.send(late.shard, late.op),
      ];
      await Promise.all(changes.map((change) => change?.catch(ignoreQueueError)));
    }
    await cluster.heal();
    try {
      cluster.agreed();
    } catch (error) {
      throw new Error(`seed ${seed}: ${String(error)}`, { cause: error });
    }
  }
});

test("a change that cannot reach a shard says so, and arrives later", async () => {
  const cluster = await Cluster.start();
  cluster.down.add(2);
  await rejects(cluster.change(setQueue("a", 7)), { code: "unknown_outcome" });
  await cluster.heal();
  deepEqual(cluster.agreed().queues[0]?.settings, { maxAttempts: 7 });
});

test("a timed pause that arrives late ends at the same time in every shard", async () => {
  const cluster = await Cluster.start();
  cluster.down.add(1);
  await rejects(cluster.change({ kind: "pause", tenant, queue: "a", paused: true, forMs: 5_000 }));
  for (const shard of cluster.shards) await shard.advance(3_000);
  await cluster.heal();
  equal(cluster.agreed().queues[0]?.pause, 1_005_000);
});

test("of two changes with the same precondition, exactly one applies", async () => {
  const cluster = await Cluster.start();
  const unchanged = [queueSettingsETag(null)];
  const first = cluster.change(setQueue("a", 1), unchanged);
  await rejects(cluster.change(setQueue("a", 2), unchanged), { code: "precondition_failed" });
  await first;
  await cluster.heal();
  deepEqual(cluster.agreed().queues[0]?.settings, { maxAttempts: 1 });
});

test("a limit is created, changed and deleted only under the right precondition", async () => {
  const cluster = await Cluster.start();
  const { limits } = cluster;
  const failed = { code: "precondition_failed" };
  await rejects(limits.set(tenant, "api", { rate: 1 }, ["*"]), failed);
  await limits.set(tenant, "api", { rate: 1 }, [absentETag]);
  await rejects(limits.set(tenant, "api", { rate: 2 }, [absentETag]), failed);
  await limits.set(tenant, "api", { rate: 2 }, [limitETag({ rate: 1 })]);
  await rejects(limits.remove(tenant, "api", [limitETag({ rate: 1 })]), failed);
  await limits.remove(tenant, "api", [limitETag({ rate: 2 })]);
  await cluster.heal();
  deepEqual(cluster.agreed().limits, []);
});

test("a queue is reported while a limit that it names is mistyped, not yet created or deleted", async () => {
  const shard = new Driver();
  const reported = () =>
    findMissingLimits(shard.engine).map(({ about, text }) => {
      return `${about} ${/named (.*), so/u.exec(text)?.[1]}`;
    });
  await shard.setQueue("a", { limits: ["api", "stirpe"] });
  deepEqual(reported(), ["acme/a api or stirpe"]);
  await shard.run({ kind: "setLimit", tenant, name: "api", settings: { rate: 1 } });
  deepEqual(reported(), ["acme/a stirpe"]);
  await shard.setQueue("a", { limits: ["api"] });
  deepEqual(reported(), []);
  await shard.run({ kind: "setLimit", tenant, name: "api", settings: null });
  await shard.restart();
  deepEqual(reported(), ["acme/a api"]);
});
