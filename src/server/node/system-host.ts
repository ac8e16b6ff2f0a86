import { startProcessMetrics } from "../../common/platform/process-metrics.ts";
import { createStorageEngine } from "../../engine/storage/default-engine.ts";
import { createNodeFiles } from "../../engine/storage/node-files.ts";
import { GrpcServer } from "../edge/grpc/server.ts";
import { createBackupUnpacker } from "../ops/backup/restore.ts";
import { readBackupSource } from "../ops/backup/restore-command.ts";
import { HttpEdge } from "./http-edge.ts";
import type { NodeHost } from "./node-host.ts";

/** Returns the host of a node that has its own process, a disk and sockets. */
export function createSystemHost(): NodeHost {
  const files = createNodeFiles();
  return {
    files,
    engine: createStorageEngine(files),
    createHttpEdge: (parts, node) => new HttpEdge(parts, node),
    createGrpcServer: (deps, options) => new GrpcServer(deps, options),
    startProcessMetrics,
    // The handler of uncaught exceptions reports the error and exits.
    abort: (error) =>
      queueMicrotask(() => {
        throw error;
      }),
    unpackBackup: createBackupUnpacker((backup) => readBackupSource(files, backup)),
  };
}
