/** The gRPC statuses with which streams end: from the error table, or for protocol violations. */
import { Metadata, status } from "@grpc/grpc-js";
import { errorCodeTrailer, grpcErrorText, grpcStatusOf } from "../../../common/api/wire-errors.ts";
import type { QueueError } from "../../../common/base/errors.ts";

export interface EndStatus {
  /** A gRPC status code. */
  readonly code: number;
  readonly details: string;
  readonly metadata?: Metadata;
}

export const okStatus: EndStatus = { code: status.OK, details: "" };

/** Returns the status for a protocol violation, such as a missing Hello or a malformed message. */
export function protocolError(
  code: "FAILED_PRECONDITION" | "INVALID_ARGUMENT" | "DEADLINE_EXCEEDED" | "RESOURCE_EXHAUSTED",
  details: string,
): EndStatus {
  return { code: status[code], details };
}

export function statusOf(error: QueueError): EndStatus {
  const metadata = new Metadata();
  metadata.set(errorCodeTrailer, error.code);
  return { code: grpcStatusOf(error.code), details: grpcErrorText(error), metadata };
}

/**
 * Returns the status for a failed Ready. A node that is not the leader, or not ready yet, responds
 * with FAILED_PRECONDITION regardless of the error table.
 */
export function statusOfReady(error: QueueError): EndStatus {
  const code = error.code === "no_leader" ? status.FAILED_PRECONDITION : grpcStatusOf(error.code);
  return { ...statusOf(error), code };
}
