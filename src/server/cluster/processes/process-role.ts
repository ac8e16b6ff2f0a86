/**
 * A node can run its shards in several processes (the `processes` setting). The *primary* is the
 * process that the operator started, and has the number 0. It locks the data directory, listens on
 * all ports and serves HTTP. It and the *shard processes* each run a part of the shards, and a
 * router. gRPC connections are dispatched round robin over all processes.
 *
 * This file defines the interfaces between this folder and the wiring of a process (server/node/node.ts).
 */
import type { Socket } from "node:net";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { DataDirectory } from "../../../engine/storage/store-directory.ts";
import type { GrpcServer } from "../../edge/grpc/server.ts";
import type { RaftGroupView } from "../../router/admin/admin.ts";
import type { RouterHealth } from "../../router/router.ts";
import type { Network, NetworkProcess } from "../network.ts";
import type { ReplicaHost } from "../placement/replica-host.ts";

/** The state of one process's shards. */
export interface ShardStatus extends Pick<RouterHealth, "reason" | "shards"> {
  readonly groups: readonly RaftGroupView[];
  readonly warnings: readonly HealthWarning[];
}

/** The components of one process, available once its shards are open. */
export interface LocalShard {
  readonly grpc: Pick<GrpcServer, "adopt">;
  status(): ShardStatus;
}

/** The primary's view of the shard processes. */
export interface ShardProcesses {
  /** Returns their statuses, which are at most one second old. */
  statuses(): readonly ShardStatus[];
  /** Whether all of them are responsive. */
  readonly areAlive: boolean;
  /**
   * Dispatches a connection from which nothing has been read yet.
   * @returns false if the primary should serve it
   */
  dispatch(socket: Socket): boolean;
}

/** The role of a process within its node: primary or shard process. */
export interface ProcessRole extends NetworkProcess {
  /** The process of each shard, by shard number. */
  readonly owners: readonly number[];
  /** null in a shard process. */
  readonly others: ShardProcesses | null;
  /** Returns whether this process runs a shard at the moment. */
  runs(shard: number): boolean;
  /** Starts a cluster member's network; in a shard process, once the primary has a table for it. */
  startNetwork(network: Network, replicas: ReplicaHost): Promise<void>;
  /**
   * Returns the data directory, listing only this process's shards.
   * @param open - opens and locks the whole directory; only the primary calls it
   */
  openDirectory(open: () => Promise<DataDirectory>): Promise<DataDirectory>;
  /** Resolves when all processes are connected and, in the primary, when all are serving. */
  join(own: LocalShard): Promise<void>;
  /** Called after draining clients. Resolves when no other process needs these shards any more. */
  leave(): Promise<void>;
}
