/**
 * Schedules, each stored in the shard that its name hashes to. This node's calendar validates them
 * and computes previews.
 */

import { ByteReader, type ByteWriter } from "../../../common/base/bytes.ts";
import type { Calendar, ScheduleSpec } from "../../../common/base/calendar.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import {
  backfillKeyPrefix,
  formatTaskAt,
  keyedIdIn,
  shardOfTaskId,
  type TaskAddress,
} from "../../../common/base/task/id.ts";
import { changingHomeMessage } from "../../../engine/queue/commands/task-homes.ts";
import { encodeTaskRecord, RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { queueClosedMessage } from "../../router/create-batch.ts";
import { keyedTaskId } from "../../router/keyed-ids.ts";
import {
  type CommandWith,
  ignoreQueueError,
  mergePage,
  type PageBounds,
  pageArgs,
} from "../../router/shard-client.ts";
import { ShardSurvey } from "../../router/shard-survey.ts";
import type { FeatureContext } from "../feature.ts";
import type { ScheduleResult, scheduleActions } from "./commands.ts";
import type { RequestedRun, RequestRunsCommand } from "./manual-runs.ts";
import { nextTime } from "./plan.ts";
import {
  blockedSchedulesQuery,
  type ScheduleRows,
  scheduleRowBytes,
  schedulesQuery,
} from "./queries.ts";
import {
  definitionCodec,
  exhausted,
  nameOfDefinition,
  type Overlap,
  readRunProgress,
  Schedule,
  type ScheduleDefinition,
  unplanned,
} from "./state.ts";

/** The part of a definition that the caller provides. */
export interface NewSchedule extends Omit<ScheduleDefinition, "tenant" | "when" | "shiftMs"> {
  readonly when: ScheduleSpec;
}

/** One run of a schedule. */
export interface RunView {
  readonly taskId: string;
  /** The scheduled time, in ms since the epoch. */
  readonly atMs: number;
  /** Whether the run was triggered manually. */
  readonly isManual: boolean;
  /** Whether the schedule has since been moved to another queue. */
  readonly isMoved: boolean;
}

/** What happened to a run that a client requested. */
export interface RequestedRunView extends Pick<RequestedRun, "outcome" | "atMs"> {
  /** null unless the outcome is `created`. */
  readonly taskId: string | null;
  readonly canceledTaskIds: readonly string[];
}

export interface ScheduleView extends ScheduleDefinition {
  /** The shard that stores it. */
  readonly shard: number;
  /** See `Schedule.incarnation`. */
  readonly incarnation: number;
  readonly isPaused: boolean;
  /** Whether a run is due but waits for the previous one to finish. */
  readonly isHeld: boolean;
  /** The time of the next run, in ms since the epoch, or 0 if there is none. */
  readonly nextMs: number;
  /** The number of tasks created so far, excluding manual runs. */
  readonly runCount: number;
  /** The number of manual runs that wait for earlier runs. */
  readonly waitingRuns: number;
  /** Why a due run is not admitted; absent unless the schedule is blocked. */
  readonly blockedReason?: string;
  /** The latest runs, newest first. */
  readonly runs: readonly RunView[];
}

export interface TimesBounds {
  readonly fromMs: number;
  readonly toMs?: number;
  readonly count: number;
}

type SchedulesDeps = Pick<FeatureContext, "shards" | "calendar" | "clock">;

const submitOptions = { forward: "ifConcerned" } as const;

const errors = {
  not_found: "no such schedule",
  no_leader: changingHomeMessage,
  overloaded: `a tenant has at most ${constants.schedulesPerTenant} schedules in a shard: delete schedules`,
  invalid_argument: "priority: the schedule's priority is not among the queue's priorities",
};

const runErrors = {
  ...errors,
  overloaded: `a schedule has at most ${constants.scheduleWaitingRuns} waiting runs, and its shard a maximum number of queues and keys`,
  queue_closed: queueClosedMessage,
  permission_denied:
    "overlap: the run would cancel a task in a queue that the token does not allow",
};

export class ScheduleService {
  private readonly deps: SchedulesDeps;

  constructor(deps: SchedulesDeps) {
    this.deps = deps;
  }

  /** Creates or edits a schedule. Repeating the same definition changes nothing. */
  async set(tenant: string, schedule: NewSchedule): Promise<void> {
    const { calendar, clock, shards } = this.deps;
    const { name, spreadMs } = schedule;
    const when = await shards.inSlices(tenant, calendar.normalize(schedule.when));
    // The leader replaces this with its own clock, as it does in the other commands.
    const fromMs = clock.wallMs();
    const shiftMs = Math.floor(spreadFraction(tenant, name) * spreadMs);
    const definition = { ...schedule, tenant, when, shiftMs };
    const command = {
      kind: "setSchedule",
      tenant,
      definition,
      fromMs,
      schedulesMax: constants.schedulesPerTenant,
    } as const;
    await this.submit(tenant, name, command, schedule.record.length + when.length);
  }

  async get(tenant: string, name: string): Promise<ScheduleView> {
    const shard = this.shardOf(tenant, name);
    const [rows] = await this.deps.shards.query(shard, schedulesQuery, {
      tenant,
      after: name,
      limit: 0,
    });
    if (!rows) throw new QueueError("not_found", errors.not_found);
    const view = await this.deps.shards.inSlices(tenant, this.view(rows, shard));
    return (await this.withBlockedReasons(tenant, [view]))[0] as ScheduleView;
  }

  async list(tenant: string, page: PageBounds) {
    const { shards } = this.deps;
    const survey = await ShardSurvey.open(shards.routes, { missing: page.missing });
    const parts = await survey.queryAll(schedulesQuery, pageArgs(tenant, page));
    const found = await Promise.all(
      parts.map(({ result: part, source: { id: shard } }) => {
        const named = (rows: ScheduleRows) => ({
          rows,
          shard,
          name: nameOfDefinition(rows.definition),
        });
        return shards.inSlices(tenant, mapInSlices(part, named));
      }),
    );
    const { items, next } = mergePage(
      found,
      page,
      ({ name }) => name,
      ({ rows }) => scheduleRowBytes(rows),
    );
    const views = await shards.inSlices(tenant, this.views(items));
    return { schedules: await this.withBlockedReasons(tenant, views), next };
  }

  /** Asks the leaders which schedules are blocked. One that does not respond is ignored. */
  private async withBlockedReasons(
    tenant: string,
    views: readonly ScheduleView[],
  ): Promise<ScheduleView[]> {
    const { shards } = this.deps;
    const reasons = new Map<string, string>();
    const ask = async (shard: number) => {
      const names = views.flatMap((view) => (view.shard === shard ? [view.name] : []));
      if (names.length === 0) return;
      const found = await shards.queryLeader(shard, blockedSchedulesQuery, { tenant, names });
      for (const [i, name] of names.entries()) reasons.set(name, found[i] ?? "");
    };
    await Promise.all(shards.ids.map((shard) => ask(shard).catch(ignoreQueueError)));
    return views.map((view) => {
      const blockedReason = reasons.get(view.name);
      return blockedReason ? { ...view, blockedReason } : view;
    });
  }

  private *views(items: readonly { rows: ScheduleRows; shard: number }[]): Slices<ScheduleView[]> {
    const views: ScheduleView[] = [];
    for (const { rows, shard } of items) {
      views.push(yield* this.view(rows, shard));
      yield;
    }
    return views;
  }

  async change(
    tenant: string,
    name: string,
    action: (typeof scheduleActions)[number],
  ): Promise<void> {
    const fromMs = this.deps.clock.wallMs();
    await this.submit(tenant, name, { kind: "changeSchedule", tenant, name, action, fromMs }, 0);
  }

  /**
   * Requests a run now, in addition to the scheduled ones.
   * @param overlap - null for the schedule's policy
   */
  async run(tenant: string, name: string, overlap: Overlap | null): Promise<RequestedRunView> {
    const [run] = await this.requestRuns({ tenant, name, overlap, toMs: null, backfill: [] }, 0);
    return run as RequestedRunView;
  }

  /**
   * Requests a run for each of `times`. A time that has a backfilled task gets no second one.
   * @param toMs - the end of the requested range
   * @throws QueueError invalid_argument if `toMs` is in the future
   */
  async backfill(
    view: ScheduleView,
    times: readonly number[],
    overlap: Overlap,
    toMs: number,
  ): Promise<RequestedRunView[]> {
    const { tenant, name, record } = view;
    const shard = this.shardOf(tenant, name);
    const { shardCount } = this.deps.shards.routes;
    const keying = mapInSlices(times, (atMs) => {
      const id = keyedIdIn(keyedTaskId(tenant, backfillKey(view, atMs)), shard, shardCount);
      return { atMs, key: id.toString("latin1") };
    });
    const runs = await this.deps.shards.inSlices(tenant, keying);
    // With the other policies, a command creates at most one task.
    const fitting = Math.ceil(constants.scheduleBackfillBytes / record.length);
    const slice =
      overlap === "allow" ? Math.min(fitting, constants.scheduleBackfillTasks) : runs.length;
    const views: RequestedRunView[] = [];
    // Even a range without times is sent, because only the leader can tell whether it is past.
    do {
      const backfill = runs.splice(0, slice);
      const bytes = record.length * (overlap === "allow" ? backfill.length : 1);
      const request = { tenant, name, overlap, toMs: Math.max(0, toMs), backfill };
      views.push(...(await this.requestRuns(request, bytes)));
    } while (runs.length > 0);
    return views;
  }

  private async requestRuns(
    request: Omit<RequestRunsCommand, "kind" | "nowMs">,
    bytes: number,
  ): Promise<RequestedRunView[]> {
    const { shards, clock } = this.deps;
    const shard = this.shardOf(request.tenant, request.name);
    const command = { kind: "requestRuns", ...request, nowMs: clock.wallMs() } as const;
    const options = { ...submitOptions, bytes, errors: runErrors };
    const { runs, isFuture } = await shards.submit(shard, command, {
      ...options,
      hasEffect: (result) => !result.isFuture,
    });
    if (isFuture) throw new QueueError("invalid_argument", "to: must not be in the future");
    return runs.map(({ outcome, atMs, task, canceled }) => ({
      outcome,
      atMs,
      taskId: task && this.taskId(task, shard),
      canceledTaskIds: canceled.map((one) => this.taskId(one, shard)),
    }));
  }

  /** See `timesOf`. */
  times(when: ScheduleSpec | string, bounds: TimesBounds): Slices<number[]> {
    return timesOf(this.deps.calendar, when, bounds);
  }

  private submit(
    tenant: string,
    name: string,
    command: CommandWith<ScheduleResult>,
    bytes: number,
  ): Promise<ScheduleResult> {
    const options = { ...submitOptions, bytes, errors };
    return this.deps.shards.submit(this.shardOf(tenant, name), command, options);
  }

  private shardOf(tenant: string, name: string): number {
    return homeOfSchedule(tenant, name, this.deps.shards.routes.shardCount);
  }

  private *view(rows: ScheduleRows, shard: number): Slices<ScheduleView> {
    const schedule = new Schedule(definitionCodec.read(new ByteReader(rows.definition)));
    readRunProgress(schedule, new ByteReader(rows.progress));
    const { definition, incarnation, isPaused, isHeld, runCount } = schedule;
    const runs = schedule.runs.slice(-constants.scheduleRunsKept);
    const { shiftMs } = definition;
    let { nextMs } = schedule;
    // The leader has not planned the next run yet, but will compute the same time.
    if (nextMs === unplanned)
      nextMs = yield* nextTime(schedule, this.deps.calendar, schedule.lastMs);
    return {
      ...definition,
      shard,
      incarnation,
      isPaused,
      isHeld,
      runCount,
      waitingRuns: schedule.backlog?.runs.length ?? 0,
      nextMs: nextMs === exhausted ? 0 : nextMs + shiftMs,
      runs: runs.toReversed().map(({ atMs, isManual, isMoved, ...task }) => {
        return { taskId: this.taskId(task, shard), atMs, isManual, isMoved };
      }),
    };
  }

  private taskId(task: TaskAddress, shard: number): string {
    return formatTaskAt(task, { shard, shards: this.deps.shards.routes.shardCount });
  }
}

/**
 * Returns the next run times after `fromMs`.
 * @param when - a new specification, or the timing of a stored schedule
 * @throws QueueError invalid_argument
 */
export function* timesOf(
  calendar: Calendar,
  when: ScheduleSpec | string,
  { fromMs, toMs = Number.POSITIVE_INFINITY, count }: TimesBounds,
): Slices<number[]> {
  const text = typeof when === "string" ? when : yield* calendar.normalize(when);
  const times: number[] = [];
  while (times.length < count) {
    const at = yield* calendar.next(text, times.at(-1) ?? fromMs);
    if (at === 0 || at > toMs) break;
    times.push(at);
  }
  return times;
}

/** Returns the idempotency key of a backfilled task. */
function backfillKey({ name, incarnation }: ScheduleView, atMs: number): string {
  return `${backfillKeyPrefix}${name}/${formatTime(atMs)}/${incarnation}`;
}

/** Returns the id that determines the schedule's shard. */
function idOf(tenant: string, name: string): Buffer {
  return keyedTaskId(tenant, `$schedule/${name}`);
}

/** Returns the schedule's stable position in its spread window, in [0, 1). */
function spreadFraction(tenant: string, name: string): number {
  return idOf(tenant, name).readUInt32BE(0) / 2 ** 32;
}

/** Encodes an undelayed task record whose payload is bytes[from..to). */
export function encodeRecord(
  out: ByteWriter,
  maxAttempts: number,
  metadata: Buffer | null,
  { bytes, from, to }: { readonly bytes: Uint8Array; readonly from: number; readonly to: number },
): void {
  encodeTaskRecord(out, { maxAttempts, delayMs: 0, runAtMs: 0, metadata }, bytes, from, to);
}

export function decodeRecord(record: Buffer) {
  const cursor = new RecordCursor(record);
  cursor.next();
  const payload = record.subarray(cursor.payloadFrom, cursor.payloadTo);
  return { maxAttempts: cursor.maxAttempts, metadata: cursor.metadata(), payload };
}

/** Returns the shard that stores a schedule. */
export function homeOfSchedule(tenant: string, name: string, shards: number): number {
  return shardOfTaskId(idOf(tenant, name), 0, shards);
}
