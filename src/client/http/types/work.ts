/** Types of the HTTP client's calls for workers: claim, heartbeat and settle. */

import type { Duration } from "../../../base/task/duration.ts";
import type { TaskException } from "../../../base/task/exception.ts";
import type { QuorumQError } from "../../errors.ts";
import type { CallOptions } from "./common.ts";
import type { ResultRecord } from "./records.ts";

export interface ClaimOptions extends CallOptions {
  /** The queues to claim from. Defaults to all that the token allows. */
  readonly queues?: readonly string[] | undefined;
  /** The lease duration in seconds, 1..86,400. Defaults to 300. */
  readonly leaseSeconds?: Duration | undefined;
  /** How long to wait for a task in seconds, 0..30. Defaults to 0. */
  readonly waitSeconds?: Duration | undefined;
  /** The worker's name, at most 128 characters. Defaults to the token's subject. */
  readonly workerId?: string | undefined;
}

/**
 * Identifies the worker that settles a task. Without a lease token, the worker id is checked
 * instead and the request is not retried after an unknown outcome.
 */
export interface HolderOptions extends CallOptions {
  /** The lease token that the claim returned. */
  readonly leaseToken?: string | number | undefined;
  readonly workerId?: string | undefined;
}

/** What a finished task leaves behind. */
export interface TaskOutput {
  /** Any JSON value, or a Uint8Array that holds JSON. Defaults to none. */
  readonly result?: unknown;
  /** The task's actual cost against the rates of its limits, 1..1,000,000,000. */
  readonly cost?: number | undefined;
}

/** Why an attempt has failed. */
export interface AttemptFailure {
  /** The error on one line. */
  readonly error?: string | undefined;
  /** The error's class, message, stack and causes. */
  readonly exception?: TaskException | undefined;
}

/** The response to a nack. */
export interface NackRecord {
  readonly state: "ready" | "delayed" | "failed";
  readonly delaySeconds: number;
}

/** An item of `settleMany`. A failed task needs an `error`. */
export interface SettleItem
  extends Omit<HolderOptions, keyof CallOptions>,
    TaskOutput,
    AttemptFailure {
  readonly taskId: string;
  readonly state: "completed" | "failed";
}

/** The outcome for one item of `settleMany`. */
export type SettleItemResult =
  | { readonly kind: "settled"; readonly taskId: string; readonly result: ResultRecord }
  | { readonly kind: "rejected"; readonly taskId: string; readonly error: QuorumQError };
