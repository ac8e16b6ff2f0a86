/** BullMQ's settings of a queue, its pause and its rate limit. */

import type { QueueValueRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { QuorumQError } from "../typescript/errors.ts";
import { type Connection, unchanged } from "./connection.ts";
import { publish } from "./events.ts";
import { putMeta, type QueueMeta, queueDeclaration, valueKeys } from "./job-codec.ts";
import {
  applyGlobalLimits,
  changeSettings,
  globalLimitFields,
  readSettings,
  withGlobalLimits,
} from "./settings.ts";

const eventLogSizeField = "opts.maxLenEvents";

export function parseMeta(value: QueueValueRecord | null | undefined): QueueMeta {
  return value ? JSON.parse(value.value) : {};
}

/** @param fields - those that the caller needs */
export async function readMeta(
  connection: Connection,
  fields = globalLimitFields,
): Promise<Record<string, string>> {
  const { values, paused } = await connection.session.read({ keys: [valueKeys.meta] });
  const meta = { ...parseMeta(values[0]), ...(paused && { paused: "1" }) };
  if (!fields.some((field) => globalLimitFields.includes(field))) return meta;
  return withGlobalLimits(meta, await readSettings(connection));
}

/**
 * Sets fields, or removes those that are undefined.
 * @returns the number of fields that were added or removed
 */
export async function changeMeta(
  connection: Connection,
  changes: Readonly<Record<string, string | number | undefined>>,
): Promise<number> {
  for (;;) {
    const value = await connection.readValue(valueKeys.meta);
    const before = parseMeta(value);
    const after = { ...before };
    for (const [field, next] of Object.entries(changes)) {
      if (next === undefined) delete after[field];
      else after[field] = `${next}`;
    }
    await applyGlobalLimits(connection, after, Object.keys(changes));
    const sizeOf = (meta: QueueMeta) =>
      eventLogSizeOf(Number(meta[eventLogSizeField] ?? queueDeclaration.eventLogSize));
    // The field is stored only once it applies, so that the next process tries again.
    if (sizeOf(after) !== sizeOf(before) && !(await resizeEventLog(connection, sizeOf(after)))) {
      after[eventLogSizeField] = `${sizeOf(before)}`;
    }
    if (JSON.stringify(after) === JSON.stringify(before)) return 0;
    const conditions = [unchanged(valueKeys.meta, value)];
    if (!(await connection.attempt({ conditions, operations: [putMeta(after)] }))) continue;
    return Math.abs(Object.keys(after).length - Object.keys(before).length);
  }
}

/** @returns false if it is denied. That is emitted as an error, because `Queue` ignores a rejection. */
async function resizeEventLog(connection: Connection, eventLogSize: number): Promise<boolean> {
  try {
    await changeSettings(connection, () => ({ eventLogSize }));
    return true;
  } catch (error) {
    if (!(error instanceof QuorumQError && error.code === "permission_denied")) throw error;
    const text = `streams.events.maxLen cannot be changed to ${eventLogSize}: ${error.message}`;
    connection.http.onError?.(new QuorumQError(error.code, text, { cause: error }));
    return false;
  }
}

/** Brings `streams.events.maxLen` into the range of the setting `eventLogSize`. */
export function eventLogSizeOf(maxLen: number): number {
  return Math.min(Math.max(Math.ceil(maxLen) || 1, 1), constants.eventLogSizeMax);
}

export async function pauseOrResume(connection: Connection, isPaused: boolean): Promise<void> {
  await connection.declare();
  await connection.http.call(isPaused ? "pauseQueue" : "resumeQueue", [connection.queue]);
  await connection.run(publish({ event: isPaused ? "paused" : "resumed" }));
}

export async function isMaxed(connection: Connection): Promise<boolean> {
  const { counts } = await connection.session.read();
  return counts.leased >= ((await readSettings(connection)).maxLeased ?? Number.POSITIVE_INFINITY);
}

/** Uses up the window of the workers' `limiter`, and that of the global rate limit, for this long. */
export async function setRateLimit(connection: Connection, durationMs: number): Promise<void> {
  const [value, seconds] = [`${Number.MAX_SAFE_INTEGER}`, durationMs / 1000];
  await connection.run(
    { op: "put", key: valueKeys.limiter, value, ttlSeconds: seconds },
    { op: "throttle", delaySeconds: seconds },
  );
}

/**
 * Returns the ms until the window ends if it is used up, and otherwise 0. Without a maximum, it returns
 * the window's remaining time, or -2 if there is no window.
 */
export async function readRateLimitTtl({ session }: Connection, maxJobs?: number): Promise<number> {
  const { values } = await session.read({ keys: [valueKeys.limiter, valueKeys.meta] });
  const [window, meta] = values;
  const max = maxJobs || parseMeta(meta)["max"];
  if (max === undefined) return window?.ttlMs ?? -2;
  return window && Number(window.value) >= Number(max) ? (window.ttlMs ?? 0) : 0;
}

/** Ends the window of the rate limit. @returns 1 if there was one, otherwise 0 */
export async function resetRateLimit(connection: Connection): Promise<number> {
  const resetStarts = (await readSettings(connection)).maxStarts !== undefined;
  const { outputs } = await connection.run(
    { op: "delete", key: valueKeys.limiter },
    { op: "throttle", delaySeconds: 0, resetStarts },
  );
  return outputs?.[0]?.count ?? 0;
}

/** @returns 1 if the value existed, otherwise 0 */
export async function deleteKey(connection: Connection, key: string): Promise<number> {
  return (await connection.run({ op: "delete", key })).outputs?.[0]?.count ?? 0;
}
