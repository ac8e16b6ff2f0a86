/**
 * The product: a standalone node's shards, router, feature services, background jobs and HTTP
 * handlers, on virtual time and an in-memory disk. The disk is infinitely fast, so a request and
 * all that follows from it happen at one instant.
 */

import { present } from "../../../src/common/base/assert.ts";
import { defaultTenantQuotas } from "../../../src/common/base/constants/tenancy.ts";
import type { Effects } from "../../../src/common/base/effects.ts";
import { localLevels } from "../../../src/common/base/feature-level.ts";
import { checkInvariants, exportRows, type Rows } from "../../../src/engine/queue/invariants.ts";
import { defaultSettings } from "../../../src/engine/queue/state/state.ts";
import { LiveShard } from "../../../src/engine/shard/shard.ts";
import { createFenceFile } from "../../../src/engine/storage/fence-file.ts";
import { GroupCommit } from "../../../src/engine/storage/group-commit.ts";
import { openDataDirectory } from "../../../src/engine/storage/store-directory.ts";
import { createVoteFile } from "../../../src/engine/storage/vote-file.ts";
import { standaloneLevels } from "../../../src/server/cluster/feature-levels.ts";
import type { HttpContext } from "../../../src/server/edge/http/context.ts";
import {
  createHandler,
  featureQueries,
  features,
  moduleRegistry,
  shardHooks,
} from "../../../src/server/node/features.ts";
import type { Admin } from "../../../src/server/router/admin/admin.ts";
import { ShardRouter } from "../../../src/server/router/shard-router.ts";
import { metrics as commitMetrics, quiet } from "../../sim/cluster/process-parts.ts";
import { createMemoryFiles } from "../../sim/memory-files.ts";
import { createMemoryKv } from "../../sim/memory-kv.ts";
import { createSeededRandom } from "../../sim/seeded-random.ts";
import { VirtualDisk } from "../../sim/virtual-disk.ts";
import type { ApiRequest, ListedTask } from "../protocol.ts";
import { calendar, createContexts, metrics, self } from "./contexts.ts";
import { EventLoop } from "./event-loop.ts";
import { type Exchange, sendRequest, specIdentity } from "./http-api.ts";
import { TaskLister } from "./task-lister.ts";

function onFatal(error: unknown): never {
  throw error;
}

/** A group with one voter needs no heartbeats, and rare ticks make waiting cheap. */
const tickMs = 10_000;

export class Product {
  readonly loop = new EventLoop();
  private readonly disk: VirtualDisk;
  private readonly effects: Effects;
  private readonly lister = new TaskLister();
  private readonly shardCount: number;
  shards: LiveShard[] = [];
  private router: ShardRouter | null = null;
  private context: HttpContext | null = null;
  /** By shard: its tasks, and the applied index at which they were read. */
  private lists: { readonly applied: number; readonly tasks: readonly ListedTask[] }[] = [];

  /** The quotas from the next start on. */
  tenants = defaultTenantQuotas;

  /** @param diskMs - makes each disk operation take this long */
  constructor(shardCount: number, seed: number, diskMs = 0) {
    const { loop } = this;
    const random = createSeededRandom(seed);
    const logger = { ...quiet, error: (...line: unknown[]) => loop.fail(JSON.stringify(line)) };
    this.shardCount = shardCount;
    const schedule = (done: () => void) =>
      diskMs > 0 ? loop.after(diskMs, done) : loop.soon(done);
    this.disk = new VirtualDisk({ unit: () => 0.5, schedule });
    this.effects = { clock: loop, timers: loop, random, logger, metrics };
  }

  /** Starts the process, and returns when it serves. Tasks that are due may not have moved yet. */
  async start(): Promise<void> {
    const { loop, effects } = this;
    const shards = await loop.finish(this.openShards());
    const deps = { clock: loop, timers: loop, registry: moduleRegistry, queries: featureQueries };
    const router = new ShardRouter({
      ...deps,
      createHandler,
      shards,
      tenants: this.tenants,
      nodeId: self.id,
    });
    const { http, jobs } = createContexts(router, effects);
    for (const shard of shards) shard.start(router);
    await loop.runUntil(() => shards.every((shard) => shard.leads));
    for (const feature of features) feature.startJobs?.(jobs);
    this.context = http;
    this.shards = shards;
    this.router = router;
    this.lists = [];
    this.lister.forget();
  }

  private async openShards(): Promise<LiveShard[]> {
    const { disk, effects, shardCount } = this;
    const files = createMemoryFiles(disk);
    const directory = await openDataDirectory(
      { ...effects, files, openStore: (path, options) => createMemoryKv(disk, path, options) },
      {
        root: "/data",
        expect: { nodeId: self.id, shardCount, clusterNodes: [] },
        create: true,
        allowUnsafeFilesystem: true,
      },
    );
    const shards: LiveShard[] = [];
    for (const { shard, path, kvPath, identity } of directory.shards) {
      const kv = await createMemoryKv(disk, kvPath, { createIfMissing: false });
      const deps = {
        ...effects,
        registry: moduleRegistry,
        hooks: shardHooks,
        levels: standaloneLevels(self.id, localLevels()),
        latestQueueMs: () => Math.max(...shards.map(({ state }) => state.counters.timeMs)),
        calendar,
        kv,
        commit: new GroupCommit({ kv, clock: effects.clock, metrics: commitMetrics, onFatal }),
        vote: createVoteFile(files, path),
        fence: createFenceFile(files, path),
        onFatal,
      };
      const options = { shard, shardCount, storeId: identity.storeId, settings: defaultSettings };
      const timing = { durability: { kind: "always" }, tickMs, electionTicks: 6 } as const;
      shards.push(await LiveShard.open(deps, { ...options, ...timing, checksJobs: true }));
    }
    return shards;
  }

  get replicas(): readonly LiveShard[] {
    return this.shards;
  }

  get services(): { readonly admin: Admin; readonly router: ShardRouter } {
    return {
      admin: present(this.context, "the product runs").deps.admin,
      router: present(this.router, "a router"),
    };
  }

  /** Returns a shard's rows as the next checkpoint will store them. */
  async rowsOf({ state, kv }: Pick<LiveShard, "state" | "kv">): Promise<Rows> {
    const all = { gte: Buffer.of(1), lt: Buffer.of(255), limit: 1e6 };
    const { thaws } = state.overlay;
    const stored = await this.loop.finish(kv.range(all));
    // A checkpoint has ended during the read.
    if (state.overlay.thaws !== thaws) return this.rowsOf({ state, kv });
    const rows = stored.map(({ key, value }) => [key.toString("latin1"), value] as const);
    return exportRows(state, rows, moduleRegistry);
  }

  /** Checks the rows of all shards, and each tenant's stored bytes. @throws InvariantError */
  async checkRows(): Promise<void> {
    for (const shard of this.shards)
      checkInvariants(shard.state, await this.rowsOf(shard), moduleRegistry);
  }

  /** Cuts the power. */
  crash(): void {
    this.loop.clear();
    this.disk.crash("power");
    this.context = null;
  }

  send(request: ApiRequest, identity = specIdentity): Exchange {
    return sendRequest(present(this.context, "the product runs"), request, identity);
  }

  /** Whether a shard has applied a command since `listTasks` last read it. */
  get hasChanged(): boolean {
    return this.shards.some((shard) => this.isStale(shard));
  }

  private isStale(shard: LiveShard): boolean {
    return this.lists[shard.id]?.applied !== shard.stats().applied;
  }

  /** Returns all tasks. Unchanged shards are not read again. */
  async listTasks(): Promise<readonly ListedTask[]> {
    for (const shard of this.shards) {
      if (!this.isStale(shard)) continue;
      const { applied } = shard.stats();
      this.lists[shard.id] = { applied, tasks: await this.loop.finish(this.lister.list(shard)) };
    }
    // This is much faster than `flatMap`.
    return ([] as ListedTask[]).concat(...this.lists.map(({ tasks }) => tasks));
  }
}
