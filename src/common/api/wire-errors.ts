/**
 * Maps errors to the wire: the HTTP status, headers and body, the gRPC status, and the name in a
 * ServerError. The codes themselves are defined in common/base/errors.ts.
 */
import { type ErrorCode, errorCodes, QueueError } from "../base/errors.ts";

/** The value of Retry-After, in seconds, if the error specifies none. */
const retryAfterSeconds = 1;

/** The gRPC trailer with the code of the error that ended a stream. Several share a status. */
export const errorCodeTrailer = "quorumq-code";

/** The response header of gRPC's health check that names the node's cluster. */
export const clusterIdHeader = "quorumq-cluster-id";

export interface HttpErrorContext {
  /** The request's ID in the log. */
  readonly requestId: string;
  /** The path and query as the client sent them, for the Location of a redirect. */
  readonly url: string;
  /** The methods that the path supports, for method_not_allowed. */
  readonly allow?: string;
}

export interface HttpError {
  readonly status: number;
  readonly headers: Readonly<Record<string, string>>;
  /** JSON: {error, code, requestId, field?, leader?, shard?}. */
  readonly body: string;
}

/**
 * Returns the response to a failed request. It never reveals the message or cause of an `internal`
 * error. Without the leader's address there can be no redirect, so not_leader becomes no_leader.
 */
export function toHttpError(error: QueueError, context: HttpErrorContext): HttpError {
  const { leader, field } = error;
  const code = error.code === "not_leader" && !leader?.leaderHttp ? "no_leader" : error.code;
  const headers: Record<string, string> = {};
  const body: Record<string, string | number> = {
    error: code === "internal" ? "internal error" : error.message,
    code,
    requestId: context.requestId,
  };
  if (field !== undefined) body["field"] = field;
  if (code === "not_leader" && leader !== undefined) {
    // Use the leader's configured address, never the Host header.
    headers["location"] = leader.leaderHttp.replace(/\/+$/u, "") + context.url;
    body["leader"] = leader.leaderHttp;
    body["shard"] = leader.shard;
  }
  const { retry, http } = errorCodes[code];
  if (retry === "later" || retry === "elsewhere") {
    headers["retry-after"] = String(Math.ceil(error.retryAfterSeconds ?? retryAfterSeconds));
  }
  if (code === "unauthenticated") headers["www-authenticate"] = 'Bearer realm="quorumq"';
  if (code === "method_not_allowed") headers["allow"] = context.allow ?? "";
  return { status: http, headers, body: JSON.stringify(body) };
}

/** Serializes a failed batch item as {...first, error, code, field?}. */
export function itemErrorJson(error: QueueError, first: Readonly<Record<string, string>>): string {
  return JSON.stringify({
    ...first,
    error: error.code === "internal" ? "internal error" : error.message,
    code: error.code,
    ...(error.field === undefined ? {} : { field: error.field }),
  });
}

/** The gRPC status numbers that the error table uses (grpc/grpc, doc/statuscodes.md). */
const grpcNumbers = {
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  NOT_FOUND: 5,
  ALREADY_EXISTS: 6,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  FAILED_PRECONDITION: 9,
  ABORTED: 10,
  UNIMPLEMENTED: 12,
  INTERNAL: 13,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
} as const;

/** Returns the gRPC status that closes a stream or call with this error code. */
export function grpcStatusOf(code: ErrorCode): number {
  return grpcNumbers[errorCodes[code].grpc];
}

/** The ServerError code for a protocol violation, such as a second Hello. */
export const failedPreconditionName = "FailedPrecondition";

/** Returns the ServerError code for an error code: its CamelCase form, except for ErrNotLeader. */
export function serverErrorName(code: ErrorCode): string {
  if (code === "not_leader") return "ErrNotLeader";
  return code.replace(/(?:^|_)([a-z])/gu, (_, letter: string) => letter.toUpperCase());
}

/** Returns the message of an ack or ServerError. For not_leader it starts with `ErrNotLeader`. */
export function grpcErrorText(error: QueueError): string {
  if (error.code === "internal") return "internal error";
  return error.code === "not_leader" ? `ErrNotLeader: ${error.message}` : error.message;
}

/**
 * Converts any thrown value to a QueueError. Other errors become `internal` and keep their cause.
 */
export function toQueueError(thrown: unknown): QueueError {
  if (thrown instanceof QueueError) return thrown;
  return new QueueError("internal", "internal error", { cause: thrown });
}
