/**
 * Exit codes, following sysexits(3), and the mapping from errors to them. Fatal errors are not
 * caught below main and the lifecycle.
 */
import {
  explainError,
  type SystemErrorKind,
  systemErrorOf,
} from "../../common/base/system-errors.ts";
import { UnsupportedFormatError } from "../../common/base/unsupported-format.ts";
import { StorageError } from "../../engine/storage/kv.ts";
import { ConfigError } from "./config.ts";

export const exitCodes = {
  ok: 0,
  /** `recover` printed its plan and changed nothing. */
  planned: 3,
  /** A verified backup lacks the shards that were unavailable, or a diverged replica is still needed. */
  incomplete: 6,
  usage: 64,
  /** Another server cannot be reached. */
  unavailable: 69,
  /** A bug in QuorumQ. */
  software: 70,
  /** The machine is out of file descriptors, processes or memory. */
  resources: 71,
  /** The store is damaged, or the disk has failed. */
  storage: 74,
  /** The configuration is unusable on this machine. */
  config: 78,
} as const;

const devAdvice = "; use --dev to accept it for testing";

const bySystemError: Readonly<Record<SystemErrorKind, number>> = {
  path: exitCodes.config,
  permission: exitCodes.config,
  address: exitCodes.config,
  storage: exitCodes.storage,
  resources: exitCodes.resources,
  network: exitCodes.unavailable,
};

/** A shard process exited unexpectedly. It has logged the reason if it could. */
export class ShardProcessError extends Error {
  override readonly name = "ShardProcessError";
  readonly exitCode: number;

  /** @param end - the exit code, or the signal that killed the process */
  constructor(process: number, end: number | string | null) {
    const isExit = typeof end === "number";
    super(`shard process ${process} ${isExit ? "exited with code" : "was killed by"} ${end}`);
    this.exitCode = isExit && end !== exitCodes.ok ? end : exitCodes.software;
  }
}

/** Returns the exit code for a fatal error. */
export function exitCodeOf(error: unknown): number {
  if (error instanceof ShardProcessError) return error.exitCode;
  if (error instanceof ConfigError || error instanceof UnsupportedFormatError)
    return exitCodes.config;
  const kind = systemErrorOf(error)?.kind;
  if (error instanceof StorageError) {
    switch (error.code) {
      case "locked":
      case "foreign":
      case "unsupported_format":
      case "unsuitable":
        return exitCodes.config;
      case "closed":
        return exitCodes.software;
      default:
        return error.code === "io" && kind !== undefined ? bySystemError[kind] : exitCodes.storage;
    }
  }
  return kind === undefined ? exitCodes.software : bySystemError[kind];
}

/** The advice for any kind of damage to the store. */
const damagedAdvice =
  'help: "quorumq recover --accept-loss", with the settings of this node, says what is lost and what it would do; a member of a cluster is started with --rejoin instead';
const listenAdvice =
  'help: http.port, grpc.addr, metrics.addr and raft.bindAddr choose where a node listens; "quorumq serve --help" has their environment variables';
const diskAdvice =
  'help: check free space, quotas and permissions; "quorumq doctor", with the settings of this node, checks the disk';

/**
 * Returns the lines to print for an error. Only a bug includes a stack trace.
 * @param withAdvice - false in the commands that the advice for a damaged store refers to
 */
export function describeError(error: unknown, withAdvice = true): readonly string[] {
  if (error instanceof ConfigError) return error.problems;
  if (error instanceof ShardProcessError) return [error.message];
  if (!(error instanceof Error)) return [String(error)];
  if (exitCodeOf(error) === exitCodes.software) return (error.stack ?? error.message).split("\n");
  if (!(error instanceof StorageError)) {
    const system = systemErrorOf(error);
    if (system === null) return [error.message];
    if (system.kind === "address") return [explainError(error), listenAdvice];
    return [system.text, `help: ${system.advice}`];
  }
  if (error.code === "unsuitable") return [error.message + devAdvice];
  const isStorage = exitCodeOf(error) === exitCodes.storage;
  if (error.code === "io") return [explainError(error), ...(isStorage ? [diskAdvice] : [])];
  return withAdvice && isStorage ? [error.message, damagedAdvice] : [error.message];
}

/** Prints the error that ends a command to standard error. @returns the exit code */
export function reportError(error: unknown, withAdvice = true): number {
  for (const line of describeError(error, withAdvice)) console.error(`quorumq: ${line}`);
  return exitCodeOf(error);
}
