/** A worker's transport over gRPC. */
import type { ConnectOptions } from "../grpc/connect.ts";
import type { ClaimSettings, TransportEvents, WorkerTransport } from "./transport.ts";
import { createWorkerStream } from "./worker-stream.ts";

/** @throws QuorumQError invalid_argument */
export function openGrpcTransport(
  connect: ConnectOptions,
  settings: ClaimSettings,
  events: TransportEvents,
): WorkerTransport {
  const options = { ...connect, confirmsLastAttempt: true, sendsReceipts: true, ...settings };
  return createWorkerStream(options, events);
}
