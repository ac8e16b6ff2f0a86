/** A worker's connection over gRPC. */
import { type ConnectOptions, resolveConnect } from "../grpc/connect.ts";
import type { WorkerConnection } from "./transport.ts";
import { createWorkerStream } from "./worker-stream.ts";

/** @throws QuorumQError invalid_argument */
export function grpcConnection(connect: ConnectOptions): WorkerConnection {
  const { effects, logger, tracer } = resolveConnect(connect);
  const shared = { ...connect, effects, logger, confirmsLastAttempt: true, sendsReceipts: true };
  return {
    effects,
    logger,
    tracer,
    open: (settings, events) => createWorkerStream({ ...shared, ...settings }, events),
  };
}
