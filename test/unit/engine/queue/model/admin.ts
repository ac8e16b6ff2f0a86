/** Operator commands in the naive model: retry, reschedule, set priority and purge. */
import type { SkippedTask } from "../../../../../src/engine/queue/command.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import type { Op, Outcome, SelectedTasks, TaskName } from "../ops.ts";
import type { ModelOpenBlocks } from "./open-blocks.ts";
import { type ModelQueue, type ModelTask, startByOf } from "./task.ts";

type Of<K extends Op["kind"]> = Extract<Op, { kind: K }>;

/** The part of the model that these commands use. */
export interface Tasks {
  readonly now: number;
  readonly wallOffset: number;
  readonly openBlocks: ModelOpenBlocks;
  stamp: number;
  wall(time: number): number;
  find(tenant: string, queue: string): ModelQueue | undefined;
  task(name: TaskName): ModelTask | undefined;
  tasks(): ModelTask[];
  comeBack(task: ModelTask, wait: number, order: number): void;
  remove(task: ModelTask): void;
}

const { delayed, ready, leased, completed, failed, removed } = taskState;

function isSelected(task: ModelTask, { states = 1 << failed, failureReason }: SelectedTasks) {
  return (states & (1 << task.state)) !== 0 && (!failureReason || task.reason === failureReason);
}

/** Reruns the selected tasks that finished within the time range. */
export function retry(model: Tasks, op: Of<"retry">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  const { fromMs = 0, toMs = Number.POSITIVE_INFINITY } = op;
  const skipped: SkippedTask[] = [];
  for (const [index, id] of op.ids.entries()) {
    const named = model.task(id);
    const task = named?.block.queue === queue ? named : undefined;
    const finishedMs = model.wall(task?.updated ?? 0);
    const isInRange = finishedMs >= fromMs && finishedMs <= toMs;
    if (task && task.state >= completed && isSelected(task, op) && isInRange) {
      renew(model, task, ++model.stamp);
    } else skipped.push({ index, state: task?.state ?? removed, isRejected: false });
  }
  return { kind: "retried", count: op.ids.length - skipped.length, skipped };
}

/** Makes ready or delayed tasks ready now, or at another time. */
export function moveTasks(model: Tasks, op: Of<"reschedule">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  const wait = Math.max(0, op.atMs - model.wallOffset - model.now);
  let count = 0;
  for (const id of op.ids) {
    const task = model.task(id);
    const mayMove = task?.state === delayed || (task?.state === ready && wait > 0);
    if (!task || !mayMove || task.block.queue !== queue) continue;
    const isNew = task.attempts === 0 && !task.isStarted;
    task.startBy = isNew ? startByOf(task.block, model.now + wait) : 0;
    model.comeBack(task, wait, ++model.stamp);
    const follows = wait > 0;
    task.follows = { due: follows, startBy: follows };
    count++;
  }
  return { kind: "changed", count };
}

/** Changes the priority of unfinished tasks. A ready task moves to the end of its new list. */
export function setPriority(model: Tasks, op: Of<"setPriority">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  let count = 0;
  for (const id of op.ids) {
    const task = model.task(id);
    if (!task || task.block.queue !== queue || task.state > leased) continue;
    if (task.priority === op.priority) continue;
    task.priority = op.priority;
    if (task.state === ready) task.order = ++model.stamp;
    model.openBlocks.enqueued(task);
    count++;
  }
  return { kind: "changed", count };
}

function renew(model: Tasks, task: ModelTask, order: number): void {
  task.attempts = 0;
  task.abandons = 0;
  task.crashes = 0;
  task.reason = 0;
  task.trace = null;
  task.isStarted = false;
  task.startBy = startByOf(task.block, model.now);
  task.follows.startBy = false;
  model.comeBack(task, 0, order);
}

export function purge(model: Tasks, op: Of<"purge">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  let count = 0;
  for (const id of op.ids) {
    const task = model.task(id);
    if (!task || task.block.queue !== queue || !isSelected(task, op)) continue;
    model.remove(task);
    count++;
  }
  return { kind: "purged", count };
}
