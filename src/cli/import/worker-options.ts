/** Options of the old workers that Redis does not store. The operator gives them as flags. */
import { applyGlobalLimits, changeSettings } from "../../clients/bullmq/settings.ts";
import type { HttpRequester } from "../../clients/typescript/http/request.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import { usageError } from "../exit-codes.ts";
import type { KeptCounts } from "./retention.ts";
import type { RedisStatus } from "./source.ts";

export interface WorkerFlags {
  readonly keepCompleted?: string;
  readonly keepFailed?: string;
  readonly limiter?: string;
  readonly exactRetries?: boolean;
}

export interface OldWorkerOptions {
  readonly kept: KeptCounts;
  /** As in BullMQ's `meta` hash. */
  readonly limiter: { readonly max: string; readonly duration: string } | undefined;
  /** Whether jobs that only their `Worker` retries exactly, as with a `backoffStrategy`, stay in Redis. */
  readonly needsExactRetries: boolean;
}

/** @throws CliError usage */
export function parseWorkerFlags(flags: WorkerFlags): OldWorkerOptions {
  const [, max, duration] = /^([1-9]\d{0,8})\/([1-9]\d{0,9})$/u.exec(flags.limiter ?? "") ?? [];
  if (flags.limiter !== undefined && max === undefined)
    throw usageError("--limiter: expected max/duration in milliseconds, such as 100/1000");
  return {
    kept: {
      completed: parseKept("--keep-completed", flags.keepCompleted),
      failed: parseKept("--keep-failed", flags.keepFailed),
    },
    limiter: max && duration ? { max, duration } : undefined,
    needsExactRetries: flags.exactRetries === true,
  };
}

function parseKept(flag: string, text: string | undefined) {
  if (text === undefined || text === "all") return text;
  if (/^\d+$/u.test(text) && Number(text) <= constants.retainedCountMax) return Number(text);
  throw usageError(`${flag}: expected "all", or a count up to ${constants.retainedCountMax}`);
}

function countSettingsOf({ completed, failed }: KeptCounts) {
  return {
    ...(typeof completed === "number" && { maxCompleted: completed }),
    ...(typeof failed === "number" && { maxFailed: failed }),
  };
}

export function changesSettings({ kept, limiter }: OldWorkerOptions): boolean {
  return limiter !== undefined || Object.keys(countSettingsOf(kept)).length > 0;
}

export async function applyWorkerOptions(
  link: { readonly http: HttpRequester; readonly queue: string },
  { kept, limiter }: OldWorkerOptions,
): Promise<void> {
  await changeSettings(link, () => countSettingsOf(kept));
  if (limiter) await applyGlobalLimits(link, limiter, ["max", "duration"]);
}

/** Redis shows a limiter only while it is in use. In Bull it is a common option of the queue. */
export function limiterWarningsOf(
  { limiter, isBull, meta }: RedisStatus,
  options: OldWorkerOptions,
  settings: QueueSettings,
): string[] {
  if ((options.limiter ?? meta["max"] ?? settings.maxStarts) !== undefined) return [];
  const remedy = "for native workers, pass it as --limiter max/duration";
  if (limiter.ttlMs > 0)
    return [`the old workers have a limiter, which is not imported: ${remedy}`];
  return isBull ? [`Redis does not store Bull's limiter, if the queue has one: ${remedy}`] : [];
}
