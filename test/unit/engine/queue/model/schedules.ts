/**
 * Schedules in the naive model. Each scheduled time is handled separately, and creates its task
 * through the model. The leader's decisions (times, missed runs) come with the commands.
 */
import assert from "node:assert/strict";
import { ByteWriter } from "../../../../../src/common/base/bytes.ts";
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import {
  encodeTaskRecord,
  RecordCursor,
} from "../../../../../src/engine/queue/state/task-record.ts";
import type {
  MoveSchedulesCommand,
  SetScheduleCommand,
} from "../../../../../src/server/features/schedules/commands.ts";
import type {
  RequestRunsCommand,
  RequestRunsResult,
} from "../../../../../src/server/features/schedules/manual-runs.ts";
import type { ScheduleDefinition } from "../../../../../src/server/features/schedules/state.ts";
import type { ScheduleOp, ScheduleOutcome, TaskName, TaskSpec } from "../ops.ts";

export interface ModelSchedule {
  definition: ScheduleDefinition;
  revision: number;
  paused: boolean;
  /** Whether the run at `next` is due and waits. */
  held: boolean;
  /** 0 = finished, 1 = not yet computed. */
  next: number;
  made: number;
  tasks: TaskName[];
}

/** The part of the model that schedules use. */
export interface ScheduleHost {
  readonly now: number;
  newBlockKeys(definition: ScheduleDefinition): string[];
  createTask(definition: ScheduleDefinition, task: TaskName, keys: readonly string[]): void;
  stateOf(task: TaskName): number;
  isRevoked(task: TaskName): boolean;
  cancelTask(tenant: string, task: TaskName): void;
}

const answer = (code: number): ScheduleOutcome => ({ kind: "scheduled", code });

export class ModelSchedules {
  readonly all = new Map<string, ModelSchedule>();
  /** Tasks that their schedule has seen complete. They do not count again after a retry. */
  private readonly done = new WeakSet<TaskName>();
  private readonly manual = new WeakSet<TaskName>();
  private readonly host: ScheduleHost;

  constructor(host: ScheduleHost) {
    this.host = host;
  }

  apply(
    op: ScheduleOp,
    index: number,
    offset: number,
  ): ScheduleOutcome | RequestRunsResult | { readonly kind: "done" } {
    const ids = new BlockIds(this.host);
    if (op.kind === "setSchedule") return this.set(op, index * 4096 + offset);
    if (op.kind === "moveSchedules") {
      for (const move of op.moves) this.move(move, ids);
      return { kind: "done" };
    }
    const schedule = this.all.get(`${op.tenant}\0${op.name}`);
    if (op.kind === "requestRuns") return this.runNow(schedule, op, ids);
    if (!schedule) return answer(errorCodes.not_found.number);
    if (op.action === "delete") this.all.delete(`${op.tenant}\0${op.name}`);
    else if (schedule.paused !== (op.action === "pause")) {
      schedule.paused = !schedule.paused;
      const isDue = schedule.next > 1 && schedule.next + schedule.definition.shiftMs <= op.fromMs;
      schedule.held = schedule.held || (schedule.paused && isDue);
      if (!schedule.paused && !schedule.held && schedule.next !== 0) schedule.next = 1;
    }
    return answer(0);
  }

  /** The model covers only single manual runs that ignore overlaps. */
  private runNow(
    schedule: ModelSchedule | undefined,
    { overlap, toMs, nowMs }: RequestRunsCommand,
    ids: BlockIds,
  ): RequestRunsResult {
    assert.ok(overlap === "allow" && toMs === null);
    const result = { kind: "runsRequested", isFuture: false } as const;
    if (!schedule) return { ...result, code: errorCodes.not_found.number, runs: [] };
    const made = this.make(schedule, ids);
    this.manual.add(made);
    const task = { blockKey: made.key, offset: made.offset };
    return { ...result, code: 0, runs: [{ outcome: "created", atMs: nowMs, task, canceled: [] }] };
  }

  private set({ definition }: SetScheduleCommand, revision: number): ScheduleOutcome {
    const key = `${definition.tenant}\0${definition.name}`;
    const before = this.all.get(key);
    const old = before?.definition;
    if (before) {
      const isOver = definition.maxRuns > 0 && before.made >= definition.maxRuns;
      const isRetimed = old?.when !== definition.when && !before.held;
      const next = isOver ? 0 : isRetimed || before.next === 0 ? 1 : before.next;
      this.all.set(key, { ...before, definition, revision, next, held: before.held && !isOver });
      return answer(0);
    }
    const progress = { paused: false, held: false, next: 1, made: 0, tasks: [] };
    this.all.set(key, { definition, revision, ...progress });
    return answer(0);
  }

  private move(move: MoveSchedulesCommand["moves"][number], ids: BlockIds): void {
    const schedule = this.all.get(`${move.tenant}\0${move.name}`);
    if (schedule?.revision !== move.revision || schedule.paused) return;
    if (schedule.next !== move.expectedMs) return;
    schedule.next = move.nextMs;
    schedule.held = false;
    for (const atMs of move.runs) {
      const { overlap, maxRuns } = schedule.definition;
      if (overlap !== "allow") ids.close();
      const going = overlap === "allow" ? [] : schedule.tasks.filter((task) => this.isGoing(task));
      if (going.length > 0 && overlap === "skip") continue;
      if (overlap === "cancel") {
        for (const task of going) this.host.cancelTask(schedule.definition.tenant, task);
      }
      if (going.some((task) => this.isGoing(task))) {
        schedule.next = atMs;
        schedule.held = true;
        return;
      }
      this.make(schedule, ids);
      if (++schedule.made === maxRuns) {
        schedule.next = 0;
        return;
      }
    }
  }

  private isGoing(task: TaskName): boolean {
    const state = this.host.stateOf(task);
    if (state === taskState.completed) this.done.add(task);
    return this.isUnfinished(task);
  }

  private isUnfinished(task: TaskName): boolean {
    const state = this.host.stateOf(task);
    return this.host.isRevoked(task) || (state <= taskState.leased && !this.done.has(task));
  }

  private make(schedule: ModelSchedule, ids: BlockIds): TaskName {
    const task = ids.next(schedule.definition);
    this.host.createTask(schedule.definition, task, ids.keys);
    const isTracked = (old: TaskName) =>
      this.manual.has(old) || schedule.definition.overlap !== "allow";
    schedule.tasks = [...schedule.tasks, task].filter(
      (old, i, all) => i >= all.length - 10 || (isTracked(old) && this.isUnfinished(old)),
    );
    return task;
  }
}

/** The ids of the tasks that one command creates. Consecutive tasks of one queue share a block. */
class BlockIds {
  /** The keys of the current block and of its copies. */
  keys: readonly string[] = [];
  private readonly host: ScheduleHost;
  private count = 0;
  private last: ScheduleDefinition | null = null;

  constructor(host: ScheduleHost) {
    this.host = host;
  }

  /** Ends the current block. Call it before reading earlier tasks. */
  close(): void {
    this.last = null;
  }

  next(definition: ScheduleDefinition): TaskName {
    const { last } = this;
    const isSame =
      last?.tenant === definition.tenant &&
      last.queue === definition.queue &&
      last.priority === definition.priority;
    if (!isSame || this.count === 256) {
      this.count = 0;
      this.keys = this.host.newBlockKeys(definition);
    }
    this.last = definition;
    return { key: this.keys[0] ?? "", offset: this.count++ };
  }
}

/** Returns the task that the named schedule creates from its record. */
export function specOf(name: string, record: Buffer): TaskSpec {
  const cursor = new RecordCursor(record);
  cursor.next();
  const metadata = encodeMetadata({ schedule: name, scheduledAt: "2026-12-19T18:00:00.000Z" });
  const out = new ByteWriter(64);
  const { maxAttempts: max } = cursor;
  const own = { maxAttempts: max, delayMs: 0, runAtMs: 0, metadata };
  encodeTaskRecord(out, own, record, cursor.payloadFrom, cursor.payloadTo);
  return { payload: "", max, delayMs: 0, runAtMs: 0, size: out.length };
}
