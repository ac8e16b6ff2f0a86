/**
 * One execution of a handler with steps. It behaves like the same function in a process that never
 * crashes: the handler sees the outcomes of its steps and a cancel, but no lease, outage or suspension.
 *
 * `advance` decides what happens next, once per turn of the event loop, so that the handler has reacted
 * to each event before the next:
 *
 * 1. Calls that are not stored, or are due for an attempt, begin.
 * 2. Outcomes are delivered in the order in which the server saw them, so a race has the same winner in
 *    every execution. If the first execution called an earlier step after other work or beside another
 *    step, later ones wait for that call.
 * 3. If the handler awaits only steps that cannot continue, the task is suspended.
 *
 * An execution without a lease is *parked*: its calls stay pending. If its handler continues in another
 * branch, it ends the suspension. If its worker receives the task again, it continues in place.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { parseTime } from "../../../common/base/rfc3339.ts";
import { abandonedText, type StepOp, stepScopeSeparator } from "../../../common/base/task/steps.ts";
import { FailTask, PostponeTask, QuorumQError } from "../errors.ts";
import { emitWarning } from "../host.ts";
import { warnOnce } from "../logger.ts";
import { realClock, realTimers } from "../system.ts";
import type { SignalSchemas } from "../tasks/definition.ts";
import { isInAbandonedBranch, isInsideStep } from "./awaiters.ts";
import { Branches, justAbandoned } from "./branches.ts";
import { Call, type CallSpec, isStepName, type StepRequest, withdrawn } from "./call.ts";
import {
  type CleanupHooks,
  type Departure,
  fieldsOf,
  hasOutputText,
  neverSettles,
  type StepLink,
  type StepListener,
  type StepResponse,
  type StoredStep,
} from "./link.ts";
import { currentBurst, inNextTurn } from "./next-turn.ts";
import { failureFieldsOf, failureOfRejected, isUnstorableError } from "./outcome-fields.ts";
import { markStepError } from "./step-errors.ts";
import { hasFinished, isUntaken, isWorkStep, roundPrefix, StepLog, startOf } from "./step-log.ts";
import { StepPromise } from "./step-promise.ts";

const noStep = { name: "", isCleanup: false, isOutOfAttempts: false };

/** Reports that no step is running, so that a later cancel repeats none. */
export const yielded = ',"outcome":"yielded"';

/** Stores a `run` without an attempt. */
const announcement = ',"postpone":true,"delaySeconds":0';

const refusalOf = ({ step }: Call): StepRequest => ({
  op: "fail",
  fields: fieldsOf({ attempt: step?.attempts ? step.attempts + 1 : undefined }),
});

/** The errors after which the server may accept the same item later. */
const passingCodes = new Set(["rate_limited", "insufficient_storage", "overloaded", "upgrading"]);

/** Keeps a canceled fan-out from filling the task's log. */
const reportedRefusalsMax = 10;

const isIdle = (call: Call) => !call.isBusy;

/** The errors after which it never will. */
const rejectingCodes = new Set(["invalid_argument", "payload_too_large"]);

/** Where a step is called. */
export interface BranchScope {
  /** The enclosing loops with their rounds, outermost first. */
  readonly rounds: readonly (readonly [string, number])[];
  readonly prefix: string;
}

/** The function of a step that is running. */
export interface Work {
  readonly call: Call;
  readonly isCleanup: boolean;
  /** When its time is up, in monotonic ms. */
  readonly endsMs: number;
  /** Why it was aborted, or null. */
  readonly reason: QuorumQError | null;
  abort(reason: QuorumQError): void;
  output(text: string): void;
}

export class StepExecution implements StepListener {
  link: StepLink;
  readonly log = new StepLog();
  /** What the task's definition declares. */
  signals: SignalSchemas | undefined;
  hooks: CleanupHooks | null = null;
  /** Aborts the signal of a hook. */
  onInterrupt: ((reason: QuorumQError) => void) | null = null;
  /** The error with which the task fails, whatever its handler does. */
  violation: FailTask | null = null;
  /** Whether the handler has been told that its task is ending. */
  hasSeenEnding = false;
  /** Whether a step has thrown the reason for the ending. */
  wasRefused = false;
  private laterRefusals = 0;
  /** The step that the handler received last; "" = none. */
  lastDelivered = "";
  /** The part of the output for text outside steps. It is the same whenever a replay gets here. */
  outputPart = "";
  /** When the handler last called or received a step, in real monotonic ms. */
  activeMs = realClock.monotonicMs();
  /**
   * - `finishing`: the handler has returned. Its calls still begin, and those that it owes go on to their end.
   * - `probing`: see `probeBranches`.
   * - `closed`: no call begins.
   */
  phase: "open" | "finishing" | "probing" | "closed" = "open";
  /** Whether it can never continue. */
  isDisposed = false;
  /** Whether no execution will run a further compensation of the handler. */
  isCleanupOver = false;
  private readonly calls = new Set<Call>();
  private readonly work: Work[] = [];
  /** The rounds that are in progress, by the names of their loops. */
  private readonly rounds = new Map<string, number>();
  private readonly loops = new Map<string, StepPromise>();
  /** By the prefix of the round in which they began. */
  private readonly branches = new Map<string, Branches>();
  /** The loops that have been called, and have not yet had a turn to call a step. */
  private enteringLoops = 0;
  /** The failures that the handler has received, and that the server must confirm before any new step. */
  private unconfirmed: string[] = [];
  /** The cleanup steps that have failed beside other branches, so that the handler may never get their errors. */
  readonly branchFailures: StoredStep[] = [];
  /** Whether a failed cleanup step stays unconfirmed, so that a retry of the task runs it. */
  owesCleanup = false;
  private isEndingConfirmed = false;
  /** Resolves when the execution has a lease again. Null while it has one. */
  private parked: { readonly promise: Promise<void>; resolve(): void } | null = null;
  /** The steps on which the task is suspended; null if it is not, or has been asked to resume. */
  private suspendedOn: ReadonlySet<string> | null = null;
  /** Whether a parked execution receives the outcomes that other executions have stored. */
  private isFollowing = false;
  /** Why the task is given up once no step is running. */
  private departure: Departure | null = null;
  /** Why every call is rejected: the task was canceled without a cleanup. */
  private revocation: QuorumQError | null = null;
  private endingReason: QuorumQError | null = null;
  /** The loops whose states cannot be stored, until the task fails with an error or the loop throws it. */
  private readonly loopErrors = new Map<StepPromise, FailTask>();
  /** The last attempt that has failed under this lease. */
  private failed: { readonly call: Call; readonly error: unknown } | null = null;
  /** The events since the last load that may have changed steps. Nothing proceeds before the next. */
  private unloaded = 1;
  /**
   * Hooks open the steps before the handler starts. The server must then learn of the first step before it
   * has effects, because a cleanup replays only a handler that has steps.
   */
  private isFirstStepUnreported = false;
  /** Whether an item has contradicted the stored steps. It would do so under any later lease too. */
  private isOutdated = false;
  private isStopping = false;
  /** The promises of the SDK that prevent a suspension, and those that also delay the next delivery. */
  private deferrals = 0;
  private validating = 0;
  private rejections = 0;
  /** The requests that wait for another lease. */
  private blocked = 0;
  /** When the handler last received a step, and the `currentBurst` of that; -1 after a turn. */
  private deliveredMs: number;
  private deliveredRealMs = this.activeMs;
  private deliveryBurst = -1;
  /** The highest order that the handler has received. */
  private receivedOrder = 0;
  /** Whether it has received a child's outcome since it last called a step. */
  private isCollecting = false;
  /** Whether only the handler's other branches are left after an ending. */
  private isUnwinding = false;
  /** Whether a branch may still work on an outcome when another has ended the handler. */
  private isParallel = false;
  /** Whether several branches have been active since a step was refused. */
  private endsInBranches = false;
  /** Set if a cleanup step that is called now is a compensation; `turn` if it has the turn too. */
  private compensates: "failure" | "turn" | null = null;
  private hasCompensations = false;
  /** Whether an earlier execution has begun one that this has called, after the attempts beside it had ended. */
  private replaysCompensation = false;
  /** The abandoned branches beside which a cleanup step has been called, and whose further work is refused. */
  private readonly ended = new Branches();
  private abandonedCalls = 0;
  /** Whether a call's `branch` may be unknown. */
  private hasUnknownBranches = false;
  /** The last stored step that a later outcome has overtaken. */
  private overtaken: string | null = null;
  private isAdvancing = false;
  private isAdvanceDue = false;
  private pollTimer: TimerHandle | null = null;
  private pollDueMs = 0;
  private cancelTimer: TimerHandle | null = null;
  private cancelPollMs: number = constants.clientStepPollMs;
  /** When the response to a step last showed whether the task is ending, in real monotonic ms. */
  private storedMs = Number.NEGATIVE_INFINITY;
  private holdTimer: TimerHandle | null = null;
  private abortTimer: TimerHandle | null = null;
  private waiters: (() => void)[] = [];

  constructor(link: StepLink) {
    this.link = link;
    this.deliveredMs = link.startedMs;
  }

  /** Returns a step once it has an outcome, and it is that outcome's turn. */
  async perform(spec: CallSpec): Promise<StoredStep> {
    if (spec.rounds === undefined) this.reserve(spec.name);
    const isFirst = this.log.generation === null && this.calls.size === 0;
    const isPrompt = this.isInDeliveryTurn && !isFirst;
    const leadMs = isPrompt ? 0 : this.link.effects.clock.monotonicMs() - this.deliveredMs;
    const isLate = isFirst ? leadMs >= 1 : !isPrompt;
    // No execution begins a step after a refusal, or before it has confirmed the failures.
    const isUnbegun = this.hasSeenEnding || this.unconfirmed.length > 0;
    const afterOrder = isUnbegun ? Number.POSITIVE_INFINITY : this.receivedOrder;
    const call = new Call(spec, isLate ? Math.max(1, Math.round(leadMs)) : 0, afterOrder);
    if (isFirst) this.noteDelivery();
    this.calls.add(call);
    // A limiter or a cache can delay either call in a replay, which must not change their order.
    if (this.calls.size === 2) for (const open of this.calls) open.leadMs ||= 1;
    else if (this.calls.size > 2) call.leadMs ||= 1;
    if (spec.isCompensation || (spec.isCleanup && this.followsFailure)) {
      call.isCompensation = this.hasCompensations = true;
      call.hasTurn = this.compensates === "turn";
    }
    if (spec.isCleanup) this.suspectBranches(spec.name);
    else if (this.ended.pending > 0 || this.hasUnknownBranches) {
      call.hasAbandonedCaller = isInAbandonedBranch();
      if (call.hasAbandonedCaller) call.afterOrder = Number.POSITIVE_INFINITY;
      this.suspect(call);
    }
    this.learn(call);
    if (call.isCompensation && call.step) this.replaysCompensation ||= isWorkStep(call.step);
    this.isCollecting = false;
    if (!isPrompt) this.activeMs = realClock.monotonicMs();
    for (;;) {
      const step = await (this.startAtOnce(call) ? null : this.turnOf(call));
      if (step !== null) return step;
      await this.begin(call, isLate && (!isFirst || leadMs > constants.clientStepGraceMs));
      // Its round or its handler has ended meanwhile, so its outcome was not stored.
      if (!this.calls.has(call)) return neverSettles();
      if (this.deliverAtOnce(call)) return call.step as StoredStep;
    }
  }

  /** A refund must be the last thing that happens to a charge, so a cleanup step ends the abandoned branches. */
  private suspectBranches(name: string): void {
    // An error that is no step's has not made its branches those of the handler.
    for (const branches of justAbandoned()) {
      if ([...this.branches.values()].includes(branches)) continue;
      const prefixes = [...this.rounds].map(([loop, round]) => roundPrefix(loop, round));
      this.branchesOf(prefixes.findLast((one) => name.startsWith(one)) ?? "").include(branches);
    }
    for (const branches of this.branches.values()) this.ended.include(branches);
    for (const call of this.calls) this.suspect(call);
  }

  private suspect(call: Call): void {
    if (call.spec.isCleanup || call.spec.kind === "loop" || call.branch !== "live") return;
    call.branch = "unknown";
    this.hasUnknownBranches = true;
  }

  private async findAbandoned(): Promise<void> {
    for (const call of this.calls) {
      if (call.branch !== "unknown") continue;
      call.branch = "live";
      const isLeft = call.hasAbandonedCaller && !call.isAwaited;
      if (isLeft || (await StepPromise.isAbandoned(call.spec.promise as StepPromise)))
        this.abandon(call);
    }
    this.hasUnknownBranches = this.some(({ branch }) => branch === "unknown");
    this.changed();
  }

  private abandon(call: Call): void {
    const { kind } = call.spec;
    if (kind === "run" || kind === "child") call.branch = "abandoned";
    // An error that is no step's does not lead to its branches, so their end will not show.
    this.ended.pending ||= 1;
    // The cleanup waits for a running attempt, even after such an error.
    this.hasCompensations = true;
    for (const other of this.calls) other.isCompensation ||= other.spec.isCleanup && other.isDue;
  }

  /** Whether an abandoned call needs an item that ends it. An ending does that too. */
  private mustEnd(call: Call): boolean {
    const isOpen = call.branch === "abandoned" && !call.isBusy && !call.hasOutcome;
    return isOpen && this.log.ending === null;
  }

  /** Returns the item that ends an abandoned call. Every end is stored, because it may decide a race. */
  private endAbandoned(call: Call): StepRequest {
    const { name, kind } = call.spec;
    const text = `the step "${name}" is canceled, because ${abandonedText}`;
    if (++this.abandonedCalls <= reportedRefusalsMax) this.link.warn(text);
    // A loop that ignores every error would never end.
    if (this.abandonedCalls > 2 * constants.stepsPerTask)
      throw this.fail(`${text}, but its own branch keeps calling steps; rethrow that error`);
    if (kind === "run") {
      const error = new QuorumQError("canceled", abandonedText);
      const failure = failureFieldsOf(this.link.taskId, name, error, { maxAttempts: 1 });
      return { op: "fail", fields: refusalOf(call).fields + failure };
    }
    if (call.step === undefined) return { op: "refuse", fields: "" };
    call.branch = "canceled";
    call.leadMs = 0;
    return { op: "cancel", fields: "", step: call.step };
  }

  /** Whether a new cleanup step, or the checkpoint of its round, waits for the end of an abandoned call. */
  private isHeld({ spec, step }: Call): boolean {
    if (!this.hasCompensations) return false;
    if (spec.rounds === undefined)
      return spec.isCleanup && step === undefined && this.some((other) => other.holdsCleanup);
    const prefix = roundPrefix(spec.name, spec.rounds - 1);
    return this.some((other) => other.spec.name.startsWith(prefix) && this.isHeld(other));
  }

  /** Resolves when `advance` lets a call proceed. */
  private turnOf(call: Call): Promise<StoredStep | null> {
    return new Promise((resolve, reject) => {
      call.proceed = resolve;
      call.reject = reject;
      this.changed();
    });
  }

  /** Registers a loop, and returns its stored step, if any, once the steps are open. */
  async enterLoop(name: string, promise: StepPromise, isCleanup: boolean) {
    this.reserve(name);
    if (isCleanup) this.suspectBranches(name);
    this.enteringLoops++;
    try {
      await this.opened();
    } finally {
      inNextTurn(this.link.effects.timers, () => {
        this.enteringLoops--;
        // The first round gets as much time to call a step as the later ones.
        if (this.phase === "finishing") this.deliveredRealMs = realClock.monotonicMs();
        this.changed();
      });
    }
    const step = this.log.get(name);
    this.rounds.set(name, step?.rounds ?? 0);
    this.loops.set(name, promise);
    return step;
  }

  private get isInDeliveryTurn(): boolean {
    return this.deliveryBurst === currentBurst();
  }

  /** Whether a cleanup step that is called now is a compensation. */
  get followsFailure(): boolean {
    return this.compensates !== null;
  }

  /** Whether a call that is made now follows other work, during which another call may end. */
  get isLateBesideCalls(): boolean {
    return !this.isInDeliveryTurn && this.lastDelivered !== "" && this.calls.size > 0;
  }

  /** Fails the task without its handler, as `isFatal` does. @throws the error, in a cleanup */
  async failLoop(error: FailTask, promise: StepPromise): Promise<never> {
    this.loopErrors.set(promise, error);
    await this.until(() => this.isCompensating() || this.revocation !== null || this.isDisposed);
    this.loopErrors.delete(promise);
    if (!this.isDisposed) throw error;
    this.strand(promise);
    return neverSettles();
  }

  /** The error of a loop with which the task must fail now. */
  private get loopError(): FailTask | null {
    if (this.loopErrors.size === 0 || this.phase === "closed" || this.isCompensating()) return null;
    for (const [loop, error] of this.loopErrors)
      if (this.phase === "open" || !StepPromise.hasLostRace(loop)) return error;
    return null;
  }

  exitLoop(name: string): void {
    this.rounds.delete(name);
    this.loops.delete(name);
  }

  /** The members of the item `open`. */
  get openFields(): string {
    const failureHook = this.hooks?.onFailure && true;
    const hasSteps = this.isFirstStepUnreported && this.parked === null;
    return fieldsOf({ failureHook, hasSteps: hasSteps || undefined });
  }

  /** Resolves when the steps have been loaded. */
  async opened(): Promise<void> {
    await this.until(() => this.unloaded === 0 || this.revocation !== null);
    if (this.revocation !== null) throw this.revocation;
  }

  /** Resolves when a condition holds. It is tested after every change. */
  async until(condition: () => boolean): Promise<void> {
    this.changed();
    while (!condition()) await new Promise<void>((resolve) => this.waiters.push(resolve));
  }

  /** Returns whether a name belongs to a round of a loop that has ended. Such a step never runs. */
  isDropped(scope: BranchScope["rounds"]): boolean {
    return scope.some(([loop, round]) => this.rounds.get(loop) !== round);
  }

  /** Registers the function of a step while it runs. */
  track(work: Work): void {
    this.work.push(work);
    if (this.log.ending !== null && !work.isCleanup) this.abortLater();
    this.limitTime();
    this.watch();
  }

  untrack(work: Work): void {
    const last = this.work.pop() as Work;
    if (last !== work) this.work[this.work.indexOf(work)] = last;
    if (this.hasSeenEnding) this.announceEnding();
    this.limitTime();
    this.changed();
  }

  /** Writes to the part of the running step, or else to that of the handler. */
  writeOutput(text: string): void {
    const [work, other] = this.work;
    if (other)
      throw this.fail("output: several steps are running; use the `output` that each gets");
    if (work) work.output(text);
    else if (hasOutputText(text)) this.link.output().write(this.outputPart, text);
  }

  /** Whether an attempt that fails now was interrupted, and does not count. */
  get isInterrupted(): boolean {
    return this.revocation !== null || this.parked !== null || this.departure?.kind === "error";
  }

  /** Whether the handler is blocked by something other than its steps. */
  get isElsewhere(): boolean {
    return this.work.length === 0 && !this.some((call) => call.isBusy || this.isWanted(call));
  }

  /** Whether it holds back an outcome or a suspension until the handler calls a stored step. */
  get expectsCall(): boolean {
    return this.holdTimer !== null && this.log.firstUncalled() !== undefined;
  }

  /** Whether only the calls of a cleanup may still begin. */
  get refusesWork(): boolean {
    return this.log.ending !== null || this.phase === "probing";
  }

  /** Whether it is parked, and has more to do than to wait. */
  get needsLease(): boolean {
    return this.parked !== null && this.suspendedOn === null && !this.isDisposed;
  }

  get isParked(): boolean {
    return this.parked !== null;
  }

  get hasRunningWork(): boolean {
    return this.some((call) => call.isBusy && this.isWork(call));
  }

  /** Returns whether any call is due or has a request in progress, or with `isWorking` also runs. */
  hasOpenCalls(isWorking: boolean): boolean {
    let busy = 0;
    for (const call of this.calls) {
      if (this.phase === "finishing" && call.step === undefined && !call.isBusy) return true;
      if (call.isBusy) busy++;
    }
    return busy > (isWorking ? 0 : this.work.length);
  }

  /** Whether a handler that has returned must wait for `finishBranches`. */
  get owesSteps(): boolean {
    for (const loop of this.loops.values()) if (!StepPromise.hasLostRace(loop)) return true;
    return this.owesCalls || this.hasLateSteps || this.owesBranch;
  }

  /** Counts the branches that an error leaves behind as those of the handler, until their round ends. */
  claimBranches(error: unknown, { prefix = "", rounds = [] }: Partial<BranchScope> = {}): void {
    if (this.isDisposed || this.isDropped(rounds)) return;
    this.branchesOf(prefix).claim(error);
  }

  private branchesOf(prefix: string): Branches {
    const branches = this.branches.get(prefix) ?? new Branches(this.changed);
    this.branches.set(prefix, branches);
    return branches;
  }

  private dropBranches(prefix: string): void {
    for (const [own, branches] of this.branches)
      if (own.startsWith(prefix)) branches.isDropped = this.branches.delete(own);
  }

  /** Whether one of them is not in the function of a step, and may call another. */
  get hasWorkingBranch(): boolean {
    return this.hasMoreBranchesThan(
      (call) => call.isBusy || (call.isLeftBehind && !call.isAwaited),
    );
  }

  private hasMoreBranchesThan(test: (call: Call) => boolean): boolean {
    let count = 0;
    for (const { pending } of this.branches.values()) count += pending;
    for (const call of this.calls) if (test(call)) count--;
    return count > 0;
  }

  /** Whether a branch is yet to reach a step that an earlier execution has begun, or may have before a cleanup. */
  private get owesBranch(): boolean {
    return (
      this.log.hasUncalledWork || (this.ended.pending > 0 && this.hasMoreBranchesThan(() => true))
    );
  }

  get owesCalls(): boolean {
    return this.enteringLoops > 0 || this.some((call) => this.isOwed(call));
  }

  /** Resolves when the work that a handler has left behind at its return is done. */
  async finishBranches(): Promise<void> {
    await this.untilQuiet((call) => this.isOwed(call));
  }

  /** Whether a handler that has ended may have left other branches behind. One may not have called a step yet. */
  get mayHaveBranches(): boolean {
    return this.log.used.size > 0 || this.hasLateSteps;
  }

  /**
   * Resolves to whether the other branches of a handler that has failed for good have a compensation. They
   * receive the outcomes that are stored, and then refusals that are not. If none reacts with a cleanup
   * step, the task needs no cleanup, which would cancel its children. The execution cannot continue.
   */
  async probeBranches(): Promise<boolean> {
    this.phase = "probing";
    this.limitTime();
    if (this.hasAbortableWork) {
      this.abortLater();
      await this.until(() => !this.hasAbortableWork);
    }
    const compensates = () => this.some((call) => call.spec.isCleanup && !call.hasOutcome);
    const isRunning = (call: Call) => call.isBusy && (call.isAwaited || call.spec.isCleanup);
    const isOpen = (call: Call) => isRunning(call) || call.isAwaited || call.isDeliverable;
    await this.untilQuiet(isOpen, () => compensates() && !this.some(isRunning));
    // A request that is under way must precede the report.
    await this.until(() => !this.hasOpenCalls(false));
    this.isCleanupOver = !compensates();
    return !this.isCleanupOver;
  }

  private probeReason(): QuorumQError {
    const text = "the handler has failed in another branch";
    return markStepError(new QuorumQError("canceled", text), noStep);
  }

  /**
   * The first branch that learns of an ending may end the handler, as in `Promise.all`. Resolves when the
   * others have learned of it too, and have run their compensation.
   * @param cause - the step with whose error the handler has ended. They do not act on it.
   * @param isForeign - whether it has ended with an error of no step
   */
  async unwindBranches(cause: string | undefined, isForeign: boolean): Promise<void> {
    if (!this.mayHaveBranches) return;
    // A branch without steps can end the handler with its own error, or through the abort signal.
    this.isParallel ||= isForeign || this.link.usesSignal;
    if (cause) this.leaveUnconfirmed(cause);
    this.phase = "open";
    this.isUnwinding = true;
    await this.untilQuiet((call) => call.isBusy || call.isDeliverable || this.waitsFor(call));
    this.isUnwinding = false;
    this.phase = "closed";
    for (const { name } of this.branchFailures) this.leaveUnconfirmed(name);
  }

  /** Notes that no later step acts on a failure. */
  private leaveUnconfirmed(name: string): void {
    if (this.log.get(name)?.cleanup && this.unconfirmed.includes(name)) this.owesCleanup = true;
    this.unconfirmed = this.unconfirmed.filter((other) => other !== name);
  }

  /**
   * Resolves when no call is open. A branch that is between two steps gets some time to call the next,
   * and much more if it is known to exist. It may be waiting for the branch that has failed.
   */
  private untilQuiet(isOpen: (call: Call) => boolean, isDecided = () => false): Promise<void> {
    const mayCompensate = () => this.isParallel && this.phase !== "finishing";
    const beganMs = realClock.monotonicMs();
    const branchMs = () =>
      constants.clientStepExclusiveMs + Math.max(0, beganMs - this.deliveredRealMs);
    const awaitsBranch = () =>
      this.phase === "finishing" ? this.owesBranch : this.hasWorkingBranch;
    const mayCall = () =>
      this.enteringLoops > 0 ||
      (this.hasLateSteps && this.waitsForCallBefore(Number.POSITIVE_INFINITY)) ||
      (awaitsBranch() && this.holdsFor(branchMs(), true)) ||
      this.holdsFor(mayCompensate() ? constants.clientStepLeadMs : constants.clientStepGraceMs);
    return this.until(() => isDecided() || !(this.some(isOpen) || mayCall()));
  }

  /** Whether an earlier execution has called a step after other work, which this one has not reached. */
  private get hasLateSteps(): boolean {
    return this.log.firstUncalled() !== undefined && !this.log.isReplayed;
  }

  /**
   * Whether a call is work, or an outcome that may have led an earlier execution to unfinished work. The
   * outcomes of work come first, because an execution whose handler had returned received no others.
   */
  private isOwed(call: Call): boolean {
    const mayLead = (one: Call) =>
      one.isDeliverable && this.log.precedesUncalledWork(one.step as StoredStep);
    if (call.holdsCleanup || this.isWork(call)) return true;
    return mayLead(call) && !this.some((other) => this.isWork(other) && mayLead(other));
  }

  /** Whether a call is work that has not lost a race, neither itself nor with its loop. */
  private isWork({ spec: { name, kind, promise } }: Call): boolean {
    if (kind !== "run" && kind !== "loop") return false;
    if (promise !== null && StepPromise.hasLostRace(promise)) return false;
    return ![...this.loops].some(
      ([loop, own]) =>
        (name === loop || name.startsWith(loop + stepScopeSeparator)) &&
        StepPromise.hasLostRace(own),
    );
  }

  private isWanted(call: Call): boolean {
    if (call.holdsCleanup) return true;
    return this.phase === "finishing" ? this.isOwed(call) : call.isAwaited;
  }

  private isDeliverable(call: Call): boolean {
    return this.phase === "finishing" ? call.hasOutcome && this.isOwed(call) : call.isDeliverable;
  }

  /** Whether the execution cannot end without a call. */
  private waitsFor(call: Call): boolean {
    const { isCleanup, kind } = call.spec;
    return this.isWanted(call) || (this.isUnwinding && isCleanup && kind === "run");
  }

  /** Lets a cleanup hook use the execution. The handler's remaining calls never settle. */
  reopen(): void {
    this.forget((call) => !call.isBusy);
    this.log.pinned = null;
    this.phase = "open";
    this.limitTime();
  }

  /** Keeps the task from being suspended until a promise has settled. */
  deferSuspension(promise: PromiseLike<unknown>, holdsDeliveries = false): void {
    const count = (change: number) => {
      this.deferrals += change;
      if (holdsDeliveries) this.validating += change;
      this.changed();
    };
    count(1);
    const end = () => count(-1);
    promise.then(end, end);
  }

  /** Called when anything may have changed, also when the handler subscribes to a step. */
  readonly changed = (): void => {
    this.isAdvanceDue = true;
    if (this.isAdvancing) return;
    this.isAdvancing = true;
    inNextTurn(this.link.effects.timers, this.onTurn);
  };

  private readonly onTurn = (): void => {
    this.deliveryBurst = -1;
    this.isAdvanceDue = false;
    if (this.isOnlyBusy) {
      this.isAdvancing = false;
      this.watch();
      return;
    }
    void this.advance().then(() => {
      this.isAdvancing = false;
      for (const waiter of this.waiters.splice(0)) waiter();
      if (this.isAdvanceDue) this.changed();
    });
  };

  /** Whether the execution has a lease and current steps, and nothing rejects its calls. */
  private get isUsual(): boolean {
    const isRejecting = (this.revocation ?? this.violation ?? this.loopError) !== null;
    return this.parked === null && !isRejecting && this.unloaded === 0;
  }

  /** Whether there is nothing to decide before the function or the request of a call has ended. */
  private get isOnlyBusy(): boolean {
    if (!this.isUsual || this.departure !== null || this.waiters.length > 0) return false;
    return this.calls.size > 0 && !this.some(isIdle);
  }

  /** Makes the task fail permanently when its handler ends. @returns the error to throw */
  fail(reason: string): FailTask {
    this.violation ??= markStepError(new FailTask(reason), noStep);
    this.changed();
    return this.violation;
  }

  /** Returns the error that the steps of an ending task throw, and tells the handler of the ending. */
  refusal(): Error {
    if (this.phase === "probing") return this.probeReason();
    this.wasRefused = true;
    return this.announceEnding();
  }

  interrupt(reason: QuorumQError): void {
    if (this.parked !== null) return;
    for (const work of this.work) work.abort(reason);
    this.onInterrupt?.(reason);
    if (reason.code === "canceled") this.revocation ??= markStepError(reason, noStep);
    else this.departure = { kind: "error", error: markStepError(reason, noStep) };
    this.changed();
  }

  refresh(): void {
    this.unloaded++;
    this.changed();
  }

  stop(): void {
    this.isStopping = true;
    this.changed();
  }

  /**
   * Sends an item. If the lease is lost, or the server cannot accept the item now, the task is given up,
   * and the item is sent again if this execution continues.
   * @throws FailTask if the item is invalid, or the reason of a cancel without a cleanup
   */
  send(op: StepOp, fields: string): Promise<StepResponse> {
    if (this.parked !== null || this.revocation !== null)
      return this.leased().then(() => this.send(op, fields));
    const { link } = this;
    return link
      .send(op, fields)
      .then(this.onResponse, (error) => this.resend(link, op, fields, error));
  }

  private readonly onResponse = (response: StepResponse): StepResponse => {
    if (response.isEnding && this.log.ending === null) this.refresh();
    return response;
  };

  private async resend(link: StepLink, op: StepOp, fields: string, error: QuorumQError) {
    const hasValue = (op === "save" || op === "checkpoint") && fields.includes(',"result":');
    if (hasValue && rejectingCodes.has(error.code))
      return this.send("fail", failureOfRejected(link, op, fields, error.message));
    if (this.onError(link, error, fields)) throw this.revocation ?? this.violation;
    this.blocked++;
    await this.until(() => this.link !== link || this.revocation !== null);
    this.blocked--;
    return this.send(op, fields);
  }

  /** Resolves when the execution has a lease, which it asks for if the task is suspended. */
  async leased(): Promise<void> {
    if (this.revocation !== null) throw this.revocation;
    while (this.parked !== null) {
      this.resume();
      await this.parked.promise;
    }
  }

  /** Gives up the task. */
  leave(departure: Departure): void {
    if (this.parked !== null) return;
    let resolve = (): void => undefined;
    const promise = new Promise<void>((done) => {
      resolve = done;
    });
    this.parked = { promise, resolve };
    this.departure = null;
    this.failed = null;
    this.stopTimers();
    this.link.leave(departure);
  }

  /**
   * Continues a parked execution under a new lease.
   * @param response - that of the lease's `open`
   * @returns false if the stored steps no longer match what the handler has received
   */
  continueWith(link: StepLink, response: StepResponse): boolean {
    const { parked } = this;
    if (parked === null || !this.matches(response)) return false;
    // The handler has ended in another execution, and only its hook is left.
    if (response.ending?.unwound && !this.isCleanupOver) return false;
    this.link = link;
    this.parked = null;
    this.suspendedOn = null;
    this.isFollowing = false;
    this.activeMs = realClock.monotonicMs();
    this.unloaded = 0;
    this.take(response, true);
    parked.resolve();
    this.changed();
    return true;
  }

  /** Lets a parked execution receive the outcomes that are stored, so that it frees what it holds. */
  follow(response: StepResponse): void {
    if (this.parked === null) return;
    // Its handler has ended, or the task has gone on in a way that it cannot follow.
    if ((this.isFollowing && this.phase !== "open") || !this.matches(response)) {
      this.dispose();
      return;
    }
    this.isFollowing = true;
    this.take(response, true);
    this.changed();
  }

  private matches({ generation, steps = [] }: StepResponse): boolean {
    if (this.isDisposed || this.phase === "probing" || generation !== this.log.generation)
      return false;
    // The server does not know of the handler's steps, so a cleanup may have skipped it.
    if (this.isFirstStepUnreported) return false;
    if (this.isOutdated) return false;
    const stored = new Map(steps.map((step) => [step.name, step]));
    return [...this.rounds].every(([name, round]) => (stored.get(name)?.rounds ?? 0) === round);
  }

  private reserve(name: string): void {
    const { used } = this.log;
    if (!isStepName(name)) {
      const rule = `1 to ${constants.stepNameBytes} bytes of text without control characters`;
      this.fail(`${JSON.stringify(name)} is not a valid step name (${rule})`);
    } else if (used.has(name)) {
      const advice = "add an index to the name, or use step.loop and the `step` that it passes";
      this.fail(`the step name "${name}" is used twice; ${advice}`);
    } else if (this.work.length > 0 && isInsideStep()) {
      this.fail(`the step "${name}" is called inside another step; steps cannot be nested`);
    }
    if (this.hooks && used.size === 0 && this.log.ending === null && !this.log.hasWork) {
      this.isFirstStepUnreported = true;
      this.unloaded++;
    }
    if (name === this.overtaken) this.warnOfOvertaken(name);
    used.add(name);
  }

  /** Gives a call its stored step. */
  private learn(call: Call): void {
    const { name, kind } = call.spec;
    const step = this.log.get(name);
    if (step?.kind !== undefined && step.kind !== kind)
      this.fail(`the step "${name}" is stored with the kind ${step.kind}, not ${kind}`);
    else call.learn(step);
  }

  private take(response: StepResponse, isWhole: boolean): void {
    const { log } = this;
    const wasEnding = log.ending !== null;
    if (isWhole) log.replace(response);
    else log.add(response);
    for (const call of this.calls) if (!call.isBusy) this.learn(call);
    if (wasEnding || log.ending === null) return;
    const hasSteps = log.used.size > 0 || log.ending.hasSteps || log.hasWork;
    const mayRepeat = log.ending.interruptedBefore !== undefined && hasSteps;
    if (mayRepeat || this.hasAbortableWork) this.abortLater();
    // An earlier abort could keep a replay from reaching the steps that it must undo.
    if (!mayRepeat && !isWhole && log.isReplayed) this.announceEnding();
  }

  private get hasAbortableWork(): boolean {
    return this.work.some((work) => !work.isCleanup && work.reason === null);
  }

  /** A step that was aborted at once could not report what it has done, and might take effect after its refund. */
  private abortLater(): void {
    // A compensation waits for that, however long the step has run.
    for (const call of this.calls) call.busySinceMs = realClock.monotonicMs();
    this.abortWork(this.isForgotten);
    this.abortTimer?.cancel();
    this.abortTimer = realTimers.after(constants.clientStepCancelGraceMs, () => {
      this.hasSeenEnding ||= this.log.ending !== null && this.log.isReplayed;
      this.abortWork();
      this.changed();
    });
  }

  /** No compensation waits for such a step, and its outcome is not stored. */
  private readonly isForgotten = ({ call }: Work) => !this.calls.has(call);

  private abortWork(test = (_: Work) => true): void {
    const reason = this.log.ending === null ? this.probeReason() : this.reasonOfEnding();
    for (const work of this.work) if (!work.isCleanup && test(work)) work.abort(reason);
    if (this.hasSeenEnding) this.announceEnding();
  }

  private reasonOfEnding(): QuorumQError {
    const { state, error = "" } = this.log.ending ?? { state: "canceled" };
    const text = state === "canceled" ? "the task was canceled" : `the task has failed: ${error}`;
    this.endingReason ??= markStepError(new QuorumQError("canceled", text), noStep);
    return this.endingReason;
  }

  /** A running step may use the handler's signal, which therefore waits for its end or its abort. */
  private announceEnding(): Error {
    const reason = this.reasonOfEnding();
    if (!this.hasAbortableWork) this.link.abortHandler(reason);
    this.hasSeenEnding = true;
    return reason;
  }

  /** Returns whether the error of an item is final, and the handler gets it. */
  private onError(link: StepLink, error: unknown, fields: string): boolean {
    const { code, message } = error as QuorumQError;
    if (link !== this.link || this.parked !== null) return false;
    if (code === "canceled") this.interrupt(error as QuorumQError);
    else if (rejectingCodes.has(code)) {
      // Another attempt would repeat the work, and be rejected in the same way.
      const name = /^,"name":("(?:[^"\\]|\\.)*")/u.exec(fields)?.[1];
      this.fail(`${name ? `the step ${name}` : "a step"} cannot be stored: ${message}`);
      return true;
    } else if (code === "precondition_failed") {
      this.isOutdated = true;
      this.departure ??= { kind: "handBack" };
    } else if (passingCodes.has(code)) {
      const reason = `postponed until the server accepts a step: ${message}`;
      warnOnce(`step ${code}`, `step: a task is ${reason}`);
      const delaySeconds = constants.clientStepPostponeSeconds;
      this.departure ??= { kind: "error", error: new PostponeTask(reason, { delaySeconds }) };
    } else this.departure ??= { kind: "error", error };
    this.changed();
    return this.revocation !== null;
  }

  /** Reports a step that the handler calls after a refusal, because it may be meant as a compensation. */
  private reportRefusal(name: string): void {
    if (++this.laterRefusals > reportedRefusalsMax) return;
    const advice = "if it is a compensation, it belongs in step.cleanup";
    const text = `"${name}" does not run, because its task is ending; ${advice}`;
    this.link.warn(`the step ${text}`);
    warnOnce("refused", `step: ${text}`);
  }

  /**
   * Runs or begins a step, and stores that.
   * @param isLate - whether it follows work outside steps. A cleanup could not tell whether such a `run`
   * has begun, so it is stored first. So is a cleanup step, which a replay must not skip, and work that a
   * replay may reach later: it begins beside another step or a compensation, or in spite of a cancel.
   */
  private async begin(call: Call, isLate: boolean): Promise<void> {
    const { spec } = call;
    const { name, kind } = spec;
    let isRefused = this.isRefused(call);
    const isAbandoned = call.branch === "abandoned" && this.log.ending === null;
    if (isRefused && this.wasRefused && kind !== "loop") this.reportRefusal(name);
    try {
      if (call.step === undefined) this.checkCapacity(call);
      const mayBeMissed =
        this.log.ending === null
          ? isLate || spec.isCleanup || this.hasCompensations || this.calls.size > 1
          : !isRefused && !spec.isCleanup;
      if (mayBeMissed && kind === "run" && !isAbandoned && !call.step) {
        const stored = await this.announce(call);
        if (stored === undefined || this.isInterrupted) return;
        isRefused = stored.state === "canceled";
      }
      if (!isRefused) call.afterOrder = 0;
      const refusal = isRefused && kind === "run" ? refusalOf(call) : null;
      const request = isAbandoned ? this.endAbandoned(call) : (refusal ?? (await spec.begin(call)));
      if (request === null || !this.calls.has(call)) return;
      // A checkpoint would drop a refused step, and a replay would then complete the task.
      const isUnstored =
        kind === "loop" && (this.phase === "probing" || (this.wasRefused && !spec.isCleanup));
      if (isUnstored && spec.mustBeStored) {
        // The loop gets as much time to call its next step as after an outcome.
        this.deliveredRealMs = realClock.monotonicMs();
        throw withdrawn;
      }
      const sent = isUnstored ? {} : this.send(request.op, call.fields + request.fields);
      // In the same request, so that no retry of the task can reopen it.
      if (isAbandoned && request.op !== "cancel")
        await Promise.allSettled([sent, this.send("confirm", fieldsOf({ names: [name] }))]);
      const { step = request.step }: StepResponse = await sent;
      if (!this.calls.has(call)) return;
      if (spec.rounds !== undefined) this.endRound(name, spec.rounds, !isUnstored);
      this.log.merge((spec.isCleanup ? { ...step, cleanup: true } : step) as StoredStep);
      this.learn(call);
      call.isNew = true;
      if (step?.state === "retrying") this.failed = { call, error: request.error };
      // Another call may have finished first, unknown to this execution. A load undoes what is not stored.
      // If the request was repeated, a wait or a child may also have finished after a later item.
      const isWork = kind === "run" || kind === "loop";
      const mayPrecede = (other: Call) =>
        other.isWaiting || (!isWork && other.isBusy && other !== call);
      if (!isUnstored && hasFinished(step as StoredStep) && this.some(mayPrecede)) this.unloaded++;
    } catch (error) {
      this.calls.delete(call);
      throw error;
    } finally {
      call.isBusy = false;
      this.changed();
    }
  }

  /** Stores a `run` before its first attempt. That is not resent under another lease, which may find it begun. */
  private async announce({ fields }: Call): Promise<StoredStep | undefined> {
    const { link, log } = this;
    const repeat = log.ending === null ? "" : ',"repeat":true';
    try {
      return this.onResponse(await link.send("fail", fields + announcement + repeat)).step;
    } catch (error) {
      if (this.onError(link, error, fields)) throw this.revocation ?? this.violation;
      return undefined;
    }
  }

  /** The server would reject the step only after its work. @throws FailTask */
  private checkCapacity({ spec }: Call): void {
    const stepsMax = constants.stepsPerTask + (spec.isCleanup ? constants.cleanupSteps : 0);
    if (this.log.size + this.calls.size <= stepsMax) return;
    const running = [...this.calls].filter((call) => call.isBusy && !this.log.get(call.spec.name));
    if (this.log.size + running.length <= stepsMax) return;
    const rule = `a task has at most ${constants.stepsPerTask} steps; use step.loop or child tasks`;
    throw this.fail(`the step "${spec.name}" cannot be stored: ${rule}`);
  }

  /** Removes calls that will never end. */
  private forget(test: (call: Call) => boolean): void {
    for (const call of this.calls) {
      if (!test(call)) continue;
      this.calls.delete(call);
      if (call.spec.promise !== null && call.isAwaited) this.strand(call.spec.promise);
    }
    if (this.abortTimer !== null) this.abortWork(this.isForgotten);
  }

  /** See `StepLink.strand`. */
  strand(promise: StepPromise): void {
    this.link.strand?.(() => {
      const reason = new QuorumQError("closed", "the handler has gone on without this step");
      StepPromise.abort(promise, markStepError(reason, noStep));
    });
  }

  private endRound(loop: string, rounds: number, isStored: boolean): void {
    const prefix = roundPrefix(loop, rounds - 1);
    // If the round's steps stay, a replay would repeat a cleanup step whose outcome is not stored.
    const mayEnd = ({ isBusy, spec }: Call) => !isStored && isBusy && spec.isCleanup;
    this.forget((call) => call.spec.name.startsWith(prefix) && !mayEnd(call));
    this.dropBranches(prefix);
    for (const name of this.rounds.keys()) if (name.startsWith(prefix)) this.exitLoop(name);
    this.rounds.set(loop, rounds);
    if (isStored) this.log.dropRound(loop, rounds - 1);
  }

  /** A `run` that a failed worker may have begun runs again, so that the handler learns what it has done. */
  private isRefused({ spec, step, afterOrder, branch }: Call): boolean {
    const { ending } = this.log;
    if (ending === null || spec.isCleanup || spec.kind === "loop") return false;
    if (spec.kind !== "run" || ending.interruptedBefore === undefined) return true;
    if (branch === "abandoned" && this.replaysCompensation) return true;
    return step === undefined && afterOrder >= ending.interruptedBefore;
  }

  private some(test: (call: Call) => boolean): boolean {
    for (const call of this.calls) if (test(call)) return true;
    return false;
  }

  /** Whether nothing but the server's confirmation keeps a due call from beginning. */
  private mayBegin(call: Call): boolean {
    const { name, kind, rounds } = call.spec;
    if (this.phase === "closed" || this.departure !== null) return false;
    // As in the cleanup, a loop goes on only after the outcomes and refusals of the other calls.
    if (this.phase === "probing")
      return kind === "loop" && !call.spec.isCleanup && !this.some((other) => other.isDeliverable);
    // The cleanup of its own branch may be the stored step that follows.
    if (this.mustEnd(call)) return true;
    if (this.isStopping && (kind === "run" || kind === "loop") && !this.isRefused(call))
      return false;
    if (this.isHeld(call)) return false;
    if (call.step === undefined && this.leavesPath(call)) return false;
    if (rounds === undefined) return true;
    // The round's last calls must begin before its steps are dropped.
    const prefix = roundPrefix(name, rounds - 1);
    const isUnstored = (other: Call) =>
      other.step === undefined && (other.spec.kind !== "run" || !other.isBusy);
    return !this.some((other) => other.spec.name.startsWith(prefix) && isUnstored(other));
  }

  /**
   * Returns the due calls that may begin now. Work and compensation take turns in the order of their calls,
   * because the other branches of a `Promise.all` that has rejected continue: a refund must not overtake a
   * charge, nor may a shipment begin beside it. One function may need the other, so a long attempt stops
   * counting, which the poll for a cancel notices. A checkpoint keeps the turn of its loop, but never waits.
   */
  private inTurn(due: Call[]): Call[] {
    if (!this.hasCompensations || this.isPinUnreached) return due;
    const sinceMs = realClock.monotonicMs() - constants.clientStepExclusiveMs;
    const active = [...this.calls].filter((call) => {
      const { kind, isCleanup } = call.spec;
      const takesTurns = kind === "loop" ? call.hasTurn : kind === "run" || kind === "child";
      if (!takesTurns || isCleanup !== call.isCompensation) return false;
      if (call.isBusy) return call.busySinceMs > sinceMs;
      if (!call.isDue) return isCleanup && this.isDeliverable(call);
      if (this.mustEnd(call) || this.isHeld(call)) return false;
      // A checkpoint waits for the last calls of its round, which may wait for work.
      return kind === "loop" ? this.mayBegin(call) : !this.isRefused(call);
    });
    const rankOf = (call: Call) => (call.isBusy ? 0 : call.hasTurn ? 1 : 2);
    active.sort((a, b) => rankOf(a) - rankOf(b));
    const next = active.findIndex((call) => call.isCompensation !== active[0]?.isCompensation);
    const held = new Set(next < 0 ? [] : active.slice(next));
    return due.filter((call) => call.spec.kind === "loop" || !held.has(call));
  }

  /** Whether a new step must wait for a stored one. Work in the place of a cleanup would continue what that has undone. */
  private leavesPath(call: Call): boolean {
    const { isCleanup, kind } = call.spec;
    const mayWork = this.log.ending === null || (kind === "run" && !this.isRefused(call));
    if (mayWork && !isCleanup && !this.isPinUnreached) this.log.pinned = this.log.nextCleanup();
    return this.isPinUnreached;
  }

  /** The cleanup step in whose place the handler has returned, or null. Its result would stand for undone work. */
  get skippedCleanup(): string | null {
    return this.calls.size > 0 || this.log.used.size === 0 ? null : this.log.nextCleanup();
  }

  failForSkipping(name: string): FailTask {
    const cause =
      "An error outside a step has changed its path: move the code that can fail into step.run";
    const advice = "If the code has changed and no work was undone, retry the task with force";
    const progress = this.log.get(name)?.state === "completed" ? "completed" : "begun";
    return this.fail(
      `the handler does not reach the step "${name}" again, which has already ${progress}. ${cause}. ${advice}`,
    );
  }

  private get isPinUnreached(): boolean {
    const { pinned, used } = this.log;
    return pinned !== null && !used.has(pinned) && this.violation === null;
  }

  /** A retry of the task must not reopen a failure on which this step may be acting. */
  private needsConfirmation(call: Call): boolean {
    const { isCleanup, kind } = call.spec;
    if (this.log.ending !== null && !isCleanup && kind !== "loop") return false;
    if (this.phase === "probing") return false;
    if (this.log.ending !== null && isCleanup && !this.isEndingConfirmed) return true;
    return this.unconfirmed.length > 0 && call.step?.state !== "retrying";
  }

  /** Whether the handler has received a child's failure that a retry of the child could still take back. */
  get hasUnconfirmedChild(): boolean {
    return this.unconfirmed.some((name) => this.log.get(name)?.kind === "child");
  }

  /** Tells the server that the handler acts on the failures that it has received, and on an ending. */
  async confirm(send = (fields: string) => this.send("confirm", fields)): Promise<void> {
    const names = this.unconfirmed.filter((name) => this.log.get(name) !== undefined);
    const count = this.unconfirmed.length;
    const isEnding = this.log.ending !== null;
    await send(fieldsOf({ names: names.length > 0 ? names : undefined }));
    this.unconfirmed = this.unconfirmed.slice(count);
    this.isEndingConfirmed ||= isEnding;
  }

  /** A hook may refund an order whose shipment has failed in a cleanup step, so no such step stays owed. */
  confirmForHook(): Promise<void> {
    this.unconfirmed = [...new Set([...this.unconfirmed, ...this.log.failedCleanups])];
    return this.confirm();
  }

  /** This and `deliverAtOnce` spare a handler that does one thing at a time the turns of `advance`. */
  private startAtOnce(call: Call): boolean {
    if (!this.isUsual || this.hasUnknownBranches || !call.isDue) return false;
    if (!this.mayBegin(call) || this.needsConfirmation(call)) return false;
    if (this.missesWork(call) || (this.isLiveWork(call) && this.log.uncalledCleanup > 0))
      return false;
    if (this.calls.size > 1 && this.inTurn([call]).length === 0) return false;
    this.start(call);
    return true;
  }

  private deliverAtOnce(call: Call): boolean {
    if (!this.isUsual || !call.isNew || this.calls.size > 1 || !this.isPlainOutcome(call))
      return false;
    this.deliver(call);
    this.storedMs = this.activeMs;
    return true;
  }

  private isPlainOutcome(call: Call): boolean {
    const { step } = call;
    if (this.phase !== "open" || this.validating > 0 || !call.isDeliverable) return false;
    const isNext = this.log.firstUncalled() === undefined;
    return isNext && step !== undefined && !step.omitted && !isUntaken(step) && !this.isFatal(call);
  }

  /** A step whose value cannot be stored has taken effect. A `catch` would undo the order that it has shipped. */
  private isFatal(call: Call): boolean {
    const { state, error } = call.step as StoredStep;
    if (call.spec.kind !== "run" || state !== "failed") return false;
    return isUnstorableError(error) && !this.isCompensating(call);
  }

  /** Whether a compensation has begun, which must finish. */
  private isCompensating(except?: Call): boolean {
    return this.refusesWork || this.some((call) => call !== except && call.isCompensation);
  }

  /** Fails the task without its handler, once no step is running. A retry continues where it has stopped. */
  private async failWith(error = "", name?: string): Promise<void> {
    if (this.some((call) => call.isBusy)) {
      if (!this.holdsFor(constants.clientStepCancelGraceMs)) this.abortWork();
      return;
    }
    await this.link.send("finish", fieldsOf({ name, outcome: name ? "failed" : "threw" }));
    this.leave({ kind: "error", error: new FailTask(error) });
    this.dispose();
  }

  private start(call: Call): void {
    call.isBusy = true;
    call.hasTurn ||= call.isCompensation && call.spec.kind === "run";
    call.busySinceMs = realClock.monotonicMs();
    call.proceed(null);
  }

  private deliver(call: Call): void {
    const step = call.step as StoredStep;
    this.calls.delete(call);
    this.isParallel ||= this.calls.size > 0 || this.isUnwinding || this.phase === "probing";
    const { isCleanup } = call.spec;
    if (this.wasRefused)
      this.endsInBranches ||= isCleanup ? this.some(({ spec }) => spec.isCleanup) : call.isAwaited;
    if (isCleanup && step.state === "failed" && (this.isUnwinding || this.endsInBranches))
      this.branchFailures.push(step);
    const isFailure = step.state === "failed" || step.state === "canceled";
    if (call.isCompensation) this.compensates = call.passesTurn ? "turn" : "failure";
    else this.compensates = isFailure ? "failure" : null;
    if (step.provisional) this.unconfirmed.push(step.name);
    if (step.state !== "running") this.lastDelivered = step.name;
    this.receivedOrder = Math.max(this.receivedOrder, call.order);
    this.outputPart = `after:${step.name}`;
    this.isCollecting = call.spec.kind === "child";
    this.noteDelivery();
    call.proceed(step);
  }

  private noteDelivery(): void {
    this.deliveredMs = this.link.effects.clock.monotonicMs();
    this.activeMs = realClock.monotonicMs();
    this.deliveredRealMs = this.activeMs;
    this.deliveryBurst = currentBurst();
    this.changed();
  }

  /** Does the next thing. It never rejects, and its requests do not outlast the lease. */
  private async advance(): Promise<void> {
    if (this.parked !== null) return this.advanceParked();
    if (this.rejectCalls()) return;
    const { link } = this;
    try {
      if (this.departure !== null) this.departIfIdle(this.departure);
      else if (this.unloaded > 0) await this.load();
      else await this.advanceCalls();
    } catch (error) {
      this.onError(link, error, "");
      // Nothing can continue without this request.
      if (this.revocation === null)
        this.departure ??= { kind: "error", error: this.violation ?? error };
    }
  }

  private async load(): Promise<void> {
    const { log, link } = this;
    const isFirst = log.generation === null;
    const events = this.unloaded;
    const opens = isFirst || this.isFirstStepUnreported;
    const response = await (opens
      ? link.send("open", this.openFields)
      : link.send("load", `,"after":${log.cursor}`));
    this.unloaded -= events;
    if (opens) this.isFirstStepUnreported = false;
    if (!isFirst && response.generation !== log.generation) this.departure ??= { kind: "handBack" };
    else this.take(response, isFirst);
    this.changed();
  }

  private async advanceCalls(): Promise<void> {
    if (this.loopError !== null) return this.failWith(this.loopError.message);
    if (this.hasUnknownBranches) return this.findAbandoned();
    if (this.phase === "probing") for (const call of this.calls) call.feignRefusal();
    const isDue = (call: Call) => (call.isDue || this.mustEnd(call)) && this.mayBegin(call);
    const ready = this.inTurn([...this.calls].filter(isDue));
    let due = ready;
    if (due.some(this.isLiveWork) && this.approachesCleanup())
      due = due.filter((call) => !this.isLiveWork(call));
    if (due.some(this.missesWork) && this.holdsFor(constants.clientStepExclusiveMs, true))
      due = due.filter((call) => !this.missesWork(call));
    if (due.some((call) => this.needsConfirmation(call))) {
      await this.confirm((fields) => this.link.send("confirm", fields));
      return this.changed();
    }
    for (const call of due) this.start(call);
    this.watch();
    if (this.phase === "closed" || this.validating > 0) return;
    const next = this.nextOutcome();
    if (next === undefined) return ready.length === 0 ? this.rest() : undefined;
    if (this.waitsForCallBefore(next.order)) return;
    const step = next.step as StoredStep;
    if (step.omitted) next.learn({ ...(await this.link.read(step.name)), omitted: false });
    else if (isUntaken(step)) await this.takeSignal(next, step);
    else if (this.isFatal(next)) return this.failWith(step.error, step.name);
    else return this.deliver(next);
    this.log.merge(next.step as StoredStep);
    this.changed();
  }

  /** Whether a new cleanup step may have to end stored work that a slow branch of a replay has yet to call. */
  private readonly missesWork = ({ spec, step }: Call): boolean =>
    spec.isCleanup && step === undefined && this.ended.pending > 0 && this.log.hasUncalledWork;

  private readonly isLiveWork = (call: Call): boolean => {
    const { kind, isCleanup } = call.spec;
    if (isCleanup || (kind !== "run" && kind !== "child")) return false;
    return call.branch === "live" && !this.isRefused(call);
  };

  /**
   * Returns whether a replay is on its way to a stored cleanup step, which may end the branch of due work. That
   * branch can be ahead of its first execution: it has resumed a loop, or been faster outside steps.
   */
  private approachesCleanup(): boolean {
    const sequence = this.log.uncalledCleanup;
    if (sequence === 0) return false;
    const precedes = (this.nextOutcome()?.order ?? sequence) < sequence;
    return precedes || this.enteringLoops > 0 || this.waitsForCallBefore(sequence);
  }

  private nextOutcome(): Call | undefined {
    // In a round that is being dropped, a branch could not finish what it began on an outcome.
    // A worker that stops leaves the checkpoint to the next, which drops the round too.
    const isLeft = this.isStopping && this.phase !== "probing";
    const dropped: string[] = [];
    for (const { isBusy, isDue, spec } of this.calls)
      if (spec.rounds && (isBusy || (isDue && isLeft)))
        dropped.push(roundPrefix(spec.name, spec.rounds - 1));
    let first: Call | undefined;
    let last: Call | undefined;
    for (const call of this.calls) {
      if ((first && call.order >= first.order) || !this.isDeliverable(call)) continue;
      if (dropped.some((prefix) => call.spec.name.startsWith(prefix))) continue;
      if (this.isLast(call)) last ??= call;
      else first = call;
    }
    first ??= last;
    // Another execution may have stored a step whose request this one is still sending.
    const { order = 0 } = first ?? {};
    const precedes = ({ isBusy, spec }: Call) => {
      const step = isBusy ? this.log.get(spec.name) : undefined;
      return step !== undefined && hasFinished(step) && (step.order ?? order) < order;
    };
    return this.some(precedes) ? undefined : first;
  }

  /**
   * Whether a call is the replayed checkpoint of a compensation whose round has no step yet. The other
   * outcomes precede it, because they may have led to work during a dropped round.
   */
  private isLast({ isCompensation, isNew, spec, step }: Call): boolean {
    if (!isCompensation || isNew || step?.state !== "running") return false;
    return !this.log.hasStepsIn(spec.name, spec.rounds ?? 0);
  }

  /** Consumes a wait's signal, or discards it if it is invalid. Another wait may have been first. */
  private async takeSignal(call: Call, { name, result = null, signalNumber }: StoredStep) {
    const flaw = (await call.spec.check?.(result)) ?? null;
    const fields = fieldsOf({ name, signalNumber, discard: flaw !== null || undefined });
    const { step } = await this.link.send("take", fields);
    if (flaw !== null) this.link.warn(`the step "${name}" has skipped a signal: ${flaw}`);
    const isSame = step?.signalNumber === signalNumber && flaw === null;
    call.learn(isSame && step?.omitted ? { ...step, result, omitted: false } : step);
    // The views of other waits for this signal have changed.
    if (!isSame || this.some((other) => other !== call && other.spec.kind === "signal"))
      this.unloaded++;
  }

  /**
   * Returns whether the handler may be about to call a stored step that began before this order. Code
   * that no longer has that step costs a bounded wait.
   */
  private waitsForCallBefore(order: number): boolean {
    for (let step = this.log.firstUncalled(); step; step = this.log.firstUncalled()) {
      if (startOf(step) > order) return false;
      if (this.holdsFor(constants.clientStepLeadMs + 4 * (step.leadMs ?? 0))) return true;
      if (this.log.wouldOvertake(step, order) && this.waitsForRival(step)) return true;
      this.log.skipUncalled();
    }
    return false;
  }

  /** An outcome that overtakes an earlier one can change the winner of a race, so this wait is long. */
  private waitsForRival(step: StoredStep): boolean {
    const mayRace = ({ spec }: Call) => spec.promise !== null && StepPromise.mayRace(spec.promise);
    // Failures race to reject a `Promise.all`.
    if (!this.some(mayRace) && step.state !== "failed") return false;
    if (this.holdsFor(constants.clientStepExclusiveMs, true)) return true;
    this.overtaken = step.name;
    return false;
  }

  /** The code still has a step that the replay has given up waiting for. */
  private warnOfOvertaken(name: string): void {
    const { queue, taskId } = this.link;
    const subject = `the task ${taskId} in ${queue} has reached its step "${name}" too late`;
    const advice = "move the slow work that precedes it into step.run";
    emitWarning(`${subject}, so a race may have had another winner than before; ${advice}`);
  }

  /** Returns whether less than this has passed since the last delivery, and advances when it has. */
  private holdsFor(ms: number, isUntimed = this.refusesWork || this.isPinUnreached): boolean {
    const leftMs = this.deliveredRealMs + ms - realClock.monotonicMs();
    this.holdTimer?.cancel();
    this.holdTimer = leftMs > 0 ? realTimers.after(Math.min(leftMs, 60_000), this.changed) : null;
    if (leftMs > 0 && isUntimed) this.limitTime(leftMs);
    return leftMs > 0;
  }

  /** Nothing can begin or be delivered. Gives up the task, unless the handler is working. */
  private async rest(): Promise<void> {
    if (this.phase === "probing" || this.deferrals > 0 || this.some((call) => call.isBusy)) return;
    const isBlocked = this.some((call) => call.isDue && !this.isHeld(call));
    const waiting = [...this.calls].filter((call) => call.isWaiting);
    if (!isBlocked && !waiting.some((call) => this.waitsFor(call))) return;
    if (isBlocked && this.isStopping) {
      await this.link.send("finish", yielded);
      this.leave({ kind: "handBack" });
      return;
    }
    if (this.waitsForCallBefore(Number.POSITIVE_INFINITY) || this.holdsFor(this.log.graceMs))
      return;
    if (!isBlocked) this.suspend(waiting);
    // Another branch may be slower than before.
    else if (!(this.isParallel && this.holdsFor(constants.clientStepExclusiveMs)))
      await this.refusePath(this.log.pinned as string);
  }

  /**
   * The handler gets the error so that it can finish a compensation. If the task has gone on after its cleanup,
   * the code may only have changed, and a `catch` must not undo work that a retry can continue.
   */
  private async refusePath(pinned: string): Promise<void> {
    const { log } = this;
    const mayContinue = log.ending === null && !this.hooks?.onFailure;
    const isHidden = mayContinue && log.get(pinned)?.cleanup && log.isBehindWork;
    if (isHidden) await this.link.send("finish", fieldsOf({ outcome: "threw" }));
    const error = this.failForSkipping(pinned);
    if (!isHidden) return;
    this.leave({ kind: "error", error });
    this.dispose();
  }

  /** A step between two attempts resumes the task even if nothing awaits it yet. */
  private suspend(waiting: readonly Call[]): void {
    const calls = waiting.filter((call) => this.isWanted(call) || call.spec.kind === "run");
    const names = calls.map(({ spec }) => spec.name);
    const failed = this.failed !== null && calls.includes(this.failed.call) ? this.failed : null;
    const children = calls.filter(({ spec }) => spec.kind === "child").length;
    const coalesce = this.isCollecting && children >= constants.clientCoalescedChildren;
    const name = failed?.call.spec.name;
    const fields = fieldsOf({ names, name, tentative: true, coalesce: coalesce || undefined });
    const delayMs = failed ? Math.max(0, this.msUntil(failed.call)) : 0;
    this.suspendedOn = new Set(names);
    const retry = failed && { error: failed.error, delayMs };
    this.leave({ kind: "suspend", fields, retry });
  }

  private msUntil({ step }: Call): number {
    const untilMs = parseTime(step?.until ?? "") ?? Number.NaN;
    return untilMs - this.link.effects.clock.wallMs();
  }

  private departIfIdle(departure: Departure): void {
    const busy = [...this.calls].filter((call) => call.isBusy).length;
    if (this.work.length > 0 || busy > this.blocked) return;
    // Otherwise the handler is outside its steps, and keeps its slot until it ends or calls one.
    if (this.blocked > 0 || this.waiters.length > 0 || this.some((call) => call.isAwaited))
      this.leave(departure);
  }

  /** After a violation only cleanup steps run, and after a cancel without a cleanup none does. */
  private rejectCalls(): boolean {
    const error = this.revocation ?? this.violation;
    if (error === null) return false;
    for (const call of this.calls) {
      const isExempt =
        this.revocation === null &&
        call.spec.isCleanup &&
        this.log.size < constants.stepsPerTask + constants.cleanupSteps;
      if (call.isBusy || isExempt || this.phase === "closed") continue;
      this.calls.delete(call);
      // A loop that ignores every error would never end.
      if (++this.rejections > 2 * constants.stepsPerTask) this.leave({ kind: "error", error });
      else call.reject(error);
    }
    return this.revocation !== null || this.parked !== null;
  }

  private advanceParked(): void {
    const isNew = (call: Call) =>
      (call.isDue && !this.isHeld(call)) ||
      this.isDeliverable(call) ||
      (this.isWanted(call) && !this.suspendedOn?.has(call.spec.name));
    if (this.some(isNew) || this.loopError !== null) this.resume();
    const next = this.isFollowing && this.validating === 0 ? this.nextOutcome() : undefined;
    const step = next?.step;
    if (!next || !step || step.omitted || isUntaken(step) || this.isFatal(next)) return;
    if (!this.waitsForCallBefore(next.order)) this.deliver(next);
  }

  /** The handler has continued after its suspension. The next execution waits longer for it. */
  private resume(): void {
    if (this.suspendedOn === null) return;
    this.suspendedOn = null;
    const lateMs = realClock.monotonicMs() - this.deliveredRealMs;
    this.link.resume(this.isFollowing ? 0 : Math.ceil(2 * lateMs) + constants.clientStepGraceMs);
  }

  /** Loads the steps from time to time, to notice the end of a wait without a suspension, and a cancel. */
  private watch(): void {
    if (this.parked !== null || this.isDisposed) return;
    if (this.cancelTimer === null) this.pollForCancel(this.cancelPollMs);
    let delayMs = Number.POSITIVE_INFINITY;
    for (const call of this.calls) {
      if (!call.isWaiting) continue;
      const leftMs = call.spec.kind === "child" ? Number.NaN : this.msUntil(call);
      const ownMs = Number.isNaN(leftMs)
        ? delayMs
        : Math.max(leftMs + 1, constants.clientStepPollMsMin);
      delayMs = Math.min(delayMs, constants.clientStepPollMs, ownMs);
    }
    if (delayMs !== Number.POSITIVE_INFINITY) this.pollWithin(delayMs);
  }

  /** A handler that keeps storing steps learns of a cancel from their responses, and needs no load. */
  private pollForCancel(delayMs: number): void {
    const { storedMs } = this;
    this.cancelTimer = realTimers.after(delayMs, () => {
      if (this.storedMs !== storedMs) {
        this.pollForCancel(this.storedMs + this.cancelPollMs - realClock.monotonicMs());
        return;
      }
      this.cancelTimer = null;
      this.cancelPollMs = Math.min(2 * this.cancelPollMs, constants.clientStepCancelPollMs);
      this.refresh();
    });
    this.cancelTimer.unref?.();
  }

  private pollWithin(delayMs: number): void {
    const { timers, clock } = this.link.effects;
    const dueMs = clock.monotonicMs() + delayMs;
    if (this.pollTimer !== null && dueMs >= this.pollDueMs) return;
    this.pollTimer?.cancel();
    this.pollDueMs = dueMs;
    this.pollTimer = timers.after(delayMs, () => {
      this.pollTimer = null;
      this.refresh();
    });
  }

  private stopTimers(): void {
    for (const timer of [this.pollTimer, this.cancelTimer, this.holdTimer, this.abortTimer])
      timer?.cancel();
    this.pollTimer = null;
    this.cancelTimer = null;
  }

  /** Ends an execution whose handler has ended, or that has been replaced by another. */
  dispose(): void {
    this.forget(() => true);
    this.dropBranches("");
    this.isDisposed = true;
    this.phase = "closed";
    this.stopTimers();
  }

  /**
   * The handler's own limit applies between steps, and is a backstop for a step that blocks its thread.
   * @param waitMs - a wait of the execution itself, which does not count
   */
  private limitTime(waitMs = 0): void {
    const { link } = this;
    if (link.timeLimitSeconds === undefined || this.parked !== null || this.phase === "closed")
      return;
    const endsMs = Math.max(...this.work.map((work) => work.endsMs));
    const leftMs =
      Math.max(endsMs - link.effects.clock.monotonicMs(), 0) + constants.clientAbortGraceMs;
    link.restartTimeLimit(
      this.work.length === 0 ? link.timeLimitSeconds + waitMs / 1000 : leftMs / 1000,
    );
  }
}
