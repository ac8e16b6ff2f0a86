/** Reads a task's progress, attempts, log and output (engine/queue/state/task-history.ts). */

import type { TaskException } from "../../../common/base/task/exception.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { col } from "../../queue/state/block.ts";
import { keyBytes } from "../../queue/state/keys.ts";
import { decodeException, readExceptions } from "../../queue/state/task-exceptions.ts";
import {
  attemptKeys,
  exceptionsKey,
  logKey,
  outputKeys,
  outputLength,
  outputPageBytes,
  progressKey,
  readAttempt,
  readLog,
  readTaskProgress,
  type StoredAttempt,
  type StoredLog,
  type StoredProgress,
} from "../../queue/state/task-history.ts";
import type { ShardData } from "./query.ts";
import { findTask } from "./task-reads.ts";

export interface TaskHistoryArgs extends VersionTagArgs {
  /** Selects the log, or everything else. */
  readonly part: "log" | "rest";
}

export interface VersionTagArgs extends TaskAddress {
  readonly tenant: string;
}

export interface AttemptView extends Omit<StoredAttempt, "exceptionNumber"> {
  readonly exception?: TaskException;
}

export interface TaskHistoryView {
  /** The progress of the current or last attempt, or null if none was reported. */
  readonly progress: Omit<StoredProgress, "leaseToken"> | null;
  /** The latest attempts. Recorded once an attempt has failed to complete. */
  readonly attempts: readonly AttemptView[];
  readonly log: StoredLog | null;
}

/**
 * Returns a tag that changes whenever the task does and is equal on all replicas; "" if there is no
 * such task. If the task has output, the tag ends with `~` and its length.
 */
export function versionTagOf(shard: ShardData, args: VersionTagArgs): string {
  const { block, offset } = findTask(shard, args);
  if (block?.queue.tenant.name !== args.tenant) return "";
  const state = block.get(col.STATE, offset);
  const parts = [col.ATTEMPTS, col.TOKEN, col.UPDATED, col.DUE].map((column) =>
    block.get(column, offset).toString(36),
  );
  const attachment = block.getOptional(col.ATTACHMENT, offset);
  if (attachment > 0) parts.push(attachment.toString(36));
  const tag = [state, ...parts, block.getOptional(col.HISTORY, offset)].join(".");
  const length = outputLength(shard.state, block, offset);
  return length === 0 ? tag : `${tag}~${length}`;
}

export interface TaskOutputArgs extends VersionTagArgs {
  /** The position after the last chunk that the reader has. */
  readonly from: number;
}

export interface TaskOutputView {
  /** Each with the position after it. */
  readonly chunks: readonly { readonly json: string; readonly position: number }[];
  /** The position from which to continue. */
  readonly position: number;
  readonly hasMore: boolean;
}

/** Returns the next chunks of a task's output: those up to the end of a page, and at least one. */
export function readTaskOutput(shard: ShardData, args: TaskOutputArgs): TaskOutputView {
  const { block, offset } = findTask(shard, args);
  const keys = block?.queue.tenant.name === args.tenant ? outputKeys(block, offset) : [];
  let page = Math.floor(args.from / outputPageBytes);
  let bytes = Buffer.alloc(0);
  for (let skip = args.from % outputPageBytes; !bytes.includes(newline); skip = 0) {
    const key = keys[page++];
    if (key === undefined) break;
    const row = shard.state.requireRow(key);
    // A row that was lost with a damaged store is empty. The later ones keep their positions.
    const isLost = row.length === 0 && page < keys.length;
    const whole = isLost ? Buffer.alloc(outputPageBytes, newline) : row;
    bytes = Buffer.concat([bytes, whole.subarray(skip)]);
  }
  const chunks: TaskOutputView["chunks"][number][] = [];
  let at = 0;
  for (let end = bytes.indexOf(newline); end >= 0; end = bytes.indexOf(newline, at)) {
    const json = bytes.toString("utf8", at, end);
    at = end + 1;
    if (isChunk(json)) chunks.push({ json, position: args.from + at });
  }
  const hasMore = page < keys.length;
  return { chunks, position: args.from + (hasMore ? at : bytes.length), hasMore };
}

const newline = 10;

/** Returns false for the remainder of a line, which follows a lost page or an invented position. */
function isChunk(line: string): boolean {
  try {
    return line.startsWith('{"part":') && JSON.parse(line) !== null;
  } catch {
    return false;
  }
}

/** Returns null if the task does not exist or has no history. */
export async function readTaskHistory(
  shard: ShardData,
  { tenant, part, ...address }: TaskHistoryArgs,
): Promise<TaskHistoryView | null> {
  const { block, offset } = findTask(shard, address);
  const isThere = block?.queue.tenant.name === tenant;
  if (!isThere || block.getOptional(col.HISTORY, offset) === 0) return null;
  const token = block.get(col.TOKEN, offset);
  const row = async (key: string | null): Promise<Uint8Array | null> => {
    if (key === null) return null;
    const found = shard.state.overlay.get(key);
    const bytes = found === undefined ? await shard.kv.get(keyBytes(key)) : found;
    // A row that was lost with a damaged store is empty.
    return bytes && bytes.length > 0 ? bytes : null;
  };
  const { wall } = shard.state;
  const atWall = <T extends { readonly atMs: number }>(one: T) => ({
    ...one,
    atMs: wall.of(one.atMs),
  });
  if (part === "log") {
    const stored = await row(logKey(block, offset));
    const log = stored && readLog(stored);
    return { progress: null, attempts: [], log: log && { ...log, lines: log.lines.map(atWall) } };
  }
  const attempts = await Promise.all(attemptKeys(block, offset).map(row));
  const exceptions = readExceptions(await row(exceptionsKey(block, offset)));
  const last = await row(progressKey(block, offset));
  const progress = last && readTaskProgress(last);
  return {
    progress: progress?.leaseToken === token ? atWall(progress) : null,
    attempts: attempts
      .filter((bytes) => bytes !== null)
      .map(readAttempt)
      .map(({ exceptionNumber = -1, ...one }) => {
        const view = {
          ...one,
          startedMs: wall.of(one.startedMs),
          finishedMs: wall.of(one.finishedMs),
        };
        const exception = exceptions.get(exceptionNumber);
        return exception ? { ...view, exception: decodeException(exception) } : view;
      }),
    log: null,
  };
}
