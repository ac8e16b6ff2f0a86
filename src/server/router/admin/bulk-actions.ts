/**
 * Bulk actions on the tasks that match a filter. The caller counts them first, then changes them
 * with one call per slice of at most `constants.sliceTasks`, so it can show progress and stop.
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, listOf, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { TaskState } from "../../../common/base/task/state.ts";
import { failureReasonNumber } from "../../../common/base/task/state.ts";
import { anyFinishTime, type SkippedTask } from "../../../engine/queue/command.ts";
import type { CommandResult, NonCreateCommand } from "../../../engine/queue/registry.ts";
import {
  removalOrderQuery,
  scanQuery,
  tasksQuery,
} from "../../../engine/shard/queries/core-queries.ts";
import {
  type CreationMark,
  creationMarkQuery,
} from "../../../engine/shard/queries/creation-mark.ts";
import type {
  Scan,
  ScanFilter,
  SearchFilter,
  TaskRef,
} from "../../../engine/shard/queries/listing.ts";
import type { ShardReads } from "../../../engine/shard/queries/query.ts";
import { maskOf } from "../../../engine/shard/queries/task-reads.ts";
import type { ShardClient } from "../shard-client.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { type MissingShards, ShardSurvey } from "../shard-survey.ts";
import { locateTask } from "../task-reads.ts";

/** The time after which a slice ends even if it has not reached its limit, in ms. */
const sliceMs = 1_000;

/** The actions whose order matters to ordered keys. The others leave every task at its position. */
const scanActions: Partial<Record<BulkAction["kind"], Pick<ScanFilter, "action">>> = {
  retry: { action: "retry" },
  cancel: { action: "remove" },
  delete: { action: "remove" },
};

export interface BulkFilter {
  readonly queue: string | null;
  /** Null means every state. */
  readonly states: readonly TaskState[] | null;
  readonly tag: string | null;
  readonly more: SearchFilter;
  /** The queues that the caller may see. Null means all. */
  readonly allowed: ReadonlySet<string> | null;
}

export type BulkAction =
  | { readonly kind: "retry" | "delete" }
  /** With `force`, tasks skip or end their cleanup. */
  | { readonly kind: "cancel"; readonly force?: boolean }
  /** A time in the past makes the tasks ready immediately. */
  | { readonly kind: "move"; readonly atMs: number }
  /** The priority is from 0 to 9. */
  | { readonly kind: "priority"; readonly priority: number };

export interface BulkSlice {
  readonly action: BulkAction;
  readonly filter: BulkFilter;
  /** Task ids of 16 bytes each, or null for the tasks that match the filter. */
  readonly ids: readonly Buffer[] | null;
  /** The `next` of the previous slice, or null for the first slice. */
  readonly after: Buffer | null;
  /** From 1 to `constants.sliceTasks`. */
  readonly limit: number;
}

/** Methods reject with QueueError: not_leader, no_leader, overloaded. */
export type BulkActions = Pick<BulkRouter, "count" | "change">;

export interface BulkRouterDeps extends Pick<Effects, "clock" | "timers"> {
  readonly shards: ShardClient;
}

/** What a slice has done so far. Only a retry rejects tasks (engine/queue/guard.ts). */
interface Tally {
  changed: number;
  rejected: number;
}

interface Cursor {
  readonly shard: number;
  /** The position of the scan in that shard. */
  readonly position: string;
  /** By shard, from before the first slice. Empty unless the action cancels or deletes. */
  readonly marks: readonly CreationMark[];
}

const cursorCodec = recordOf<Cursor>({
  shard: field.u8,
  position: field.latin1,
  marks: listOf(recordOf<CreationMark>({ timeMs: field.varint, number: field.varint })),
});

interface Selection {
  readonly shard: number;
  readonly refs: readonly TaskRef[];
  readonly next: Cursor | null;
}

function scanFilterOf(tenant: string, { states, ...rest }: BulkFilter): ScanFilter {
  return { tenant, states: maskOf(states), ...rest };
}

export class BulkRouter {
  private readonly deps: BulkRouterDeps;
  private readonly routes: ShardRoutes;

  constructor(deps: BulkRouterDeps) {
    this.deps = deps;
    this.routes = deps.shards.routes;
  }

  /** Counts the matching tasks. `isExact` is false if the count was cut short, or lacks a shard. */
  async count(tenant: string, filter: BulkFilter, signal: AbortSignal, missing?: MissingShards) {
    const { clock, timers } = this.deps;
    const survey = await ShardSurvey.open(this.routes, { missing });
    const untilMs = clock.monotonicMs() + constants.countMs;
    const { readers } = survey;
    let count = 0;
    for (const reads of readers) {
      for (let after: string | null = ""; after !== null;) {
        const from: string = after;
        const scan: Scan | undefined = await survey.attempt(reads.id, () =>
          this.scan(scanFilterOf(tenant, filter), reads, from, constants.listPage),
        );
        count += scan?.refs.length ?? 0;
        after = scan?.end ?? null;
        const isOver = signal.aborted || clock.monotonicMs() > untilMs;
        if (isOver && (after !== null || reads !== readers.at(-1))) {
          return { count, isExact: false };
        }
        await new Promise<void>((resolve) => timers.soon(resolve));
      }
    }
    return { count, isExact: !missing?.size };
  }

  /** Runs one slice. `next` is the cursor of the following slice, or null after the last. */
  async change(tenant: string, slice: BulkSlice): Promise<Tally & { next: Buffer | null }> {
    const tally = { changed: 0, rejected: 0 };
    if (slice.ids) {
      await this.changeAll(tenant, slice, this.groupByShard(slice.ids), tally);
      return { ...tally, next: null };
    }
    const { clock } = this.deps;
    const untilMs = clock.monotonicMs() + sliceMs;
    let { limit } = slice;
    let cursor = slice.after
      ? cursorCodec.read(new ByteReader(slice.after))
      : await this.firstCursor(tenant, slice.action);
    for (;;) {
      const chosen = await this.findNext(tenant, { ...slice, limit }, cursor);
      await this.changeAll(tenant, slice, [chosen], tally);
      limit -= chosen.refs.length;
      if (chosen.next === null) return { ...tally, next: null };
      cursor = chosen.next;
      const isOver = limit <= 0 || clock.monotonicMs() >= untilMs;
      if (isOver) return { ...tally, next: encodeRow(cursorCodec, cursor) };
    }
  }

  private async firstCursor(tenant: string, action: BulkAction): Promise<Cursor> {
    const start = { shard: 0, position: "", marks: [] };
    if (scanActions[action.kind]?.action !== "remove") return start;
    const survey = await ShardSurvey.open(this.routes);
    return { ...start, marks: await survey.results(creationMarkQuery, { tenant }) };
  }

  private async changeAll(
    tenant: string,
    { action, filter, ids }: BulkSlice,
    chosen: readonly Omit<Selection, "next">[],
    tally: Tally,
  ): Promise<void> {
    for (const { shard, refs } of chosen) {
      const byQueue = await this.byQueue(tenant, shard, refs);
      for (const [queue, some] of byQueue) {
        const { allowed, queue: only } = filter;
        if (allowed?.has(queue) === false || (only !== null && only !== queue)) continue;
        // Each cancel is a command of its own, and workers run between the commands.
        const needsSorting = action.kind === "cancel" && ids !== null && some.length > 1;
        const sorted = needsSorting
          ? await this.deps.shards.query(shard, removalOrderQuery, some)
          : some;
        const done = await this.act(tenant, action, filter, { shard, queue, refs: sorted });
        tally.changed += done.changed;
        tally.rejected += done.rejected;
      }
    }
  }

  private scan(filter: ScanFilter, reads: ShardReads, after: string, limit: number): Promise<Scan> {
    const bounds = { after, limit, rows: constants.listRowsExamined };
    return reads.query(scanQuery, { filter, bounds });
  }

  /** Finds the next matching tasks of one shard. */
  private async findNext(tenant: string, slice: BulkSlice, cursor: Cursor): Promise<Selection> {
    const { action, limit } = slice;
    const { shard, position, marks } = cursor;
    const { routes } = this;
    const reads = routes.reads(shard);
    await reads.barrier();
    const filter = { ...scanFilterOf(tenant, slice.filter), ...scanActions[action.kind] };
    const { refs, end } = await this.scan(
      { ...filter, mark: marks[shard] },
      reads,
      position,
      limit,
    );
    if (end !== null) return { shard, refs, next: { shard, position: end, marks } };
    const isLast = shard + 1 >= routes.shardCount;
    return { shard, refs, next: isLast ? null : { shard: shard + 1, position: "", marks } };
  }

  private groupByShard(ids: readonly Buffer[]): readonly Selection[] {
    const byShard = new Map<number, TaskRef[]>();
    for (const id of ids) {
      const { shard, blockKey, offset } = locateTask(id, this.routes.shardCount);
      const refs = byShard.get(shard) ?? [];
      refs.push({ id: id.toString("latin1"), blockKey, offset });
      byShard.set(shard, refs);
    }
    return [...byShard].map(([shard, refs]) => ({ shard, refs, next: null }));
  }

  /** Groups tasks by queue, with one lookup per block, because a block never changes its queue. */
  private async byQueue(
    tenant: string,
    shard: number,
    refs: readonly TaskRef[],
  ): Promise<ReadonlyMap<string, TaskRef[]>> {
    const { routes } = this;
    const { shards } = this.deps;
    const queues = new Map<string, string | null>();
    const byQueue = new Map<string, TaskRef[]>();
    for (const ref of refs) {
      let queue = queues.get(ref.blockKey);
      if (queue === undefined) {
        queue = routes.replica(shard)?.queueOf(tenant, ref.blockKey) ?? null;
        // The local replica may have just arrived, and lack the block.
        queue ??=
          (await shards.query(shard, tasksQuery, { tenant, refs: [ref] }))[0]?.queue ?? null;
        // A task that is gone says nothing about the others of its block.
        if (queue !== null) queues.set(ref.blockKey, queue);
      }
      if (queue === null) continue;
      const own = byQueue.get(queue) ?? [];
      own.push(ref);
      byQueue.set(queue, own);
    }
    return byQueue;
  }

  private async act(
    tenant: string,
    action: BulkAction,
    { states, more }: BulkFilter,
    { shard, queue, refs }: Omit<Selection, "next"> & { readonly queue: string },
  ): Promise<Tally> {
    const { shards } = this.deps;
    const run = async (command: NonCreateCommand) => {
      const result = await submitSlice(shards, shard, command);
      const rejected = skippedBy(result).filter(({ isRejected }) => isRejected);
      return { changed: countOf(result), rejected: rejected.length };
    };
    const tasks = { tenant, queue, ids: Buffer.from(refs.map(({ id }) => id).join(""), "latin1") };
    const reason = failureReasonNumber(more.failureReason);
    switch (action.kind) {
      case "retry":
        return run({
          kind: "retry",
          ...tasks,
          states: maskOf(states),
          failureReason: reason,
          ...anyFinishTime,
        });
      case "delete": {
        // A task may have left the selected states since it was found.
        const mask = maskOf(states?.length ? states : null);
        return run({ kind: "purge", ...tasks, states: mask, failureReason: reason });
      }
      case "move": {
        const wakes = action.atMs === 0 && (states?.includes("waiting") ?? true);
        return run({ kind: "reschedule", ...tasks, atMs: action.atMs, wakes });
      }
      case "priority":
        return run({ kind: "setPriority", ...tasks, priority: action.priority });
      case "cancel": {
        const { force } = action;
        const results = await Promise.all(
          refs.map(({ blockKey, offset }) =>
            submitSlice(shards, shard, { kind: "cancel", tenant, blockKey, offset, force }),
          ),
        );
        const canceled = results.filter(
          (result) =>
            result.kind === "canceled" && result.code === 0 && result.cleanup !== "continued",
        );
        return { changed: canceled.length, rejected: 0 };
      }
    }
  }
}

/** Submits a slice. The action spans all shards, so only a node that leads none redirects. */
export function submitSlice(shards: ShardClient, shard: number, command: NonCreateCommand) {
  const bytes = "ids" in command ? (command.ids as Buffer).length : 0;
  const hasEffect = (result: CommandResult) => !("count" in result) || result.count > 0;
  return shards.submit(shard, command, { bytes, forward: "ifLeading", hasEffect });
}

/** Returns the number of tasks that a slice changed. */
export function countOf(result: CommandResult): number {
  if ("count" in result) return result.count;
  throw new QueueError("internal", `no count in ${result.kind}`);
}

/** Returns the tasks that a slice of a retry left unchanged. */
export function skippedBy(result: CommandResult): readonly SkippedTask[] {
  return result.kind === "retried" ? result.skipped : [];
}
