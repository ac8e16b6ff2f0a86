/** The queues of BullMQ and Bull in Redis, read by their keys: BullMQ's getters hide what another version has written. */

import { randomUUID } from "node:crypto";
import { defaultPrefix } from "../../clients/bullmq/job-codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import { fromBull } from "./bull.ts";
import type { RedisConnection } from "./redis.ts";
import {
  checkWritableScript,
  fenceScript,
  isQueueKeyScript,
  pastScript,
  releaseScript,
  scanScript,
  statusScript,
  unfenceScript,
  unlistMovedScript,
} from "./scripts.ts";

export type RedisHash = Readonly<Record<string, string>>;

/**
 * The lists and sorted sets of a queue. Of `active`, only jobs whose lock has expired are read. `due`
 * is the part of `delayed` that is due and has no priority, `custom` the part of `completed` that has
 * custom ids, `repeat` has the schedulers, and `moved` those that an old producer may yet remove.
 */
export type RedisSection =
  | "active"
  | "paused"
  | "wait"
  | "due"
  | "prioritized"
  | "delayed"
  | "repeat"
  | "moved"
  | "waiting-children"
  | "failed"
  | "custom"
  | "completed";

/** A job as Redis stores it, or in the section `repeat` a scheduler without a pending job. */
export interface RedisEntry {
  readonly section: Exclude<RedisSection, "due" | "custom" | "moved" | "waiting-children">;
  readonly id: string;
  /** Absent in a list. */
  readonly score?: string;
  readonly fields: RedisHash;
  readonly logs?: readonly string[];
  readonly isBull?: boolean;
  /** Fields of the task for options that only Bull has. */
  readonly taskFields?: Readonly<Record<string, number>>;
  /** Present if the job holds its deduplication id; -1 if that does not expire. */
  readonly deduplicationTtlMs?: number;
  /** The job that `keepLastIfActive` has deferred until this one finishes. */
  readonly deduplicationNext?: RedisHash;
  /** The scheduler or repeatable job whose next run this is. */
  readonly scheduler?: {
    readonly id: string;
    readonly next: string;
    readonly fields: RedisHash;
    /** The last version that has opened the queue, such as `bullmq:5.81.6`. */
    readonly library?: string;
    /** Whether an earlier form of it was moved. */
    readonly wasMoved?: boolean;
  };
  /** The id of a scheduler that was moved, and then removed in Redis. */
  readonly removedScheduler?: string;
}

export type FinishedState = "completed" | "failed";

/** What Redis shows of how its workers treat the jobs that finish in one state. */
interface FinishedPast {
  /** Whether it has such a job without a `removeOnComplete` or `removeOnFail` of its own. */
  readonly keepsJobs: boolean;
  /** Whether the events that were read reach back to its oldest job. Otherwise they may show no removal. */
  readonly hasAllEvents: boolean;
  /** Whether the oldest such job in its events is gone. */
  readonly hasRemovedJobs: boolean;
  /** If it keeps none, the last custom ids that it has freed. */
  readonly freedIds: Readonly<Record<string, true>>;
}

export interface RedisPast extends Readonly<Record<FinishedState, FinishedPast>> {
  /** By the clock of Redis. */
  readonly untilMs: number;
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
  /** When a move stopped the workers, by the clock of Redis. An interrupted move keeps its time. */
  readonly fencedAtMs?: number;
  /** As in `RedisStatus`. */
  readonly wasOpened: boolean;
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
  /** The active jobs that have a lock. */
  readonly running: number;
  /** The parents of flows that wait for their children. */
  readonly parents: number;
  /** If a move has left a batch, the import for which it was taken. */
  readonly batchTarget?: string;
  /** Whether the application has lifted the fence of the current move, so that workers could start jobs. */
  readonly wasOpened: boolean;
  readonly isBull: boolean;
  /** Whether jobs wait in the groups of BullMQ Pro. */
  readonly hasGroups: boolean;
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

  /** It is meaningful only before a move, which removes finished jobs too. */
  async past(): Promise<RedisPast> {
    const { importPastEvents: events, importPastJobs: jobs, importFreedIds: ids } = constants;
    const bounds = JSON.stringify({ events, jobs, ids });
    return JSON.parse((await this.run(pastScript, bounds)) as string);
  }

  /** Ends the old producers' access to the schedulers that were moved. */
  async unlistMoved(): Promise<void> {
    for (let left = 1; left > 0;)
      left = Number(await this.run(unlistMovedScript, `${constants.importBatchJobs}`));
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
    const { ageMs = 0, ...batch } = JSON.parse(head);
    const current = (JSON.parse(entries) as RedisEntry[]).map((stored) => {
      const entry = stored.isBull ? fromBull(stored) : stored;
      const ttlMs = entry.deduplicationTtlMs ?? 0;
      return ttlMs > 0 ? { ...entry, deduplicationTtlMs: Math.max(ttlMs - ageMs, 0) } : entry;
    });
    return { ...batch, entries: current, left: JSON.parse(left) };
  }

  /** Keeps the workers in Redis from starting jobs, until `unfence`. */
  async fence(): Promise<void> {
    await this.run(fenceScript);
  }

  async unfence(): Promise<void> {
    await this.run(unfenceScript);
  }

  /** @throws CliError if Redis is a replica, or the user may only read */
  async checkWritable(): Promise<void> {
    await this.run(checkWritableScript);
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
      const types = await redis.typesOf([`${queue.base}meta`, `${queue.base}id`]);
      if (types[0] === "hash" || types[1] === "string") found.set(queue.base, queue);
    }
    return [...found.values()];
  }
  // Bull has no `meta` hash.
  for (const [suffix, type] of [
    ["meta", "hash"],
    ["id", "string"],
  ] as const) {
    for await (const keys of redis.scan(`*:${suffix}`, type)) {
      for (const key of keys) {
        const start = key.slice(0, -suffix.length - 1);
        const queue = splitsOf(start)
          .slice(0, suffix === "meta" ? 1 : undefined)
          .filter(([prefix, name]) => matchesAny(prefixes, prefix) && matchesAny(names, name))
          .map(([prefix, name]) => new RedisQueue(redis, prefix, name))[0];
        if (queue === undefined || found.has(queue.base)) continue;
        // Other programs have such keys too, and so has a job with the id `meta`.
        if (!(await redis.run(isQueueKeyScript, key))) continue;
        if (suffix === "meta" || (await hasQueueKeys(redis, queue))) found.set(queue.base, queue);
      }
    }
  }
  return [...found.values()].sort((a, b) => (a.base < b.base ? -1 : 1));
}

/**
 * Returns the ways to read `prefix:name`, the likeliest first. A prefix may have colons, and so may the
 * name of a queue of Bull.
 */
function splitsOf(start: string): (readonly [prefix: string, name: string])[] {
  const splits = [...start.matchAll(/:/gu)].map(
    ({ index }) => [start.slice(0, index), start.slice(index + 1)] as const,
  );
  return splits.filter(([, name]) => name !== "").reverse();
}

const sectionTypes = {
  wait: "list",
  paused: "list",
  active: "list",
  delayed: "zset",
  failed: "zset",
  completed: "zset",
  repeat: "zset",
  events: "stream",
  "stalled-check": "string",
  "meta-paused": "string",
} as const;

/** Whether the keys beside an id counter are those of a queue. One that is empty may have none. */
async function hasQueueKeys(redis: RedisConnection, { base, prefix, name }: RedisQueue) {
  const expected = Object.values(sectionTypes);
  const types = await redis.typesOf(Object.keys(sectionTypes).map((section) => base + section));
  if (types.some((type, i) => type !== "none" && type !== expected[i])) return false;
  const hasAny = types.some((type) => type !== "none");
  // BullMQ, which has the stream, refuses such a name. The colon is then part of its prefix.
  if (name.includes(":")) return hasAny && !types.includes("stream");
  return hasAny || prefix === defaultPrefix;
}

export function matchesAny(patterns: readonly string[], text: string): boolean {
  return patterns.some((pattern) => {
    const source = pattern.split("*").map(RegExp.escape).join(".*");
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
