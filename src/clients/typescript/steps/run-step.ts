/** One attempt of `step.run`. */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { PostponeTask, type QuorumQError } from "../errors.ts";
import { emitWarning } from "../host.ts";
import { timeLimitError } from "../worker/worker-task.ts";
import type { StepContext } from "./api.ts";
import { callAsStep } from "./awaiters.ts";
import type { Call, StepRequest } from "./call.ts";
import type { StepExecution, Work } from "./execution.ts";
import { hasOutputText, type StepLink } from "./link.ts";
import { type AttemptRules, failureFieldsOf, stepValueJson } from "./outcome-fields.ts";

class Attempt implements Work {
  readonly call: Call;
  readonly isCleanup: boolean;
  readonly endsMs: number;
  readonly context: StepContext;
  reason: QuorumQError | null = null;
  /** The error of its time limit, once that has passed. */
  timeout: QuorumQError | null = null;
  timer: TimerHandle | null = null;
  readonly #effects: StepLink["effects"];
  readonly #startMs: number;
  readonly #link: StepLink;
  readonly #name: string;
  #controller: AbortController | null = null;
  #output: "none" | "open" | "ended" = "none";

  constructor({ link, log }: StepExecution, call: Call, seconds = 0) {
    const { spec, step } = call;
    const { taskId, effects } = link;
    this.call = call;
    this.#link = link;
    this.#name = spec.name;
    this.#effects = effects;
    this.#startMs = effects.clock.monotonicMs();
    this.isCleanup = spec.isCleanup;
    this.endsMs = this.#startMs + 1000 * seconds;
    // Keys are often sent in HTTP headers.
    const { name } = spec;
    const restarts = log.restarts?.get(name) ?? log.restarts?.get("");
    const prefix = restarts ? `${taskId}.${restarts}` : taskId;
    const key = `${prefix}:${/[^ -~]/u.test(name) ? name.replace(/[^ -~]+/gu, encodeURIComponent) : name}`;
    this.context = new RunContext(key, (step?.attempts ?? 0) + 1, this);
  }

  /** Returns the members of the item that stores its outcome now. */
  fields(): string {
    const durationMs = Math.round(this.#effects.clock.monotonicMs() - this.#startMs);
    const { attempt } = this.context;
    const json = attempt > 1 ? `,"attempt":${attempt}` : "";
    return durationMs > 0 ? `${json},"durationMs":${durationMs}` : json;
  }

  /** Returns a promise that settles like `result`, or is rejected after the time limit. */
  limit(result: Promise<unknown>, seconds: number): Promise<unknown> {
    const { timers } = this.#effects;
    return new Promise((resolve, reject) => {
      result.then(resolve, reject);
      this.timer = timers.after(seconds * 1000, () => {
        this.timeout = timeLimitError(seconds);
        // A function that ends soon after its signal does not overlap its next attempt.
        this.timer = timers.after(constants.clientAbortGraceMs / 2, () => {
          reject(this.timeout);
          result.then(() => this.#warnOfLateSuccess(), reject);
        });
        this.abort(this.timeout);
      });
    });
  }

  /** Warns for every task, because its handler may have compensated for an effect that has now occurred. */
  #warnOfLateSuccess(): void {
    const { taskId, queue } = this.#link;
    const subject = `the step "${this.#name}" of the task ${taskId} in ${queue}`;
    const advice = "pass its abortSignal to what it calls";
    emitWarning(`${subject} has succeeded after it had failed by its time limit; ${advice}`);
  }

  abort(reason: QuorumQError): void {
    if (reason !== this.timeout) this.timer?.unref?.();
    this.reason ??= reason;
    this.#controller?.abort(reason);
  }

  /** A function that outlives its time limit must not write into the next attempt. */
  output(text: string): void {
    if (!hasOutputText(text) || this.#output === "ended") return;
    this.#output = "open";
    this.#link.output().write(`step:${this.#name}`, text);
  }

  /** Ends its time limit. Resolves when its output is stored, or returns null if there is none to wait for. */
  end(hasSucceeded: boolean): Promise<void> | null {
    this.timer?.cancel();
    const isOpen = this.#output === "open";
    this.#output = "ended";
    return isOpen ? this.#link.output().end(`step:${this.#name}`, hasSucceeded) : null;
  }

  signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.reason !== null) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }
}

class RunContext implements StepContext {
  readonly idempotencyKey: string;
  readonly attempt: number;
  readonly #owner: Attempt;

  constructor(idempotencyKey: string, attempt: number, owner: Attempt) {
    this.idempotencyKey = idempotencyKey;
    this.attempt = attempt;
    this.#owner = owner;
  }

  /** A getter, because an AbortSignal costs more than the rest of a step. */
  get abortSignal(): AbortSignal {
    return this.#owner.signal();
  }

  get output(): StepContext["output"] {
    return (text) => this.#owner.output(text);
  }
}

/** Calls a step's function, and returns the item that stores its outcome; null if it was interrupted. */
export async function attemptStep(
  execution: StepExecution,
  call: Call,
  work: (context: StepContext) => unknown,
  rules: AttemptRules,
): Promise<StepRequest | null> {
  const { link } = execution;
  const { name } = call.spec;
  const seconds = rules.timeLimitSeconds ?? link.timeLimitSeconds;
  const attempt = new Attempt(execution, call, seconds);
  execution.track(attempt);
  let value: unknown;
  try {
    const result = callAsStep(work, attempt.context);
    value = await (seconds === undefined ? result : attempt.limit(result, seconds));
    const stored = attempt.end(true);
    if (stored !== null) await stored;
  } catch (thrown) {
    const stored = attempt.end(false);
    if (stored !== null) await stored.catch(() => undefined);
    const { reason, timeout } = attempt;
    if (reason !== null && timeout === null && execution.isInterrupted) return null;
    if (reason?.code === "canceled")
      link.warn(`the step "${name}" was aborted, and may still take effect`);
    const error = timeout ?? thrown;
    if (reason?.code !== "canceled" && !(error instanceof PostponeTask))
      link.logFailure?.(name, attempt.context.attempt, error);
    const fields = attempt.fields() + failureFieldsOf(link.taskId, name, error, rules);
    return { op: "fail", fields, error };
  } finally {
    execution.untrack(attempt);
  }
  let json: string | undefined;
  try {
    json = stepValueJson(name, "result", value);
  } catch (error) {
    link.logFailure?.(name, attempt.context.attempt, error);
    const fields = attempt.fields() + failureFieldsOf(link.taskId, name, error, {});
    return { op: "fail", fields, error };
  }
  const result = json === undefined ? undefined : JSON.parse(json);
  const step = { name, kind: "run", state: "completed", result, order: undefined } as const;
  return {
    op: "save",
    fields: json === undefined ? attempt.fields() : `${attempt.fields()},"result":${json}`,
    step,
  };
}
