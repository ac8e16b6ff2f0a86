/** tasks.md: what a worker can do with its lease, and retries after a nack or a lease expiry. */
import { cancel } from "./admin.ts";
import { hasPendingCancel } from "./cleanup.ts";
import { type Call, Difference, type Expected, type Feature, type Model } from "./model.ts";
import { fatalCrashes } from "./poison-tasks.ts";
import {
  type Cause,
  type FailureReason,
  type Lease,
  type Task,
  type TaskFields,
  toMs,
} from "./task.ts";
import { refuses, stepsOf } from "./task-steps.ts";

/** A sequence does not know the tokens, so it names a lease by its position. */
export interface Holder {
  readonly leaseToken: "latest" | "previous";
}

interface Result extends Holder {
  readonly state: "completed" | "failed";
  readonly result?: string;
  readonly cost?: number;
}

interface Nack extends Holder {
  readonly delaySeconds?: number;
  readonly postpone?: boolean;
}

export function leaseOf(task: Task, { leaseToken }: Holder): Lease | undefined {
  return task.leases.at(leaseToken === "latest" ? -1 : -2);
}

export function holdsLease(task: Task, holder: Holder): boolean {
  return task.state === "leased" && holder.leaseToken === "latest";
}

/** Returns the shortest and the longest delay before the next attempt, in ms. */
export function backoffRange(model: Model, fields: TaskFields, attempts: number): [number, number] {
  const base = toMs(model.option(fields, "backoffSeconds"));
  const cap = toMs(model.option(fields, "backoffMaxSeconds"));
  const policy = model.option(fields, "backoffPolicy");
  const factor = { fixed: 1, linear: attempts }[policy] ?? 2 ** (attempts - 1);
  const longest = Math.min(base * factor, cap);
  const shortest = { exp_full_jitter: 0, exp_equal_jitter: Math.floor(longest / 2) }[policy];
  return [shortest ?? longest, longest];
}

/** @throws Difference */
export function checkBackoff({ name }: Task, chosen: number, [min, max]: [number, number]): void {
  if (chosen < min || chosen > max)
    throw new Difference("backoff", `${name} waits ${chosen} ms, not ${min} to ${max} ms`);
}

const hasFailed = (shown: ReturnType<Model["shown"]>) =>
  (shown?.ending ?? shown?.state) === "failed";

function fail(model: Model, task: Task, cause: Cause, reason: FailureReason): void {
  task.failureReason = reason;
  const step = stepsOf(task).steps.find((one) => one.isCause && !refuses(task, one));
  const isReported = cause === "fail" || cause === "nack";
  if (isReported && step?.attempts && task.attempts >= task.maxAttempts)
    task.attempts = Math.min(step.attempts, task.maxAttempts);
  model.end(task, cause, "failed");
}

/** Ends a failed attempt. Within the range of its jitter, the backoff is the product's choice. */
function endAttempt(model: Model, task: Task, cause: Cause, delaySeconds?: number): void {
  if (task.attempts >= task.maxAttempts) {
    fail(model, task, cause, "out_of_attempts");
    return;
  }
  const [min, max] =
    delaySeconds === undefined
      ? backoffRange(model, task.fields, task.attempts)
      : [toMs(delaySeconds), toMs(delaySeconds)];
  const shown = model.shown(task);
  // A task that goes back to waiting for its predecessors does not show the backoff that it drew.
  const chosen = shown?.state === "delayed" ? (shown.due ?? model.now + max) - model.now : min;
  checkBackoff(task, chosen, [min, max]);
  model.enqueue(task, cause, model.now + chosen);
}

/** single-shard-queues.md, "Expired leases": the attempt is refunded, and there is no backoff. */
function requeue(model: Model, task: Task): void {
  task.attempts--;
  model.move(task, "leaseExpiry", "ready");
  if (task.state === "ready" && model.settings(task.queue).singleShard) task.step = -model.step;
}

/**
 * Returns a route that only the holder of the task's lease can use.
 * @param endsLease - whether the request shows that the worker's handler has ended
 */
function forHolder<Body extends Holder>(
  model: Model,
  act: (task: Task, body: Body) => Expected,
  endsLease = true,
) {
  return ({ params, body }: Call<Body>): Expected => {
    const task = model.task(params.id);
    if (holdsLease(task, body)) return act(task, body);
    const lease = leaseOf(task, body) as Lease;
    if (endsLease) for (const rules of model.rules) rules.settledLate?.(lease);
    return { code: task.state === "deleted" ? "not_found" : "lease_lost" };
  };
}

export const leases: Feature = (model) => {
  /** By task: its abandons in a row. */
  const abandons = new Map<Task, number>();

  function handBack(task: Task, delayMs: number): Expected {
    task.attempts--;
    model.enqueue(task, "handBack", model.now + delayMs);
    return requeued(task);
  }

  /** unique-tasks.md: a superseded task is canceled instead. */
  function requeued(task: Task): Expected {
    if (task.isSuperseded) cancel(model, task);
    return { state: task.state };
  }

  return {
    routes: {
      "POST /tasks/:id/result": forHolder<Result>(model, (task, { state, result, cost }) => {
        if (cost !== undefined) for (const rules of model.rules) rules.costReported?.(task, cost);
        task.result = result;
        if (state === "completed") model.move(task, "complete", "completed");
        else fail(model, task, "fail", "permanent");
        return { state };
      }),
      "POST /tasks/:id/nack": forHolder<Nack>(model, (task, { delaySeconds, postpone }) => {
        if (postpone) return handBack(task, toMs(delaySeconds));
        const isLast = task.attempts >= task.maxAttempts;
        endAttempt(model, task, "nack", delaySeconds);
        return isLast && task.state !== "canceled" ? { state: "failed" } : requeued(task);
      }),
      "POST /tasks/:id/abandon": forHolder(model, (task) => {
        const count = (abandons.get(task) ?? 0) + 1;
        const response = handBack(task, count <= 10 ? 0 : Math.min(10 * 2 ** (count - 11), 60_000));
        abandons.set(task, count);
        return response;
      }),
      "POST /tasks/:id/heartbeat": forHolder<Holder & { extendSeconds?: number }>(
        model,
        (task, { extendSeconds }) => {
          task.due = model.now + (toMs(extendSeconds) || (task.leases.at(-1) as Lease).ms);
          return { canceled: hasPendingCancel(task) || undefined };
        },
        false,
      ),
    },

    moved(task, from, cause) {
      if (from === "leased" || cause === "retry") abandons.delete(task);
    },

    update() {
      // If their leases expire together, a child may fail before its parent's failure cancels it.
      const failing = model.tasks.filter(
        (task) => task.origin === "child" && hasFailed(model.shown(task)),
      );
      for (const task of [...failing.reverse(), ...model.tasks]) {
        if (task.state !== "leased" || !model.isDue(task.due as number)) continue;
        if (++task.crashes >= fatalCrashes(model, task))
          fail(model, task, "leaseExpiry", "crashed");
        else if (model.settings(task.queue).requeueExpiredLeases) requeue(model, task);
        else endAttempt(model, task, "leaseExpiry");
      }
    },
  };
};
