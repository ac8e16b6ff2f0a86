/**
 * The steps of one execution of a handler: which are stored, which are in progress, and when the
 * task can be suspended.
 *
 * A race between steps must have the same winner in every execution. Finished steps are therefore
 * delivered in the order in which the server saw them finish, and one per turn of the event loop, so
 * that the handler has reacted to each before the next. While a wait is pending, that order is only
 * known after loading the steps that have finished since the last load.
 *
 * The task is suspended on the waits that the handler still awaits (step-promise.ts). If the server
 * cannot accept a step yet, it is postponed instead. Before either, the errors that the handler has
 * caught are stored, so that the next execution takes the same branches.
 *
 * A wait's signal is provisional until it is confirmed, just before its delivery. A new wait can thus
 * take over the signal of one that was renamed or has lost a race.
 *
 * | state   | meaning                                        | step calls                     |
 * | running |                                                | work                           |
 * | aborted | the signal was aborted, or a rule was violated | reject; running ones are saved |
 * | closing | the handler has ended                          | hang; running ones are saved   |
 * | ended   | the task is suspended or settled               | hang                           |
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { FailTask, PostponeTask, QuorumQError } from "../errors.ts";
import { hasImmediates, utf8Bytes } from "../host.ts";
import { warnOnce } from "../logger.ts";
import { createClientEffects } from "../system.ts";
import { isThenable } from "../tasks/validate.ts";
import type {
  StepKind,
  StepLink,
  StepOp,
  StepResponse,
  StoredOutcome,
  StoredStep,
} from "./link.ts";
import { callAsStep, isInsideStep } from "./nesting.ts";
import { StepPromise } from "./step-promise.ts";

/** How to store a step that does not exist yet. */
export interface NewStep {
  /** The item's further members as JSON, with a leading comma; null to send nothing. */
  readonly fields: string | null;
  /** Its outcome, unless the response has another. */
  readonly outcome?: StoredOutcome;
}

/** A step call that the handler is waiting for. */
interface OpenCall {
  step: StoredStep;
  /** What the handler has received for a wait. */
  readonly promise: StepPromise | undefined;
  /** Whether another step was delivered while this one was waiting. */
  isOvertaken: boolean;
  resolve(step: StoredStep): void;
  reject(error: unknown): void;
}

const operations: Readonly<Record<StepKind, StepOp>> = {
  run: "save",
  variable: "variable",
  sleep: "sleep",
  signal: "wait",
  child: "invoke",
};
const stepName = /^(?!\.\.?$)[^\p{Cc}\p{Surrogate}]+$/u;
/** The clock of a test server is paused while a handler runs. */
const realTimers = createClientEffects().timers;

const isAwaited = ({ promise }: OpenCall) => !promise || StepPromise.isAwaited(promise);

const hasLost = ({ promise }: OpenCall) => !!promise && StepPromise.hasLost(promise);

/** The loser of a race leaves its signal to a later wait, unless it is awaited again. */
const isDeliverable = (call: OpenCall) => !call.step.provisional || !hasLost(call);

const isFinal = ({ state, provisional }: StoredStep) => state !== "waiting" && !provisional;

/** Returns whether the server accepts a text as the name of a step, a signal or an error. */
export function isStepName(name: unknown): name is string {
  if (typeof name !== "string" || !stepName.test(name)) return false;
  const bytesMax = constants.stepNameBytes;
  return name.length * 3 <= bytesMax || utf8Bytes(name).length <= bytesMax;
}

/** Returns a promise that never settles. A shared one would retain everything that awaits it. */
export function neverSettles(): Promise<never> {
  return new Promise(() => undefined);
}

export class StepExecution {
  readonly link: StepLink;
  private state: "running" | "aborted" | "closing" | "ended" = "running";
  private abortReason: unknown;
  /** The error with which the task fails, whatever its handler does. */
  private violation: FailTask | null = null;
  /** The calls that the server cannot accept yet, and the reason of the first. */
  private readonly blocked: ((error: unknown) => void)[] = [];
  private postponement: PostponeTask | null = null;
  /** The steps whose functions have thrown, with the members of the items that would store that. */
  private thrown: { name: string; fields: string; promise: StepPromise }[] = [];
  /** The steps that the first load has found, and those that were begun since. */
  private stepCount = 0;
  private readonly used = new Set<string>();
  /** The steps as last loaded, with their ranks in the order of finishing. Null before that. */
  private stored: Map<string, { step: StoredStep; rank: number }> | null = null;
  /** How many of `stored`, from the first, are final. They are not loaded again. */
  private finishedCount = 0;
  private loading: Promise<void> | null = null;
  private waits: OpenCall[] = [];
  /** The steps that have finished but were not delivered yet. */
  private finished: OpenCall[] = [];
  /** Whether one of `waits` may have ended before one of `finished`. */
  private isOrderUnknown = false;
  /** The operations that prevent a suspension, and how many of them are functions of steps. */
  private busy = 0;
  private working = 0;
  /** The schemas that are validating a delivered step. The next delivery waits for them. */
  private validating = 0;
  /** The calls of the SDK, other than steps, that prevent a suspension. */
  private deferrals = 0;
  /** The waits on which the task was suspended, if all may have lost a race. */
  private possibleLosers: readonly string[] | null = null;
  private isAdvancing = false;
  private pollTimer: TimerHandle | null = null;
  private onProgress: (() => void) | null = null;

  constructor(link: StepLink) {
    this.link = link;
  }

  /**
   * Returns a step once it has finished.
   * @param create - called if the step does not exist, in the caller's asynchronous context
   * @param promise - for a wait, the promise that the handler receives
   */
  async perform(
    name: string,
    kind: StepKind,
    create: () => NewStep | Promise<NewStep>,
    promise?: StepPromise,
  ): Promise<StoredStep> {
    this.warnIfSuspended();
    if (this.state === "running") this.reserve(name);
    if (this.state !== "running") return this.rejectCall();
    let step: StoredStep | undefined;
    let isNew = false;
    let isOwnError = false;
    this.busy++;
    try {
      // Also when they are loaded, so that steps which start together are not taken for nested ones.
      await (this.stored === null ? this.load() : undefined);
      if (this.abortReason !== undefined || this.isOver) throw this.abortReason;
      step = this.stored?.get(name)?.step;
      if (step === undefined) {
        if (++this.stepCount > constants.stepsPerTask) {
          const rule = `a task has at most ${constants.stepsPerTask} steps`;
          throw this.fail(
            `the step "${name}" cannot be stored: ${rule}; use a variable or child tasks`,
          );
        }
        const { clock } = this.link.effects;
        const startMs = clock.monotonicMs();
        isOwnError = true;
        const { fields, outcome } = await create();
        isOwnError = false;
        const durationMs = kind === "run" ? Math.round(clock.monotonicMs() - startMs) : 0;
        const members = durationMs > 0 ? `${fields},"durationMs":${durationMs}` : fields;
        const response = members === null ? null : await this.send(kind, name, members);
        step = response?.step ?? (Object.assign({ name, kind }, outcome) as StoredStep);
        isNew = true;
      }
      if ((step.kind ?? kind) !== kind) {
        throw this.fail(`the step "${name}" is stored with the kind ${step.kind}, not ${kind}`);
      }
    } catch (error) {
      const blocked = isOwnError ? null : this.blockCall(error);
      // A loser that runs again, because its error was not stored, must not overtake the winner.
      if (isOwnError && this.state === "running" && this.finished.some(isDeliverable)) {
        const turn = this.deliver({ name, kind, state: "failed" }, false, undefined);
        this.release();
        await turn;
      } else this.release();
      return blocked ?? (this.hasEnded ? neverSettles() : Promise.reject(error));
    }
    const delivery = this.deliver(step, isNew, promise);
    this.release();
    return delivery;
  }

  /** Calls the function of a step. */
  async call<Context>(work: (context: Context) => unknown, context: Context): Promise<unknown> {
    this.working++;
    this.onProgress?.();
    try {
      return await callAsStep(work, context);
    } finally {
      this.working--;
    }
  }

  /** Replaces the value of a variable. This is still possible after an abort, like saving a step. */
  async saveVariable(name: string, json: string): Promise<void> {
    if (this.hasEnded) return neverSettles();
    await this.during(this.send("variable", name, `,"result":${json}`));
  }

  /** Notes the error of a step's function. It is stored if the handler continues to a suspension. */
  noteThrown(name: string, fields: string, promise: StepPromise): void {
    this.thrown.push({ name, fields, promise });
  }

  /** Returns the waits for a signal that this execution has not called, or that have lost a race. */
  abandonedWaits(signal: string): string[] {
    const stored = [...(this.stored?.values() ?? [])];
    const uncalled = stored.filter(({ step }) => !isFinal(step) && !this.used.has(step.name));
    const calls = [...this.waits, ...this.finished];
    const losers = calls.filter((call) => !isFinal(call.step) && hasLost(call));
    return [...uncalled, ...losers].flatMap(({ step }) =>
      step.signal === signal ? step.name : [],
    );
  }

  /** Returns a schema's output. If that is a promise, no other step is delivered until it settles. */
  validated(value: unknown): unknown {
    if (!isThenable(value)) return value;
    this.validating++;
    return this.during(Promise.resolve(value).finally(() => this.validating--));
  }

  /** The task is not suspended before the promise has settled. */
  private during(value: Promise<unknown>): Promise<unknown> {
    this.busy++;
    return value.finally(() => {
      this.release();
      return this.hasEnded ? neverSettles() : undefined;
    });
  }

  /** Keeps the task from being suspended until a promise has settled. */
  deferSuspension(promise: PromiseLike<unknown>): void {
    const end = () => {
      this.deferrals--;
      this.scheduleAdvance();
    };
    this.deferrals++;
    promise.then(end, end);
  }

  /** Called when the handler subscribes to a step, which may be a wait that it had left. */
  readonly onSubscribe = (): void => this.scheduleAdvance();

  /** Makes the task fail permanently when its handler ends. @returns the error to throw */
  fail(reason: string): FailTask {
    this.violation ??= new FailTask(reason);
    this.abort(this.violation);
    return this.violation;
  }

  /** Rejects the pending waits and all later calls. */
  abort(reason: unknown): void {
    if (this.state !== "running") return;
    this.state = "aborted";
    this.abortReason = reason;
    for (const { reject } of [...this.finished.splice(0), ...this.waits.splice(0)]) reject(reason);
    for (const reject of this.blocked.splice(0)) reject(reason);
  }

  /**
   * Called when the handler has ended. Waits briefly for the steps in progress, which the next attempt
   * would otherwise repeat. Never resolves if the task was suspended.
   * @param isRetried - whether there may be a next attempt; otherwise only requests are awaited
   * @returns the error that replaces the handler's outcome, or null
   */
  async close(isRetried: boolean): Promise<Error | null> {
    this.warnIfSuspended();
    if (this.state === "ended") return neverSettles();
    const awaitsWork = isRetried && this.state === "running";
    this.state = "closing";
    const isIdle = () => this.busy <= (awaitsWork ? 0 : this.working);
    if (!isIdle()) {
      let timer: TimerHandle | undefined;
      await new Promise<void>((resolve) => {
        timer = realTimers.after(constants.clientStepDrainMs, resolve);
        this.onProgress = () => (isIdle() ? resolve() : undefined);
      });
      timer?.cancel();
    }
    this.end();
    return this.violation ?? (this.abortReason === this.postponement ? this.postponement : null);
  }

  /** Continues after a suspension, for a link that can end a wait at once. */
  resume(): void {
    this.state = "running";
    this.possibleLosers = null;
    this.isOrderUnknown = true;
  }

  private get hasEnded(): boolean {
    return this.state === "closing" || this.state === "ended";
  }

  private get isOver(): boolean {
    return this.state === "ended";
  }

  private end(): void {
    this.state = "ended";
    this.pollTimer?.cancel();
    this.pollTimer = null;
  }

  /** A handler that continues after its suspension did not depend on these waits. */
  private warnIfSuspended(): void {
    if (this.possibleLosers === null) return;
    const subject = `the task ${this.link.taskId} is suspended on "${this.possibleLosers[0]}"`;
    const advice = "pass steps to Promise.race directly, or move the later work into step.run";
    warnOnce("race", `step: ${subject}, although its handler has moved on; ${advice}`);
  }

  private reserve(name: string): void {
    if (!isStepName(name)) {
      const rule = `1 to ${constants.stepNameBytes} bytes of text without control characters`;
      this.fail(`${JSON.stringify(name)} is not a valid step name (${rule})`);
    } else if (this.used.has(name)) {
      this.fail(`the step name "${name}" is used twice; in a loop, add the index to the name`);
    } else if (this.working > 0 && isInsideStep()) {
      this.fail(`the step "${name}" is called inside another step; steps cannot be nested`);
    }
    this.used.add(name);
  }

  /**
   * Holds a call whose request the server will accept later, until the other steps are idle.
   * @returns null for any other error
   */
  private blockCall(error: unknown): Promise<never> | null {
    if (this.state !== "running" || !(error instanceof QuorumQError)) return null;
    const { code, message } = error;
    if (code !== "upgrading" && code !== "rate_limited") return null;
    const [subject, delaySeconds] =
      code === "upgrading"
        ? ["the cluster is upgraded", constants.clientUpgradePostponeSeconds]
        : ["the quota allows its child", constants.clientInvokePostponeSeconds];
    const reason = `postponed until ${subject}: ${message}`;
    warnOnce(`step ${code}`, `step: a task is ${reason}`);
    this.postponement ??= new PostponeTask(reason, { delaySeconds });
    return new Promise((_, reject) => this.blocked.push(reject));
  }

  /** Rejects after a turn, so that a loop that ignores errors does not block the event loop. */
  private rejectCall(): Promise<never> {
    return new Promise((_, reject) =>
      this.afterTurn(() => (this.hasEnded ? undefined : reject(this.abortReason))),
    );
  }

  private send(kind: StepKind, name: string, fields: string): Promise<StepResponse> {
    if (this.state === "ended") return neverSettles();
    if (this.violation !== null) return Promise.reject(this.violation);
    const members = `,"name":${JSON.stringify(name)}${fields}`;
    return this.link.send(operations[kind], members).catch((error: unknown) => {
      const code = error instanceof QuorumQError ? error.code : undefined;
      if (code !== "invalid_argument" && code !== "payload_too_large") throw error;
      // Another attempt would repeat the work, and be rejected in the same way.
      throw this.fail(`the step "${name}" cannot be stored: ${(error as Error).message}`);
    });
  }

  private load(): Promise<void> {
    const skip = this.finishedCount;
    this.loading ??= this.link.send("load", skip > 0 ? `,"skip":${skip}` : "").then(
      ({ steps = [] }) => {
        this.loading = null;
        if (this.stored === null) this.stepCount = steps.length;
        this.stored ??= new Map();
        for (const [i, step] of steps.entries()) {
          this.stored.set(step.name, { step, rank: skip + i });
          if (isFinal(step) && this.finishedCount === skip + i) this.finishedCount++;
        }
        if (this.waits.length > 0) this.noticeEndedWaits();
      },
      (error: unknown) => {
        this.loading = null;
        throw error;
      },
    );
    return this.loading;
  }

  private noticeEndedWaits(): void {
    for (const call of this.waits) call.step = this.stored?.get(call.step.name)?.step ?? call.step;
    this.finished.push(...this.waits.filter(({ step }) => step.state !== "waiting"));
    this.waits = this.waits.filter(({ step }) => step.state === "waiting");
  }

  /** @param isNew - whether it was stored in this execution */
  private deliver(step: StoredStep, isNew: boolean, promise: StepPromise | undefined) {
    if (this.state !== "running") {
      // The work is done, so a handler that is at its last step may still return its result.
      const isUsable = this.state === "aborted" && this.violation === null && step.kind === "run";
      return isUsable && !step.omitted ? step : this.rejectCall();
    }
    const isWaiting = step.state === "waiting";
    const isAlone = this.busy === 1 && this.waits.length === 0 && !this.isAdvancing;
    if (isNew && isAlone && isFinal(step) && !step.omitted && this.finished.length === 0)
      return step;
    if (isNew && !isWaiting && this.waits.length > 0) this.isOrderUnknown = true;
    return new Promise<StoredStep>((resolve, reject) => {
      (isWaiting ? this.waits : this.finished).push({
        step,
        promise,
        isOvertaken: false,
        resolve,
        reject,
      });
      this.watchWaits();
    });
  }

  private release(): void {
    this.busy--;
    this.onProgress?.();
    this.scheduleAdvance();
  }

  private afterTurn(callback: () => void): void {
    const { timers } = this.link.effects;
    if (hasImmediates) timers.soon(callback);
    else timers.after(0, callback);
  }

  private get maySuspend(): boolean {
    if (this.busy > 0 || this.deferrals > 0) return false;
    return this.blocked.length > 0 || this.waits.some(isAwaited);
  }

  private scheduleAdvance(): void {
    if (this.isAdvancing || this.state !== "running" || this.validating > 0) return;
    if (!this.finished.some(isDeliverable) && !this.maySuspend) return;
    this.isAdvancing = true;
    this.afterTurn(async () => {
      // Without the order or a value, the handler cannot continue correctly.
      await this.advance().catch((error: unknown) => this.abort(error));
      this.isAdvancing = false;
      this.scheduleAdvance();
    });
  }

  /** Delivers the step that finished first, or suspends the task if there are only waits. */
  private async advance(): Promise<void> {
    while (this.isOrderUnknown && this.state === "running") {
      this.isOrderUnknown = false;
      await this.load();
    }
    if (this.state !== "running" || this.validating > 0) return;
    const rankOf = ({ step }: OpenCall) =>
      this.stored?.get(step.name)?.rank ?? Number.POSITIVE_INFINITY;
    let first: OpenCall | undefined;
    for (const call of this.finished) {
      if ((!first || rankOf(call) < rankOf(first)) && isDeliverable(call)) first = call;
    }
    if (first?.step.provisional) {
      await this.confirm(first);
    } else if (first?.step.omitted) {
      first.step = { ...(await this.link.read(first.step.name)), omitted: false };
    } else if (first !== undefined) {
      this.finished.splice(this.finished.indexOf(first), 1);
      for (const wait of this.waits) wait.isOvertaken = true;
      first.resolve(first.step);
    } else if (this.maySuspend) await this.leave();
  }

  /** Makes a wait's signal final. Another wait may have taken it over in the meantime. */
  private async confirm(call: OpenCall): Promise<void> {
    const { name, finishedAt } = call.step;
    const { step = call.step } = await this.send("signal", name, ',"confirm":true');
    if (this.state !== "running") return;
    call.step = step;
    if (step.finishedAt !== finishedAt) this.isOrderUnknown = true;
    if (step.state !== "waiting") return;
    this.waits.push(...this.finished.splice(this.finished.indexOf(call), 1));
    this.watchWaits();
  }

  /** Stores the caught errors, if there are any. Otherwise suspends or postpones the task. */
  private async leave(): Promise<void> {
    const caught = this.thrown.filter(({ promise }) => StepPromise.isObserved(promise));
    if (caught.length > 0) {
      this.thrown = this.thrown.filter((one) => !caught.includes(one));
      await Promise.all(caught.map(({ name, fields }) => this.send("run", name, fields)));
    } else if (this.postponement !== null) {
      this.abort(this.postponement);
    } else {
      const awaited = this.waits.filter(isAwaited);
      const names = awaited.map(({ step }) => step.name);
      if (awaited.every(({ isOvertaken }) => isOvertaken)) this.possibleLosers = names;
      this.end();
      this.link.suspend(names);
    }
  }

  /** Polls for the end of the waits for as long as the task is not suspended. */
  private watchWaits(): void {
    if (this.waits.length === 0 || this.state !== "running") return;
    this.pollTimer ??= this.link.effects.timers.after(constants.clientStepPollMs, () => {
      this.pollTimer = null;
      if (this.waits.length === 0 || this.state !== "running") return;
      const next = () => {
        this.scheduleAdvance();
        this.watchWaits();
      };
      this.load().then(next, next);
    });
  }
}
