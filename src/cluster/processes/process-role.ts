/**
 * A node can run each shard in a separate process (the `processes` setting). The *primary* is the
 * process that the operator started. It runs shard 0, locks the data directory, listens on all
 * ports and serves HTTP. Each *shard process* runs one of the other shards. gRPC connections are
 * dispatched round robin over all processes.
 *
 * This file defines the interfaces between this folder and the wiring of a process (node/node.ts).
 */
import type { Socket } from "node:net";
import { availableParallelism } from "node:os";
import type { HealthWarning } from "../../base/health-warning.ts";
import type { Config } from "../../config/config.ts";
import type { GrpcServer } from "../../edge/grpc/server.ts";
import type { RaftGroupView } from "../../router/admin/admin.ts";
import type { QueueWork } from "../../router/admin/samples.ts";
import type { Router, RouterHealth } from "../../router/router.ts";
import type { DataDirectory } from "../../storage/store-directory.ts";
import type { ProcessLink } from "./link.ts";

/** Returns whether a node with this configuration runs one process per shard. */
export function hasShardProcesses(
  { processes, storage, raft }: Pick<Config, "processes" | "storage" | "raft">,
  cores = availableParallelism(),
): boolean {
  if (processes === "one" || storage.numShards === 1 || raft.enabled) return false;
  return processes === "shards" || storage.numShards <= cores;
}

/** The state of one process's shard. */
export interface ShardStatus extends Pick<RouterHealth, "reason" | "shards"> {
  readonly groups: readonly RaftGroupView[];
  readonly findings: readonly HealthWarning[];
}

/** The components of one process, available once its shard is open. */
export interface LocalShard {
  readonly router: Pick<Router, "onCancel">;
  readonly grpc: Pick<GrpcServer, "adopt" | "notifyCancel">;
  status(): ShardStatus;
  /** Returns the activity of the shard's queues since the last call. */
  work(): Promise<readonly QueueWork[]>;
}

/** The primary's view of the shard processes. */
export interface ShardProcesses {
  /** Returns their statuses, which are at most one second old. */
  statuses(): readonly ShardStatus[];
  /** Whether all of them are responsive. */
  readonly areAlive: boolean;
  /** Collects `LocalShard.work` from the responsive ones. */
  work(): Promise<readonly QueueWork[]>;
  /**
   * Dispatches a connection from which nothing has been read yet.
   * @returns false if the primary should serve it
   */
  dispatch(socket: Socket): boolean;
}

/** The role of a process within its node: primary or shard process. */
export interface ProcessRole {
  readonly shard: number;
  readonly link: ProcessLink;
  /** null in a shard process. */
  readonly others: ShardProcesses | null;
  /**
   * Returns the data directory, listing only this process's shard.
   * @param open - opens and locks the whole directory; only the primary calls it
   */
  openDirectory(open: () => Promise<DataDirectory>): Promise<DataDirectory>;
  /** Resolves when all processes are connected and, in the primary, when all are serving. */
  join(own: LocalShard): Promise<void>;
  /** Called after draining clients. Resolves when no other process needs this shard any more. */
  leave(): Promise<void>;
}
