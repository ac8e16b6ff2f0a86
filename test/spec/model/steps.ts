/** steps.md: durable steps, sleeps, signals and child tasks. */
import { timeOf, timeText } from "../protocol.ts";
import { cancel, rerunOne } from "./admin.ts";
import { type Holder, holdsLease, leaseOf } from "./leases.ts";
import type { Call, Expected, Feature, Model } from "./model.ts";
import {
  isFinished,
  isUnfinished,
  isWaiting,
  type Lease,
  type Task,
  type TaskFields,
  toMs,
  unfinishedStates,
} from "./task.ts";
import {
  finishStep,
  isPending,
  isSuspended,
  type Signal,
  stepsOf,
  type TaskStep,
} from "./task-steps.ts";

interface Item extends Holder {
  readonly taskId: string;
  readonly op: "load" | "save" | "variable" | "sleep" | "wait" | "invoke" | "suspend";
  readonly name: string;
  readonly names?: readonly string[];
  readonly result?: string;
  readonly error?: string;
  readonly errorName?: string;
  readonly replaces?: readonly string[];
  readonly confirm?: boolean;
  readonly durationSeconds?: number;
  readonly until?: string;
  readonly signal?: string;
  readonly timeoutSeconds?: number;
  readonly task?: TaskFields;
}

type ShownStep = Pick<TaskStep, "name" | "state">;

interface Loaded {
  readonly steps?: readonly ShownStep[];
}

const kinds = {
  save: "run",
  variable: "variable",
  sleep: "sleep",
  wait: "signal",
  invoke: "child",
} as const;

const success = { code: undefined };

function describe(step: TaskStep) {
  const { name, kind, state, until, child, childState, result, error, errorName, provisional } =
    step;
  const end = state === "waiting" && { until: until === undefined ? undefined : timeText(until) };
  const outcome = { result, provisional, ...(kind === "run" && { error, errorName }) };
  const ofChild = { childId: child?.id, childState, childFailureReason: step.childFailureReason };
  return { name, kind, state, ...ofChild, ...end, ...outcome };
}

/** Creates the step of an item whose name is new. */
function begin(model: Model, task: Task, item: Item): Expected {
  const { op, name, result, error, timeoutSeconds, task: fields } = item;
  const add = (more: Partial<TaskStep>) => {
    const kind = kinds[op as keyof typeof kinds];
    const step = stepsOf(task).add(
      model,
      {
        name,
        kind,
        state: "waiting",
        startedAt: model.now,
        ...more,
      },
      item.replaces,
    );
    if (item.confirm) step.provisional = undefined;
    stepsOf(task).endOverdue(model);
    return { ...success, step: isWait(step) ? describe(step) : undefined };
  };
  if (op === "sleep") {
    return add({ until: item.until ? timeOf(item.until) : model.now + toMs(item.durationSeconds) });
  }
  if (op === "wait") {
    const until = timeoutSeconds === undefined ? undefined : model.now + toMs(timeoutSeconds);
    return add({ signal: item.signal ?? name, until });
  }
  if (!fields)
    return add({
      state: error === undefined ? "completed" : "failed",
      result,
      error,
      errorName: item.errorName,
      finishedAt: model.now,
    });
  const code = model.rejection(fields, true);
  if (code) return { code };
  const due = model.now + toMs(fields.delaySeconds);
  return add({ child: model.create({ name: fields.payload, origin: "child", fields, due }) });
}

const isWait = ({ kind }: TaskStep) => kind !== "run" && kind !== "variable";

function suspend(model: Model, task: Task, names: readonly string[]): Expected {
  const awaited = names.flatMap((name) => stepsOf(task).named(name) ?? []);
  if (awaited.filter(isWait).length < names.length) return { code: "invalid_argument" };
  const ends = awaited.flatMap((step) => (isPending(step) ? (step.until ?? []) : model.now));
  stepsOf(task).awaited = awaited;
  task.attempts--;
  model.enqueue(task, "suspend", ends.length > 0 ? Math.min(...ends) : null);
  return success;
}

/** A read may not show yet that a time has ended a wait, unless the task has changed since. */
function asRead(task: Task, step: TaskStep, shown: readonly ShownStep[]): TaskStep {
  const { name, until, finishedAt } = step;
  const mayLag =
    until === finishedAt && Number(until) > Math.max(task.since, stepsOf(task).changedAt);
  const lags = mayLag && shown.some((one) => one.name === name && one.state === "waiting");
  return lags ? { ...step, state: "waiting", finishedAt: undefined } : step;
}

/** Steps that finish at one instant can be listed in any order. */
function load(task: Task, { steps: shown = [] }: Loaded): Expected {
  const end = ({ finishedAt = Number.MAX_VALUE }: TaskStep) => finishedAt;
  const position = ({ name }: TaskStep) => shown.findIndex((step) => step.name === name);
  const all = stepsOf(task).steps.map((step) => asRead(task, step, shown));
  return { steps: all.sort((a, b) => end(a) - end(b) || position(a) - position(b)).map(describe) };
}

function execute(model: Model, item: Item, response: Loaded = {}): Expected {
  const { op, name, result, error } = item;
  const task = model.task(item.taskId);
  if (item.task && model.needsHomeShard(item.task)) return { code: "invalid_argument" };
  if (!holdsLease(task, item)) {
    const lease = leaseOf(task, item) as Lease;
    if (op === "suspend") for (const rules of model.rules) rules.settledLate?.(lease);
    return { code: task.state === "deleted" ? "not_found" : "lease_lost" };
  }
  if (op === "load") return load(task, response);
  stepsOf(task).changedAt = model.now;
  if (op === "suspend") return suspend(model, task, item.names ?? []);
  const step = stepsOf(task).named(name);
  if (!step) return begin(model, task, item);
  if (step.kind !== kinds[op]) return { code: "invalid_argument" };
  if (op === "variable") step.result = result;
  if (item.confirm) step.provisional = undefined;
  const isSame = !isWait(step) && step.result === result && step.error === error;
  return isSame ? success : { step: describe(step) };
}

function send(model: Model, task: Task | undefined, signal: Signal): Expected {
  if (!task || task.state === "deleted") return { code: "not_found" };
  const { signalId } = signal;
  const duplicate = !!signalId && stepsOf(task).signals.some((one) => one.signalId === signalId);
  const isOver = isFinished(task) && task.state !== "failed";
  if (isOver && !duplicate) return { code: "already_settled" };
  if (!duplicate) stepsOf(task).receive(model, { ...signal });
  return { taskId: task.id, duplicate };
}

function cancelChildren(model: Model, steps: readonly TaskStep[]): void {
  for (const step of steps) if (step.child && isPending(step)) cancel(model, step.child);
}

interface Retry {
  readonly fromStep?: string;
  readonly discardSignals?: boolean;
}

function retryFinished(model: Model, task: Task): Expected {
  if (task.state === "deleted") return { code: "not_found" };
  if (!isFinished(task)) return { code: "precondition_failed" };
  return rerunOne(model, task) ?? { id: task.id };
}

function retry(model: Model, task: Task, { fromStep, discardSignals }: Retry): Expected {
  if (fromStep === undefined) return retryFinished(model, task);
  const own = stepsOf(task);
  const step = own.named(fromStep);
  if (task.state === "leased") return { code: "precondition_failed" };
  if (task.state === "deleted" || !step) return { code: "not_found" };
  const { steps, signals } = own;
  if (isFinished(task)) {
    // Unlike a plain retry, one from a step keeps all earlier steps.
    Object.assign(own, { steps: [], signals: [] });
    const refusal = rerunOne(model, task);
    Object.assign(own, { steps, signals });
    if (refusal) return refusal;
  } else if (isSuspended(task) || (task.state === "delayed" && !isWaiting(task)))
    model.enqueue(task, "reschedule");
  const dropped = steps.slice(steps.indexOf(step));
  own.drop(dropped, discardSignals);
  cancelChildren(model, dropped);
  return { id: task.id };
}

export const steps: Feature = (model) => ({
  routes: {
    "POST /tasks/steps": ({ body, response }: Call<{ items: Item[] }, { results?: Loaded[] }>) => ({
      results: body.items.map((item, i) => execute(model, item, response.results?.[i])),
    }),
    "GET /tasks/:id/steps"({ params, response }: Call<object, Loaded>) {
      const task = model.task(params.id);
      if (task.state === "deleted") return { code: "not_found" };
      const signals = stepsOf(task).signals.map((one) => ({ consumedBy: undefined, ...one }));
      const all = stepsOf(task).steps.map((step) => asRead(task, step, response.steps ?? []));
      return { steps: all.map(describe), signals };
    },
    "GET /tasks/:id/steps/:name"({ params, response }: Call<object, ShownStep>) {
      const task = model.task(params.id);
      const step = stepsOf(task).named(params.name);
      if (!step || task.state === "deleted") return { code: "not_found" };
      return describe(asRead(task, step, [response]));
    },
    "POST /tasks/:id/signals": ({ params, body }: Call<Signal>) =>
      send(model, model.task(params.id), body),
    "POST /signals"({ body: { idempotencyKey, ...signal } }: Call<Signal & TaskFields>) {
      const hasKey = ({ origin, fields }: Task) =>
        origin === "client" && fields.idempotencyKey === idempotencyKey;
      return send(model, model.tasks.find(hasKey), signal);
    },
    "POST /tasks/:id/retry": ({ params, body }: Call<Retry>) =>
      retry(model, model.task(params.id), body),
  },

  reschedules(task, wakes) {
    if (!isSuspended(task)) return undefined;
    const sleeps = wakes ? stepsOf(task).awaited.filter(({ kind }) => kind === "sleep") : [];
    const [first] = sleeps.sort((a, b) => Number(a.until) - Number(b.until));
    if (first) finishStep(model, first, "completed");
    return first !== undefined;
  },

  moved(task, from, cause) {
    const own = stepsOf(task);
    if (cause === "retry" && from === "completed") Object.assign(own, { steps: [], signals: [] });
    if (cause === "retry") own.drop(own.steps.filter((one) => one.state === "failed"));
    if (isUnfinished(task)) return;
    const hasRun = !unfinishedStates.some((state) => state === from);
    if (hasRun) return;
    const outcome = task.state === "deleted" ? "canceled" : task.state;
    if (outcome === "canceled") cancelChildren(model, own.steps);
    for (const step of model.tasks.flatMap((parent) => stepsOf(parent).steps)) {
      if (step.child !== task || !isPending(step)) continue;
      finishStep(model, step, outcome === "completed" ? "completed" : "failed");
      step.childState = outcome;
      step.childFailureReason = task.failureReason ?? undefined;
      step.result = task.result;
    }
  },

  update() {
    for (const task of model.tasks) {
      const own = stepsOf(task);
      own.endOverdue(model);
      if (isSuspended(task) && !own.awaited.every(isPending)) model.enqueue(task, "resume");
    }
  },
});
