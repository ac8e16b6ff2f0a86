/**
 * Schedules create tasks at calendar times. A schedule is stored in one shard, and the command that
 * advances it also creates its tasks there. Each scheduled time therefore yields exactly one task,
 * even if the leader changes.
 *
 * The leader computes the times (plan.ts) and logs them; `apply` only compares and stores.
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { enumOf, field, listOf, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { confinedToQueues, type WithAllowedQueues } from "../../../engine/queue/allowed-queues.ts";
import { checkQueuePriority } from "../../../engine/queue/commands/queue-checks.ts";
import { checkHomeShard } from "../../../engine/queue/commands/task-homes.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";
import { RunAdmission } from "./blocking.ts";
import { continueAfterEdit, continueAfterPause, holdDueRuns } from "./edit.ts";
import {
  noSuchSchedule,
  requestRuns,
  type StartWaitingRunsCommand,
  startWaitingRuns,
  waitingRunsJob,
} from "./manual-runs.ts";
import { continueSlowPlans, planScheduleMoves } from "./plan.ts";
import { cover, schedulePositions } from "./rewind.ts";
import {
  cancelRun,
  isEnding,
  isForeign,
  isTracked,
  isUnfinished,
  prefetchRuns,
  ScheduledTaskBatch,
  unfinishedRuns,
} from "./run.ts";
import {
  definitionBytes,
  definitionCodec,
  encodedDefinition,
  exhausted,
  formerTimingBytes,
  hasDueRun,
  isHeldByWait,
  pauseBytes,
  prepaidPauses,
  readRunProgress,
  runProgressPrefix,
  Schedule,
  type ScheduleDefinition,
  type ScheduleMove,
  saveProgress,
  scheduleBytes,
  scheduleKey,
  schedulePool,
  scheduleRowPrefix,
  schedulesOf,
  unplanned,
} from "./state.ts";

export interface SetScheduleCommand extends WithAllowedQueues {
  readonly kind: "setSchedule";
  readonly tenant: string;
  readonly definition: ScheduleDefinition;
  /** The leader's wall clock, from which a new schedule or a new timing applies. */
  readonly fromMs: number;
  /** The limit on the tenant's schedules. It is logged so that releases may have different ones. */
  readonly schedulesMax: number;
}

export const scheduleActions = ["delete", "pause", "resume"] as const;

export interface ChangeScheduleCommand {
  readonly kind: "changeSchedule";
  readonly tenant: string;
  readonly name: string;
  readonly action: (typeof scheduleActions)[number];
  /** The leader's wall clock. Runs that were due during the pause are skipped. */
  readonly fromMs: number;
}

export interface MoveSchedulesCommand {
  readonly kind: "moveSchedules";
  readonly wallMs: number;
  readonly rules: string;
  readonly moves: readonly ScheduleMove[];
}

export interface ScheduleResult {
  readonly kind: "scheduled";
  /** 0, or an error code number. */
  readonly code: number;
}

const resultCodec = structCodec<ScheduleResult>("scheduled", {
  code: field.u8,
});

const resultOf = (code: number): ScheduleResult => ({ kind: "scheduled", code });
const notFound = resultOf(errorCodes.not_found.number);

const setFields = recordOf({
  definition: definitionCodec,
  fromMs: field.u48,
  schedulesMax: field.varint,
});

/** Returns the memory that setting a definition adds. */
function editGrowth(state: State, definition: ScheduleDefinition): number {
  const before = schedulesOf(state).find(definition.tenant, definition.name);
  if (!before) return scheduleBytes(new Schedule(definition));
  const { definition: old, nextMs } = before;
  const keepsTiming =
    old.when !== definition.when && nextMs !== exhausted && nextMs <= state.wallMs;
  const former = keepsTiming ? formerTimingBytes(old.when) : 0;
  return definitionBytes(definition) - definitionBytes(old) + former;
}

/** Returns whether the schedule must forget the tasks that the token could not cancel directly. */
function restrictsCancel({ allowed, definition }: SetScheduleCommand): boolean {
  return allowed !== undefined && definition.overlap === "cancel";
}

const setSchedule: CommandType<SetScheduleCommand, ScheduleResult> = {
  kind: "setSchedule",
  number: 45,
  // Its runs are admitted when they are due, so a tenant at its quotas can still edit it.
  admission(state, { definition }) {
    const { queue, record } = definition;
    const isKept = scheduledQueue(state, definition).includes(queue);
    return { tasks: 0, queues: isKept ? [] : [queue], bytes: record.length };
  },
  result: resultCodec,
  encode: setFields.write,
  decode(input) {
    const fields = setFields.read(input);
    return { kind: "setSchedule", tenant: fields.definition.tenant, ...fields };
  },
  stamp: (command, fromMs) => ({ ...command, fromMs }),
  growth: (state, { definition }) => ({ pool: schedulePool, bytes: editGrowth(state, definition) }),
  prefetch(state, command) {
    const { tenant, name } = command.definition;
    const schedule = restrictsCancel(command) && schedulesOf(state).find(tenant, name);
    return schedule ? prefetchRuns(state, schedule.runs) : null;
  },
  apply(state, command, at) {
    const { definition, fromMs, schedulesMax } = command;
    const schedules = schedulesOf(state);
    const { tenant, name } = definition;
    const code =
      checkQueuePriority(state, definition) ||
      checkHomeShard(state, { ...definition, records: definition.record });
    if (code !== 0) return resultOf(code);
    const before = schedules.find(tenant, name);
    if (!before && schedules.countOf(tenant) >= schedulesMax)
      return resultOf(errorCodes.overloaded.number);
    if (before) schedules.remove(before);
    const schedule = before ?? new Schedule(definition);
    const old = schedule.definition;
    schedule.definition = definition;
    schedules.add(schedule);
    if (restrictsCancel(command)) {
      schedule.runs = schedule.runs.filter((run) => !isForeign(state, run, command));
    }
    if (old.queue !== definition.queue) {
      for (const run of schedule.runs) run.isMoved = true;
    }
    if (before) {
      continueAfterEdit(schedule, old, fromMs);
    } else {
      schedule.lastMs = fromMs;
      schedule.nextMs = unplanned;
    }
    schedule.revision = at.index * constants.entryCommands + at.position;
    if (!before) schedule.incarnation = schedule.revision;
    const key = scheduleRowPrefix + scheduleKey(definition);
    state.overlay.replace(key, encodedDefinition(definition));
    saveProgress(state, schedule);
    return resultOf(0);
  },
};

const changeSchedule: CommandType<ChangeScheduleCommand, ScheduleResult> = {
  ...structCodec<ChangeScheduleCommand>("changeSchedule", {
    tenant: field.latin1,
    name: field.latin1,
    action: enumOf(scheduleActions),
    fromMs: field.u48,
  }),
  number: 46,
  admission: "settle",
  result: resultCodec,
  stamp: (command, fromMs) => ({ ...command, fromMs }),
  growth(state, { tenant, name, action }) {
    const pauses = schedulesOf(state).find(tenant, name)?.pastPauses.length ?? 0;
    const isAdded = action === "resume" && pauses >= prepaidPauses;
    return isAdded ? { pool: schedulePool, bytes: pauseBytes } : null;
  },
  apply(state, { tenant, name, action, fromMs }) {
    const schedules = schedulesOf(state);
    const schedule = schedules.find(tenant, name);
    if (!schedule) return notFound;
    if (action === "delete") {
      schedules.remove(schedule);
      state.overlay.remove(scheduleRowPrefix + scheduleKey(schedule.definition));
      state.overlay.remove(schedule.progressKey);
      return resultOf(0);
    }
    const isPaused = action === "pause";
    if (schedule.isPaused === isPaused) return resultOf(0);
    schedule.isPaused = isPaused;
    if (isPaused) holdDueRuns(schedule, fromMs);
    else if (continueAfterPause(schedule, fromMs)) schedules.counts.missed++;
    saveProgress(state, schedule);
    return resultOf(0);
  },
};

const moveCodec = recordOf<ScheduleMove>({
  tenant: field.latin1,
  name: field.latin1,
  revision: field.varint,
  expectedMs: field.u48,
  runs: listOf(field.u48),
  lastMs: field.u48,
  nextMs: field.u48,
  isMissed: field.bool,
});

const moveSchedules: CommandType<MoveSchedulesCommand, DoneResult> = {
  ...structCodec<MoveSchedulesCommand>("moveSchedules", {
    wallMs: field.u48,
    rules: field.latin1,
    moves: listOf(moveCodec),
  }),
  number: 47,
  admission: "leader",
  result: doneCodec,
  prefetch(state, { moves }) {
    const missing: Prefetch[] = [];
    for (const move of moves) {
      const schedule = move.runs.length > 0 ? scheduleOf(state, move) : null;
      if (!schedule) continue;
      const runs = schedule.runs.filter((run) => isTracked(schedule, run));
      missing.push(...(prefetchRuns(state, runs) ?? []));
    }
    return missing.length > 0 ? missing : null;
  },
  apply(state, { wallMs, rules, moves }) {
    const batch = new ScheduledTaskBatch(state);
    for (const move of moves) {
      const schedule = scheduleOf(state, move);
      if (schedule) applyMove(state, schedule, { move, batch, rules, wallMs });
    }
    batch.finish();
    return { kind: "done" };
  },
};

/** Returns the schedule of a move, or null if it has changed since the leader planned the move. */
function scheduleOf(state: State, move: ScheduleMove): Schedule | null {
  const schedule = schedulesOf(state).find(move.tenant, move.name);
  const isSame =
    schedule?.revision === move.revision &&
    schedule.nextMs === move.expectedMs &&
    !schedule.isPaused;
  return schedule && isSame ? schedule : null;
}

interface MoveContext {
  readonly move: ScheduleMove;
  readonly batch: ScheduledTaskBatch;
  readonly rules: string;
  readonly wallMs: number;
}

function applyMove(state: State, schedule: Schedule, context: MoveContext): void {
  const { move, batch, rules, wallMs } = context;
  const schedules = schedulesOf(state);
  const { counts } = schedules;
  const { maxRuns } = schedule.definition;
  // If the run was held through a pause, the position is beyond it and must stay there.
  const resumedMs = schedule.isHeld ? schedule.lastMs : 0;
  if (isHeldByWait(schedule, schedule.definition)) {
    schedule.onTimeUntilMs = Math.max(schedule.onTimeUntilMs, wallMs - schedule.definition.shiftMs);
  }
  schedule.isHeld = false;
  schedule.rules = rules;
  schedule.lastMs = move.lastMs;
  schedule.nextMs = move.nextMs;
  for (const atMs of move.runs) {
    const action = resolveOverlap(state, schedule, batch, atMs);
    if (action === "skip") {
      counts.overlapped++;
      continue;
    }
    if (action === "wait") {
      schedule.isHeld = true;
      schedule.lastMs = Math.max(resumedMs, atMs - 1);
      schedule.nextMs = atMs;
      break;
    }
    cover(schedule, atMs);
    batch.add(schedule, atMs, false);
    counts.made++;
    if (++schedule.runCount === maxRuns) {
      schedule.nextMs = exhausted;
      break;
    }
  }
  // If the same run is still held, the times after it have not been skipped yet.
  const isUnmoved = schedule.isHeld && schedule.nextMs === move.expectedMs;
  if (move.isMissed && !isUnmoved) counts.missed++;
  saveProgress(state, schedule);
  // Avoid logging the move repeatedly: `leaderJob.wait` polls the unfinished run instead.
  if (schedule.isHeld) schedules.due.set(schedule, wallMs + 4 * constants.scheduleOverlapPollMs);
}

/** Applies the overlap policy to a run that is due. */
function resolveOverlap(state: State, schedule: Schedule, batch: ScheduledTaskBatch, atMs: number) {
  const { overlap } = schedule.definition;
  if (overlap === "allow") return "run";
  batch.finish();
  const unfinished = unfinishedRuns(state, schedule);
  if (overlap === "wait" && hasOlderWaitingRun(schedule, atMs)) return overlap;
  if (unfinished.length === 0) return "run";
  if (overlap !== "cancel") return overlap;
  for (const run of unfinished) cancelRun(state, schedule, run);
  return unfinished.some((run) => isUnfinished(state, run)) ? "wait" : "run";
}

function isStillHeld(state: State, schedule: Schedule): boolean {
  const { definition, runs, nextMs } = schedule;
  if (definition.overlap === "cancel") return runs.some((run) => isEnding(state, run));
  if (definition.overlap !== "wait") return false;
  return hasOlderWaitingRun(schedule, nextMs) || runs.some((run) => isUnfinished(state, run));
}

function hasOlderWaitingRun({ backlog }: Schedule, atMs: number): boolean {
  return (backlog?.runs[0]?.atMs ?? atMs) < atMs;
}

const movesJob: LeaderJob<MoveSchedulesCommand> = {
  admission: "create",
  watches: schedulesOf,
  wait(state, now) {
    const { wallMs, calendar, admission } = now;
    const schedules = schedulesOf(state);
    const { due } = schedules;
    if (!due.first || !calendar) return Number.POSITIVE_INFINITY;
    if (schedules.comparedRules !== calendar.rules) {
      schedules.comparedRules = calendar.rules;
      // Recompute the times that were derived from other time-zone rules.
      for (const schedule of schedules.all()) {
        const isStale = schedule.rules !== calendar.rules && schedule.nextMs > unplanned;
        if (isStale && schedule.heapAt >= 0) due.set(schedule, 0);
      }
    }
    const slowMs = continueSlowPlans(schedules, now);
    let polls = 0;
    for (let first = due.first; first.dueMs <= wallMs; first = due.first) {
      polls += 1 + first.runs.length / constants.scheduleTaskRuns;
      if (polls > constants.scheduleOverlapPolls) return 1;
      // If the previous run is in memory, its state can be polled without logging a command.
      let deferMs = first.isHeld && isStillHeld(state, first) ? constants.scheduleOverlapPollMs : 0;
      if (deferMs === 0 && (first.isHeld || hasDueRun(first, wallMs))) {
        deferMs = new RunAdmission(state, admission).block(first);
      }
      if (deferMs === 0) break;
      due.set(first, wallMs + deferMs);
    }
    return Math.min(due.first.dueMs - wallMs, slowMs);
  },
  command(state, now) {
    const { wallMs, calendar } = now;
    const admission = new RunAdmission(state, now.admission);
    const moves = calendar ? planScheduleMoves(schedulesOf(state), now, calendar, admission) : [];
    return { kind: "moveSchedules", wallMs, rules: calendar?.rules ?? "", moves };
  },
};

const leaderJob: LeaderJob<MoveSchedulesCommand | StartWaitingRunsCommand> = {
  admission: "create",
  watches: schedulesOf,
  wait: (state, now) => Math.min(movesJob.wait(state, now), waitingRunsJob.wait(state, now)),
  command(state, now) {
    const isMoveFirst = movesJob.wait(state, now) <= waitingRunsJob.wait(state, now);
    return (isMoveFirst ? movesJob : waitingRunsJob).command(state, now);
  },
};

function scheduledQueue(
  state: State,
  { tenant, name }: Pick<ScheduleDefinition, "tenant" | "name">,
) {
  const schedule = schedulesOf(state).find(tenant, name);
  return schedule ? [schedule.definition.queue] : [];
}

export const scheduleModule = {
  commands: [
    confinedToQueues(
      setSchedule,
      (state, { definition }) => scheduledQueue(state, definition),
      notFound,
    ),
    confinedToQueues(changeSchedule, scheduledQueue, notFound),
    moveSchedules,
    confinedToQueues(requestRuns, scheduledQueue, noSuchSchedule),
    startWaitingRuns,
  ],
  rows: [
    {
      prefix: scheduleRowPrefix,
      storage: tenantInKey,
      memory: schedulePool,
      load(state, _key, row) {
        const schedule = new Schedule(definitionCodec.read(new ByteReader(row)));
        schedulesOf(state).add(schedule);
      },
      recover: recoverIfValid((_key, row) => definitionCodec.read(new ByteReader(row))),
    },
    {
      prefix: runProgressPrefix,
      memory: schedulePool,
      load(state, key, row) {
        const [tenant = "", name = ""] = key.slice(1).split("\0");
        const schedules = schedulesOf(state);
        const schedule = schedules.find(tenant, name);
        if (!schedule) return;
        readRunProgress(schedule, new ByteReader(row));
        schedules.reschedule(schedule);
      },
      recover(key, row, put) {
        const [tenant = "", name = ""] = key.slice(1).split("\0");
        readRunProgress(new Schedule({ tenant, name } as ScheduleDefinition), new ByteReader(row));
        put(key, row);
      },
    },
  ],
  leaderJob,
  wallPositions: schedulePositions,
  *taskSources(state, tenant, wants) {
    for (const { definition } of schedulesOf(state).of(tenant)) {
      const { name, queue, record } = definition;
      const remedy = "delete it, or change its queue or fairnessKey first";
      if (wants(queue)) yield { name: `the schedule ${name}`, remedy, queue, record };
    }
  },
  check: checkSchedules,
} as const satisfies QueueModule;

/** Asserts that rows and memory agree, and that exactly the active schedules are in the heap. */
function checkSchedules(state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  const schedules = schedulesOf(state);
  let definitions = 0;
  for (const key of rows.keys()) if (key.startsWith(scheduleRowPrefix)) definitions++;
  if (definitions !== schedules.size) {
    throw new Error(`${definitions} schedules stored, ${schedules.size} in memory`);
  }
  for (const schedule of schedules.all()) {
    const key = scheduleKey(schedule.definition);
    const isStored = rows.has(scheduleRowPrefix + key) && rows.has(runProgressPrefix + key);
    const isActive = !schedule.isPaused && schedule.nextMs !== exhausted;
    if (schedule.backlog && schedule.backlog.heapAt < 0) throw new Error(`backlog of ${key}`);
    if (!isStored || isActive !== schedule.heapAt >= 0) throw new Error(`schedule ${key}`);
  }
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    schedule: typeof scheduleModule;
  }
}
