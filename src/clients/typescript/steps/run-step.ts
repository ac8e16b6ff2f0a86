/** One attempt of `step.run`. */
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { QuorumQError } from "../errors.ts";
import { timeLimitError } from "../worker/worker-task.ts";
import type { StepContext } from "./api.ts";
import type { Call, StepRequest } from "./call.ts";
import type { StepExecution, Work } from "./execution.ts";
import { callAsStep } from "./nesting.ts";
import { type AttemptRules, failureFieldsOf, stepValueJson } from "./outcome-fields.ts";

class Attempt implements Work {
  readonly isCleanup: boolean;
  readonly endsMs: number;
  readonly context: StepContext;
  reason: QuorumQError | null = null;
  #controller: AbortController | null = null;

  constructor(taskId: string, { spec, step }: Call, endsMs: number) {
    this.isCleanup = spec.isCleanup;
    this.endsMs = endsMs;
    // Keys are often sent in HTTP headers.
    const { name } = spec;
    const key = `${taskId}:${/[^ -~]/u.test(name) ? name.replace(/[^ -~]+/gu, encodeURIComponent) : name}`;
    this.context = new RunContext(key, (step?.attempts ?? 0) + 1, this);
  }

  abort(reason: QuorumQError): void {
    this.reason ??= reason;
    this.#controller?.abort(reason);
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
}

/** Calls a step's function, and returns the item that stores its outcome; null if it was interrupted. */
export async function attemptStep(
  execution: StepExecution,
  call: Call,
  work: (context: StepContext) => unknown,
  rules: AttemptRules,
): Promise<StepRequest | null> {
  const { link } = execution;
  const { clock, timers } = link.effects;
  const { name } = call.spec;
  const startMs = clock.monotonicMs();
  const seconds = rules.timeLimitSeconds ?? link.timeLimitSeconds;
  const attempt = new Attempt(link.taskId, call, startMs + 1000 * (seconds ?? 0));
  execution.track(attempt);
  let timer: TimerHandle | undefined;
  let timeout: QuorumQError | undefined;
  const fields = () => {
    const durationMs = Math.round(clock.monotonicMs() - startMs);
    const number = attempt.context.attempt;
    return (
      (number > 1 ? `,"attempt":${number}` : "") +
      (durationMs > 0 ? `,"durationMs":${durationMs}` : "")
    );
  };
  let value: unknown;
  try {
    const result = callAsStep(work, attempt.context);
    value = await (seconds === undefined
      ? result
      : new Promise((resolve, reject) => {
          result.then(resolve, reject);
          timer = timers.after(seconds * 1000, () => {
            timeout = timeLimitError(seconds);
            // A function that ends soon after its signal does not overlap its next attempt.
            timer = timers.after(constants.clientAbortGraceMs / 2, () => reject(timeout));
            attempt.abort(timeout);
          });
        }));
  } catch (thrown) {
    if (attempt.reason !== null && timeout === undefined && execution.isInterrupted) return null;
    const error = timeout ?? thrown;
    return {
      op: "fail",
      fields: fields() + failureFieldsOf(link.taskId, name, error, rules),
      error,
    };
  } finally {
    timer?.cancel();
    execution.untrack(attempt);
  }
  let json: string | undefined;
  try {
    json = stepValueJson(name, "result", value);
  } catch (error) {
    return { op: "fail", fields: fields() + failureFieldsOf(link.taskId, name, error, {}), error };
  }
  const result = json === undefined ? undefined : JSON.parse(json);
  const step = { name, kind: "run", state: "completed", result } as const;
  return {
    op: "save",
    fields: json === undefined ? fields() : `${fields()},"result":${json}`,
    step,
  };
}
