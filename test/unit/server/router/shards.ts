/** Real shards, router and admin router on a simulated disk, with real time. */

import type { QueueError } from "../../../../src/common/base/errors.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";
import { LiveShard } from "../../../../src/engine/shard/shard.ts";
import { createFenceFile } from "../../../../src/engine/storage/fence-file.ts";
import { GroupCommit } from "../../../../src/engine/storage/group-commit.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import {
  type DataDirectory,
  openDataDirectory,
} from "../../../../src/engine/storage/store-directory.ts";
import { createVoteFile } from "../../../../src/engine/storage/vote-file.ts";
import {
  createHandler,
  moduleRegistry,
  settingsChecks,
} from "../../../../src/server/node/features.ts";
import { AdminRouter } from "../../../../src/server/router/admin/admin-router.ts";
import type {
  ClaimOutcome,
  Grant,
  SettleBatch,
  TaskToCreate,
} from "../../../../src/server/router/router.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { type RouterDeps, ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const silent = { observe: () => undefined };
const quiet = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => quiet,
};
const systemClock = createClock();
let skippedMs = 0;

/** Moves the clock of all shards forward, such as past the first lease after a start, in which nobody is elected. */
export function skipTime(ms: number): void {
  skippedMs += ms;
}

const parts = {
  clock: {
    wallMs: () => systemClock.wallMs() + skippedMs,
    monotonicMs: () => systemClock.monotonicMs() + skippedMs,
  },
  timers: createTimers(),
  random: createRandom(),
  logger: quiet,
};

export class Shards {
  readonly disk = new VirtualDisk({ unit: () => 0.5, schedule: (done) => setImmediate(done) });
  readonly stores: Kv[] = [];
  shards: LiveShard[] = [];
  router: ShardRouter;
  admin: AdminRouter;
  private directory: DataDirectory | null = null;

  private readonly bounds: Pick<RouterDeps, "nodeBudget" | "tenants" | "cluster">;

  constructor(bounds: Shards["bounds"] = {}) {
    this.bounds = bounds;
    this.router = this.createRouter();
    this.admin = this.createAdmin();
  }

  private createRouter(): ShardRouter {
    return new ShardRouter({
      registry: moduleRegistry,
      createHandler,
      shards: this.shards,
      ...parts,
      ...this.bounds,
      nodeId: "n1",
    });
  }

  private createAdmin(): AdminRouter {
    const self = {
      id: "n1",
      version: "1.2.3",
      levels: localLevels(),
      timeZones: "",
      raftEnabled: false,
      raftAddr: "",
      httpUrl: "http://127.0.0.1:8080",
      grpcAddr: "127.0.0.1:9092",
    };
    const { router } = this;
    return new AdminRouter({
      settingsChecks,
      shards: new ShardClient(router),
      timers: parts.timers,
      clock: parts.clock,
      self,
      peers: () => [],
    });
  }

  async open(count: number): Promise<void> {
    const files = createMemoryFiles(this.disk);
    const openStore = (path: string, options: { readonly createIfMissing: boolean }) =>
      createMemoryKv(this.disk, path, options);
    const directory = await openDataDirectory(
      { files, random: parts.random, openStore },
      {
        root: "/data",
        expect: { nodeId: "n1", shardCount: count, clusterNodes: [] },
        create: true,
        allowUnsafeFilesystem: false,
      },
    );
    this.directory = directory;
    const onFatal = (error: unknown) => {
      throw error;
    };
    const metrics = { batchOps: silent, batchBytes: silent, syncSeconds: silent };
    const shards: LiveShard[] = [];
    for (const place of directory.shards) {
      const kv = await openStore(place.kvPath, { createIfMissing: false });
      this.stores.push(kv);
      const deps = {
        registry: moduleRegistry,
        ...parts,
        kv,
        commit: new GroupCommit({ kv, clock: parts.clock, metrics, onFatal }),
        vote: createVoteFile(files, place.path),
        fence: createFenceFile(files, place.path),
        onFatal,
      };
      const options = {
        shard: place.shard,
        shardCount: count,
        storeId: place.identity.storeId,
        settings: defaultSettings,
        durability: { kind: "always" } as const,
        tickMs: 50,
        electionTicks: 6,
        checksJobs: true,
      };
      shards.push(await LiveShard.open(deps, options));
    }
    this.shards = shards;
    this.router = this.createRouter();
    this.admin = this.createAdmin();
    const led = new Promise<void>((resolve) => {
      this.router.onLeadership(() => {
        if (shards.every((shard) => shard.leads)) resolve();
      });
    });
    for (const shard of shards) shard.start(this.router);
    await led;
  }

  async close(): Promise<void> {
    for (const shard of this.shards) await shard.close();
    await this.directory?.release();
    this.directory = null;
  }

  /** @returns the ids, 16 bytes each */
  create(
    tenant: string,
    tasks: readonly Partial<TaskToCreate>[],
    payload = "1",
  ): Promise<Buffer[]> {
    const batch = this.router.createBatch(tenant);
    const bytes = Buffer.from(payload);
    for (const task of tasks) batch.add({ ...plain, ...task }, bytes, 0, bytes.length);
    return new Promise((resolve, reject) => {
      batch.send(null, (results) => {
        const ids: Buffer[] = [];
        for (let i = 0; i < results.count; i++) {
          const error: QueueError | undefined = results.error(i);
          if (error) return reject(error);
          ids.push(Buffer.from(results.ids.subarray(16 * i, 16 * i + 16)));
        }
        resolve(ids);
      });
    });
  }

  claim(tenant: string, queue: string, count: number, waitMs = 0): Promise<readonly Grant[]> {
    return new Promise((resolve, reject) => {
      const request = {
        tenant,
        queues: [queue],
        count,
        bytesMax: 1 << 20,
        leaseMs: 60_000,
        workerId: "w",
        waitMs,
      };
      this.router.claim(request, (outcome: ClaimOutcome) => {
        if (outcome.kind === "failed") reject(outcome.error);
        else resolve(outcome.kind === "granted" ? outcome.grants : []);
      });
    });
  }

  settle(tenant: string, add: (batch: SettleBatch) => void): Promise<void> {
    const batch = this.router.settleBatch(tenant, "w");
    add(batch);
    return new Promise((resolve, reject) => {
      batch.send((results) => {
        const error = results.error(0);
        if (error) reject(error);
        else resolve();
      });
    });
  }
}

export const plain: TaskToCreate = {
  queue: "q",
  priority: 0,
  maxAttempts: 5,
  delayMs: 0,
  runAtMs: 0,
  metadata: null,
  idempotencyKey: null,
};

export async function openShards(count: number): Promise<Shards> {
  const shards = new Shards();
  await shards.open(count);
  return shards;
}
