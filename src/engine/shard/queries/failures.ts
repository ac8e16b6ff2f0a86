/** Reads why tasks failed, for the groups and the filter by fingerprint. */

import { asBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { hasAttachment } from "../../queue/attachments.ts";
import { readResultRow } from "../../queue/commands/settle-groups.ts";
import { col, leaseExpiredResult, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { keyBytes } from "../../queue/state/keys.ts";
import { resultKey } from "../../queue/state/state.ts";
import { decodeException, readExceptions } from "../../queue/state/task-exceptions.ts";
import {
  attemptKeys,
  exceptionsKey,
  readAttempt,
  type StoredAttempt,
} from "../../queue/state/task-history.ts";
import { type ErrorSummary, summarizeError } from "./fingerprint.ts";
import type { ShardData } from "./query.ts";

export interface TaskFailure extends ErrorSummary {
  /** The start of the one-line error. */
  readonly error: string;
  /** When the attempt ended, in queue time. */
  readonly timeMs: number;
}

/** The summaries that one reader caches. Parsing a stack costs more than reading it. */
const cacheSize = 64;

export class FailureReader {
  private readonly shard: ShardData;
  private readonly summaries = new Map<string, ErrorSummary>();

  constructor(shard: ShardData) {
    this.shard = shard;
  }

  /** Returns the task's last failure, or null if it has got past it or has not failed since a retry. */
  read(block: TaskBlock, offset: number): TaskFailure | null {
    const state = block.get(col.STATE, offset);
    const reference = block.get(col.RESULT, offset);
    const pastAttempts = block.get(col.ATTEMPTS, offset) - (state === taskState.leased ? 1 : 0);
    const isPast = state === taskState.completed || state === taskState.waiting;
    // The attempts of a step are not those of its task.
    const retriesStep =
      state === taskState.delayed && reference > 0 && hasAttachment(block, offset);
    if (isPast || (pastAttempts === 0 && !retriesStep)) return null;
    const attempt = this.lastAttempt(block, offset);
    if (!attempt) {
      // Without a recorded attempt, only the stored error is known.
      const error = this.errorOf(reference);
      return error === null ? null : this.failure(block, error, block.get(col.UPDATED, offset));
    }
    const { outcome, exceptionNumber, finishedMs } = attempt;
    if (outcome === "completed" || outcome === "canceled") return null;
    const error = outcome === "lease_expired" ? "LEASE_EXPIRED" : attempt.error;
    const step = attempt.step?.name;
    if (exceptionNumber === undefined) return this.failure(block, error, finishedMs, step);
    const exception = readExceptions(this.row(exceptionsKey(block, offset))).get(exceptionNumber);
    return this.failure(block, error, finishedMs, step, exception);
  }

  /** Returns the task's last recorded attempt, which may precede a retry. */
  lastAttempt(block: TaskBlock, offset: number): StoredAttempt | null {
    const row = this.row(attemptKeys(block, offset).at(-1) ?? null);
    return row && readAttempt(row);
  }

  private failure(
    { queue }: TaskBlock,
    error: string,
    timeMs: number,
    step = "",
    encoded?: Buffer,
  ): TaskFailure {
    const key = `${queue.id} ${step}\n${error.length} ${error}${encoded?.toString("latin1") ?? ""}`;
    let summary = this.summaries.get(key);
    if (!summary) {
      const exception = { message: error, ...(encoded && decodeException(encoded)) };
      summary = summarizeError(queue.name, exception, step);
      if (this.summaries.size === cacheSize) this.summaries.clear();
      this.summaries.set(key, summary);
    }
    return { ...summary, error, timeMs };
  }

  private errorOf(reference: number): string | null {
    if (reference === leaseExpiredResult) return "LEASE_EXPIRED";
    const row = reference < 256 ? null : this.row(resultKey(Math.floor(reference / 256)));
    return (
      (row &&
        readResultRow(row, reference % 256).error?.toString(
          "utf8",
          0,
          constants.attemptErrorBytes,
        )) ??
      null
    );
  }

  /** Returns null for a row that has been removed meanwhile, or was lost with a damaged store. */
  private row(key: string | null): Buffer | null {
    if (key === null) return null;
    const unsaved = this.shard.state.overlay.get(key);
    const row = unsaved === undefined ? this.shard.kv.getSync(keyBytes(key)) : unsaved;
    return row && row.length > 0 ? asBuffer(row) : null;
  }
}
