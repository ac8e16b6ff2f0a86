/**
 * Queue settings: defaults for the queue's tasks, and options of the queue itself. The defaults are
 * `maxAttempts` and the task fields whose `rule` is `queue` (fields.ts).
 */
import { ByteReader, ByteWriter, DecodeError } from "../bytes.ts";
import { constants } from "../constants/index.ts";
import type { FinalState } from "../webhooks.ts";
import { type TaskField, type TaskFields, taskFieldList } from "./fields.ts";
import { decodeMetadata, encodeMetadata } from "./metadata.ts";

/** An absent setting falls back to the server's configuration. */
export interface QueueSettings
  extends Pick<
    TaskFields,
    | "timeLimitSeconds"
    | "leaseSeconds"
    | "backoffPolicy"
    | "backoffSeconds"
    | "backoffMaxSeconds"
    | "doneRetentionSeconds"
    | "failedRetentionSeconds"
    | "startWithinSeconds"
    | "maxCrashes"
  > {
  /** Attempts before a task fails, 1..1000. */
  readonly maxAttempts?: number;
  /** Names of up to 8 limits that apply to the queue. */
  readonly limits?: readonly string[];
  /**
   * Up to 100 round-robin weights, as `key=3`: the number of tasks that the key gets per round,
   * 0..1000. The default is 1, and 0 pauses the key.
   */
  readonly keyWeights?: readonly string[];
  /** Consecutive failures that open the queue's circuit breaker, 1..1000. */
  readonly breakerFailures?: number;
  /** Consecutive failures of one key's tasks that open that key's breaker, 1..1000. */
  readonly keyBreakerFailures?: number;
  /** How long a breaker stays open before a probe task is delivered, 0.1..86,400 s. Default 60. */
  readonly breakerSeconds?: number;
  /**
   * Up to 8 queues that receive a copy of each new task: `audit`, or `audit=tag` to copy only tasks
   * with that tag.
   */
  readonly copyTo?: readonly string[];
  /** URL to call when a task without its own webhook finishes. */
  readonly webhook?: string;
  /** The final states that trigger the webhook. Default: all. */
  readonly webhookStates?: readonly FinalState[];
  /** Priorities allowed for new tasks, 0..9. Default: all. */
  readonly priorities?: readonly number[];
  /** Queue that receives a copy of each failed task. */
  readonly deadLetterQueue?: string;
  /** Whether the tasks of each key run one at a time, in the order of their creation. */
  readonly ordered?: boolean;
  /** Whether a producer's task without a fairness key is rejected. An ordered definition implies it. */
  readonly requiresFairnessKey?: boolean;
  /**
   * What a failed task does to its key in an ordered queue: `block` holds back the later
   * tasks until an operator intervenes, and `skip` lets them run. Default: `block`.
   */
  readonly onFailure?: (typeof onFailureRules)[number];
  /**
   * Whether all tasks of the queue are stored in one shard. Such a queue has a total order, and
   * supports transactions, ranks, values and ordered lists.
   */
  readonly singleShard?: boolean;
  /**
   * Whether an idempotency key names the same task as the external id with that text, and so applies
   * to this queue alone. Requires `singleShard`.
   */
  readonly keysAreExternalIds?: boolean;
  /** The approximate number of events that the queue's log keeps. Requires `singleShard`. */
  readonly eventLogSize?: number;
  /**
   * The number of completed tasks to retain. With 0, a task is removed as soon as it completes. A
   * higher value requires `singleShard`.
   */
  readonly maxCompleted?: number;
  /** The same for the tasks that finish in any other state. */
  readonly maxFailed?: number;
  /** The maximum number of leased tasks; 0 stops all claims. Requires `singleShard`. */
  readonly maxLeased?: number;
  /** The maximum number of tasks that start in any `startsPeriodSeconds`. Requires `singleShard`. */
  readonly maxStarts?: number;
  /** The period of `maxStarts`, 0.01..2,678,400 s. Default 1. */
  readonly startsPeriodSeconds?: number;
  /**
   * Whether a task whose lease expires is ready again at once, without using an attempt. Only
   * `maxCrashes` then bounds its expiries.
   */
  readonly requeueExpiredLeases?: boolean;
}

export const onFailureRules = ["block", "skip"] as const;

/** Returns the settings of a tenant's queue. */
export type SettingsLookup = (queue: string) => QueueSettings | null | undefined;

/** Returns whether a queue is ordered, or its dead letters reach one that is. */
export function leadsToOrdered(queue: string, settingsOf: SettingsLookup): boolean {
  const reached = new Set([queue]);
  for (const name of reached) {
    const { ordered, deadLetterQueue } = settingsOf(name) ?? {};
    if (ordered) return true;
    if (deadLetterQueue !== undefined) reached.add(deadLetterQueue);
  }
  return false;
}

/**
 * Returns whether a queue is ordered, or passes its tasks to an ordered queue as copies or dead
 * letters. Those stay in their shard, so its tasks must be stored in their key's home shard.
 */
export function keepsKeyOrder(queue: string, settingsOf: SettingsLookup): boolean {
  const settings = settingsOf(queue);
  if (!settings) return false;
  const isOrderedCopy = (to: string) => leadsToOrdered(copyTargetOf(to).queue, settingsOf);
  return leadsToOrdered(queue, settingsOf) || settings.copyTo?.some(isOrderedCopy) === true;
}

/** Pattern of a `key=weight` entry. */
export const keyWeightPattern = "^[\\x21-\\x7e]{1,128}=(1000|[0-9]{1,3})$";

/** Returns the weights by key, or null if all keys have weight 1. */
export function weightsOf(settings: QueueSettings | null): ReadonlyMap<string, number> | null {
  if (!settings?.keyWeights) return null;
  return new Map(
    settings.keyWeights.map((text) => {
      const at = text.lastIndexOf("=");
      return [text.slice(0, at), Number(text.slice(at + 1))];
    }),
  );
}

/** Pattern of a `copyTo` entry: a queue name and an optional tag filter. */
export const copyToPattern = "^[A-Za-z0-9._:-]{1,128}(=[\\x21-\\x2b\\x2d-\\x7e]{1,64})?$";

export interface CopyTarget {
  readonly queue: string;
  /** Copy only tasks with this tag; null copies all tasks. */
  readonly tag: string | null;
}

export function copyTargetOf(text: string): CopyTarget {
  const at = text.indexOf("=");
  if (at < 0) return { queue: text, tag: null };
  return { queue: text.slice(0, at), tag: text.slice(at + 1) };
}

/** Returns the queues that receive a queue's copies and dead letters. */
export function targetQueuesOf(settings: QueueSettings | null): string[] {
  const copies = (settings?.copyTo ?? []).map((text) => copyTargetOf(text).queue);
  return settings?.deadLetterQueue === undefined ? copies : [...copies, settings.deadLetterQueue];
}

export const breakerRanges = {
  breakerFailures: { minimum: 1, maximum: 1000 },
  keyBreakerFailures: { minimum: 1, maximum: 1000 },
  breakerSeconds: { minimum: 0.1, maximum: 86_400 },
} as const;

/** Settings that are stored as JSON in a queue's row. */
const jsonSettingNames = [
  "breakerFailures",
  "keyBreakerFailures",
  "breakerSeconds",
  "copyTo",
  "webhook",
  "webhookStates",
  "priorities",
  "deadLetterQueue",
  "ordered",
  "requiresFairnessKey",
  "onFailure",
  "singleShard",
  "keysAreExternalIds",
  "eventLogSize",
  "maxCompleted",
  "maxFailed",
  "maxLeased",
  "maxStarts",
  "startsPeriodSeconds",
  "requeueExpiredLeases",
  // See topics.ts.
  "topic",
  // See webhook-secrets.ts.
  "secretGeneration",
  // See declared-settings.ts.
  "declared",
] as const;

/** The settings that are also task fields. */
export const queueSettingFields: readonly TaskField[] = taskFieldList.filter(
  ({ rule }) => rule === "queue",
);

export const maxAttemptsRule = { minimum: 1, maximum: constants.maxAttemptsMax } as const;

/**
 * A flag in the `maxAttempts` of a task record: the task sets no value, and the other bits hold the
 * server's default.
 */
export const inheritsAttempts = 0x8000;

/**
 * Returns the `maxAttempts` to record for a task that sets none. The state machine resolves it when
 * the task is first claimed (`resolveMaxAttempts`).
 */
export function inheritedAttempts(serverDefault: number): number {
  return inheritsAttempts + serverDefault;
}

/** Resolves a record's `maxAttempts`: the task's own value, else its queue's, else the server's. */
export function resolveMaxAttempts(recorded: number, settings: QueueSettings | null): number {
  if (recorded < inheritsAttempts) return recorded;
  return settings?.maxAttempts ?? recorded - inheritsAttempts;
}

/** Extracts the queue settings from an object. Returns null if it has none. */
export function pickQueueSettings(from: QueueSettings): QueueSettings | null {
  const settings: Record<string, unknown> = {};
  const names = [
    "maxAttempts",
    "limits",
    "keyWeights",
    ...jsonSettingNames,
    ...queueSettingFields.map((field) => field.name),
  ] as const;
  for (const name of names) {
    const value = from[name as keyof QueueSettings];
    if (value !== undefined) settings[name] = value;
  }
  return Object.keys(settings).length === 0 ? null : settings;
}

/** Flag in the max attempts field: limit names follow. */
const flagLimits = 0x8000;
/** Flag: key weights follow. */
const flagWeights = 0x4000;
/** Flag: JSON settings follow. */
const flagJson = 0x2000;

/**
 * Encodes settings canonically, so that equal settings give equal bytes. Layout: max attempts and
 * flags (u16, 0 = unset); limit names and key weights (a u8 count, then length-prefixed strings);
 * JSON settings; task metadata.
 */
export function encodeQueueSettings(settings: QueueSettings): Buffer {
  const { maxAttempts = 0, limits: names = [], keyWeights = [], ...rest } = settings;
  const json = JSON.stringify(settings, [...jsonSettingNames]);
  const isField = ([name]: readonly [string, unknown]) =>
    !jsonSettingNames.some((other) => other === name);
  const fields: TaskFields = Object.fromEntries(Object.entries(rest).filter(isField));
  const out = new ByteWriter(64);
  const flags = (names.length > 0 ? flagLimits : 0) | (keyWeights.length > 0 ? flagWeights : 0);
  out.u16(maxAttempts | flags | (json === "{}" ? 0 : flagJson));
  for (const strings of [names, keyWeights]) {
    if (strings.length > 0) out.u8(strings.length);
    for (const text of strings) out.latin1(text);
  }
  if (json !== "{}") out.utf8(json);
  out.bytes(encodeMetadata(fields) ?? new Uint8Array(0));
  return out.finish();
}

/** @throws DecodeError */
export function decodeQueueSettings(bytes: Buffer): QueueSettings {
  const input = new ByteReader(bytes);
  const head = input.u16();
  const strings = (flag: number) =>
    Array.from({ length: head & flag ? input.u8() : 0 }, () => input.latin1());
  const [names, keyWeights] = [strings(flagLimits), strings(flagWeights)];
  const json = head & flagJson ? parseJsonSettings(input.utf8()) : {};
  const maxAttempts = head & ~(flagLimits | flagWeights | flagJson);
  const fields = input.left === 0 ? {} : decodeMetadata(input.bytes(input.left));
  return {
    ...(maxAttempts > 0 && { maxAttempts }),
    ...(names.length > 0 && { limits: names }),
    ...(keyWeights.length > 0 && { keyWeights }),
    ...json,
    ...fields,
  };
}

/** @throws DecodeError */
function parseJsonSettings(text: string): QueueSettings {
  try {
    return JSON.parse(text);
  } catch {
    throw new DecodeError("malformed queue settings");
  }
}

export const deadLetterCycleMessage = "deadLetterQueue: dead letters would come back to this queue";

/** Returns whether following the dead-letter queues from a queue with `settings` leads to a cycle. */
export function hasDeadLetterCycle(
  name: string,
  settings: QueueSettings | null,
  settingsOf: (queue: string) => QueueSettings | null | undefined,
): boolean {
  const seen = new Set([name]);
  let to = settings?.deadLetterQueue;
  while (to !== undefined && !seen.has(to)) {
    seen.add(to);
    to = settingsOf(to)?.deadLetterQueue;
  }
  return to !== undefined;
}

/** Returns whether a queue with these settings keeps an index of its tasks (engine/queue/task-index.ts). */
export function needsTaskIndex(settings: QueueSettings | null): boolean {
  return settings?.singleShard === true;
}

/** Returns whether a queue limits the number of its finished tasks. */
export function retainsByCount(settings: QueueSettings | null): boolean {
  return (settings?.maxCompleted ?? settings?.maxFailed) !== undefined;
}

/** Returns whether retention by count, the queue's or a task's own, may remove a task that is canceled. */
export function mayRemoveCanceled(settings: QueueSettings | null | undefined): boolean {
  return settings?.maxFailed !== undefined || settings?.singleShard === true;
}

/** Returns whether a queue's tasks may have to wait for their turn (engine/queue/holds.ts). */
export function holdsTasks(settings: QueueSettings | null): boolean {
  return settings?.ordered === true;
}
