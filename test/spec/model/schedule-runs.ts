/** schedules.md: one schedule, its times, and what `overlap` does to its runs. */
import { timeOf } from "../protocol.ts";
import { cancel } from "./admin.ts";
import type { Model, NewTask } from "./model.ts";
import { isEnding, isUnfinished, type Task, type TaskFields, toMs } from "./task.ts";

export type Overlap = "allow" | "skip" | "wait" | "cancel";

export interface Definition extends TaskFields {
  readonly everySeconds?: number;
  readonly times?: readonly string[];
  readonly startAt?: string;
  readonly endAt?: string;
  readonly maxRuns?: number;
  readonly overlap?: Overlap;
  readonly missed?: "skip" | "once" | "all";
}

/** A run that a client has requested. */
export interface ManualRun {
  readonly at: number;
  readonly isBackfill: boolean;
}

/** A run that is later than this was missed, in ms. */
const lateMs = 60_000;
/** How long a waiting run may take to notice that it can start, in ms. */
const noticeMs = 1000;

/** Returns the times of a definition that are after `after`, up to and including `until`. */
export function timesOf(definition: Definition, after: number, until: number): number[] {
  const { everySeconds, times = [], startAt, endAt } = definition;
  const all = times.map(timeOf).sort((a, b) => a - b);
  const [start, every] = [startAt ? timeOf(startAt) : 0, toMs(everySeconds)];
  const first = start + Math.ceil((after - start) / every) * every;
  for (let time = first; time <= until; time += every) all.push(time);
  const isInRange = (time: number) =>
    !(startAt && time < start) && !(endAt && time > timeOf(endAt));
  return all.filter((time) => time > after && time <= until && isInRange(time));
}

export class Schedule {
  definition: Definition;
  isPaused = false;
  /** The number of scheduled runs so far. */
  count = 0;
  /** The scheduled times that have come, and have neither run nor been skipped. */
  due: number[] = [];
  /** Whether the first of `due` has had to wait. */
  isHeld = false;
  /** The manual runs that wait for earlier runs, ordered by time. */
  waiting: ManualRun[] = [];
  /** The times up to this one have waited, and are therefore not missed. */
  onTimeUntil = 0;
  /** The time up to which `due` was filled. */
  private position: number;
  /** The last ten tasks and older unfinished ones. Those in `done` do not count if retried. */
  private tasks: Task[] = [];
  private readonly done = new Set<Task>();
  /** Those that a waiting run may have found completed, and whether it still waited for others. */
  private readonly mayBeDone = new Map<Task, boolean>();
  /** Since when nothing keeps the next waiting run from starting. */
  private freeSince: number | null = null;
  private readonly model: Model;
  private readonly manual = new Set<Task>();
  /** By time. */
  private readonly backfilled = new Map<number, Task>();

  constructor(model: Model, definition: Definition) {
    this.model = model;
    this.definition = definition;
    this.position = model.now;
  }

  private newTask(scheduledAt: number, isBackfill: boolean): NewTask {
    const { definition: fields, model } = this;
    const name = `${fields.payload}@${scheduledAt}`;
    return { name, origin: "schedule", fields, due: model.now, scheduledAt, isBackfill };
  }

  /** Returns the task that an earlier backfill has created for the run, if it still exists. */
  existing({ at, isBackfill }: ManualRun): Task | undefined {
    const task = isBackfill ? this.backfilled.get(at) : undefined;
    return task?.state === "deleted" ? undefined : task;
  }

  create({ at, isBackfill }: ManualRun, isManual = true): Task {
    const task = this.model.create(this.newTask(at, isBackfill));
    const { overlap = "allow" } = this.definition;
    const tracked = this.unfinished().filter((old) => overlap !== "allow" || this.manual.has(old));
    this.tasks = [...this.tasks, task].filter(
      (old, i, all) => i >= all.length - 10 || tracked.includes(old),
    );
    if (isManual) this.manual.add(task);
    if (isBackfill) this.backfilled.set(at, task);
    this.freeSince = null;
    return task;
  }

  /** Applies a policy other than `wait` to a run. Returns whether it gets a task. */
  admit(overlap: Overlap): boolean {
    if (overlap === "allow") return true;
    this.findCompleted();
    if (overlap !== "cancel") return this.unfinished().length === 0;
    for (const task of this.unfinished()) {
      if (this.mayBeDone.get(task) && !this.isCanceled(task)) this.done.add(task);
      else cancel(this.model, task);
    }
    return true;
  }

  private readonly isCanceled = (task: Task) => {
    const shown = this.model.shown(task);
    return shown?.state === "canceled" || shown?.ending;
  };

  /** Overlap is checked when a run falls due or is requested, and again when it starts. */
  private findCompleted(): void {
    for (const task of this.tasks) if (task.state === "completed") this.done.add(task);
  }

  /** A waiting run checks again at times of the product's choice, such as after a restart. */
  private mayFindCompleted({ at, isBackfill }: ManualRun): void {
    const hasOthers = this.unfinished().length > 0;
    for (const task of this.tasks)
      if (task.state === "completed")
        this.mayBeDone.set(task, hasOthers || this.mayBeDone.get(task) === true);
    // Without others it would have started at once, and not only after the retried task has ended.
    if (this.model.findNew(this.newTask(at, isBackfill)))
      for (const [task, hadOthers] of this.mayBeDone)
        if (hadOthers || isUnfinished(task)) this.done.add(task);
  }

  unfinished(): Task[] {
    return this.tasks.filter(
      (task) => (!this.done.has(task) && isUnfinished(task)) || this.isEnding(task),
    );
  }

  /** Returns whether a task is in its cleanup, or its canceled handler may still be running. */
  private isEnding(task: Task): boolean {
    if (isEnding(task) && !this.done.has(task)) return true;
    return task.leases.some(({ graceUntil = 0 }) => !this.model.isDue(graceUntil));
  }

  /** Returns whether a claim has leased the task in this step, which the model has yet to check. */
  private isDelivered(task: Task): boolean {
    return task.state === "ready" && (this.model.shown(task)?.attempts ?? 0) > task.attempts;
  }

  /** Returns whether a waiting run starts now: when the product starts it, or should have. */
  private notices(at: number, isBackfill = false): boolean {
    this.freeSince ??= this.model.now;
    return (
      this.model.findNew(this.newTask(at, isBackfill)) !== undefined ||
      this.model.isDue(this.freeSince + noticeMs)
    );
  }

  /** A server that is down notices nothing, so the runs that fall due meanwhile may start first. */
  restarted(): void {
    this.freeSince = null;
  }

  update(): void {
    const { model, definition } = this;
    const { overlap = "allow", maxRuns = Number.POSITIVE_INFINITY } = definition;
    if (!this.isPaused) this.due.push(...timesOf(definition, this.position, model.now));
    this.position = model.now;
    model.isDue(timesOf(definition, model.now, model.now + lateMs / 20)[0] ?? 0);
    if (this.count >= maxRuns) this.due = [];
    if (this.due.length === 0) this.isHeld = false;
    if (this.isHeld && overlap === "wait") this.onTimeUntil = model.now;
    this.startManualRun();
    while (this.due.length > 0 && !this.isPaused && this.count < maxRuns) {
      if (!this.isHeld) this.skipMissed();
      const [at] = this.due;
      // While runs are made up for, a worker may receive the task of one before the next cancels it.
      if (overlap === "cancel" && this.unfinished().some((task) => this.isDelivered(task))) break;
      if (at === undefined || !this.isTurnOf(at, overlap)) break;
      const isAdmitted = this.admit(overlap);
      this.isHeld = overlap === "cancel" && this.unfinished().length > 0;
      this.freeSince = null;
      if (this.isHeld) break;
      this.due.shift();
      if (!isAdmitted) continue;
      this.create({ at, isBackfill: false }, false);
      this.count++;
    }
    if (this.due.length + this.waiting.length === 0) this.freeSince = null;
  }

  private isTurnOf(at: number, overlap: Overlap): boolean {
    if (overlap === "wait" && !this.isHeld) this.findCompleted();
    else if (overlap === "wait") this.mayFindCompleted({ at, isBackfill: false });
    const isBehind = (this.waiting[0]?.at ?? at) < at;
    if (overlap === "wait" && (isBehind || this.unfinished().length > 0)) {
      this.isHeld = true;
      if (!isBehind) this.freeSince = null;
      return false;
    }
    if (!this.isHeld || overlap === "allow" || overlap === "skip") return true;
    if (overlap === "wait") return this.notices(at);
    const { isCanceled } = this;
    if (this.unfinished().some((task) => this.isEnding(task))) {
      this.freeSince = null;
      // A task that was retried meanwhile is canceled again, now or when the run starts.
      return this.tasks.some((task) => isUnfinished(task) && !isEnding(task) && isCanceled(task));
    }
    if (this.notices(at)) return true;
    // An edit in this step may give the run another task.
    if (this.unfinished().some(isCanceled)) this.admit(overlap);
    return false;
  }

  /** Starts the oldest waiting manual run, if it is its turn. */
  startManualRun(isAtOnce = false): void {
    const [run] = this.waiting;
    if (!run || (this.isHeld && !this.isPaused && (this.due[0] as number) <= run.at)) return;
    if (isAtOnce) this.findCompleted();
    this.mayFindCompleted(run);
    if (this.unfinished().length > 0) this.freeSince = null;
    else if (isAtOnce || this.notices(run.at, run.isBackfill)) {
      this.findCompleted();
      this.waiting.shift();
      if (!this.existing(run)) this.create(run);
    }
  }

  private skipMissed(): void {
    if ((this.due[0] as number) <= this.onTimeUntil) return;
    const { missed = "once" } = this.definition;
    const late = this.due.filter((time) => time < this.model.now - lateMs).length;
    if (missed !== "all") this.due.splice(0, missed === "skip" ? late : late - 1);
  }
}
