/** Compares the history of a durable run with the reference, one task at a time. */
import { setImmediate as nextIteration } from "node:timers/promises";
import {
  type Attempt,
  abandoned,
  canceled,
  closed,
  Difference,
  type FinalTask,
  type History,
  isFinished,
  type Retry,
  type Saw,
  type TaskEvent,
} from "./history.ts";
import { asCode, describeError, describeValue, Interpreter, type World } from "./interpreter.ts";
import { describeOutcome, Reference, type ReferenceCall, ReferenceSteps } from "./reference.ts";

const never = Number.POSITIVE_INFINITY;
/** The time within which a cancel reaches a child. */
const cancelSpreadMs = 20_000;

interface Cancellation {
  readonly mayBeCanceled: boolean;
  readonly canceledMs: number;
}

/** @throws Difference */
export async function checkHistory(history: History): Promise<void> {
  const paths = new Set<string>();
  for (const { job, state, error } of history.tasks) {
    if (paths.has(job.path)) throw new Difference("a child was created twice", job.path);
    paths.add(job.path);
    if (!isFinished({ state }))
      throw new Difference("a task hangs", `${job.path} is ${state} ${error ?? ""}`);
  }
  for (const task of history.tasks.filter(({ job }) => !job.path.includes(">")))
    await new TaskCheck(history, task, { mayBeCanceled: false, canceledMs: never }).run();
}

const isClosed = (event: TaskEvent) => event.kind === "saw" && event.outcome === closed;
const isFailure = ({ outcome }: Saw) => outcome.startsWith("!");

/** Returns the steps that can have had an outcome. Most outcomes name their step, which may be one in a loop. */
function sourcesOf({ steps, outcome }: Saw): readonly string[] {
  const words = outcome.split(" ");
  const isStep = (word: string) => steps.some((name) => `${word}/`.startsWith(`${name}/`));
  const named = words[0] === "from" ? [] : words.filter(isStep);
  return named.length > 0 ? named : steps;
}

/**
 * A retry gives the steps that it reopens further attempts, as if they had not failed yet. A task without
 * steps starts again. Returns the events without what has been undone in that way.
 */
function withoutReopened(
  events: readonly TaskEvent[],
  retry: Retry,
  children: readonly FinalTask[],
): TaskEvent[] {
  const at = events.indexOf(retry);
  const isChild = (name: string) => children.some(({ job }) => job.path.endsWith(`>${name}`));
  const isReopened = (step: string, { outcome }: Saw) =>
    retry.provisional
      .filter((name) => !outcome.startsWith("!child ") || isChild(name))
      .some((name) => name === step || name.startsWith(`${step}/`));
  const isSeenAgain = ({ name, outcome }: Saw) =>
    events
      .slice(at)
      .some((one) => one.kind === "saw" && one.name === name && one.outcome === outcome);
  const isUndone = (event: TaskEvent) =>
    event.kind === "saw" &&
    isFailure(event) &&
    !(event.outcome === abandoned && isSeenAgain(event)) &&
    sourcesOf(event).some((step) => isReopened(step, event));
  const before = events.slice(0, at);
  const first = before.findIndex((event) => isUndone(event) || event.kind === "cancel");
  // No execution sees the steps of a finished round again, so all that precedes them stands.
  const isCheckpointed = (step: string) => step.includes("/") && !retry.steps.includes(step);
  const sealed = before.findLastIndex(
    (one) => one.kind === "saw" && one.steps.some(isCheckpointed),
  );
  const from = first < 0 ? at : Math.max(first, sealed);
  const hasEffect = (event: Saw) =>
    events.some((one) => one.kind === "attempt" && one.name === event.name) ||
    (!isFailure(event) && before[before.indexOf(event) + 1]?.kind === "attempt");
  const stands = (event: TaskEvent) =>
    !isUndone(event) &&
    event.kind !== "cancel" &&
    (retry.steps.length > 0 || event.kind === "signal");
  // Without that failure or cancel, the outcomes that have followed it may come in other places, and a wait
  // that the handler has left behind may not end at all.
  const moved = before.slice(from + 1).filter((event) => event.kind === "saw");
  return [
    ...before.filter((event) => stands(event) && !moved.some((one) => one === event)),
    ...events.slice(at),
    ...moved.filter((event) => stands(event) && hasEffect(event) && !isSeenAgain(event)),
  ];
}

class TaskCheck {
  private readonly history: History;
  private readonly task: FinalTask;
  private readonly events: readonly TaskEvent[];
  private readonly attempts: readonly Attempt[];
  /** The retry of its tree, and the same if the task has run again after it. */
  private readonly retry: Retry | undefined;
  private readonly restart: Retry | undefined;
  private readonly reference: Reference;
  private readonly interpreter: Interpreter;
  /** The input of each `run` of the reference. */
  private readonly inputs = new Map<string, number>();
  private readonly awaited = new Set<string>();
  /** How the reference's handler has ended, and whether it had been told of a cancel by then. */
  private end: { readonly outcome: string; readonly wasCanceled: boolean } | null = null;
  private endMs = never;
  private hook: "unused" | "running" | "done" = "unused";

  constructor(history: History, task: FinalTask, inherited: Cancellation) {
    this.history = history;
    this.task = task;
    const all = history.events.filter((event) => event.task === task.job.path && !isClosed(event));
    this.retry = all.find((event) => event.kind === "retry");
    const hasRunAgain =
      all.findLast(({ kind }) => kind === "retry" || kind === "start") !== this.retry;
    this.restart = hasRunAgain ? this.retry : undefined;
    const events = this.restart ? withoutReopened(all, this.restart, this.children) : all;
    this.events = events;
    this.attempts = events.filter((event) => event.kind === "attempt");
    const lastAttempt = (name: string) => this.attempts.findLast((one) => one.name === name);
    const ownMs = events.find(({ kind }) => kind === "cancel")?.ms ?? never;
    this.reference = new Reference({
      signals: events.filter((event) => event.kind === "signal"),
      mayBeCanceled: inherited.mayBeCanceled || all.some(({ kind }) => kind === "cancel"),
      canceledMs: Math.min(ownMs, inherited.canceledMs),
      lastAttemptMs: (name) => lastAttempt(name)?.ms,
      isKept: (name) =>
        !!this.restart?.steps.includes(name) && !this.restart.provisional.includes(name),
      childOf: ({ path }) => this.childAsSeen(path),
      lastEventMs: ({ path }) =>
        history.events.findLast((one) => `${one.task}>`.startsWith(`${path}>`))?.ms ?? 0,
    });
    const world: World = {
      attempt: (name, input) => {
        this.inputs.set(name, input);
        return lastAttempt(name)?.isOutage ?? false;
      },
      signal: () => undefined,
      io: async () => undefined,
      limit: (work) => work(),
      awaits: (name) => this.awaited.add(name),
      works: (name, forks) => this.reference.forks.set(name, forks),
      saw: () => undefined,
    };
    this.interpreter = new Interpreter(task.job, world);
  }

  private differ(rule: string, detail = ""): never {
    throw new Difference(rule, `${this.task.job.path} ${detail}`);
  }

  async run(): Promise<void> {
    await this.follow();
    if (this.task.state === "canceled") await this.checkCompensation();
    this.checkEnd();
    if (this.task.state === "failed") await this.checkCompensation();
    if (this.task.state === "completed") this.checkLeftBehind();
    for (const name of new Set(this.attempts.map((one) => one.name))) this.checkAttempts(name);
    for (const call of this.reference.calls.values()) this.checkHasRun(call);
    for (const call of this.reference.calls.values()) this.checkIsReported(call);
    for (const call of this.reference.calls.values()) this.checkPrecedesCleanup(call);
    this.checkRetry();
    await this.checkChildren();
  }

  /** Whether the task was canceled before any step of its handler began. Its hook may still have run. */
  private get isUnstarted(): boolean {
    const hook = JSON.stringify(this.task.job.program.hook ?? "");
    const isOfHook = ({ name }: Attempt) => hook.includes(`"id":${name.slice(1)},`);
    const { state, steps } = this.task;
    return state === "canceled" && steps?.length === 0 && this.attempts.every(isOfHook);
  }

  /** Whether an error outside steps may have cut the cleanup short, which must show. */
  private get isCleanupBroken(): boolean {
    return this.end?.wasCanceled === true && this.end.outcome === "!Bug";
  }

  private get children(): FinalTask[] {
    const prefix = `${this.task.job.path}>`;
    return this.history.tasks.filter(
      ({ job }) => job.path.startsWith(prefix) && !job.path.includes(">", prefix.length),
    );
  }

  /** The retry of a child leaves its parent failed if another child has compensated for a failure. */
  private childAsSeen(path: string): FinalTask | undefined {
    const { history, retry, restart, children } = this;
    const child = history.tasks.find(({ job }) => job.path === path);
    if (!retry?.isAccepted || restart || !child) return child;
    const later = history.events.slice(history.events.indexOf(retry));
    const hasRunAgain = later.some(({ kind, task }) => kind === "start" && task === path);
    if (child.state !== "completed" && !hasRunAgain) return child;
    const isOwn = (name: string) => path.endsWith(`>${name}`);
    // The failure of a `Promise.all` does not name the child.
    const hasFailed = (event: TaskEvent) =>
      event.kind === "saw" &&
      isFailure(event) &&
      (isOwn(event.name) ||
        event.steps.some((name) => isOwn(name) && retry.provisional.includes(name)));
    const mayHaveCompensated = (one: FinalTask) => one !== child && one.state !== "completed";
    if (!this.events.some(hasFailed) || !children.some(mayHaveCompensated)) return child;
    const own = history.events.find((one) => one.kind === "retry" && one.task === path);
    return own ? { ...child, state: (own as Retry).state } : child;
  }

  /** Runs the reference, whose calls end in the order in which the durable run first saw them. */
  private async follow(): Promise<void> {
    const { reference } = this;
    const onEnd = (outcome: string) => {
      this.end = { outcome, wasCanceled: reference.hasThrownCancel };
      this.endMs = reference.nowMs;
      reference.hasEnded = true;
    };
    reference.nowMs = this.events.find(({ kind }) => kind === "start")?.ms ?? 0;
    reference.firstSeenMs = reference.nowMs;
    if (this.isUnstarted) onEnd(canceled);
    else {
      const handled = this.interpreter.handle(new ReferenceSteps(reference));
      void handled.then(describeValue, describeError).then(onEnd);
    }
    await this.proceed();
    const seen = new Map<string, string>();
    for (const event of this.events) {
      if (event.kind !== "saw" || (this.isUnstarted && event.outcome === canceled)) continue;
      const { name, outcome } = event;
      const earlier = seen.get(name);
      if (earlier !== undefined && asCode(earlier) !== asCode(outcome))
        this.differ(
          "two executions saw different outcomes",
          `${name}: ${earlier}, then ${outcome}`,
        );
      if (earlier !== undefined) continue;
      seen.set(name, outcome);
      this.deliver(event);
      await this.proceed();
    }
  }

  /** Lets the reference's handler react, and starts its hook when that is due. */
  private async proceed(): Promise<void> {
    await nextIteration();
    // A canceled task that fails by its handler's own error has run `onCancel`.
    const isBroken = this.isCleanupBroken && this.task.error?.includes("cleanup may be incomplete");
    const state = isBroken ? "canceled" : this.task.state;
    if (this.end === null || this.hook !== "unused" || state === "completed") return;
    this.hook = "running";
    void this.interpreter.hook(new ReferenceSteps(this.reference).cleanup, state).then(() => {
      this.hook = "done";
    });
    await nextIteration();
  }

  private deliver(event: Saw): void {
    const { reference } = this;
    const { name, outcome, ms } = event;
    reference.nowMs = ms;
    const isSame = (one: TaskEvent) =>
      one.kind === "saw" && one.task === event.task && one.name === name && one.outcome === outcome;
    reference.firstSeenMs = this.history.events.find(isSame)?.ms ?? ms;
    const calls = event.steps.flatMap((step) => reference.calls.get(step) ?? []);
    const [first] = calls;
    if (!first) this.differ("a step was called that a single run does not call", name);
    // The error of its body has ended it.
    if (first.isLoop && first.received === outcome) return;
    const lateMs = ms - Math.min(...calls.map((call) => call.dueMs()));
    // A step with attempts left has no time at which a cancel is due.
    const isDue = outcome !== canceled || calls.some((call) => this.hasFinished(call.name));
    if (event.isPrompt && isDue && this.end === null && lateMs > (this.history.slackMs ?? never))
      this.differ("an outcome came late", `${name}, by ${lateMs} ms`);
    const open = calls.filter((call) => !call.received);
    if (open.some((call) => reference.settle(call, outcome))) return;
    const allowed = open.flatMap((call) => reference.outcomesOf(call)).map(describeOutcome);
    this.differ("a step had a wrong outcome", `${name}: ${outcome}, instead of [${allowed}]`);
  }

  /**
   * A handler that returns waits for the steps that its other branches have begun. One that a retry has
   * reopened has not begun until it is called again.
   */
  private checkLeftBehind(): void {
    const { events, restart } = this;
    for (const { name } of this.reference.pending) {
      const from = restart?.provisional.includes(name) ? events.indexOf(restart) : 0;
      const hasBegun = events.slice(from).some((e) => e.kind === "attempt" && e.name === name);
      if (this.awaited.has(name) && hasBegun) this.differ("a task completed before its step", name);
    }
  }

  /** A cancel or a failure reaches every branch, also after the first has ended the handler. */
  private async checkCompensation(): Promise<void> {
    const { reference } = this;
    if (this.isUnstarted) return;
    for (;;) {
      const pending = reference.pending.filter(({ isLoop }) => !isLoop);
      const missed = pending.find(({ isCleanup, name }) => isCleanup && !this.hasFinished(name));
      if (missed && this.hasReportedLateBranch) return;
      if (missed) this.differ("a compensation did not run", missed.name);
      const work = pending.filter(({ isCleanup }) => !isCleanup);
      const [next] = work;
      if (!next) return;
      const hasCompleted = work.some((call) => this.completeUnseen(call));
      if (!hasCompleted && !reference.settle(this.loopEndingBefore(next) ?? next, canceled)) return;
      await this.proceed();
    }
  }

  /** A worker cannot see a branch that no `Promise.all` has left behind. If that is slow, it can only warn. */
  private get hasReportedLateBranch(): boolean {
    const { job, id } = this.task;
    const isSlow = /"kind":"limit"|"kind":"io","ms":\d{3}/u.test(JSON.stringify(job.program));
    const isHidden = /"kind":"(race|inTurn)"/u.test(JSON.stringify(job.program));
    const isReport = (text: string) => text.includes(`does not run for the task ${id}`);
    return isSlow && isHidden && (this.history.warnings ?? []).some(isReport);
  }

  /** A step that has completed is never refused, even if it was in a `Promise.all` whose end is not recorded. */
  private completeUnseen(call: ReferenceCall): boolean {
    if (this.task.state !== "failed" || !this.task.completed.includes(call.name)) return false;
    // A child that outlives the failed handler completes its step too late for it.
    const isLate = ({ task, kind, ms }: TaskEvent) =>
      task === call.child?.job.path && kind !== "retry" && ms > this.endMs;
    if (this.history.events.some(isLate)) return false;
    // So does a wait that ends after the failure. The handler's branch has been refused by then.
    const isWait = call.attempts === undefined && !call.child;
    if (isWait && call.dueMs() > this.endMs) return false;
    const outcome = call.outcomes().find((one) => "value" in one);
    return outcome !== undefined && this.reference.settle(call, describeOutcome(outcome));
  }

  /** Returns the loop of a call whose round has not begun, and which a failure may end before that. */
  private loopEndingBefore({ name }: ReferenceCall): ReferenceCall | undefined {
    return this.reference.pending.find((loop) => {
      if (!loop.isLoop || !name.startsWith(`${loop.name}/`)) return false;
      const [round] = name.slice(loop.name.length + 1).split("/");
      const prefix = `${loop.name}/${round}/`;
      const hasBegun =
        this.events.some((one) => "name" in one && one.name.startsWith(prefix)) ||
        this.task.steps?.some((one) => one.startsWith(prefix));
      return round !== "0" && this.task.state === "failed" && !hasBegun;
    });
  }

  /** Whether a step has had all its attempts. */
  private hasFinished(name: string): boolean {
    const { attempts } = this.reference.calls.get(name) as ReferenceCall;
    const isLast = (one: Attempt) => one.name === name && one.attempt === attempts;
    return attempts === undefined || this.attempts.some(isLast);
  }

  private checkEnd(): void {
    const { state, result, error } = this.task;
    if (this.end === null) {
      const names = this.reference.pending.map(({ name }) => name);
      this.differ("the task ended before its handler", `is ${state} (${error}) at ${names}`);
    }
    const { outcome, wasCanceled } = this.end;
    const own = outcome.startsWith("!") ? "failed" : "completed";
    const isBroken = this.isCleanupBroken;
    const isAllowed =
      state === "canceled"
        ? this.reference.around.mayBeCanceled && !isBroken
        : state === own && (!wasCanceled || isBroken);
    if (!isAllowed || (state === "completed" && describeValue(result) !== outcome))
      this.differ("the task had a wrong outcome", `${state} ${result ?? error}, not ${outcome}`);
    if (this.hook === "running" && !this.isUnstarted) this.differ("a hook did not run");
  }

  /** A retry starts a task from the top, with new keys, if it has only had the steps of a cleanup. */
  private keyOf(attempt: Attempt): string {
    const { events } = this.history;
    const at = this.retry ? events.indexOf(this.retry) : -1;
    const isCleanupStep = (one: TaskEvent) =>
      one.task === attempt.task && one.kind === "saw" && one.outcome !== canceled && !isClosed(one);
    const isNew =
      this.retry?.steps.length === 0 &&
      at < events.indexOf(attempt) &&
      events.slice(0, at).some(isCleanupStep);
    return `${this.task.id}${isNew ? ".1" : ""}:${attempt.name}`;
  }

  /** Each attempt runs once, unless its worker has failed. A retry counts them from 1 again. */
  private checkAttempts(name: string): void {
    const call = this.reference.calls.get(name);
    if (!call) this.differ("a step ran that a single run does not call", name);
    if (call.isRefused) this.differ("a step ran after a cancel", name);
    let last: Attempt | undefined;
    let isSeen = false;
    for (const event of this.events) {
      if (event === this.restart && this.isReopened(name, last, call)) last = undefined;
      isSeen ||= event.kind === "saw" && event.name === name && event.outcome !== canceled;
      if (event.kind !== "attempt" || event.name !== name) continue;
      const { attempt, input, key, isOutage } = event;
      if (input !== this.inputs.get(name)) this.differ("a step ran with another input", name);
      if (key !== this.keyOf(event)) this.differ("a step had a wrong key", key);
      const mayRepeat = last && this.history.failedWorkers.includes(last.worker);
      const isNext =
        attempt === (last?.attempt ?? 0) + 1 || (mayRepeat && attempt === last?.attempt);
      const isBeyond = attempt > (call.attempts ?? 0) && !(isOutage && this.restart);
      if (isSeen || !isNext || isBeyond) this.differ("a step ran too often", `${name} #${attempt}`);
      last = event;
    }
  }

  /** Whether a step had not succeeded before the retry. */
  private isReopened(name: string, last: Attempt | undefined, call: ReferenceCall): boolean {
    const { provisional, steps } = this.restart as Retry;
    return provisional.includes(name) || !steps.includes(name) || last?.attempt !== call.attempts;
  }

  private checkHasRun({ name, received }: ReferenceCall): void {
    if (received && received !== canceled && received !== abandoned && !this.hasFinished(name))
      this.differ("a step had an outcome before its last attempt", name);
  }

  /** No branch of a `Promise.all`, nor a child of one, begins work after the cleanup of its error has begun. */
  private checkPrecedesCleanup({ name, child }: ReferenceCall): void {
    const forks = this.reference.forks.get(name)?.visible ?? [];
    const cleanups = forks.flatMap((fork) => fork.cleanups);
    const cleanup = this.attempts.find((one) => cleanups.includes(one.name));
    if (!cleanup) return;
    const { events } = this.history;
    const isOwn = (event: TaskEvent) =>
      event.kind === "attempt" &&
      (child ? event.task === child.job.path : event.task === cleanup.task && event.name === name);
    if (events.slice(events.indexOf(cleanup)).some(isOwn))
      this.differ("work began after its compensation", `${name}, after ${cleanup.name}`);
  }

  /** The steps of a program ignore their signals, so one that succeeds counts in spite of a cancel. */
  private checkIsReported({ name, received, outcomes }: ReferenceCall): void {
    if (received !== canceled || this.retry || this.task.state !== "canceled") return;
    const hasRun = this.attempts.some((one) => one.name === name) && this.hasFinished(name);
    const wasSeen = this.events.some((one) => one.kind === "saw" && one.name === name);
    if (hasRun && wasSeen && outcomes().some((one) => "value" in one))
      this.differ("a step that has succeeded was refused", name);
  }

  /** A retry must reopen a failure that has led to no further call. */
  private checkRetry(): void {
    const { retry } = this;
    const { path, program } = this.task.job;
    if (!retry || path.includes(">")) return;
    const before = this.history.events.slice(0, this.history.events.indexOf(retry));
    const tree = before.filter(({ task }) => task === path || task.startsWith(`${path}>`));
    const isSimple = !/"kind":"(all|allSettled|race|inTurn|ask|try|throw)"|"hook"/u.test(
      JSON.stringify(program),
    );
    const isUndisturbed = !tree.some(
      (one) => one.kind === "saw" && one.outcome.includes("canceled"),
    );
    if (!isSimple || !isUndisturbed || !tree.some((one) => one.kind === "attempt")) return;
    const isStale = (one: TaskEvent) => one.kind === "saw" && isFailure(one) && one.ms < retry.ms;
    if (!retry.isAccepted || !this.restart || this.events.some(isStale))
      this.differ("a retry did not continue the task");
  }

  private async checkChildren(): Promise<void> {
    const { history, reference, task } = this;
    const calls = [...reference.calls.values()];
    for (const child of this.children) {
      const call = calls.find((one) => one.child?.job.path === child.job.path);
      if (!call?.child || call.isRefused || call.child.job.input !== child.job.input)
        this.differ("a child ran that a single run does not invoke", child.job.path);
      const { mayBeCanceled, canceledMs } = reference.around;
      const hasFailed = task.state === "failed" || this.retry !== undefined;
      const isReached = task.state === "canceled" && !call.isDropped;
      const isLeft = call.isDropped || reference.mayBeEnded(call);
      await new TaskCheck(history, child, {
        mayBeCanceled: mayBeCanceled || hasFailed || call.child.hasTimeout || isLeft,
        canceledMs: isReached ? canceledMs + cancelSpreadMs : never,
      }).run();
    }
  }
}
