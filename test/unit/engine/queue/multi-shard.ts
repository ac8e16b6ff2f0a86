/**
 * Several shards that share limits, with the real states and the real allocator. Commands between
 * them are lost, delayed and repeated, and reads are stale.
 */

import { QueueError } from "../../../../src/common/base/errors.ts";
import { finishSlices, type Slices } from "../../../../src/common/base/fair-scheduler.ts";
import type { Command } from "../../../../src/engine/queue/registry.ts";
import { Allocator } from "../../../../src/server/features/limits/jobs.ts";
import {
  type AllocationView,
  viewAllocations,
} from "../../../../src/server/features/limits/queries.ts";
import type { QueueDemand } from "../../../../src/server/router/claims/demand.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import type { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { admitAll } from "./admit-all.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op, type TaskName } from "./ops.ts";

export const tenant = "acme";
export const name = "api";
const oldViews = 3;

interface Held extends TaskName {
  readonly token: number;
  /** The task's key; "" = none. */
  readonly of: string;
}

export class MultiShardEnv {
  readonly engines: Engine[];
  readonly held: Held[][];
  readonly starts: { readonly atMs: number; readonly of: string }[] = [];
  /** The shards without a leader. */
  readonly down = new Set<number>();
  now = 1_000_000;
  isGood = false;
  created = 0;
  ended = 0;
  /** By default, claims wait for every queue. */
  demandOf = (_queue: string): QueueDemand => ({ waiting: 10, idleMs: 0 });
  private readonly wire: { readonly shard: number; readonly op: Op }[] = [];
  /** Recently delivered commands, any of which may be delivered again. */
  private readonly past: { readonly shard: number; readonly op: Op }[] = [];
  /** The task key of each block. */
  private readonly owners = new Map<string, string>();
  private readonly views: (readonly AllocationView[])[][];
  private readonly random: ReturnType<typeof createSeededRandom>;
  private readonly allocator: Allocator;

  constructor(seed: number, shards: number) {
    this.random = createSeededRandom(seed);
    const options = { readAhead: { dueRows: 64, readyRows: 64 }, evictBytes: 1e9 };
    this.engines = Array.from({ length: shards }, (_, shard) => {
      const engine = new Engine(options);
      engine.state.home = { shard, shards };
      return engine;
    });
    this.held = this.engines.map(() => []);
    this.views = this.engines.map(() => []);
    const routes = {
      hasLeader: (shard: number) => !this.down.has(shard),
      shardCount: shards,
      leads: (shard: number) => !this.down.has(shard),
      replicas: () => this.engines,
      reads: (shard: number) => ({
        barrier: async () => undefined,
        query: async (_: unknown, limit: { readonly name: string } | null) => {
          const views = this.staleView(shard);
          return limit ? (views.find(({ name }) => name === limit.name) ?? null) : views;
        },
      }),
      target: (shard: number) => ({
        submit: (command: Command, _: number, sink: { failed(error: QueueError): void }) => {
          if (!this.down.has(shard)) this.wire.push({ shard, op: command as Op });
          sink.failed(new QueueError("unknown_outcome", "in flight"));
        },
      }),
    };
    const clock = { monotonicMs: () => this.now, wallMs: () => this.now };
    const parts = {
      shards: new ShardClient({
        routes,
        admission: admitAll,
        inSlices: async (_: string, slices: Slices<unknown>) => finishSlices(slices),
      } as unknown as ShardRouter),
      clock,
      timers: {} as never,
      demandOf: (_: string, queue: string) => this.demandOf(queue),
    };
    this.allocator = new Allocator(parts);
  }

  below(max: number): number {
    return Math.floor(this.random.unit() * max);
  }

  /** Returns one of the shard's recent views, as a lagging replica would. */
  private staleView(shard: number): readonly AllocationView[] {
    const { state } = this.engines[shard] as Engine;
    const views = this.views[shard] as (readonly AllocationView[])[];
    views.unshift(
      JSON.parse(JSON.stringify(finishSlices(viewAllocations(state)))) as AllocationView[],
    );
    views.length = Math.min(views.length, oldViews);
    return views[this.isGood ? 0 : this.below(views.length)] ?? [];
  }

  async run(shard: number, op: Op) {
    return (await (this.engines[shard] as Engine).run(this.now, [op]))[0];
  }

  async allocate(): Promise<void> {
    await this.allocator.round();
    const late = this.past[this.below(this.past.length)];
    if (late && !this.isGood && this.below(2) === 0) await this.run(late.shard, late.op);
    while (this.wire.length > 0) {
      const at = this.isGood ? 0 : this.below(this.wire.length);
      const { shard, op } = this.wire[at] as (typeof this.wire)[number];
      const fate = this.isGood ? 1 : this.below(8);
      // Lost or delayed.
      if (fate === 0) this.wire.splice(at, 1);
      if (fate > 5) return;
      if (fate === 0) continue;
      await this.run(shard, op);
      this.past.push({ shard, op });
      if (this.past.length > 12) this.past.shift();
      // It may be delivered again.
      if (fate !== 2) this.wire.splice(at, 1);
    }
  }

  async create(
    shard: number,
    count: number,
    of = "",
    queue = "q",
    priority = 0,
    cost?: number,
  ): Promise<void> {
    const key = blockKeyOf(this.created % 4000, false);
    this.owners.set(key, of);
    const task = { payload: "1", max: 1, delayMs: 0, runAtMs: 0 };
    const tasks = Array.from({ length: count }, () => task);
    const rules = of === "" ? null : { rules: { fairnessKey: of, ...(cost && { cost }) } };
    const what = { tenant, queue, priority, key, tasks, ...rules } as const;
    await this.run(shard, { kind: "create", ...what });
    this.created += count;
  }

  /** Returns the keys of the claimed tasks. */
  async claim(
    shard: number,
    count: number,
    queues: readonly string[] | null = null,
  ): Promise<readonly string[]> {
    const how = { queues, count, bytesMax: 1e6, leaseMs: 1e8, worker: "w" };
    const result = await this.run(shard, { kind: "claim", tenant, ...how });
    const grants = result?.kind === "claimed" ? result.grants : [];
    const held = grants.map((grant) => ({ ...grant, of: this.owners.get(grant.key) ?? "" }));
    this.held[shard]?.push(...held);
    for (const { of } of held) this.starts.push({ atMs: this.now, of });
    return held.map(({ of }) => of);
  }

  /** Counts the running tasks. @param of - their key; by default any */
  running(of?: string): number {
    return this.held.flat().filter((one) => of === undefined || one.of === of).length;
  }

  /** Counts the tasks that have started since `sinceMs`. */
  started(sinceMs: number, of?: string): number {
    const from = Math.max(sinceMs, this.now - 1000);
    return this.starts.filter((one) => one.atMs > from && (of === undefined || one.of === of))
      .length;
  }

  async settle(shard: number, count: number): Promise<void> {
    const items = (this.held[shard] as Held[]).splice(0, count).map(({ key, offset, token }) => {
      return { key, offset, token, op: "complete", ms: 0, result: null, error: "" } as const;
    });
    if (items.length > 0) await this.run(shard, { kind: "settle", tenant, worker: "w", items });
    this.ended += items.length;
  }
}
