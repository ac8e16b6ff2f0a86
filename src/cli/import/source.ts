/** BullMQ's queues in Redis, read by their keys: its getters hide what another version has written. */
import { randomUUID } from "node:crypto";
import { constants } from "../../common/base/constants/index.ts";
import type { RedisConnection } from "./redis.ts";
import { isQueueMetaScript, releaseScript, scanScript, statusScript } from "./scripts.ts";

export type RedisHash = Readonly<Record<string, string>>;

/**
 * The lists and sorted sets of a queue. Of `active`, only jobs whose lock has expired are read. `due`
 * is the part of `delayed` that is due and has no priority, and `repeat` has the schedulers.
 */
export type RedisSection =
  | "active"
  | "paused"
  | "wait"
  | "due"
  | "prioritized"
  | "delayed"
  | "repeat"
  | "waiting-children"
  | "failed"
  | "completed";

/** A job as Redis stores it, or in the section `repeat` a scheduler without a pending job. */
export interface RedisEntry {
  readonly section: Exclude<RedisSection, "due" | "waiting-children">;
  readonly id: string;
  /** Absent in a list. */
  readonly score?: string;
  readonly fields: RedisHash;
  readonly logs?: readonly string[];
  /** Present if the job holds its deduplication id; -1 if that does not expire. */
  readonly deduplicationTtlMs?: number;
  /** The job that `keepLastIfActive` has deferred until this one finishes. */
  readonly deduplicationNext?: RedisHash;
  /** The scheduler or repeatable job whose next run this is. */
  readonly scheduler?: { readonly id: string; readonly next: string; readonly fields: RedisHash };
}

/** A job that a report names. */
export interface NamedJob {
  readonly id: string;
  readonly name?: string | undefined;
  readonly reason: string;
}

/** Where a scan continues, by section. Only the script reads it. */
export type ScanCursors = Readonly<Record<string, unknown>>;

export interface RedisBatch {
  /** Present if the entries were taken. They stay in Redis under this id until they are released. */
  readonly id?: string;
  /** The import for which they were taken. */
  readonly target?: string;
  /** In the order in which BullMQ would run them. */
  readonly entries: readonly RedisEntry[];
  /** What cannot be imported. Empty when taking. */
  readonly left: readonly NamedJob[];
  readonly cursors: ScanCursors;
  /** How many ids the cursors have advanced. */
  readonly passed: number;
  /** The number of the request's sections whose end the scan has reached. */
  readonly finished: number;
  readonly meta: RedisHash;
  readonly active: number;
}

export interface ScanRequest {
  /** `check` is a `read` without the jobs' contents. */
  readonly mode: "read" | "check" | "take";
  readonly sections: readonly RedisSection[];
  readonly cursors: ScanCursors;
  /** Whether the jobs that this move has put back count as left. */
  readonly skipsRejected?: boolean;
  /** For `take`: the id of the import, and the time by which a job of `due` must be due. */
  readonly target?: string;
  readonly dueAt?: number;
}

/** An entry that QuorumQ cannot store, by its index in the batch. */
export interface EntryRejection {
  readonly index: number;
  readonly reason: string;
}

export const jobCountNames = [
  "waiting",
  "prioritized",
  "delayed",
  "active",
  "failed",
  "completed",
  "schedulers",
] as const;

export type JobCounts = Record<(typeof jobCountNames)[number], number>;

export interface RedisStatus {
  readonly counts: JobCounts;
  readonly meta: RedisHash;
  readonly lastId: string;
  /** The rate limit's current window. `ttlMs` is negative if there is none. */
  readonly limiter: { readonly starts: string; readonly ttlMs: number };
  readonly hasBatch: boolean;
  readonly hasMetrics: boolean;
}

/** A delayed job's score is its due time in ms, followed by 12 bits that keep the order of arrival. */
export const scoresPerMs = 4096;

export class RedisQueue {
  readonly prefix: string;
  readonly name: string;
  /** The start of all its keys. */
  readonly base: string;
  private readonly redis: RedisConnection;

  constructor(redis: RedisConnection, prefix: string, name: string) {
    this.redis = redis;
    this.prefix = prefix;
    this.name = name;
    this.base = `${prefix}:${name}:`;
  }

  async status(): Promise<RedisStatus> {
    return JSON.parse((await this.run(statusScript)) as string);
  }

  /** Returns the next batch. `take` returns the previous one again until that is released. */
  async scan({ dueAt = 0, ...request }: ScanRequest): Promise<RedisBatch> {
    const json = JSON.stringify({
      ...request,
      id: randomUUID(),
      dueScore: `${Math.floor(dueAt) * scoresPerMs}`,
      jobs: constants.importBatchJobs,
      bytes: constants.importBatchBytes,
    });
    const [head, entries, left] = (await this.run(scanScript, json)) as [string, string, string];
    return { ...JSON.parse(head), entries: JSON.parse(entries), left: JSON.parse(left) };
  }

  /** Removes a batch from Redis, except the rejected entries, which return to their sections. */
  async release(batchId: string, rejections: readonly EntryRejection[]): Promise<void> {
    const descending = rejections.toSorted((a, b) => b.index - a.index);
    await this.run(releaseScript, batchId, JSON.stringify(descending));
  }

  /** Lets the next `take` try the rejected jobs again. */
  forgetRejections(): Promise<void> {
    return this.redis.delete(`${this.base}quorumq:rejected`);
  }

  private run(script: string, ...args: readonly string[]): Promise<unknown> {
    return this.redis.run(script, `${this.base}meta`, this.base, ...args);
  }
}

/** Names in which `*` stands for any text. */
export interface QueueSelection {
  readonly prefixes: readonly string[];
  readonly names: readonly string[];
}

export function hasWildcard({ prefixes, names }: QueueSelection): boolean {
  return [...prefixes, ...names].some((pattern) => pattern.includes("*"));
}

/** Returns the selected queues that exist, sorted by prefix and name. */
export async function findQueues(
  redis: RedisConnection,
  selection: QueueSelection,
): Promise<readonly RedisQueue[]> {
  const { prefixes, names } = selection;
  const found = new Map<string, RedisQueue>();
  if (!hasWildcard(selection)) {
    for (const queue of prefixes.flatMap((p) => names.map((n) => new RedisQueue(redis, p, n)))) {
      if (await redis.exists(`${queue.base}meta`)) found.set(queue.base, queue);
    }
    return [...found.values()];
  }
  for await (const keys of redis.scan("*:meta", "hash")) {
    for (const key of keys) {
      // A queue's name has no colon, but a prefix may.
      const [, prefix, name] = /^(.*):([^:]+):meta$/su.exec(key) ?? [];
      if (prefix === undefined || name === undefined) continue;
      if (!matchesAny(prefixes, prefix) || !matchesAny(names, name)) continue;
      const queue = new RedisQueue(redis, prefix, name);
      // Other programs have such keys too, and so has a job with the id `meta`.
      if ((await redis.run(isQueueMetaScript, key)) || (await redis.exists(`${queue.base}id`))) {
        found.set(queue.base, queue);
      }
    }
  }
  return [...found.values()].sort((a, b) => (a.base < b.base ? -1 : 1));
}

export function matchesAny(patterns: readonly string[], text: string): boolean {
  return patterns.some((pattern) => {
    const source = pattern.replace(/[$()+.?[\\\]^{|}]/gu, "\\$&").replaceAll("*", ".*");
    return new RegExp(`^${source}$`, "su").test(text);
  });
}

/** A deduplication id that is held for a time, perhaps by a job that has finished. */
export interface Throttle {
  /** That of its queue. */
  readonly base: string;
  readonly id: string;
  readonly jobId: string;
  readonly ttlMs: number;
}

/** Yields the throttles of some queues, with one scan for all of them. */
export async function* findThrottles(
  redis: RedisConnection,
  bases: { has(base: string): boolean },
): AsyncGenerator<readonly Throttle[]> {
  for await (const keys of redis.scan("*:de:*", "string")) {
    const reads = keys.map(async (key) => {
      const starts = [...key.matchAll(/:(?=de:)/gu)].map(({ index }) => key.slice(0, index + 1));
      const base = starts.find((start) => bases.has(start));
      const held = base === undefined ? null : await redis.readExpiring(key);
      if (base === undefined || held === null) return [];
      return { base, id: key.slice(`${base}de:`.length), jobId: held.value, ttlMs: held.ttlMs };
    });
    yield (await Promise.all(reads)).flat();
  }
}
