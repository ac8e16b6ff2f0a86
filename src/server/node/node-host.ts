/**
 * The parts of a node that depend on where it runs: in a process of its own (system-host.ts), or
 * inside a test (testing/).
 */
import type { Metrics } from "../../common/base/effects.ts";
import type { ProcessMetrics } from "../../common/platform/process-metrics.ts";
import type { StorageEngine } from "../../engine/storage/engine.ts";
import type { Files } from "../../engine/storage/files.ts";
import type { TransportFactory } from "../cluster/create-network.ts";
import type { GrpcServer, GrpcServerDeps, GrpcServerOptions } from "../edge/grpc/server.ts";
import type { BackupUnpacker } from "../ops/backup/restore.ts";
import type { HttpEdgeNode, HttpEdgeParts, HttpListeners } from "./http-edge.ts";

export interface NodeHost {
  readonly files: Files;
  readonly engine: StorageEngine;
  readonly createHttpEdge: (parts: HttpEdgeParts, node: HttpEdgeNode) => HttpListeners;
  /** If absent, the node does not serve gRPC. */
  readonly createGrpcServer?: (deps: GrpcServerDeps, options: GrpcServerOptions) => GrpcServer;
  /** If absent, nodes connect over TCP. */
  readonly createTransport?: TransportFactory;
  /** If absent, no shard can be recovered from a backup. */
  readonly unpackBackup?: BackupUnpacker;
  /** Absent if the process is not the node's own. */
  readonly startProcessMetrics?: (metrics: Metrics) => ProcessMetrics;
  /** Ends the process before it handles another event. Absent if the process is not the node's own. */
  readonly abort?: (error: unknown) => void;
  /** Called just before the node listens (reserved-ports.ts). */
  readonly releasePorts?: () => Promise<void>;
}
