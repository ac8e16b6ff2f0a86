/**
 * Runs that a client requests: one now, or those of a past period (a backfill). They are created in
 * the schedule's shard, so that the overlap policy sees them and applies to them.
 */

import {
  enumOf,
  field,
  listOf,
  nullable,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import type { WithAllowedQueues } from "../../../engine/queue/allowed-queues.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import { prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import { type Footprint, noFootprint } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
} from "../../../engine/queue/module.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { footprintOfRuns, RunAdmission } from "./blocking.ts";
import {
  cancelRun,
  isForeign,
  isUnfinished,
  prefetchRuns,
  ScheduledTaskBatch,
  taskOfRun,
  unfinishedRuns,
} from "./run.ts";
import {
  type ManualRun,
  manualRunsCodec,
  type Overlap,
  overlaps,
  prepaidRuns,
  runBytes,
  runCountOf,
  type Schedule,
  saveProgress,
  schedulePool,
  schedulesOf,
} from "./state.ts";

export interface RequestRunsCommand extends WithAllowedQueues {
  readonly kind: "requestRuns";
  readonly tenant: string;
  readonly name: string;
  /** null for the schedule's own policy. */
  readonly overlap: Overlap | null;
  /** The leader's wall clock. */
  readonly nowMs: number;
  /** The end of a backfill's range, or null to request one run at `nowMs`. */
  readonly toMs: number | null;
  /** The runs of a backfill, oldest first. */
  readonly backfill: readonly ManualRun[];
}

/** Stored by index. */
const runOutcomes = ["created", "waiting", "skipped"] as const;

export interface RequestedRun {
  readonly outcome: (typeof runOutcomes)[number];
  readonly atMs: number;
  /** null unless the outcome is `created`. */
  readonly task: TaskAddress | null;
  /** The tasks that this run canceled. */
  readonly canceled: readonly TaskAddress[];
}

export interface RequestRunsResult {
  readonly kind: "runsRequested";
  /** 0, or an error code number. */
  readonly code: number;
  /** Whether nothing was done because the backfill's range ends in the future. */
  readonly isFuture: boolean;
  readonly runs: readonly RequestedRun[];
}

const addressCodec = recordOf<TaskAddress>({ blockKey: field.latin1, offset: field.u8 });

const rejected = (code: number): RequestRunsResult => ({
  kind: "runsRequested",
  code,
  isFuture: false,
  runs: [],
});

export const noSuchSchedule = rejected(errorCodes.not_found.number);

export const requestRuns: CommandType<RequestRunsCommand, RequestRunsResult> = {
  ...structCodec<Omit<RequestRunsCommand, "allowed">>("requestRuns", {
    tenant: field.latin1,
    name: field.latin1,
    overlap: nullable(enumOf(overlaps)),
    nowMs: field.u48,
    toMs: nullable(field.u48),
    backfill: manualRunsCodec,
  }),
  number: 48,
  admission: footprintOfRequest,
  result: structCodec<RequestRunsResult>("runsRequested", {
    code: field.u8,
    isFuture: field.bool,
    runs: listOf(
      recordOf<RequestedRun>({
        outcome: enumOf(runOutcomes),
        atMs: field.u48,
        task: nullable(addressCodec),
        canceled: listOf(addressCodec),
      }),
    ),
  }),
  stamp: (command, nowMs) => ({ ...command, nowMs }),
  growth(state, { tenant, name, backfill }) {
    const schedule = schedulesOf(state).find(tenant, name);
    if (!schedule) return null;
    const prepaid = Math.max(0, prepaidRuns - runCountOf(schedule));
    return { pool: schedulePool, bytes: runBytes * (Math.max(1, backfill.length) - prepaid) };
  },
  prefetch(state, { tenant, name, backfill }) {
    const schedule = schedulesOf(state).find(tenant, name);
    const missing = schedule ? missingBlocks(state, schedule, backfill) : [];
    return missing.length > 0 ? missing : null;
  },
  apply(state, command) {
    const { tenant, name, overlap, nowMs, toMs, backfill } = command;
    const schedule = schedulesOf(state).find(tenant, name);
    if (!schedule) return noSuchSchedule;
    const isFuture = (toMs ?? 0) > nowMs + constants.scheduleBackfillSkewMs;
    if (isFuture) return { ...rejected(0), isFuture };
    const waitingNow = schedule.backlog?.runs.find(({ key }) => key === "");
    const policy = overlap ?? schedule.definition.overlap;
    const now = (policy === "wait" && waitingNow) || { atMs: nowMs, key: "" };
    const runs = toMs === null ? [now] : backfill;
    const request = new RunRequest(state, schedule, new ScheduledTaskBatch(state));
    const code = request.apply(runs, policy, command);
    saveProgress(state, schedule);
    if (code !== 0) return rejected(code);
    return {
      kind: "runsRequested",
      code,
      isFuture,
      runs: runs.map((run) => request.outcomeOf(run)),
    };
  },
};

/** Only `allow` creates several tasks at once. A repeated backfill adds only the missing ones. */
function footprintOfRequest(state: State, command: RequestRunsCommand): Footprint {
  const { tenant, name, overlap, toMs, backfill } = command;
  const schedule = schedulesOf(state).find(tenant, name);
  if (!schedule) return noFootprint;
  const policy = overlap ?? schedule.definition.overlap;
  if (toMs === null) return footprintOfRuns(state, schedule, 1, policy);
  const max = policy === "allow" ? backfill.length : 1;
  const footprintOf = ({ length }: readonly ManualRun[]) =>
    length === 0 ? noFootprint : footprintOfRuns(state, schedule, Math.min(length, max), policy);
  return {
    ...footprintOf(backfill),
    refine(store) {
      const waiting = new Set(schedule.backlog?.runs.map(identityOf));
      const fresh = footprintOf(
        backfill.filter(
          ({ key }) =>
            !waiting.has(key) && !taskOfRun(state, { blockKey: key, offset: 0 }, store).block,
        ),
      );
      return fresh.refine?.(store) ?? fresh;
    },
  };
}

/** Returns the blocks of earlier runs, of the oldest waiting run, and of the requested ones. */
function missingBlocks(state: State, schedule: Schedule, asked: readonly ManualRun[]): Prefetch[] {
  const runs = [...(schedule.backlog?.runs.slice(0, 1) ?? []), ...asked];
  const own = runs.flatMap(({ key }) =>
    key === "" ? [] : (prefetchTask(state, { blockKey: key, offset: 0 }, null) ?? []),
  );
  return [...(prefetchRuns(state, schedule.runs) ?? []), ...own];
}

/** Identifies a manual run within its schedule. */
const identityOf = ({ atMs, key }: ManualRun) => key || String(atMs);

/** Applies an overlap policy to the manual runs of one schedule, and records what happened. */
class RunRequest {
  private readonly state: State;
  private readonly schedule: Schedule;
  private readonly batch: ScheduledTaskBatch;
  private readonly created = new Map<string, TaskAddress>();
  private readonly waiting: Set<string>;
  private readonly canceled = new Map<ManualRun, readonly TaskAddress[]>();

  constructor(state: State, schedule: Schedule, batch: ScheduledTaskBatch) {
    this.state = state;
    this.schedule = schedule;
    this.batch = batch;
    this.waiting = new Set(schedule.backlog?.runs.map(identityOf));
  }

  /** @returns 0, or an error code number */
  apply(runs: readonly ManualRun[], policy: Overlap, caller: WithAllowedQueues): number {
    const { state, schedule } = this;
    // Of simultaneous runs, `skip` admits only the first, and `cancel` would leave only the last.
    const admitted = { allow: runs, wait: runs, skip: runs.slice(0, 1), cancel: runs.slice(-1) };
    const fresh = admitted[policy].filter(
      (run) => !this.taskOf(run) && !this.waiting.has(identityOf(run)),
    );
    const [first] = fresh;
    if (!first) return 0;
    const code = first.key === "" ? 0 : checkQueueAccepts(state, schedule.definition);
    if (code !== 0) return code;
    if (policy === "wait") return this.addWaiting(fresh);
    const unfinished = policy === "allow" ? [] : unfinishedRuns(state, schedule);
    if (policy === "skip" && unfinished.length > 0) return 0;
    if (unfinished.some((run) => isForeign(state, run, caller))) {
      return errorCodes.permission_denied.number;
    }
    for (const run of unfinished) cancelRun(state, schedule, run);
    this.canceled.set(first, unfinished);
    if (unfinished.some((run) => isUnfinished(state, run))) return this.waitForHandlers(first);
    for (const run of fresh) this.create(run);
    return 0;
  }

  /** Lets a run wait for the handlers that it canceled. It replaces a waiting "run now". */
  private waitForHandlers(run: ManualRun): number {
    const runs = this.schedule.backlog?.runs ?? [];
    const index = run.key === "" ? runs.findIndex(({ key }) => key === "") : -1;
    const [replaced] = index < 0 ? [] : runs.splice(index, 1);
    if (replaced) this.waiting.delete(identityOf(replaced));
    return this.addWaiting([run]);
  }

  private addWaiting(runs: readonly ManualRun[]): number {
    const { schedule, waiting } = this;
    if (waiting.size + runs.length > constants.scheduleWaitingRuns) {
      return errorCodes.overloaded.number;
    }
    for (const run of runs) waiting.add(identityOf(run));
    schedule.addWaiting(runs);
    this.startOldest();
    return 0;
  }

  /** Creates the task of the oldest waiting run if it is its turn. Returns whether it was. */
  startOldest(): boolean {
    const { state, schedule } = this;
    const runs = schedule.backlog?.runs ?? [];
    const [oldest] = runs;
    if (!oldest || heldRunIsFirst(schedule) || unfinishedRuns(state, schedule).length > 0) {
      return false;
    }
    if (!this.taskOf(oldest)) this.create(oldest);
    runs.shift();
    return true;
  }

  private create(run: ManualRun): void {
    this.created.set(identityOf(run), this.batch.addManual(this.schedule, run));
  }

  private taskOf(run: ManualRun): TaskAddress | null {
    const backfilled = { blockKey: run.key, offset: 0 };
    if (run.key !== "" && taskOfRun(this.state, backfilled).block) return backfilled;
    const created = this.created.get(identityOf(run));
    return created ? { blockKey: created.blockKey, offset: created.offset } : null;
  }

  outcomeOf(run: ManualRun): RequestedRun {
    const task = this.taskOf(run);
    const otherwise = this.waiting.has(identityOf(run)) ? "waiting" : "skipped";
    const canceled = this.canceled.get(run) ?? [];
    return { outcome: task ? "created" : otherwise, atMs: run.atMs, task, canceled };
  }
}

/** Waiting runs start in the order of their times, whether they are scheduled or manual. */
function heldRunIsFirst({ isHeld, isPaused, nextMs, backlog }: Schedule): boolean {
  return isHeld && !isPaused && nextMs <= (backlog?.runs[0]?.atMs ?? 0);
}

export interface StartWaitingRunsCommand {
  readonly kind: "startWaitingRuns";
  readonly schedules: readonly { readonly tenant: string; readonly name: string }[];
}

export const startWaitingRuns: CommandType<StartWaitingRunsCommand, DoneResult> = {
  ...structCodec<StartWaitingRunsCommand>("startWaitingRuns", {
    schedules: listOf(recordOf({ tenant: field.latin1, name: field.latin1 })),
  }),
  number: 49,
  admission: "leader",
  result: doneCodec,
  prefetch(state, command) {
    const missing = namedSchedules(state, command).flatMap((schedule) =>
      missingBlocks(state, schedule, []),
    );
    return missing.length > 0 ? missing : null;
  },
  apply(state, command) {
    const batch = new ScheduledTaskBatch(state);
    for (const schedule of namedSchedules(state, command)) {
      const hasStarted = new RunRequest(state, schedule, batch).startOldest();
      // Even without a start, earlier runs may have been marked as done.
      saveProgress(state, schedule);
      // Without a start, the earlier run was not in memory. Avoid logging the command at every poll.
      const waitMs = (hasStarted ? 1 : 4) * constants.scheduleOverlapPollMs;
      const { backlog } = schedule;
      if (backlog) schedulesOf(state).backlogs.set(backlog, state.counters.timeMs + waitMs);
    }
    return doneResult;
  },
};

function namedSchedules(state: State, { schedules }: StartWaitingRunsCommand): Schedule[] {
  return schedules.flatMap(({ tenant, name }) => schedulesOf(state).find(tenant, name) ?? []);
}

/** Polls the schedules that have waiting manual runs. */
export const waitingRunsJob: LeaderJob<StartWaitingRunsCommand> = {
  admission: "create",
  watches: schedulesOf,
  wait(state, { queueMs, admission }) {
    const { backlogs } = schedulesOf(state);
    let polls = 0;
    for (let first = backlogs.first; first; first = backlogs.first) {
      polls += 1 + first.schedule.runs.length / constants.scheduleTaskRuns;
      if (polls > constants.scheduleOverlapPolls) return 1;
      if (first.dueMs > queueMs) return first.dueMs - queueMs;
      const deferMs = awaitsEarlierRun(state, first.schedule)
        ? constants.scheduleOverlapPollMs
        : new RunAdmission(state, admission, "wait").block(first.schedule);
      if (deferMs === 0) return first.dueMs - queueMs;
      backlogs.set(first, queueMs + deferMs);
    }
    return Number.POSITIVE_INFINITY;
  },
  command(state, now) {
    const admission = new RunAdmission(state, now.admission, "wait");
    const schedules: Schedule["definition"][] = [];
    for (const { schedule } of schedulesOf(state).backlogs.upTo(now.queueMs)) {
      // `wait` defers it.
      if (admission.capacity(schedule) === 0) break;
      admission.admit(schedule, 1);
      if (schedules.push(schedule.definition) === constants.scheduleSliceTasksMin) break;
    }
    return { kind: "startWaitingRuns", schedules };
  },
};

function awaitsEarlierRun(state: State, schedule: Schedule): boolean {
  return heldRunIsFirst(schedule) || schedule.runs.some((run) => isUnfinished(state, run));
}
