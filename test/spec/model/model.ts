/**
 * The state that all features share, and the interface through which each adds its rules. The model
 * is naive on purpose: it has no indexes, and recomputes everything by looking at every task.
 */
import type { ApiRequest, ListedTask } from "../protocol.ts";
import type {
  Cause,
  Ending,
  Lease,
  Origin,
  QueueSettings,
  State,
  Task,
  TaskFields,
  TaskOptions,
} from "./task.ts";

/** The product did something that the reference does not allow. */
export class Difference extends Error {
  /** Names the violated rule. The shrinker keeps it the same. */
  readonly rule: string;

  constructor(rule: string, detail: string) {
    super(`${rule}: ${detail}`);
    this.rule = rule;
  }
}

/** The fields that a response must have. A response is an error if and only if it has `code`. */
export type Expected = Readonly<Record<string, unknown>>;

export interface Call<Body = object, Response = object> {
  readonly params: Readonly<Record<"id" | "queue" | "name" | "fairnessKey", string>>;
  readonly body: Body;
  /** The product's response, for the choices that the reference leaves to it. */
  readonly response: Response;
}

/** A rule's reason to keep a ready task from starting. */
export interface Hold {
  readonly reason: string;
  /** If false, the reference lets the product either start the task or hold it back. */
  readonly isCertain: boolean;
}

export const mustWait = (reason: string): Hold => ({ reason, isCertain: true });
export const mayWait = (reason: string): Hold => ({ reason, isCertain: false });

/** A task as the response to a claim shows it. */
export interface Delivery {
  readonly id: string;
  readonly leaseToken: string;
  readonly payload: string;
  readonly attributes?: object;
  readonly results?: Readonly<Record<string, object>>;
}

/** What the product chose for one claim. */
interface Choice {
  /** The queues that the claim names; undefined = all. */
  readonly queues: readonly string[] | undefined;
  readonly tasks: readonly Task[];
  /** The tasks that the claim asked for and did not get, although nothing holds them back. */
  readonly passedOver: readonly Task[];
  /** For a waiting claim: the tasks that other claims wait for in vain, although they could start. */
  readonly leftWaiting: readonly Task[];
}

/** The rules of one feature. Its state lives in the function that returns them. */
interface Rules {
  /** What each of the feature's requests does, by route. */
  readonly routes?: Readonly<Record<string, (call: Call<never, never>) => Expected>>;
  /** Returns the error code with which a client's or a parent's new task is rejected, if any. */
  rejects?(fields: TaskFields, isChild: boolean): string | undefined;
  /** Returns whether the task must be stored in a certain shard, which its origin cannot ensure. */
  needsHomeShard?(fields: TaskFields, isUnique: boolean): boolean;
  /** Returns the tasks that the feature's objects will create, each in the shard of its object. */
  futureTasks?(): readonly TaskFields[];
  /** Returns whether a queue may not get these settings. */
  forbidsSettings?(queue: string, settings: QueueSettings): boolean;
  /** Called after a task's payload or attributes were changed. */
  updated?(task: Task): void;
  /** Called after every change of a task's state. A new task comes from `deleted`. */
  moved?(task: Task, from: State, cause: Cause): void;
  /** Returns whether a task that is about to be canceled or to fail stays unfinished for now. */
  defersEnd?(task: Task, cause: Cause, state: Ending["state"]): boolean;
  /** Returns whether a task is canceled by any end of its attempt but a success. */
  hasPendingCancel?(task: Task): boolean;
  /** Returns whether a retry leaves a task out, before it judges the others. */
  excludes?(task: Task): boolean;
  /** Returns whether another task needs the result, so that only a forced retry discards it. */
  needsResultOf?(task: Task): boolean;
  /** Returns how a retry treats a task, unless it simply makes the task ready. */
  reruns?(task: Task, selected: readonly Task[]): "never" | "afterOtherTasks" | undefined;
  /** Returns the error code of a rejected retry of one task, unless it is `precondition_failed`. */
  refusesRetry?(task: Task): string | undefined;
  /** Returns whether `run-now` or `run-at` changes a queued task, if the feature decides that. */
  reschedules?(task: Task, wakes: boolean): boolean | undefined;
  /** Called when a worker tries to settle a lease that has ended. */
  settledLate?(lease: Lease): void;
  /** Called when a worker reports the actual cost of its attempt. */
  costReported?(task: Task, cost: number): void;
  /** Called when a client cancels a task that is canceled already, or is in its cleanup. */
  canceledAgain?(task: Task): void;
  /** Returns whether a finished task is exempt from retention. That starts when it no longer is. */
  keeps?(task: Task): boolean;
  /** Called after a queue's settings were replaced. */
  settingsChanged?(queue: string, before: QueueSettings): void;
  /** Called after the product was restarted. */
  restarted?(crashedAt: number): void;
  /** Does whatever is due. It is called repeatedly, until no task changes any more. */
  update?(): void;
  /** Returns why a ready task cannot start now, if there is a reason. */
  holds?(task: Task): Hold | undefined;
  /** Returns for how many ms the product may overlook that nothing holds a task back any more. */
  startDelay?(task: Task, isWaiting: boolean): number;
  /** Returns whether the task's cost is charged to a rate. */
  hasRate?(task: Task): boolean;
  /** Returns whether the next permit of the task's key may be due to another queue. */
  isKeyDueElsewhere?(task: Task): boolean;
  /** Returns whether a permit that one task takes could have gone to the other. */
  sharePermits?(a: Task, b: Task): boolean;
  /** Checks that a task may be delivered as it was, before its state changes. @throws Difference */
  checkDelivery?(task: Task, delivery: Delivery, choice: Choice): void;
  /** Returns the reads whose responses the feature needs in `Model.watched`, in every step. */
  watches?(): readonly (readonly [name: string, request: ApiRequest])[];
  /** Compares the feature's state with the product's, at the end of a step. @throws Difference */
  check?(): void;
}

export type Feature = (model: Model) => Rules;

/** The server's settings. */
const defaults = {
  maxAttempts: 5,
  leaseSeconds: 300,
  backoffPolicy: "exp_full_jitter",
  backoffSeconds: 5,
  backoffMaxSeconds: 900,
  doneRetentionSeconds: 86_400,
  failedRetentionSeconds: 14 * 86_400,
  startWithinSeconds: Number.POSITIVE_INFINITY,
  maxCrashes: Number.POSITIVE_INFINITY,
} satisfies Required<TaskOptions>;

export interface NewTask {
  readonly name: string;
  readonly origin: Origin;
  readonly fields: TaskFields;
  /** When the task becomes ready; null if it waits for other tasks. */
  readonly due: number | null;
  readonly scheduledAt?: number | undefined;
  /** Tells the task of a backfill from that of a scheduled run with the same time. */
  readonly isBackfill?: boolean;
  /** Its id, if the product shows that elsewhere. The task itself may be gone by the end of the step. */
  readonly id?: string | undefined;
}

/** Returns whether an id is derived from a key, as that of a backfill is: a UUID of version 8. */
const isDerived = (id: string) => id[14] === "8";

export class Model {
  readonly shards: number;
  readonly rules: readonly Rules[];
  /** ms since the sequence began. */
  now = 0;
  /** Counts requests and instants. What happens within one step has no defined order. */
  step = 0;
  /** The earliest future time that `isDue` was asked about in this step. */
  nextDue = Number.POSITIVE_INFINITY;
  /** The tasks that exist, in the order of their creation. */
  tasks: Task[] = [];
  /** All tasks that ever existed, by name. */
  readonly named = new Map<string, Task>();
  readonly queues = new Map<string, QueueSettings>();
  /** The product's tasks at the end of this step. */
  listed: readonly ListedTask[] = [];
  /** By name: the product's response at the end of this step; see `Rules.watches`. */
  readonly watched = new Map<string, object>();
  private moves = 0;

  constructor(shards: number, features: readonly Feature[]) {
    this.shards = shards;
    this.rules = features.map((feature) => feature(this));
  }

  /** Begins the next step. */
  observe(now: number, listed: readonly ListedTask[]): void {
    this.now = now;
    this.listed = listed;
    this.step++;
    this.nextDue = Number.POSITIVE_INFINITY;
  }

  /** Returns whether `time` has come. If not, the product is compared with the model again then. */
  isDue(time: number): boolean {
    if (time > this.now) this.nextDue = Math.min(this.nextDue, time);
    return time <= this.now;
  }

  /** Does everything that is due, and everything that follows from it. */
  update(): void {
    for (let before = -1; before !== this.moves;) {
      before = this.moves;
      for (const rules of this.rules) rules.update?.();
    }
  }

  task(name: string): Task {
    return this.named.get(name) as Task;
  }

  /** Returns how the product shows a task at the end of this step, if it still has it. */
  shown(task: Task): ListedTask | undefined {
    return this.listed.find(({ id }) => id === task.id);
  }

  settings(queue: string): QueueSettings {
    return this.queues.get(queue) ?? {};
  }

  /** A value on the task takes precedence over the queue's, and the queue's over the server's. */
  option<Name extends keyof TaskOptions>(fields: TaskFields, name: Name): (typeof defaults)[Name] {
    const value = fields[name] ?? this.settings(fields.queue)[name] ?? defaults[name];
    return value as (typeof defaults)[Name];
  }

  rejection(fields: TaskFields, isChild = false): string | undefined {
    return this.rules
      .map((rules) => rules.rejects?.(fields, isChild))
      .find((code) => code !== undefined);
  }

  needsHomeShard(fields: TaskFields, isUnique = false): boolean {
    return this.rules.some((rules) => rules.needsHomeShard?.(fields, isUnique));
  }

  futureTasks(): TaskFields[] {
    return this.rules.flatMap((rules) => rules.futureTasks?.() ?? []);
  }

  /** Returns the strongest reason why a ready task cannot start now, if there is one. */
  hold(task: Task): Hold | undefined {
    const holds = this.rules.map((rules) => rules.holds?.(task));
    return holds.find((hold) => hold?.isCertain) ?? holds.find((hold) => hold !== undefined);
  }

  startDelay(task: Task, isWaiting: boolean): number {
    return Math.max(...this.rules.map((rules) => rules.startDelay?.(task, isWaiting) ?? 0));
  }

  /** Returns the product's task that fits the description and that the model does not have yet. */
  findNew({ fields, scheduledAt, isBackfill }: NewTask): ListedTask | undefined {
    return this.listed.find(
      (one) =>
        one.queue === fields.queue &&
        one.payload === fields.payload &&
        one.scheduledAt === scheduledAt &&
        (isBackfill ?? isDerived(one.id)) === isDerived(one.id) &&
        one.tags.join() === (fields.tags ?? []).join() &&
        !this.tasks.some(({ id }) => id === one.id),
    );
  }

  /** Creates a task, with the id that the product has given it. */
  create(description: NewTask): Task {
    const { name, origin, fields, due, scheduledAt, id } = description;
    const shown = this.findNew(description) ?? (id && { id, shard: 0 });
    if (!shown) throw new Difference("missing task", `${name} should be in ${fields.queue}`);
    const isCopy = origin === "copy" || origin === "deadLetter";
    const maxAttemptsNow = () =>
      (isCopy ? this.settings(fields.queue).maxAttempts : undefined) ??
      this.option(fields, "maxAttempts");
    const task: Task = {
      name: this.named.has(name) ? `${name}~${this.named.size}` : name,
      id: shown.id,
      shard: shown.shard,
      queue: fields.queue,
      origin,
      fields,
      createdAt: this.now,
      scheduledAt,
      get maxAttempts() {
        return this.fixedMaxAttempts ?? maxAttemptsNow();
      },
      contents: { payload: fields.payload, attributes: fields.attributes },
      priority: fields.priority ?? 0,
      attempts: 0,
      failureReason: null,
      crashes: 0,
      hasStarted: false,
      isResumed: false,
      ending: null,
      isDecided: false,
      state: "deleted",
      cause: "create",
      since: this.now,
      step: this.step,
      due: null,
      result: undefined,
      leases: [],
    };
    this.tasks = [...this.tasks, task];
    this.named.set(task.name, task);
    this.enqueue(task, "create", due);
    return task;
  }

  /** Makes a task ready, or delays it until `due`; null means until other tasks have finished. */
  enqueue(task: Task, cause: Cause, due: number | null = this.now): void {
    if (due !== null && due <= this.now) this.move(task, cause, "ready");
    else this.move(task, cause, cause === "suspend" ? "waiting" : "delayed", due);
  }

  /** Cancels or fails a task, unless it must run its cleanup first. */
  end(task: Task, cause: Cause, state: Ending["state"]): void {
    if (!this.rules.some((rules) => rules.defersEnd?.(task, cause, state)))
      this.move(task, cause, state);
  }

  move(task: Task, cause: Cause, to: State, due: number | null = null): void {
    const from = task.state;
    const hasFailed = to !== "completed" && to !== "deleted" && to !== "canceled";
    if (hasFailed && this.rules.some((rules) => rules.hasPendingCancel?.(task))) {
      this.move(task, cause, "canceled");
      return;
    }
    task.state = to;
    if (to !== "failed") task.failureReason = null;
    if (from === "leased" || cause === "retry") task.isResumed = cause === "suspend";
    task.cause = cause;
    task.due = due;
    task.since = this.now;
    task.step = this.step;
    if (to === "deleted") this.tasks = this.tasks.filter((other) => other !== task);
    this.moves++;
    for (const rules of this.rules) rules.moved?.(task, from, cause);
  }
}
