/** Exit codes of the client commands. They follow sysexits(3) where it has a matching code. */

import type { ClientErrorCode } from "../clients/typescript/errors.ts";
import { explainError, type SystemErrorKind, systemErrorOf } from "../common/base/system-errors.ts";

export const cliExitCodes = {
  ok: 0,
  /** The requested outcome was not reached; the message says why. */
  failed: 1,
  notFound: 4,
  /** The request conflicts with the server's state, such as a reused key or a finished task. */
  conflict: 5,
  /** A backup was written, but lacks the shards that were unavailable. */
  incomplete: 6,
  usage: 64,
  /** Invalid input: not JSON, too large, or out of range. */
  data: 65,
  noInput: 66,
  unavailable: 69,
  /** An internal error. */
  software: 70,
  /** The machine is out of file descriptors, processes or memory. */
  osError: 71,
  /** A file cannot be written: the disk is full, read-only or failing. */
  ioError: 74,
  /** The outcome is unknown: the operation may or may not have taken effect. */
  tempFail: 75,
  noPermission: 77,
  /** A profile or an environment variable is invalid. */
  config: 78,
  interrupted: 130,
} as const;

const byCode: Readonly<Record<ClientErrorCode, number>> = {
  invalid_argument: cliExitCodes.data,
  payload_too_large: cliExitCodes.data,
  unsupported_media_type: cliExitCodes.data,
  headers_too_large: cliExitCodes.data,
  method_not_allowed: cliExitCodes.data,
  unauthenticated: cliExitCodes.noPermission,
  permission_denied: cliExitCodes.noPermission,
  not_found: cliExitCodes.notFound,
  idempotency_conflict: cliExitCodes.conflict,
  lease_lost: cliExitCodes.conflict,
  already_settled: cliExitCodes.conflict,
  queue_closed: cliExitCodes.conflict,
  batch_closed: cliExitCodes.conflict,
  precondition_failed: cliExitCodes.conflict,
  not_leader: cliExitCodes.unavailable,
  no_leader: cliExitCodes.unavailable,
  overloaded: cliExitCodes.unavailable,
  draining: cliExitCodes.unavailable,
  rate_limited: cliExitCodes.unavailable,
  timeout: cliExitCodes.unavailable,
  insufficient_storage: cliExitCodes.unavailable,
  upgrading: cliExitCodes.unavailable,
  issuer_unavailable: cliExitCodes.unavailable,
  unknown_outcome: cliExitCodes.tempFail,
  internal: cliExitCodes.software,
  closed: cliExitCodes.software,
  canceled: cliExitCodes.conflict,
  paused: cliExitCodes.tempFail,
};

/** Returns the exit code for an error from the server or the SDK. */
export function exitCodeOfCode(code: ClientErrorCode): number {
  return byCode[code];
}

/** An error raised by the CLI itself, about a file, a profile or a flag. */
export class CliError extends Error {
  override readonly name = "CliError";
  readonly exitCode: number;
  /** The `code` field of `--json` output. */
  readonly code: string;

  constructor(exitCode: number, code: string, text: string) {
    super(text);
    this.exitCode = exitCode;
    this.code = code;
  }
}

const bySystemError: Readonly<Record<SystemErrorKind, readonly [number, string]>> = {
  path: [cliExitCodes.noInput, "no_input"],
  permission: [cliExitCodes.noPermission, "permission_denied"],
  storage: [cliExitCodes.ioError, "io_error"],
  resources: [cliExitCodes.osError, "os_error"],
  address: [cliExitCodes.config, "config"],
  network: [cliExitCodes.unavailable, "unavailable"],
};

/** Converts an error of the operating system. Returns null for any other error. */
export function environmentError(error: unknown): CliError | null {
  const kind = systemErrorOf(error)?.kind;
  return kind === undefined ? null : new CliError(...bySystemError[kind], explainError(error));
}

/** Creates the error for an input file that cannot be read. */
export function inputError(what: string, error: unknown): CliError {
  return new CliError(cliExitCodes.noInput, "no_input", `${what}: ${explainError(error)}`);
}

/** Creates the error for an invalid command line. */
export function usageError(text: string): CliError {
  return new CliError(cliExitCodes.usage, "usage", text);
}

/** Creates the error for invalid input data. */
export function dataError(text: string): CliError {
  return new CliError(cliExitCodes.data, "invalid_argument", text);
}
