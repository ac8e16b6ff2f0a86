/** Operator commands in the naive model: redrive, replay, reschedule, set priority and purge. */
import { taskState } from "../../../src/queue/state/block.ts";
import type { Op, Outcome, TaskName } from "../ops.ts";
import { type ModelBlock, type ModelQueue, type ModelTask, startByOf } from "./task.ts";

type Of<K extends Op["kind"]> = Extract<Op, { kind: K }>;

/** The part of the model that these commands use. */
export interface Tasks {
  readonly now: number;
  readonly wallOffset: number;
  stamp: number;
  wall(time: number): number;
  find(tenant: string, queue: string): ModelQueue | undefined;
  task(name: TaskName): ModelTask | undefined;
  tasks(): ModelTask[];
  comeBack(task: ModelTask, wait: number, order: number): void;
  remove(task: ModelTask): void;
}

const { delayed, ready, leased, dead, failed, canceled, expired, removed } = taskState;
const redrivable: readonly number[] = [dead, failed, canceled, expired];

export function redrive(model: Tasks, op: Of<"redrive">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  const named: (ModelTask | undefined)[] =
    op.ids.length > 0 ? op.ids.map((id) => model.task(id)) : model.tasks();
  const limit = op.ids.length > 0 ? op.ids.length : op.limit;
  let count = 0;
  let order = 0;
  let last: ModelBlock | null = null;
  for (const task of named) {
    if (count === limit || task?.state !== dead || task.block.queue !== queue) continue;
    if (op.ids.length > 0 || task.block !== last) order = ++model.stamp;
    last = task.block;
    renew(model, task, order);
    count++;
  }
  return { kind: "redriven", count };
}

export function redriveEnded(model: Tasks, op: Of<"redriveEnded">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  let count = 0;
  const states = op.ids.map((id) => {
    const task = model.task(id);
    if (!task || task.block.queue !== queue) return removed;
    const was = task.state;
    if (redrivable.includes(was) && op.states & (1 << was)) {
      renew(model, task, ++model.stamp);
      count++;
    }
    return was;
  });
  return { kind: "redrivenEnded", count, states };
}

/** Reruns tasks that finished within the time range, including completed ones. */
export function replay(model: Tasks, op: Of<"replay">): Outcome {
  const queue = model.find(op.tenant, op.queue);
  let count = 0;
  for (const id of op.ids) {
    const task = model.task(id);
    const isSelected = task?.block.queue === queue && (op.states & (1 << (task?.state ?? 0))) !== 0;
    if (!task || !isSelected || task.state < taskState.completed) continue;
    if (model.wall(task.updated) < op.fromMs || model.wall(task.updated) > op.toMs) continue;
    renew(model, task, ++model.stamp);
    count++;
  }
  return { kind: "redriven", count };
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
  return { kind: "redriven", count };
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
    count++;
  }
  return { kind: "redriven", count };
}

function renew(model: Tasks, task: ModelTask, order: number): void {
  task.attempts = 0;
  task.abandons = 0;
  task.crashes = 0;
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
    if (!task || task.block.queue !== queue || (op.states & (1 << task.state)) === 0) continue;
    model.remove(task);
    count++;
  }
  return { kind: "purged", count };
}
