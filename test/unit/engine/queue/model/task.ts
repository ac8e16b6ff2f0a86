/** The tasks, blocks and queues of the naive model (model.ts), and their orderings. */

import type { TaskFields } from "../../../../../src/common/base/task/fields.ts";
import type { QueueSettings } from "../../../../../src/common/base/task/queue-settings.ts";
import {
  inheritsAttempts,
  resolveMaxAttempts,
} from "../../../../../src/common/base/task/queue-settings.ts";
import { retryBackoffMs } from "../../../../../src/engine/queue/backoff.ts";
import type { Settings } from "../../../../../src/engine/queue/command.ts";
import { failureReason, taskState } from "../../../../../src/engine/queue/state/block.ts";
import {
  type Grant,
  type Op,
  recordsOf,
  type SettleItem,
  type TaskName,
  type TaskSpec,
} from "../ops.ts";

/** What a task's last settle left: a result, an error, or the mark of an expired lease. */
export interface Trace {
  readonly op: "complete" | "fail" | "nack" | "postpone" | "expired";
  readonly result: string | null;
  readonly error: string;
}

export interface ModelTask {
  readonly block: ModelBlock;
  readonly offset: number;
  /** The address that its id names. That of a keyed task is not its place. */
  readonly name: TaskName;
  readonly createdAt: number;
  /** Follows the queue until the first claim. */
  readonly max: number;
  fixedMax?: number;
  size: number;
  /** What its record holds. */
  spec: TaskSpec;
  state: number;
  /** Its `failureReason`; 0 unless it has failed. */
  reason: number;
  attempts: number;
  /** Position in its queue: tasks that become ready together get the same number. */
  order: number;
  /** The `order` that it had before its last claim, if that was a prefetch; otherwise 0. */
  formerOrder: number;
  due: number;
  token: number;
  worker: string;
  leaseMs: number;
  /** Whether its last lease had a heartbeat. */
  isRenewed: boolean;
  trace: Trace | null;
  updated: number;
  abandons: number;
  /** When the task expires unless a worker has started it; 0 = never. */
  startBy: number;
  /** Which of the two times are wall times, and so move when the wall clock is set. */
  follows: { due: boolean; startBy: boolean };
  /** Whether a worker has had it since it was created or retried, even if no attempt counted. */
  isStarted: boolean;
  /** Consecutive expired leases, if they are counted. */
  crashes: number;
  /** The block's priority, unless an operator has changed it for this task. */
  priority: number;
}

export interface ModelQueue {
  readonly id: number;
  readonly tenant: string;
  readonly name: string;
  paused: boolean;
  /** When the pause ends; 0 = no end is set. */
  pausedUntil: number;
  /** By priority, its place in the round robin of named queues. */
  turns?: number[];
  settings: QueueSettings | null;
}

export interface ModelBlock {
  readonly key: string;
  readonly queue: ModelQueue;
  readonly priority: number;
  readonly createdAt: number;
  readonly isRepeatable: boolean;
  readonly rules: TaskFields;
  /** Includes the removed ones. */
  readonly tasks: ModelTask[];
  /** When the records of its removed tasks are erased; 0 = it has none. */
  eraseAt: number;
}

/** Returns a task's fairness key; "" = none. */
export function keyOf({ spec }: Pick<ModelTask, "spec">): string {
  return spec.fairnessKey ?? "";
}

export function sizeOf(spec: TaskSpec): number {
  return spec.size ?? recordsOf([spec]).length;
}

export function recordBytesOf({ tasks }: ModelBlock): number {
  return tasks.reduce((sum, { size }) => sum + size, 0);
}

/** Returns whether the item repeats the result with which the task finished. */
export function repeatsResult(task: ModelTask, item: SettleItem): boolean {
  if (item.token === 0 || item.token !== task.token) return false;
  if (item.op === "complete") {
    return task.state === taskState.completed && (task.trace?.result ?? null) === item.result;
  }
  if (item.op !== "fail" || task.reason !== failureReason.permanent) return false;
  return task.trace?.result === item.result && task.trace.error === item.error;
}

export function byId(a: ModelTask, b: ModelTask): number {
  if (a.block !== b.block) return a.block.key < b.block.key ? -1 : 1;
  return a.offset - b.offset;
}

/** The tasks of one block that are due at the same time. */
export interface DueGroup {
  readonly due: number;
  readonly block: ModelBlock;
  readonly tasks: ModelTask[];
  /** Its share of an expire command's limit. */
  weight: number;
}

/**
 * Groups due tasks by (due time, block), which is the unit and order of an expire command.
 * @param erased - blocks whose erasure is due
 */
export function dueGroups(
  tasks: readonly ModelTask[],
  now: number,
  times: (task: ModelTask) => readonly number[],
  erased: readonly ModelBlock[] = [],
): DueGroup[] {
  const groups = new Map<string, DueGroup>();
  for (const block of erased) {
    const weight = 1 + Math.floor(recordBytesOf(block) / 1024);
    groups.set(`${block.eraseAt} ${block.key}`, { due: block.eraseAt, block, tasks: [], weight });
  }
  for (const task of tasks) {
    for (const due of times(task)) {
      if (due > now) continue;
      const name = `${due} ${task.block.key}`;
      const group = groups.get(name) ?? { due, block: task.block, tasks: [], weight: 0 };
      group.weight++;
      group.tasks.push(task);
      groups.set(name, group);
    }
  }
  return [...groups.values()].sort(byDue);
}

function byDue(a: DueGroup, b: DueGroup): number {
  return a.due - b.due || (a.block.key < b.block.key ? -1 : 1);
}

/** Returns when a task that finished at `now` is removed, rounded up to a minute or a second. */
export function retentionEnd(
  settings: Settings,
  task: ModelTask,
  state: number,
  now: number,
): number {
  const { doneRetentionMs, failedRetentionMs } = settingsFor(settings, task.block);
  const length = state === taskState.failed ? failedRetentionMs : doneRetentionMs;
  const step = length >= 3_600_000 ? 60_000 : 1_000;
  return Math.ceil((now + length) / step) * step;
}

/** Returns the delay in ms after `abandons` consecutive abandons. */
export function abandonWait(abandons: number): number {
  return abandons <= 10 ? 0 : Math.min(10 * 2 ** (abandons - 11), 60_000);
}

/** Returns the task's value for a rule, or else its queue's. */
export function ruleFor<Name extends keyof QueueSettings & keyof TaskFields>(
  { rules, queue }: ModelBlock,
  name: Name,
): QueueSettings[Name] | undefined {
  const own = (rules as QueueSettings)[name];
  return own ?? queue.settings?.[name];
}

/** Returns whether one more crash would fail the task. */
export function isAtRisk({ block, attempts, max }: ModelTask, crashes: number): boolean {
  const most = ruleFor(block, "maxCrashes") ?? Number.POSITIVE_INFINITY;
  return attempts + 1 >= max || crashes + 1 >= most;
}

export function settingsFor(settings: Settings, block: ModelBlock): Settings {
  const ms = (name: "backoffSeconds" | "doneRetentionSeconds" | "failedRetentionSeconds") => {
    const seconds = ruleFor(block, name);
    return seconds === undefined ? undefined : Math.ceil(seconds * 1000);
  };
  const most = ruleFor(block, "backoffMaxSeconds");
  const ownBase = ms("backoffSeconds");
  return {
    backoffPolicy: ruleFor(block, "backoffPolicy") ?? settings.backoffPolicy,
    backoffBaseMs: ownBase ?? settings.backoffBaseMs,
    backoffMaxMs:
      most === undefined ? Math.max(settings.backoffMaxMs, ownBase ?? 0) : Math.ceil(most * 1000),
    doneRetentionMs: ms("doneRetentionSeconds") ?? settings.doneRetentionMs,
    failedRetentionMs: ms("failedRetentionSeconds") ?? settings.failedRetentionMs,
  };
}

/** Returns the delay in ms after the task's last attempt. */
export function backoffOf(settings: Settings, { block, name, attempts }: ModelTask): number {
  const address = { blockKey: name.key, offset: name.offset };
  return retryBackoffMs(settingsFor(settings, block), address, attempts);
}

/** Returns the start deadline of a task that is ready at `readyAt`; 0 = none. */
export function startByOf(block: ModelBlock, readyAt: number): number {
  const seconds = ruleFor(block, "startWithinSeconds");
  return seconds === undefined ? 0 : readyAt + Math.ceil(seconds * 1000);
}

/** Returns whether the task expires unless it starts by `startBy`. */
export function mustStart({ state, attempts, startBy }: ModelTask): boolean {
  const waits = state === taskState.ready || state === taskState.delayed;
  return waits && attempts === 0 && startBy > 0;
}

/**
 * Returns the next task of a block.
 * @param order - its position among the ready tasks
 * @param wallOffset - wall time minus queue time; null if the task has no time of its own
 * @param id - that of a keyed task
 */
export function newTask(
  block: ModelBlock,
  spec: TaskSpec,
  now: number,
  order: number,
  wallOffset: number | null = null,
  id: string | null = null,
): ModelTask {
  const offset = block.tasks.length;
  const at = spec.runAtMs > 0 ? spec.runAtMs - (wallOffset ?? 0) : now + spec.delayMs;
  const waits = at > now;
  const follows = waits && spec.runAtMs > 0 && wallOffset !== null;
  return {
    block,
    offset,
    name: id === null ? { key: block.key, offset } : { key: id, offset: 0 },
    createdAt: now,
    get max() {
      return (
        this.fixedMax ??
        resolveMaxAttempts(spec.max | (spec.isCopy ? inheritsAttempts : 0), block.queue.settings)
      );
    },
    spec,
    size: sizeOf(spec),
    state: waits ? taskState.delayed : taskState.ready,
    attempts: 0,
    order: waits ? 0 : order,
    formerOrder: 0,
    due: waits ? at : 0,
    token: 0,
    worker: "",
    leaseMs: 0,
    isRenewed: false,
    trace: null,
    updated: now,
    abandons: 0,
    startBy: startByOf(block, waits ? at : now),
    follows: { due: follows, startBy: follows },
    isStarted: false,
    crashes: 0,
    reason: 0,
    priority: block.priority,
  };
}

/** A copy has no webhook of its own, and its queue's settings override those of the original. */
export function copiedRules(rules: ModelBlock["rules"], { settings }: ModelQueue): typeof rules {
  const isKept = ([name]: [string, unknown]) => name !== "webhook" && !(name in (settings ?? {}));
  return Object.fromEntries(Object.entries(rules).filter(isKept));
}

export function copiedSpec(spec: TaskSpec): TaskSpec {
  return { ...spec, isCopy: true };
}

/**
 * Returns the queues that get a copy of each task. Targets with a tag are left out, since no task
 * in the model has one.
 */
export function copiesOf({ settings }: ModelQueue): readonly string[] {
  return (settings?.copyTo ?? []).filter((text) => !text.includes("="));
}

export function pauseQueue(
  queue: ModelQueue,
  { paused, forMs = 0 }: { readonly paused: boolean; readonly forMs?: number },
  now: number,
): void {
  const isIndefinite = queue.paused && queue.pausedUntil === 0;
  const isTimed = paused && forMs > 0 && !isIndefinite;
  queue.paused = paused;
  queue.pausedUntil = isTimed ? Math.max(queue.pausedUntil, now + forMs) : 0;
}

export function endPauses(queues: readonly ModelQueue[], now: number) {
  for (const queue of queues) {
    const isOver = queue.pausedUntil > 0 && queue.pausedUntil <= now;
    if (isOver) pauseQueue(queue, { paused: false }, now);
  }
  return { kind: "done" } as const;
}

/** Leases the tasks of a claim. */
export function leaseTasks(
  model: { readonly now: number; keepsPlace(task: ModelTask): boolean },
  op: Extract<Op, { kind: "claim" }>,
  taken: ModelTask[],
  token: number,
): Grant[] {
  const { now } = model;
  // The tasks of one group are adjacent in the result.
  const groups = new Map<string, ModelTask[]>();
  for (const task of taken) {
    const name = `${task.order} ${task.priority} ${keyOf(task)}`;
    groups.set(name, [...(groups.get(name) ?? []), task]);
  }
  return [...groups.values()].flat().map((task) => {
    const seconds = op.usesDefaultLease ? ruleFor(task.block, "leaseSeconds") : undefined;
    let leaseMs = seconds === undefined ? op.leaseMs : Math.ceil(seconds * 1000);
    const isInitialLease = op.leaseMs % 1000 === 1 && op.leaseMs <= 30_001;
    if (isInitialLease && seconds !== undefined)
      leaseMs = Math.min(Math.ceil(seconds), 30) * 1000 + 1;
    const until = now + leaseMs;
    task.state = taskState.leased;
    task.attempts++;
    task.fixedMax = task.max;
    task.formerOrder = op.freeSlots !== undefined && model.keepsPlace(task) ? task.order : 0;
    task.order = 0;
    task.due = until;
    task.token = token;
    task.worker = op.worker;
    task.leaseMs = leaseMs;
    task.isRenewed = false;
    task.updated = now;
    return { ...task.name, attempt: task.attempts, token, until };
  });
}
