/** The steps of `runHandler`. They are kept in memory, and waits end without a suspension. */
import { describeThrown } from "../clients/typescript/error-text.ts";
import { FailTask, invalidArgument, QuorumQError } from "../clients/typescript/errors.ts";
import type { StepCalls } from "../clients/typescript/steps/api.ts";
import { conclude } from "../clients/typescript/steps/conclusion.ts";
import { StepExecution } from "../clients/typescript/steps/execution.ts";
import { HandlerSteps } from "../clients/typescript/steps/handler-steps.ts";
import type {
  Departure,
  Ending,
  OutputSink,
  StepLink,
  StepResponse,
  StoredStep,
} from "../clients/typescript/steps/link.ts";
import { createClientEffects } from "../clients/typescript/system.ts";
import {
  decodeData,
  decodeValue,
  encodeValue,
  valueJson,
} from "../clients/typescript/values/encoding.ts";
import { exceptionOf } from "../clients/typescript/worker/exception.ts";
import type { WorkerTask } from "../clients/typescript/worker/worker-task.ts";
import { applyChunk } from "../common/base/task/output.ts";
import { abandonedText, type StepOp } from "../common/base/task/steps.ts";
import type { RecordedStep, StepOptions } from "./step-types.ts";

/** An item of `POST /tasks/steps`. */
interface Item extends Pick<StoredStep, "name" | "result" | "error" | "exception" | "errorData"> {
  readonly after?: number;
  readonly attempt?: number;
  readonly maxAttempts?: number;
  readonly postpone?: boolean;
  readonly rounds?: number;
  readonly done?: boolean;
  readonly discard?: boolean;
  readonly cleanup?: boolean;
  readonly hasBranches?: boolean;
  readonly durationSeconds?: number;
  readonly until?: string;
  readonly signal?: string;
  readonly batchId?: string;
  readonly timeoutSeconds?: number;
  readonly task?: { readonly queue: string; readonly payload: unknown };
}

/** A step that is postponed for ever would keep a test from ending. */
const postponementsMax = 1000;

const cleanedUp = Symbol("cleanedUp");
const beginningOps = new Set<StepOp>(["fail", "sleep", "wait", "wait_batch", "invoke", "refuse"]);

/** The output of `runHandler`. */
export class MemoryOutput implements OutputSink {
  readonly parts = new Map<string, string>();
  /** The parts that the current execution, or the current attempt of a step, has written to. */
  readonly open = new Set<string>();

  write(part: string, text: string): void {
    applyChunk(this.parts, { part, replaces: !this.open.has(part), text });
    this.open.add(part);
  }

  flush(): undefined {
    return undefined;
  }

  async end(part: string): Promise<void> {
    this.open.delete(part);
  }
}

export class MemorySteps implements StepLink {
  readonly taskId: string;
  readonly queue: string;
  /** No further attempt follows. */
  readonly task = { attempts: 1, maxAttempts: 1 };
  readonly effects = createClientEffects();
  readonly startedMs = this.effects.clock.monotonicMs();
  readonly timeLimitSeconds = undefined;
  readonly usesSignal = true;
  readonly trace = () => ({});
  readonly resume = () => undefined;
  readonly restartTimeLimit = () => undefined;
  readonly abortHandler = () => undefined;
  readonly warn: (text: string) => void;
  readonly output: () => MemoryOutput;
  /** The simulated time, which only waits move. */
  nowMs: number;
  private readonly maxAttempts: number;
  private readonly signal: AbortSignal;
  private readonly options: StepOptions;
  private readonly recorded: RecordedStep[];
  private execution = new StepExecution(this);
  private ending: Ending | null = null;
  private readonly steps = new Map<string, StoredStep>();
  /** The simulated times at which the waits end, which may be infinite. */
  private readonly endsMs = new Map<string, number>();
  private lastOrder = 0;
  private postponements = 0;
  private giveUp: (error: unknown) => void = () => undefined;

  constructor(
    task: WorkerTask,
    signal: AbortSignal,
    options: StepOptions,
    recorded: RecordedStep[],
    output: MemoryOutput,
  ) {
    this.output = () => output;
    this.taskId = task.id;
    this.queue = task.queue;
    this.nowMs = task.createdAtMs;
    this.warn = task.log;
    this.maxAttempts = task.maxAttempts;
    this.signal = signal;
    this.options = options;
    this.recorded = recorded;
    for (const [name, value] of Object.entries(options.steps ?? {})) {
      const order = ++this.lastOrder;
      const result = copyOfData(encodeValue(value, `steps.${name}`));
      this.steps.set(name, { name, state: "completed", order, result });
    }
  }

  writeOutput(text: string): void {
    this.execution.writeOutput(text);
  }

  /** Calls a handler, and returns or throws its outcome. */
  async run(handler: (step: StepCalls) => unknown): Promise<unknown> {
    try {
      return await this.execute(handler);
    } catch (error) {
      if (this.ending === null) throw error;
      this.execution = new StepExecution(this);
      this.output().open.clear();
      await this.execute(handler).catch((failure: unknown) => {
        if (failure !== cleanedUp) throw failure;
      });
      throw error;
    }
  }

  private async execute(handler: (step: StepCalls) => unknown): Promise<unknown> {
    const { execution, signal } = this;
    const cause = () => ({ cause: signal.reason });
    const abort = () =>
      execution.interrupt(new QuorumQError("canceled", "the task was canceled", cause()));
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    const source = { execution: () => execution, currentExecution: () => execution };
    const ended = (async () => handler(new HandlerSteps(source)))().then(
      (value) => conclude(execution, { hasThrown: false, value }),
      (value: unknown) => conclude(execution, { hasThrown: true, value }),
    );
    const givenUp = new Promise<never>((_, reject) => {
      this.giveUp = reject;
    });
    try {
      const { hasThrown, value } = await Promise.race([ended, givenUp]);
      if (hasThrown) throw value;
      return value;
    } finally {
      signal.removeEventListener("abort", abort);
      execution.dispose();
    }
  }

  async send(op: StepOp, fields: string): Promise<StepResponse> {
    const item = JSON.parse(`{"op":"${op}"${fields}}`) as Item;
    const { name, result, attempt = 1, rounds = 0 } = item;
    const attempts = attempt > 1 ? { attempts: attempt } : {};
    if (this.ending !== null && !item.cleanup && beginningOps.has(op)) return this.refuse(name);
    switch (op) {
      case "open":
      case "load":
        return this.load(item.after);
      case "save":
        return this.finish({ name, kind: "run", state: "completed", result, ...attempts });
      case "fail":
        return this.fail(item);
      case "checkpoint":
        for (const other of this.steps.keys())
          if (other.startsWith(`${name}/${rounds - 1}/`)) this.steps.delete(other);
        if (item.done)
          return this.finish({ name, kind: "loop", state: "completed", rounds, result });
        return this.store({ name, kind: "loop", state: "running", rounds, result });
      case "sleep": {
        const endMs = this.nowMs + (item.durationSeconds ?? 0) * 1000;
        this.endsMs.set(name, item.until ? Date.parse(item.until) : endMs);
        return this.store({ name, kind: "sleep", state: "waiting" });
      }
      case "wait":
        return this.receive(item);
      case "wait_batch":
        return this.awaitBatch(item);
      case "take": {
        const { provisional: _, ...step } = this.steps.get(name) as StoredStep;
        return item.discard
          ? this.store({ name, kind: "signal", state: "waiting" })
          : this.finish(step);
      }
      case "invoke":
        return this.finish({ name, kind: "child", childId: name, ...(await this.invoke(item)) });
      case "refuse":
        return this.finish({
          name,
          kind: "child",
          state: "failed",
          childState: "canceled",
          error: abandonedText,
        });
      case "finish":
        if (item.hasBranches) this.beginEnding();
        return {};
      default:
        return {};
    }
  }

  read(name: string): never {
    throw invalidArgument(`${name}: values in memory are never omitted`);
  }

  /** Instead of a suspension, ends the first of the waits. */
  leave(departure: Departure): void {
    if (departure.kind !== "suspend") {
      this.giveUp(departure.kind === "error" ? departure.error : cleanedUp);
      return;
    }
    const { names } = JSON.parse(`{${departure.fields.slice(1)}}`) as { names: string[] };
    const endOf = (name: string) => this.endsMs.get(name) ?? Number.POSITIVE_INFINITY;
    const name = names.reduce((first, other) => (endOf(other) < endOf(first) ? other : first));
    const { kind = "sleep" } = this.steps.get(name) as StoredStep;
    if (endOf(name) === Number.POSITIVE_INFINITY) {
      const [option, value] =
        kind === "batch" ? ["batches", "the batch"] : ["signals", "its payload"];
      this.execution.fail(`${option}: the handler waits for "${name}"; pass ${value}`);
    } else {
      this.nowMs = Math.max(this.nowMs, endOf(name));
      this.finish({ name, kind, state: kind === "sleep" ? "completed" : "timed_out" });
    }
    this.execution.continueWith(this, this.load());
  }

  private load(after = 0): StepResponse {
    const steps = [...this.steps.values()].filter(
      ({ order }) => order === undefined || order > after,
    );
    return { steps, generation: "", ...(this.ending && { ending: this.ending }) };
  }

  /** The next execution finds the unfinished steps missing, and those of the cleanup begin again. */
  private beginEnding(): void {
    this.ending = { state: "failed", hasSteps: true };
    for (const { name, state, provisional } of this.steps.values())
      if (state === "waiting" || state === "retrying" || provisional) this.steps.delete(name);
  }

  private refuse(name: string): StepResponse {
    return this.store({ name, state: "canceled", order: ++this.lastOrder });
  }

  private fail({ name, attempt = 1, maxAttempts = this.maxAttempts, ...item }: Item) {
    const { error, exception, errorData } = item;
    const isPostponed =
      item.postpone && (error === undefined || ++this.postponements <= postponementsMax);
    const attempts = isPostponed ? attempt - 1 : attempt;
    if (attempts < maxAttempts)
      return this.store({ name, kind: "run", state: "retrying", attempts });
    return this.finish({
      name,
      kind: "run",
      state: "failed",
      attempts,
      error,
      exception,
      errorData,
    });
  }

  private receive({ name, signal = name, timeoutSeconds }: Item): StepResponse {
    const found = findByName(this.options.signals, [name, signal]);
    this.endsMs.set(name, this.nowMs + (timeoutSeconds ?? Number.POSITIVE_INFINITY) * 1000);
    if (found === null) return this.store({ name, kind: "signal", state: "waiting" });
    const order = ++this.lastOrder;
    const untaken = { state: "completed", provisional: true, order, signalNumber: order } as const;
    return this.store({ name, kind: "signal", ...untaken, result: afterJson(found.value) });
  }

  private awaitBatch({ name, batchId = name, timeoutSeconds }: Item): StepResponse {
    const found = findByName(this.options.batches, [name, batchId]);
    if (found !== null)
      return this.finish({
        name,
        kind: "batch",
        state: "completed",
        result: afterJson(found.value),
      });
    this.endsMs.set(name, this.nowMs + (timeoutSeconds ?? Number.POSITIVE_INFINITY) * 1000);
    return this.store({ name, kind: "batch", state: "waiting" });
  }

  private async invoke({ name, task }: Item): Promise<Omit<StoredStep, "name">> {
    const found = findByName(this.options.children, [name, task?.queue ?? name]);
    if (found === null) {
      const { message } = this.execution.fail(
        `children: the handler invokes "${name}"; pass its result`,
      );
      throw invalidArgument(message);
    }
    try {
      const { value } = found;
      const result: unknown =
        typeof value === "function" ? await value(decodeData(task?.payload)) : value;
      if (result instanceof Error) throw result;
      return { state: "completed", result: afterJson(result) };
    } catch (error) {
      return {
        state: "failed",
        error: describeThrown(error),
        childFailureReason: error instanceof FailTask ? "permanent" : "out_of_attempts",
        exception: exceptionOf(error),
      };
    }
  }

  private store(step: StoredStep): StepResponse {
    this.steps.set(step.name, step);
    return { step };
  }

  private finish(step: StoredStep): StepResponse {
    const { name, kind, state, result, error, attempts, childFailureReason } = step;
    // A copy, since the handler may change the result.
    const copy = copyOfData({ name, kind, state, result, error, attempts, childFailureReason });
    this.recorded.push(decodeValue(copy) as RecordedStep);
    return this.store({ order: ++this.lastOrder, ...step });
  }
}

function findByName(values: StepOptions["steps"] = {}, names: readonly string[]) {
  const name = names.find((one) => Object.hasOwn(values, one));
  return name === undefined ? null : { value: values[name] };
}

/** Returns a result as the server stores it. */
export function afterJson(value: unknown): unknown {
  return value === undefined ? undefined : JSON.parse(valueJson(value, "result"));
}

function copyOfData(data: unknown): unknown {
  return JSON.parse(JSON.stringify(data));
}
