/** A step that a handler has called and not received yet. */
import { constants } from "../../../common/base/constants/index.ts";
import type { StepKind, StepOp } from "../../../common/base/task/steps.ts";
import { utf8Bytes } from "../host.ts";
import type { StoredStep } from "./link.ts";
import { hasFinished, isUntaken } from "./step-log.ts";
import { StepPromise } from "./step-promise.ts";

/** The item that begins a step, or stores the outcome of an attempt. */
export interface StepRequest {
  readonly op: StepOp;
  /** Its further members as JSON, with a leading comma. */
  readonly fields: string;
  /** The step that it stores, unless the response has another. */
  readonly step?: StoredStep;
  /** What the attempt has thrown. */
  readonly error?: unknown;
}

export interface CallSpec {
  readonly name: string;
  readonly kind: StepKind;
  readonly isCleanup: boolean;
  /** Whether it belongs to a cleanup loop that follows a failure. */
  readonly isCompensation: boolean;
  /** What the handler has received; null if the SDK itself awaits the call. */
  readonly promise: StepPromise | null;
  /**
   * Called in the caller's asynchronous context when the step does not exist, or is due for an attempt.
   * It returns null if the attempt was interrupted, and must be repeated.
   */
  begin(call: Call): StepRequest | Promise<StepRequest | null>;
  /** For a wait: resolves to why a signal's payload is invalid, or to null. */
  readonly check?: ((payload: unknown) => Promise<string | null>) | undefined;
  /** Called whenever the call learns of its stored step. */
  readonly onStored?: ((step: StoredStep) => void) | undefined;
  /** For a checkpoint: the number of rounds that it stores. */
  readonly rounds?: number | undefined;
  /** For a checkpoint: whether it throws `withdrawn` where it would otherwise stay unstored. */
  readonly mustBeStored?: boolean | undefined;
}

export const withdrawn = Symbol("withdrawn");

const ignore = () => undefined;

export class Call {
  readonly spec: CallSpec;
  /** Above 0 if a replay must wait for the call: it follows other work, or has been open beside another. */
  leadMs: number;
  /** The highest order that the handler had received when it made the call; 0 once that has begun. */
  afterOrder: number;
  /** Undefined until it is stored. */
  step: StoredStep | undefined;
  /** Whether its function or its request is in progress. */
  isBusy = false;
  /** When that began, or its task began to end, in real monotonic ms. */
  busySinceMs = 0;
  /** Whether it is a cleanup step that follows a failure, or belongs to a loop that does. */
  isCompensation = false;
  /** Whether it precedes due work: its function has begun, or it was passed the turn. */
  hasTurn = false;
  /**
   * - `unknown`: a cleanup step has been called, and this call may be in an abandoned branch.
   * - `abandoned`: it is, and is a `run` or a child, so it must end without further work.
   * - `canceled`: its child has been told that.
   */
  branch: "live" | "unknown" | "abandoned" | "canceled" = "live";
  /** That decides only if nothing awaits it, because a limiter may make it for another branch. */
  hasAbandonedCaller = false;
  /** Whether this execution has stored it. */
  isNew = false;
  /** Ends the wait of `perform`: with the step that the handler gets, or with null to begin it. */
  proceed: (step: StoredStep | null) => void = ignore;
  reject: (error: unknown) => void = ignore;

  constructor(spec: CallSpec, leadMs: number, afterOrder: number) {
    this.spec = spec;
    this.afterOrder = afterOrder;
    this.leadMs = leadMs;
  }

  learn(step: StoredStep | undefined): void {
    this.step = step;
    if (step !== undefined) this.spec.onStored?.(step);
  }

  /** The members that all of its items have, as JSON with a leading comma. */
  get fields(): string {
    const { name, isCleanup, rounds } = this.spec;
    let json = `,"name":${JSON.stringify(name)}`;
    if (isCleanup) json += ',"cleanup":true';
    return this.leadMs > 0 && !rounds ? `${json},"leadMs":${this.leadMs}` : json;
  }

  /** Gives it the outcome that a cleanup would, without storing that. */
  feignRefusal(): void {
    const { step, spec } = this;
    if (this.isBusy || spec.isCleanup || spec.kind === "loop") return;
    if (step !== undefined && hasFinished(step) && !isUntaken(step)) return;
    this.learn({ name: spec.name, state: "canceled" });
  }

  /** Whether it must begin: it is not stored, or its next attempt is due. */
  get isDue(): boolean {
    const { step, spec } = this;
    if (this.isBusy || step === undefined) return !this.isBusy;
    if (step.state === "running") return (step.rounds ?? 0) < (spec.rounds ?? 0);
    return step.state === "retrying" && step.until === undefined;
  }

  /** Whether only time, a signal or a child can let it continue. */
  get isWaiting(): boolean {
    const { step } = this;
    return (
      !this.isBusy &&
      step !== undefined &&
      step.state !== "running" &&
      !hasFinished(step) &&
      !this.isDue
    );
  }

  get hasOutcome(): boolean {
    return !this.isBusy && this.step !== undefined && !this.isDue && !this.isWaiting;
  }

  /** Whether it is abandoned and has not ended. The handler's receipt of a failure keeps a retry from reopening it. */
  get holdsCleanup(): boolean {
    if (this.branch !== "abandoned" && this.branch !== "canceled") return false;
    if (this.isBusy) return this.spec.kind === "child";
    return this.step !== undefined && (!this.hasOutcome || this.isDeliverable);
  }

  /** A cleanup that is left behind continues, unless it is a wait that nothing follows, which may never end. */
  get isAwaited(): boolean {
    const { promise, kind } = this.spec;
    if (promise === null || StepPromise.isAwaited(promise)) return true;
    return this.isLeftBehind && (kind === "child" || StepPromise.hasLostChain(promise));
  }

  /** Whether it is a cleanup step in the rest of a rejected `Promise.all`, outside an async function. */
  get isLeftBehind(): boolean {
    const { promise, isCleanup } = this.spec;
    if (!isCleanup || promise === null) return false;
    return StepPromise.hasLost(promise) && !StepPromise.hasLostRace(promise);
  }

  /**
   * Whether its outcome may be passed to the handler. One that nobody has asked for is held back, so that
   * the winner of a later race does not depend on when that begins. A wait that has lost a race leaves its
   * signal to another.
   */
  get isDeliverable(): boolean {
    const { step, spec } = this;
    if (!this.hasOutcome) return false;
    if (this.isAwaited) return true;
    const takesSignal = spec.kind === "signal" && step?.state === "completed";
    return !takesSignal && StepPromise.hasLost(spec.promise as StepPromise);
  }

  /**
   * Whether the compensation that follows this one precedes due work. Work may have begun during any other
   * call, and a replay must repeat that work first.
   */
  get passesTurn(): boolean {
    const { kind } = this.spec;
    return kind === "run" || (kind === "loop" && this.hasTurn && this.isNew);
  }

  /** Its place among the outcomes. A checkpoint between two rounds has none, and does not wait. */
  get order(): number {
    return this.step?.state === "running" ? 0 : (this.step?.order ?? Number.POSITIVE_INFINITY);
  }
}

const stepName = /^(?!\.\.?$)[^\p{Cc}\p{Surrogate}]+$/u;

/** Returns whether the server accepts a text as the name of a step or a signal. */
export function isStepName(name: unknown): name is string {
  if (typeof name !== "string" || !stepName.test(name)) return false;
  const bytesMax = constants.stepNameBytes;
  return name.length * 3 <= bytesMax || utf8Bytes(name).length <= bytesMax;
}
