/** The settings of a queue that BullMQ's options become. The backend and the importer share them. */
import { limitRanges } from "../../common/base/limit-rules.ts";
import { pickQueueSettings, type QueueSettings } from "../../common/base/task/queue-settings.ts";
import { operationPath } from "../typescript/http/encode.ts";
import type { HttpRequester } from "../typescript/http/request.ts";
import { type QueueMeta, queueDeclaration } from "./job-codec.ts";

export interface QueueEndpoint {
  readonly http: HttpRequester;
  readonly queue: string;
}

/** A setting that is undefined is removed. */
type SettingsChange = { readonly [Name in keyof QueueSettings]?: QueueSettings[Name] | undefined };

/** Any role may declare the queue again, which returns its settings. */
export async function readSettings({ http, queue }: QueueEndpoint): Promise<QueueSettings> {
  const declared = await http.call("declareQueue", [queue], { fields: queueDeclaration });
  return pickQueueSettings(declared as object) ?? {};
}

/** Changes some of the queue's settings. It needs the role `admin`, unless they are so already. */
export async function changeSettings(
  link: QueueEndpoint,
  change: (current: QueueSettings) => SettingsChange,
): Promise<void> {
  const before = await readSettings(link);
  if (JSON.stringify({ ...before, ...change(before) }) === JSON.stringify(before)) return;
  await link.http.update(operationPath("setQueue", [link.queue]), async (body) => {
    const current = pickQueueSettings(body ?? {}) ?? {};
    return { ...current, ...change(current) };
  });
}

/**
 * Turns the global concurrency and rate limit into the queue's own limit, which holds for every worker.
 * @param fields - the fields of `meta` that have changed; the settings of the others stay
 */
export async function applyGlobalLimits(
  link: QueueEndpoint,
  meta: QueueMeta,
  fields: readonly string[],
): Promise<void> {
  const change = {
    ...(fields.includes("concurrency") && concurrencyOf(meta)),
    ...((fields.includes("max") || fields.includes("duration")) && rateOf(meta)),
  };
  if (Object.keys(change).length > 0) await changeSettings(link, () => change);
}

export const globalLimitFields: readonly string[] = ["concurrency", "max", "duration"];

/** Returns `meta` with the limits that are in force, which an operator may have changed. */
export function withGlobalLimits(meta: QueueMeta, settings: QueueSettings): QueueMeta {
  const { maxLeased, maxStarts, startsPeriodSeconds = 1 } = settings;
  const fields: Record<string, string | number | undefined> = { ...meta };
  if (concurrencyOf(meta).maxLeased !== maxLeased) fields["concurrency"] = maxLeased;
  const rate = rateOf(meta);
  if (rate.maxStarts !== maxStarts || (rate.startsPeriodSeconds ?? 1) !== startsPeriodSeconds) {
    fields["max"] = maxStarts;
    fields["duration"] = maxStarts && Math.round(startsPeriodSeconds * 1000);
  }
  const present = Object.entries(fields).filter(([, value]) => value !== undefined);
  return Object.fromEntries(present.map(([name, value]) => [name, `${value}`]));
}

function concurrencyOf({ concurrency }: QueueMeta): SettingsChange {
  return { maxLeased: countOf(Number(concurrency), limitRanges.concurrency) };
}

function rateOf({ max, duration }: QueueMeta): SettingsChange {
  const seconds = Math.max(Math.floor(Math.abs(Number(duration))), 1) / 1000;
  // A shorter period becomes the shortest one, with the same rate.
  const startsPeriodSeconds = Math.max(seconds, limitRanges.periodSeconds.minimum);
  const maxStarts = countOf(Number(max) * (startsPeriodSeconds / seconds), limitRanges.rate);
  return { maxStarts, startsPeriodSeconds: maxStarts && startsPeriodSeconds };
}

/** Returns undefined for a field that is absent, or is no number. */
function countOf(value: number, range: { readonly minimum: number; readonly maximum: number }) {
  if (Number.isNaN(value)) return undefined;
  return Math.min(Math.max(Math.ceil(value), range.minimum), range.maximum);
}
