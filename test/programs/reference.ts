/**
 * The rule: a handler runs once, in a process that never crashes, and each step retries by itself. A cleanup
 * step ends the work that a rejected `Promise.all` has left behind.
 *
 * The rule leaves open how long things take, and so which branch wins a race and what a cancel interrupts.
 * A call therefore stays pending until `settle` is told that the durable run has received its outcome. It
 * accepts only an outcome that the call can have at that time.
 */
import { FailTask, QuorumQError, TaskFailedError } from "../../src/clients/typescript/errors.ts";
import { canceled } from "./history.ts";
import {
  type AttemptContext,
  describeError,
  describeValue,
  type Forks,
  type RetryRules,
  type Round,
  type Steps,
} from "./interpreter.ts";
import type { Job } from "./program.ts";

type Outcome = { readonly value: unknown } | { readonly error: unknown };

export const describeOutcome = (outcome: Outcome): string =>
  "error" in outcome ? describeError(outcome.error) : describeValue(outcome.value);

/** What happens around the task. Times are those of the durable run. */
export interface Surroundings {
  /** The signals that the task receives, oldest first. A wait removes the one that it takes. */
  readonly signals: { readonly name: string; readonly payload: string; readonly ms: number }[];
  /** Whether anything may have canceled the task, and when that has certainly happened. */
  readonly mayBeCanceled: boolean;
  readonly canceledMs: number;
  /** When a step's last attempt began; undefined if it had none. */
  lastAttemptMs(name: string): number | undefined;
  /** Whether the step began before a retry, which has kept it. */
  isKept(name: string): boolean;
  childOf(job: Job): { readonly state: string; readonly result?: unknown } | undefined;
  /** When a child or one of its descendants last did something. */
  lastEventMs(job: Job): number;
}

export interface ReferenceCall {
  readonly name: string;
  readonly isCleanup: boolean;
  /** Whether it was made after the handler had learned of a cancel, and must not begin. */
  readonly isRefused: boolean;
  /** Returns the outcomes that it can have now, apart from a cancel. */
  outcomes(): readonly Outcome[];
  /** Returns when it has its outcome at the latest. */
  dueMs(): number;
  /** Called with the outcome that it gets. */
  onSettled?(outcome: Outcome): void;
  /** For a `run`: the number of its attempts. */
  attempts?: number;
  child?: { readonly job: Job; readonly hasTimeout: boolean };
  isLoop?: boolean;
  /** The outcome that the handler has received. */
  received?: string;
  /** Whether its round of a loop has ended. */
  isDropped?: boolean;
}

type CallRules = Omit<ReferenceCall, "name" | "isCleanup" | "isRefused">;

const never = Number.POSITIVE_INFINITY;
const cancel = (): Outcome => ({ error: new QuorumQError("canceled", "the task was canceled") });
const abandonment = (): Outcome => ({ error: new Error("after the failure of a parallel branch") });
const msOf = (duration?: string) => (duration ? Number.parseInt(duration, 10) : never);

export class Reference {
  readonly calls = new Map<string, ReferenceCall>();
  /** By the names of the calls that do work. */
  readonly forks = new Map<string, Forks>();
  readonly around: Surroundings;
  nowMs = 0;
  /** When the latest outcome was first seen. After a retry this can precede `nowMs`. */
  firstSeenMs = 0;
  /** Whether the handler can know that its task is canceled, and whether a call has thrown that. */
  isCanceled = false;
  hasThrownCancel = false;
  /** Whether the handler has ended. The task's end may then cancel what is left. */
  hasEnded = false;
  /** The prefixes of the rounds whose bodies have returned. */
  readonly endedRounds: string[] = [];
  private readonly settlers = new Map<string, (outcome: Outcome) => void>();

  constructor(around: Surroundings) {
    this.around = around;
  }

  get pending(): ReferenceCall[] {
    return [...this.calls.values()].filter((call) => !call.received && !call.isDropped);
  }

  add(name: string, isCleanup: boolean, rules: CallRules): Promise<unknown> {
    const isRefused = this.isCanceled && !isCleanup && !rules.isLoop;
    const isDropped = this.endedRounds.some((prefix) => name.startsWith(prefix));
    this.calls.set(name, Object.assign(rules, { name, isCleanup, isRefused, isDropped }));
    const promise = new Promise((resolve, reject) =>
      this.settlers.set(name, (one) => ("error" in one ? reject(one.error) : resolve(one.value))),
    );
    promise.catch(() => undefined);
    return promise;
  }

  outcomesOf(call: ReferenceCall): readonly Outcome[] {
    if (call.isRefused) return [cancel()];
    const mayCancel = !call.isCleanup && (this.around.mayBeCanceled || this.hasEnded);
    const endings = [mayCancel && cancel(), this.mayBeEnded(call) && abandonment()];
    return [...call.outcomes(), ...endings.filter((one) => one !== false)];
  }

  /** Whether a call is in an abandoned branch, and a cleanup step has been called. */
  mayBeEnded({ name, isLoop }: ReferenceCall): boolean {
    const isAbandoned = !isLoop && this.forks.get(name)?.all.some((one) => one.hasRejected);
    return isAbandoned === true && [...this.calls.values()].some((one) => one.isCleanup);
  }

  /** Gives a call an outcome, by its description. Returns false if it cannot have that. */
  settle(call: ReferenceCall, text: string): boolean {
    const outcome = this.outcomesOf(call).find((one) => describeOutcome(one) === text);
    if (outcome === undefined) return false;
    this.hasThrownCancel ||= text === canceled;
    this.isCanceled ||= text === canceled;
    call.onSettled?.(outcome);
    this.end(call, outcome);
    return true;
  }

  end(call: ReferenceCall, outcome: Outcome): void {
    call.received = describeOutcome(outcome);
    this.settlers.get(call.name)?.(outcome);
  }

  drop(prefix: string): void {
    for (const call of this.calls.values()) if (call.name.startsWith(prefix)) call.isDropped = true;
  }
}

export class ReferenceSteps implements Steps {
  private readonly owner: Reference;
  private readonly prefix: string;
  private readonly isCleanup: boolean;

  constructor(owner: Reference, prefix = "", isCleanup = false) {
    this.owner = owner;
    this.prefix = prefix;
    this.isCleanup = isCleanup;
  }

  get cleanup(): Steps {
    return new ReferenceSteps(this.owner, this.prefix, true);
  }

  private add(name: string, rules: CallRules): Promise<unknown> {
    return this.owner.add(this.prefix + name, this.isCleanup, rules);
  }

  private startOfWait(name: string): number {
    const { around, firstSeenMs, nowMs } = this.owner;
    return around.isKept(this.prefix + name) ? firstSeenMs : nowMs;
  }

  /** Returns by how much a wait that is called now begins later. A cleanup waits for the children that it cancels. */
  private delayOfWait(startMs: number): () => number {
    const { owner } = this;
    const earlier = this.isCleanup ? [...owner.calls.values()] : [];
    return () => {
      const ended = earlier.flatMap((call) => (owner.mayBeEnded(call) && call.child) || []);
      return Math.max(0, ...ended.map(({ job }) => owner.around.lastEventMs(job) - startMs));
    };
  }

  /** Whether a cancel ends a wait before this time. */
  private isCanceledBefore(ms: number): boolean {
    return !this.isCleanup && this.owner.around.canceledMs < ms;
  }

  run(name: string, work: (context: AttemptContext) => unknown, { maxAttempts }: RetryRules) {
    const { owner } = this;
    const lastMs = owner.around.lastAttemptMs(this.prefix + name) ?? never;
    const outcomes: Outcome[] = [];
    const call: CallRules = {
      outcomes: () => outcomes,
      dueMs: () => lastMs,
      // Whoever stores an outcome learns of a cancel.
      onSettled: () => {
        owner.isCanceled ||= owner.around.canceledMs < lastMs && lastMs < never;
      },
    };
    const retry = async () => {
      for (let attempt = 1; outcomes.length === 0; attempt++) {
        call.attempts = attempt;
        try {
          outcomes.push({ value: await work({ attempt, idempotencyKey: "" }) });
        } catch (error) {
          if (attempt >= maxAttempts || error instanceof FailTask) outcomes.push({ error });
        }
      }
    };
    void retry();
    return this.add(name, call);
  }

  sleep(name: string, duration: string) {
    const startMs = this.startOfWait(name);
    const endMs = startMs + msOf(duration);
    const delayMs = this.delayOfWait(startMs);
    const hasEnded = () => endMs <= this.owner.nowMs && !this.isCanceledBefore(endMs);
    return this.add(name, {
      outcomes: () => (hasEnded() ? [{ value: undefined }] : []),
      dueMs: () => endMs + delayMs(),
    });
  }

  waitFor(name: string, { signal, timeout }: { signal: string; timeout?: string }) {
    const { signals } = this.owner.around;
    const startMs = this.startOfWait(name);
    const endMs = startMs + msOf(timeout);
    const delayMs = this.delayOfWait(startMs);
    const oldest = () => signals.find((one) => one.name === signal);
    const outcomes = () => {
      const { ms = never, payload } = oldest() ?? {};
      const hasTimedOut = endMs <= Math.min(this.owner.nowMs, ms) && !this.isCanceledBefore(endMs);
      return [
        ...(payload ? [{ value: payload }] : []),
        ...(hasTimedOut ? [{ value: undefined }] : []),
      ];
    };
    return this.add(name, {
      outcomes,
      dueMs: () =>
        Math.min(endMs + delayMs(), Math.max(startMs + delayMs(), oldest()?.ms ?? never)),
      onSettled: (outcome) => {
        const taken = "value" in outcome && outcome.value !== undefined && oldest();
        if (taken) signals.splice(signals.indexOf(taken), 1);
      },
    });
  }

  invoke(queue: string, job: Job, { name, timeout }: { name: string; timeout?: string }) {
    const outcomes = (): Outcome[] => {
      const { state, result } = this.owner.around.childOf(job) ?? {};
      if (state === "completed") return [{ value: result }];
      if (state !== "failed" && state !== "canceled") return [];
      return [{ error: new TaskFailedError({ id: "", queue, state }) }];
    };
    const child = { job, hasTimeout: timeout !== undefined };
    return this.add(name, { outcomes, dueMs: () => never, child });
  }

  /** What a round leaves unfinished ends with it. A cancel can end the loop between two rounds. */
  loop(own: string, initial: number, body: (state: number, round: Round) => unknown) {
    const { owner, isCleanup } = this;
    const name = this.prefix + own;
    const outcomes: Outcome[] = [];
    const onSettled = () => owner.drop(`${name}/`);
    const promise = this.add(own, {
      outcomes: () => outcomes,
      dueMs: () => never,
      onSettled,
      isLoop: true,
    });
    const repeat = async () => {
      for (let state: unknown = initial, round = 0; outcomes.length === 0; round++) {
        const step = new ReferenceSteps(owner, `${name}/${round}/`, isCleanup);
        state = await body(state as number, {
          step,
          round,
          done: (value) => outcomes.push({ value }),
        });
        owner.drop(`${name}/${round}/`);
        owner.endedRounds.push(`${name}/${round}/`);
      }
    };
    repeat().catch((error: unknown) =>
      owner.end(owner.calls.get(name) as ReferenceCall, { error }),
    );
    return promise;
  }
}
