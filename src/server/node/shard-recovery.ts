/** Wires the online recovery of shards (server/cluster/recovery/) in one process. */
import { QueueError } from "../../common/base/errors.ts";
import { sampleFreeSpace } from "../../engine/storage/free-space.ts";
import type { StoreIdentity } from "../../engine/storage/header-file.ts";
import { StorageError } from "../../engine/storage/kv.ts";
import type { Network } from "../cluster/network.ts";
import type { ReplicaHost } from "../cluster/placement/replica-host.ts";
import { RecoveryAgent } from "../cluster/recovery/agent.ts";
import { DivergedTokens } from "../cluster/recovery/diverged-tokens.ts";
import { RecoveryService, type RecoveryServiceDeps } from "../cluster/recovery/service.ts";
import { StoppedStores } from "../cluster/recovery/stopped-stores.ts";
import { RecoveryWarnings } from "../cluster/recovery/warnings.ts";
import { type Config, ConfigError } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { ShardClient } from "../router/shard-client.ts";
import { moduleRegistry } from "./features.ts";
import type { NodeHost } from "./node-host.ts";

export interface ShardRecoveryParts {
  readonly config: Config;
  readonly effects: NodeEffects;
  readonly host: NodeHost;
  readonly identity: StoreIdentity;
  readonly network: Network;
  readonly replicas: ReplicaHost;
  /** It is first called once the router exists. */
  readonly shards: () => ShardClient;
}

export function createShardRecovery(parts: ShardRecoveryParts) {
  const { config, effects, host, identity, network, replicas } = parts;
  const { files, engine } = host;
  const root = config.storage.path;
  const access = { files, engine, registry: moduleRegistry };
  const exceedToken = (shard: number, token: number) =>
    parts.shards().submit(shard, { kind: "exceedToken", tenant: "", token });
  const tokens = new DivergedTokens({ ...effects, files, root, exceedToken });
  const stores = new StoppedStores({ ...access, logger: effects.logger, root, identity, tokens });
  const agent = new RecoveryAgent({ ...effects, ...access, network, replicas, stores });
  const checkSpace = (bytes: number) => {
    const { freeBytes, reserveBytes } = sampleFreeSpace(files, root);
    if (freeBytes - bytes > reserveBytes) return;
    throw new QueueError("insufficient_storage", "this node has no space for the backup's shards");
  };
  const unpack: RecoveryServiceDeps["unpack"] = async (backup, shards, use) => {
    try {
      if (!host.unpackBackup) throw new ConfigError(["this node cannot read backups"]);
      const deps = { ...access, effects, checkSpace };
      return await host.unpackBackup(deps, config, { backup, shards }, use);
    } catch (error) {
      if (!(error instanceof ConfigError || error instanceof StorageError)) throw error;
      throw new QueueError("invalid_argument", `backup: ${error.message}`, { field: "backup" });
    }
  };
  return {
    agent,
    tokens,
    service: new RecoveryService({ ...effects, network, agent, stores, unpack }),
    warnings: new RecoveryWarnings({ clock: effects.clock, files, root, cluster: network.cluster }),
  };
}
