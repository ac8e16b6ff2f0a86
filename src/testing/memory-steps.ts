/** The steps of `runHandler`. They are kept in memory, and waits end without a suspension. */
import { describeThrown } from "../clients/typescript/error-text.ts";
import { FailTask, invalidArgument } from "../clients/typescript/errors.ts";
import { jsonOfValue } from "../clients/typescript/http/encode.ts";
import type { StepCalls } from "../clients/typescript/steps/api.ts";
import { StepExecution } from "../clients/typescript/steps/execution.ts";
import { HandlerSteps } from "../clients/typescript/steps/handler-steps.ts";
import type {
  StepKind,
  StepLink,
  StepOp,
  StoredOutcome,
  StoredStep,
} from "../clients/typescript/steps/link.ts";
import { createClientEffects } from "../clients/typescript/system.ts";
import { exceptionOf } from "../clients/typescript/worker/exception.ts";
import type { RecordedStep, StepOptions } from "./step-types.ts";

/** An item of `POST /tasks/steps`. */
interface Item {
  readonly op: "load" | "save" | "variable" | "sleep" | "wait" | "invoke";
  readonly name: string;
  readonly skip?: number;
  readonly result?: unknown;
  readonly error?: string;
  readonly durationSeconds?: number;
  readonly until?: string;
  readonly signal?: string;
  readonly timeoutSeconds?: number;
  readonly task?: { readonly queue: string; readonly payload: unknown };
}

export class MemorySteps implements StepLink {
  readonly taskId: string;
  readonly effects = createClientEffects();
  readonly signal: () => AbortSignal;
  readonly trace = () => ({});
  private readonly options: StepOptions;
  private readonly recorded: RecordedStep[];
  private readonly execution = new StepExecution(this);
  /** In the order in which they finished. */
  private readonly finished: StoredStep[] = [];
  /** The waits with the simulated time at which they end, which may be infinite. */
  private waits: { readonly step: StoredStep; readonly endMs: number }[] = [];
  private nowMs = Date.now();

  constructor(taskId: string, signal: AbortSignal, options: StepOptions, recorded: RecordedStep[]) {
    this.taskId = taskId;
    this.signal = () => signal;
    this.options = options;
    this.recorded = recorded;
    for (const [name, value] of Object.entries(options.steps ?? {})) {
      this.finished.push({ name, state: "completed", result: afterJson(value) });
    }
  }

  /** Calls a handler, and returns or throws its outcome. */
  async run(handler: (step: StepCalls) => unknown): Promise<unknown> {
    const { execution } = this;
    const signal = this.signal();
    const abort = () => execution.abort(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    const source = { execution: () => execution, currentExecution: () => execution };
    const outcome = (async () => handler(new HandlerSteps(source)))();
    const [{ status }] = await Promise.allSettled([outcome]);
    signal.removeEventListener("abort", abort);
    const violation = await execution.close(status === "rejected");
    if (violation !== null) throw violation;
    return outcome;
  }

  async send(op: StepOp, fields: string) {
    const item = JSON.parse(`{"op":"${op}"${fields}}`) as Item;
    const { name, result, error } = item;
    switch (item.op) {
      case "load":
        return { steps: this.finished.slice(item.skip) };
      case "save":
      case "variable": {
        const outcome: StoredOutcome =
          error === undefined ? { state: "completed", result } : { state: "failed", error };
        return { step: this.finish(name, item.op === "save" ? "run" : "variable", outcome) };
      }
      case "sleep": {
        const endMs = this.nowMs + (item.durationSeconds ?? 0) * 1000;
        return { step: this.wait(name, "sleep", item.until ? Date.parse(item.until) : endMs) };
      }
      case "wait":
        return { step: this.receive(item) };
      case "invoke":
        return { step: this.finish(name, "child", await this.invoke(item)) };
    }
  }

  read(name: string): never {
    throw invalidArgument(`${name}: values in memory are never omitted`);
  }

  /** Ends the first of these waits instead. */
  suspend(names: readonly string[]): void {
    this.execution.resume();
    const waits = this.waits.filter(({ step }) => names.includes(step.name));
    const [first] = waits.sort((a, b) => (a.endMs === b.endMs ? 0 : a.endMs - b.endMs));
    if (first === undefined || first.endMs === Number.POSITIVE_INFINITY) {
      this.execution.fail(`signals: the handler waits for "${names[0]}"; pass its payload`);
      return;
    }
    const { name, kind = "sleep" } = first.step;
    this.waits = this.waits.filter((wait) => wait !== first);
    this.nowMs = Math.max(this.nowMs, first.endMs);
    this.finish(name, kind, { state: kind === "sleep" ? "completed" : "timed_out" });
  }

  private receive({ name, signal = name, timeoutSeconds }: Item): StoredStep {
    const found = findByName(this.options.signals, [name, signal]);
    const timeoutMs = (timeoutSeconds ?? Number.POSITIVE_INFINITY) * 1000;
    if (found === null) return this.wait(name, "signal", this.nowMs + timeoutMs);
    return this.finish(name, "signal", { state: "completed", result: afterJson(found.value) });
  }

  private async invoke({ name, task }: Item): Promise<StoredOutcome> {
    const found = findByName(this.options.children, [name, task?.queue ?? name]);
    if (found === null) {
      throw this.execution.fail(`children: the handler invokes "${name}"; pass its result`);
    }
    try {
      const { value } = found;
      const result: unknown = typeof value === "function" ? await value(task?.payload) : value;
      if (result instanceof Error) throw result;
      return { state: "completed", result: afterJson(result) };
    } catch (error) {
      return {
        state: "failed",
        error: describeThrown(error),
        childFailureReason: error instanceof FailTask ? "permanent" : "out_of_attempts",
        childException: exceptionOf(error),
      };
    }
  }

  private wait(name: string, kind: StepKind, endMs: number): StoredStep {
    const step = { name, kind, state: "waiting" } as const;
    this.waits.push({ step, endMs });
    return step;
  }

  private finish(name: string, kind: StepKind, outcome: StoredOutcome): StoredStep {
    const step = { name, kind, ...outcome };
    this.finished.push(step);
    // A copy, since the handler may change the result.
    this.recorded.push(afterJson({ ...step, childException: undefined }) as RecordedStep);
    return step;
  }
}

function findByName(values: StepOptions["steps"] = {}, names: readonly string[]) {
  const name = names.find((one) => Object.hasOwn(values, one));
  return name === undefined ? null : { value: values[name] };
}

/** Returns a result as it comes back from the server. */
export function afterJson(value: unknown): unknown {
  return value === undefined ? undefined : JSON.parse(jsonOfValue("result", value));
}
