/** step-protocol.md: the items of `POST /tasks/steps`. */
import { timeOf } from "../protocol.ts";
import { cancelChild, createChild, noteCleanup } from "./children.ts";
import { confirm, type Finish, finishHandler } from "./cleanup.ts";
import { backoffRange, checkBackoff, type Holder, holdsLease, leaseOf } from "./leases.ts";
import type { Expected, Model } from "./model.ts";
import { type Lease, type Task, type TaskFields, type TaskOptions, toMs } from "./task.ts";
import {
  finishStep,
  isPending,
  refuses,
  type ShownStep,
  stepsOf,
  type TaskStep,
} from "./task-steps.ts";

export interface Item extends Partial<Holder>, TaskOptions, Finish {
  readonly taskId: string;
  readonly op: keyof typeof stepOps | keyof typeof taskOps;
  readonly name?: string;
  readonly names?: readonly string[];
  readonly cleanup?: true;
  readonly leadMs?: number;
  readonly failureHook?: boolean;
  readonly result?: string;
  readonly attempt?: number;
  readonly error?: string;
  readonly delaySeconds?: number;
  readonly postpone?: boolean;
  readonly repeat?: boolean;
  readonly durationSeconds?: number;
  readonly until?: string;
  readonly signal?: string;
  readonly timeoutSeconds?: number;
  readonly signalNumber?: number;
  readonly discard?: boolean;
  readonly task?: TaskFields;
  readonly rounds?: number;
  readonly done?: boolean;
  readonly tentative?: boolean;
  readonly coalesce?: boolean;
}

export interface ItemResult {
  readonly code?: string;
  readonly step?: ShownStep;
  readonly steps?: readonly ShownStep[];
  readonly ending?: { readonly interruptedBefore?: number };
}

interface ItemCall {
  readonly model: Model;
  readonly task: Task;
  readonly item: Item;
  readonly response: ItemResult;
}

const tentativeMs = 60_000;
const coalesceMinMs = 250;
const stepsHaveChanged = { code: "precondition_failed" };
const noStep = { step: undefined };

const exists = (task: Task, step: TaskStep) => stepsOf(task).steps.includes(step);

function add(task: Task, step: TaskStep): void {
  if (exists(task, step)) return;
  stepsOf(task).steps.push(step);
  stepsOf(task).graceMs = undefined;
}

function show({ model, task, response }: ItemCall, step: TaskStep): Expected {
  stepsOf(task).endOverdue(model);
  return { step: stepsOf(task).describe(step, response.step) };
}

function recordProgress(task: Task): Expected {
  task.attempts = 1;
  task.crashes = 0;
  const own = stepsOf(task);
  own.unpin();
  if (!task.ending && !own.steps.some(({ state }) => state === "retrying"))
    own.isInterrupted = false;
  return noStep;
}

/** Begins a sleep, a wait or a child, unless the step exists. */
function begin(call: ItemCall, step: TaskStep): Expected {
  const { model, task, item } = call;
  if (exists(task, step)) return show(call, step);
  const { op, until, task: fields, timeoutSeconds } = item;
  const seconds = item.durationSeconds ?? timeoutSeconds;
  if (until) step.until = timeOf(until);
  else if (seconds !== undefined) step.until = model.now + toMs(seconds);
  if (op === "wait") step.signal = item.signal ?? step.name;
  if (refuses(task, step)) {
    step.until = undefined;
    finishStep(model, step, "canceled");
  } else if (fields) {
    if (timeoutSeconds !== undefined) step.timeoutMs = toMs(timeoutSeconds);
    const code = createChild(model, task, step, fields);
    if (code) return { code };
  } else if (op === "refuse") {
    finishStep(model, step, "failed");
    step.childState = "canceled";
    step.error = "a cleanup has begun after the failure of a parallel branch";
  }
  add(task, step);
  return show(call, step);
}

/** An attempt that succeeds outweighs a cancel during it. */
function save(call: ItemCall, step: TaskStep): Expected {
  const { model, task, item } = call;
  const { result, attempt: attempts = 1 } = item;
  if (!isPending(step) && !(step.state === "canceled" && step.provisional))
    return step.state === "completed" && step.result === result ? noStep : show(call, step);
  add(task, step);
  finishStep(model, step, "completed");
  Object.assign(step, { result, attempts, error: undefined, until: undefined });
  return recordProgress(task);
}

function fail(call: ItemCall, step: TaskStep): Expected {
  const { model, task, item } = call;
  const { error, attempt = 1, maxAttempts = task.maxAttempts } = item;
  step.attempts ??= 0;
  if (!isPending(step) || step.attempts >= attempt) return show(call, step);
  add(task, step);
  Object.assign(step, { state: "retrying", error, until: undefined });
  if (!item.postpone && !refuses(task, step)) step.attempts = attempt;
  const isSpared = item.postpone && item.repeat && stepsOf(task).isInterrupted;
  if (refuses(task, step) && !isSpared) finishStep(model, step, "canceled");
  else if (step.attempts >= maxAttempts) finishStep(model, step, "failed");
  else step.until = model.now + backoffMs(call, attempt);
  return show(call, step);
}

/** Within the range of its jitter, the backoff is the product's choice. */
function backoffMs({ model, task, item, response }: ItemCall, attempt: number): number {
  if (item.delaySeconds !== undefined) return toMs(item.delaySeconds);
  const { backoffPolicy, backoffSeconds } = item;
  const own = {
    ...(backoffPolicy && { backoffPolicy }),
    ...(backoffSeconds && { backoffSeconds }),
  };
  const until = response.step?.until;
  const chosen = until === undefined ? 0 : timeOf(until) - model.now;
  checkBackoff(task, chosen, backoffRange(model, { ...task.fields, ...own }, attempt));
  return chosen;
}

function take(call: ItemCall, step: TaskStep): Expected {
  const { model, task, item, response } = call;
  if (!exists(task, step)) return stepsHaveChanged;
  const own = stepsOf(task);
  const signal = own.signalOf(step);
  const { provisional, discardedSignals } = response.step ?? {};
  const looksTaken = item.discard ? discardedSignals !== step.discardedSignals : !provisional;
  if (signal && looksTaken) signal.number ??= item.signalNumber;
  if (!signal || signal.number !== item.signalNumber) return show(call, step);
  own.unread = own.unread.filter((other) => other !== signal);
  if (item.discard) step.discardedSignals = (step.discardedSignals ?? 0) + 1;
  else {
    finishStep(model, step, "completed");
    step.taken = signal;
  }
  return show(call, step);
}

function cancel({ model, task }: ItemCall, step: TaskStep): Expected {
  if (!exists(task, step)) return stepsHaveChanged;
  cancelChild(model, step, "handler");
  return noStep;
}

function checkpoint({ model, task, item }: ItemCall, loop: TaskStep): Expected {
  const { rounds = 0, result } = item;
  const prefixes = Array.from({ length: rounds }, (_, round) => `${loop.name}/${round}/`);
  const dropped = stepsOf(task).drop(({ name }) =>
    prefixes.some((prefix) => name.startsWith(prefix)),
  );
  if (!isPending(loop) || (loop.rounds ?? 0) >= rounds) return noStep;
  add(task, loop);
  Object.assign(loop, { state: "running", rounds, result });
  loop.hasCompensated ||= dropped.some((step) => step.cleanup || step.hasCompensated);
  if (item.done) finishStep(model, loop, "completed");
  return recordProgress(task);
}

/** The operations on one step, with its kind. If the step is new, they decide whether to add it. */
const stepOps = {
  save: ["run", save],
  fail: ["run", fail],
  sleep: ["sleep", begin],
  wait: ["signal", begin],
  take: ["signal", take],
  invoke: ["child", begin],
  refuse: ["child", begin],
  cancel: ["child", cancel],
  checkpoint: ["loop", checkpoint],
} as const;

/** Steps that finish at one instant can be listed in any order. */
function load({ task, response: { steps: shown = [], ending: seen } }: ItemCall): Expected {
  const own = stepsOf(task);
  const position = ({ name }: TaskStep) => shown.findIndex((step) => step.name === name);
  const follows = (a: TaskStep, b: TaskStep) =>
    Number(((!isPending(a) && a.earliestEnd) || own.endOf(a)) > own.endOf(b));
  const steps = own.steps
    .toSorted((a, b) => follows(a, b) - follows(b, a) || position(a) - position(b))
    .map((step) => own.describe(step, shown[position(step)]));
  const { state, failureReason } = task.ending ?? {};
  const interruptedBefore = own.isInterrupted ? (seen?.interruptedBefore ?? "an order") : undefined;
  const ending = state && {
    state,
    failureReason,
    final: task.ending?.isFinal,
    unwound: own.isUnwound || undefined,
    interruptedBefore,
  };
  return { steps, graceMs: own.graceMs, ending, isEnding: undefined };
}

function open(call: ItemCall): Expected {
  const { model, task, item, response } = call;
  Object.assign(stepsOf(task), { isOpened: true, hasFailureHook: item.failureHook === true });
  Object.assign(stepsOf(task), { isOutdated: false, changedByChildIn: -1 });
  if (task.ending) task.ending.canFail = true;
  else {
    stepsOf(task).isWorking = true;
    for (const step of stepsOf(task).steps) step.isCause = false;
  }
  // The task now replies to its retried children. One in the same shard has ended by the response if it is refused.
  const hasEnded = ({ name, state }: ShownStep) =>
    state !== "waiting" && stepsOf(task).named(name)?.owesReply;
  if (response.steps?.some(hasEnded)) model.update();
  return load(call);
}

function suspend({ model, task, item, response }: ItemCall): Expected {
  const { now } = model;
  const own = stepsOf(task);
  const awaited = own.steps.filter(
    ({ name, kind }) => kind !== "loop" && item.names?.includes(name),
  );
  own.isOutdated ||=
    own.changedByChildIn === task.step &&
    response.code === stepsHaveChanged.code &&
    awaited.length === new Set(item.names).size;
  if (awaited.length < new Set(item.names).size || own.isOutdated) return stepsHaveChanged;
  own.unpin();
  if (!task.ending && awaited.every(({ cleanup }) => cleanup)) own.pinCompensation();
  own.settle();
  for (const step of own.steps) step.wasAwaited = awaited.includes(step);
  const overdue = own.steps.filter(
    (step) => step.child && isPending(step) && Number(step.until) <= now,
  );
  for (const step of overdue) step.until = undefined;
  const idleMs = now - Math.max(...own.steps.map(({ startedAt }) => startedAt));
  const coalesceUntil = item.coalesce ? now + Math.max(idleMs, coalesceMinMs) : 0;
  const resumeAt = item.tentative ? now + tentativeMs : Number.POSITIVE_INFINITY;
  const suspension = { awaited, coalesceUntil, resumeAt };
  // The handler has not seen the failures of the children that time out now.
  const beforeTimeouts = own.continuesAt(suspension);
  for (const step of overdue) {
    // A superseded task is canceled by this move, before its child can report.
    if (task.isSuperseded && !task.ending && !step.cleanup) step.cancelReason = "timeout";
    else cancelChild(model, step, "timeout");
  }
  const continuesAt = Math.min(beforeTimeouts, own.continuesAt(suspension));
  const isRetrying = (step: TaskStep | undefined) => step?.state === "retrying";
  const asRetry = isRetrying(own.named(item.name)) ? "retryStep" : "handBack";
  task.attempts--;
  model.enqueue(task, awaited.some(isRetrying) ? asRetry : "suspend", continuesAt);
  if (task.state !== "ready" && task.state !== "canceled") own.suspension = suspension;
  return {};
}

const taskOps = {
  open,
  load,
  confirm: ({ model, task, item }: ItemCall) => confirm(model, task, item.names ?? []),
  suspend,
  stay({ task }: ItemCall) {
    const { suspension } = stepsOf(task);
    if (suspension) suspension.resumeAt = Number.POSITIVE_INFINITY;
    return {};
  },
  resume({ model, task, item }: ItemCall) {
    stepsOf(task).graceMs = item.leadMs || undefined;
    model.enqueue(task, "resume");
    return {};
  },
  finish: ({ model, task, item }: ItemCall) => finishHandler(model, task, item),
};

function isAllowed(task: Task, { op, leaseToken }: Item): boolean {
  if (leaseToken === undefined) return task.state !== "deleted";
  if (op !== "stay" && op !== "resume") return holdsLease(task, { leaseToken });
  return stepsOf(task).suspension !== null && leaseToken === "latest";
}

function apply(call: ItemCall): Expected {
  const { model, task, item } = call;
  const { op, name = "", cleanup } = item;
  if (op in taskOps) return taskOps[op as keyof typeof taskOps](call);
  const [kind, act] = stepOps[op as keyof typeof stepOps];
  const fresh: TaskStep = { name, kind, state: "waiting", cleanup, startedAt: model.now };
  const step = stepsOf(task).named(name) ?? fresh;
  if (step.kind !== kind) return { code: "invalid_argument" };
  const expected = act(call, step);
  if (cleanup && exists(task, fresh)) noteCleanup(model, task);
  return expected;
}

export function executeItem(model: Model, item: Item, response: ItemResult = {}): Expected {
  const task = model.task(item.taskId);
  if (!isAllowed(task, item)) {
    const lease = item.op === "suspend" && (leaseOf(task, item as Holder) as Lease);
    if (lease) for (const rules of model.rules) rules.settledLate?.(lease);
    return { code: task.state === "deleted" ? "not_found" : "lease_lost" };
  }
  if (item.op !== "load") stepsOf(task).changedAt = model.now;
  const expected = apply({ model, task, item, response });
  if (expected["code"]) return expected;
  return { code: undefined, isEnding: task.ending ? true : undefined, ...expected };
}
