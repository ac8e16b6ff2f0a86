/**
 * Claims. The product chooses which task a claim gets, and the model checks the choice:
 *
 * - Safety: the task is ready, no rule holds it back, and no task that must go first could start.
 * - Liveness: if the rules allow a task to start and a worker waits for it, it starts.
 */
import { type Delivery, Difference, type Model } from "./model.ts";
import { type Task, toMs } from "./task.ts";

/** When a claim that wanted a task which could start last ended empty. */
const missedAt = new WeakMap<Task, number>();

/** limits.md: an empty claim draws a limit's permits to its shard. Returns when one last did so for another queue. */
function lastRivalClaim(model: Model, task: Task): number {
  const { limits = [] } = model.settings(task.queue);
  const isRival = ({ queue, state, shard, priority }: Task) =>
    state === "ready" &&
    queue !== task.queue &&
    shard !== task.shard &&
    priority >= task.priority &&
    limits.some((name) => model.settings(queue).limits?.includes(name));
  return Math.max(0, ...model.tasks.filter(isRival).map((one) => missedAt.get(one) ?? 0));
}

/**
 * limits.md: a waiting claim takes the permits of other queues once these have started no task for a while.
 * Returns when such a queue last did. With several shards, the delay of the allocation covers that.
 */
function lastRivalStart(model: Model, task: Task): number {
  // The claim waits for the permits of its queue's higher priorities first.
  const ahead = model.tasks.filter(
    ({ queue, state, priority }) =>
      queue === task.queue && state === "ready" && priority > task.priority,
  );
  const competes = (own: Task, other: Task) =>
    other.priority >= own.priority && model.rules.some((rules) => rules.sharePermits?.(own, other));
  const isRival = (other: Task) =>
    other.queue !== task.queue && [task, ...ahead].some((own) => competes(own, other));
  const rivals = model.shards === 1 ? model.tasks.filter(isRival) : [];
  const waiting = new Set(
    rivals.filter(({ state }) => state === "ready").map(({ queue }) => queue),
  );
  const leases = rivals.filter(({ queue }) => waiting.has(queue)).flatMap((one) => one.leases);
  return Math.max(0, ...leases.map(({ startedAt }) => startedAt));
}

/** limits.md: for how long a claim that has ended without a task competes for permits, in ms. */
const demandMs = 1000;

/** The claims that have ended without a task, with the times. */
const emptyClaims = new WeakMap<Model, readonly (readonly [Claim, number])[]>();

export interface ClaimFields {
  readonly queues?: readonly string[];
  readonly count?: number;
  readonly leaseSeconds?: number;
  readonly waitSeconds?: number;
  readonly workerId?: string;
}

/** A wait may end this many ms early, so that the response precedes the client's timeout. */
const waitMarginMs = 100;

/** A claim that has no response yet. */
export class Claim {
  private readonly model: Model;
  private readonly fields: ClaimFields;
  /** The step in which the claim was sent, and the time at which it stops waiting. */
  private readonly step: number;
  private readonly end: number;
  /** The tasks that could start after the last step, since when if surely, and the delay allowed. */
  private overdue = new Map<Task, { readonly since?: number; readonly delay: number }>();

  constructor(model: Model, fields: ClaimFields) {
    this.model = model;
    this.fields = fields;
    this.step = model.step;
    this.end = model.now + toMs(fields.waitSeconds);
  }

  private get isWaiting(): boolean {
    return this.fields.waitSeconds !== undefined;
  }

  private wants({ queue }: Task): boolean {
    return this.fields.queues?.includes(queue) ?? true;
  }

  private startable(): Task[] {
    const { model } = this;
    return model.tasks.filter(
      (task) => task.state === "ready" && this.wants(task) && !model.hold(task),
    );
  }

  /** Returns the tasks that the claim could certainly have got instead. Shards have no order. */
  private rivalsOf({ shard, queue, fields }: Task): Task[] {
    const { model } = this;
    // A waiting claim takes the first task that appears, even if a better one follows at once.
    if (model.step !== this.step) return [];
    // Yielding cannot change the order within a key.
    const isSameKey = (task: Task) =>
      task.queue === queue && task.fields.fairnessKey === fields.fairnessKey;
    return this.startable().filter(
      (task) =>
        task.shard === shard &&
        model.startDelay(task, false) === 0 &&
        (isSameKey(task) || !this.mayYield(task)),
    );
  }

  /** Returns whether the task's permit may be due to a queue whose worker has just got nothing. */
  private mayYield(task: Task): boolean {
    const { model } = this;
    const recent = (emptyClaims.get(model) ?? []).filter(([, at]) => model.now <= at + demandMs);
    const isAhead = (other: Task) =>
      other.state === "ready" &&
      other.priority >= task.priority &&
      !this.wants(other) &&
      recent.some(([claim]) => claim.wants(other)) &&
      model.rules.some((rules) => rules.sharePermits?.(task, other));
    return this.isWaiting && model.tasks.some(isAhead);
  }

  /** Checks that the claim may still be without a task. @throws Difference */
  checkWaiting(): void {
    const { model } = this;
    const before = this.overdue;
    this.overdue = new Map();
    for (const task of model.tasks.filter((one) => one.state === "ready" && this.wants(one))) {
      const hold = model.hold(task);
      // If the product does not hold the task back, its delay has begun already.
      if (hold?.isCertain === false)
        this.overdue.set(task, { delay: model.startDelay(task, this.isWaiting) });
      if (hold) continue;
      // A claim waits out a delay for a whole queue.
      const sibling = [...before].find(([other]) => other.queue === task.queue)?.[1];
      const { since = model.now, delay = sibling?.delay ?? 0 } = before.get(task) ?? {};
      // A delay that has begun may run its course, even if its reason is gone.
      const allowed = Math.max(delay, model.startDelay(task, this.isWaiting));
      this.overdue.set(task, { since, delay: allowed });
      // Rivals can prolong the wait once, but not for ever.
      const lastMs = Math.max(lastRivalClaim(model, task), lastRivalStart(model, task));
      const rivalMs = Math.min(lastMs, since + allowed);
      if (!model.isDue(Math.max(since, rivalMs) + allowed)) continue;
      const detail = `a worker asks for ${task.name}, which could start since ${since} ms`;
      throw new Difference("liveness", detail);
    }
  }

  /** Checks a response without tasks. @throws Difference */
  checkEmpty(): void {
    const { model } = this;
    if (model.now > this.end || model.now < this.end - waitMarginMs) {
      throw new Difference("wait", `a claim should wait until ${this.end} ms, not ${model.now} ms`);
    }
    for (const task of model.tasks)
      if (task.state === "ready" && this.wants(task) && !model.hold(task)?.isCertain)
        missedAt.set(task, model.now);
    emptyClaims.set(model, [...(emptyClaims.get(model) ?? []), [this, model.now]]);
    // A task that becomes ready at the very end of a wait may come too late.
    if (model.step === this.step) this.checkWaiting();
  }

  /**
   * Checks the tasks of a response, and leases them.
   * @param waiting - the claims that are still without a response
   * @throws Difference
   */
  accept(deliveries: readonly Delivery[], waiting: readonly Claim[]): void {
    const { model, fields } = this;
    if (deliveries.length > (fields.count ?? 10)) throw new Difference("claim", "too many tasks");
    const tasks = deliveries.map(({ id }) => model.tasks.find((task) => task.id === id));
    for (const [i, delivery] of deliveries.entries()) {
      const task = tasks[i];
      if (task?.state !== "ready" || !this.wants(task)) {
        const what = task ? `${task.name} of ${task.queue}, ${task.state},` : "an unknown task";
        throw new Difference("claim", `${what} was delivered`);
      }
      const hold = model.hold(task);
      if (hold?.isCertain)
        throw new Difference("safety", `${task.name} started, but ${hold.reason}`);
      const passedOver = this.rivalsOf(task).filter((other) => !tasks.includes(other));
      this.checkOrder(task, passedOver);
      const leftWaiting =
        this.isWaiting && i === 0 ? waiting.flatMap((claim) => claim.startable()) : [];
      for (const rules of model.rules)
        rules.checkDelivery?.(task, delivery, {
          queues: fields.queues,
          tasks: tasks as Task[],
          passedOver,
          leftWaiting,
        });
      const ms = toMs(fields.leaseSeconds ?? model.option(task.fields, "leaseSeconds"));
      const { leaseToken: token } = delivery;
      task.leases.push({ token, startedAt: model.now, ms, worker: fields.workerId ?? "" });
      task.attempts++;
      task.fixedMaxAttempts = task.maxAttempts;
      task.hasStarted = true;
      model.move(task, "claim", "leased", model.now + ms);
    }
  }

  /**
   * tasks.md, "Ordering": within a shard, higher priorities go first, and within a priority each key
   * of a queue is first in, first out, with its resumed tasks before the others.
   */
  private checkOrder(task: Task, passedOver: readonly Task[]): void {
    for (const other of passedOver) {
      const isSameKey =
        other.queue === task.queue && other.fields.fairnessKey === task.fields.fairnessKey;
      const isAhead = other.isResumed === task.isResumed ? other.step < task.step : other.isResumed;
      const isEarlier = isSameKey && other.priority === task.priority && isAhead;
      if (other.priority > task.priority || isEarlier) {
        throw new Difference("order", `${task.name} started before ${other.name}`);
      }
    }
  }
}
