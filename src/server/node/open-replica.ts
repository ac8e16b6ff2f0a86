/** Opens one replica of a shard on this node's disk. */

import type { Calendar } from "../../common/base/calendar.ts";
import { constants } from "../../common/base/constants/index.ts";
import { eventLoopIdleMs } from "../../common/platform/system.ts";
import type { Settings } from "../../engine/queue/command.ts";
import type { FeatureLevelSource } from "../../engine/shard/feature-level-manager.ts";
import type { LogStart } from "../../engine/shard/replication/log-store.ts";
import { Replica, type ReplicaDeps } from "../../engine/shard/replication/replica.ts";
import { createReplicaStores } from "../../engine/shard/replication/replica-stores.ts";
import type { ShardOptions } from "../../engine/shard/shard-port.ts";
import { recordFeatureLevel } from "../../engine/storage/directory-format.ts";
import type { StorageEngine } from "../../engine/storage/engine.ts";
import type { Files } from "../../engine/storage/files.ts";
import { sampleFreeSpace } from "../../engine/storage/free-space.ts";
import { GroupCommit } from "../../engine/storage/group-commit.ts";
import { InlineWrites } from "../../engine/storage/inline-writes.ts";
import type { JournalOptions } from "../../engine/storage/journal.ts";
import { defaultScans } from "../../engine/storage/key-filter.ts";
import type { Kv } from "../../engine/storage/kv.ts";
import { checkAtStart } from "../../engine/storage/scrub.ts";
import type { ShardDirectory } from "../../engine/storage/store-directory.ts";
import { budgetOf } from "../cluster/node-budget.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { createCommitMetrics, createFilterMetrics } from "../monitoring/node-metrics.ts";
import { moduleRegistry, shardHooks } from "./features.ts";

type OwnDeps = keyof NodeEffects | "registry" | "stores" | "copier" | "hooks" | "recordLevel";

export interface OpenReplicaDeps extends Omit<ReplicaDeps, OwnDeps> {
  readonly config: Config;
  readonly effects: NodeEffects;
  readonly files: Files;
  readonly engine: StorageEngine;
  readonly levels: FeatureLevelSource;
  /** The number of shards that this process runs. */
  readonly localShards: number;
  /** If undefined, no schedule runs. */
  readonly calendar: Calendar | undefined;
}

/**
 * @param bootstrap - the initial state of a new group's log; null means this replica alone
 * @throws StorageError corrupt, missing, io
 */
export function openReplica(
  deps: OpenReplicaDeps,
  directory: ShardDirectory,
  bootstrap: LogStart | null,
): Promise<Replica> {
  const { config, effects, files, engine, onFatal } = deps;
  const { clock } = effects;
  const metrics = createCommitMetrics(effects.metrics, directory.shard);
  const stores = createReplicaStores({
    files,
    path: directory.path,
    openKv: (path) => openChecked(deps, path, directory.shard),
    createCommit: (kv) => new GroupCommit({ kv, clock, metrics, onFatal }),
    hasSpace: (bytes) => {
      const { freeBytes, reserveBytes } = sampleFreeSpace(files, config.storage.path);
      return freeBytes - bytes > reserveBytes;
    },
  });
  return Replica.open(
    {
      ...effects,
      ...deps,
      registry: moduleRegistry,
      stores,
      copier: engine,
      hooks: shardHooks,
      recordLevel: (level) => recordFeatureLevel(files, directory.path, level),
    },
    {
      ...shardOptions(config, directory, bootstrap),
      budget: budgetOf(config, effects.machine, deps.localShards).shard,
    },
  );
}

async function openChecked(deps: OpenReplicaDeps, path: string, shard: number): Promise<Kv> {
  const { config, effects, engine, onFatal } = deps;
  const { clock, timers, logger } = effects;
  const pause = () => new Promise<void>((resolve) => timers.soon(resolve));
  await checkAtStart(engine, path, constants.startCheckBytes / config.storage.numShards, pause);
  const { writeBufferBytes, filterBytes } = budgetOf(
    config,
    effects.machine,
    deps.localShards,
  ).shard;
  const metrics = createFilterMetrics(effects.metrics, shard);
  return engine.open(path, {
    createIfMissing: false,
    writeBufferBytes,
    filter: { ...defaultScans, bytesMax: filterBytes, metrics },
    journal: journalOptions(deps),
    compaction: {
      clock,
      timers,
      logger,
      onFatal,
      // The replicas of a shard must not all do that at once.
      compactAllMs: constants.compactAllMs * (1 - deps.effects.random.unit() / 7),
      isLowOnSpace: () => sampleFreeSpace(deps.files, config.storage.path).level !== "ok",
    },
  });
}

function journalOptions({ config, effects, localShards }: OpenReplicaDeps): JournalOptions {
  const { numShards, inlineWrites } = config.storage;
  const { clock, random } = effects;
  // A stalled sync must not block heartbeats or the writes of other shards.
  const maySync =
    localShards === 1 && !config.raft.enabled && config.hashRouting.nodes.length === 0;
  return {
    bytes: Math.max(constants.journalBytesMin, Math.floor(constants.journalBytes / numShards)),
    random,
    inline: inlineWrites ? new InlineWrites({ clock, idleMs: eventLoopIdleMs, maySync }) : null,
  };
}

function shardOptions(
  config: Config,
  { shard, identity, tombstone, incarnation }: ShardDirectory,
  bootstrap: LogStart | null,
): ShardOptions {
  const { storage, raft, tenants } = config;
  return {
    shard,
    shardCount: identity.shardCount,
    storeId: identity.storeId,
    tombstone,
    incarnation,
    settings: settingsOf(config),
    tenants,
    durability:
      storage.durability === "always"
        ? { kind: "always" }
        : { kind: "interval", ms: storage.intervalMs },
    tickMs: raft.heartbeatMs,
    electionTicks: Math.ceil(raft.electionMs / raft.heartbeatMs),
    ...(bootstrap && { bootstrap }),
  };
}

function settingsOf({ defaults, retention }: Config): Settings {
  return {
    backoffPolicy: defaults.backoffPolicy,
    backoffBaseMs: Math.round(defaults.backoffSeconds * 1000),
    backoffMaxMs: Math.round(defaults.backoffMaxSeconds * 1000),
    doneRetentionMs: retention.doneSeconds * 1000,
    failedRetentionMs: retention.failedSeconds * 1000,
  };
}
