/**
 * The inside of a sandbox, which runs the tasks of one definition, one at a time. The definition
 * carries this function, so a sandbox needs no file of the SDK besides those that its module imports,
 * and also works in a bundled program.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { Duration } from "../../../../common/base/task/duration.ts";
import { LineCollector } from "../../../../common/base/task/progress.ts";
import { describeThrown, truncateText } from "../../error-text.ts";
import { invalidArgument, QuorumQError } from "../../errors.ts";
import { captureScope } from "../../host.ts";
import type { ClientLogger } from "../../logger.ts";
import { conclude, type HandlerOutcome } from "../../steps/conclusion.ts";
import { StepExecution } from "../../steps/execution.ts";
import { HandlerSteps } from "../../steps/handler-steps.ts";
import type { OutputSink } from "../../steps/link.ts";
import { createClientEffects } from "../../system.ts";
import type { TaskDefinition } from "../../tasks/definition.ts";
import { parseValue } from "../../values/encoding.ts";
import { runDefinition } from "../definition-handler.ts";
import { writeOutput } from "../output-writer.ts";
import { warnOfStall } from "../parked-executions.ts";
import { payloadValueOf, unstorableResultError } from "../worker-task.ts";
import {
  copyThrown,
  copyValue,
  type FromSandbox,
  type HandlerReport,
  type LoggerMethod,
  mapDeparture,
  restoreResults,
  restoreThrown,
  type ThrownCopy,
  type ToSandbox,
  type WorkerRequest,
} from "./messages.ts";

/** What the bootstrap script (launch.ts) provides. */
export interface SandboxPort {
  /** @throws if the message cannot be cloned */
  send(message: FromSandbox): void;
  onMessage(listener: (message: ToSandbox) => void): void;
  onUncaught(listener: (thrown: unknown) => void): void;
}

export function serveSandbox(definition: TaskDefinition, port: SandboxPort): void {
  let current: SandboxedRun | null = null;
  let hasLeftRuns = false;
  port.onUncaught((thrown) => port.send({ kind: "crashed", thrown: copyThrown(thrown) }));
  port.onMessage((message) => {
    if (message.kind === "run") {
      hasLeftRuns ||= current?.hasLeft === true;
      current = new SandboxedRun(port, message.run, hasLeftRuns);
      void captureScope().runInAsyncScope(current.execute, current, definition, message);
    } else if (message.run === current?.number) current.receive(message);
  });
  port.send({ kind: "ready" });
}

type WorkerResponse = ToSandbox & { kind: "response" };
type RunMessage = ToSandbox & { kind: "run" };

class SandboxedRun {
  readonly number: number;
  hasLeft = false;
  private readonly port: SandboxPort;
  private readonly mayStall: boolean;
  private readonly effects = createClientEffects();
  private readonly abort = new AbortController();
  private readonly requests = new Map<number, (response: WorkerResponse) => void>();
  private readonly startedMs = this.effects.clock.monotonicMs();
  private steps: StepExecution | null = null;
  private usesSignal = false;
  private calls = 0;
  private isFinished = false;
  /** The reports in the current second, and those that were held back beyond the bound. */
  private window = { endMs: 0, reports: 0 };
  private heldProgress: HandlerReport | null = null;
  private readonly heldLines = new LineCollector();
  private hasOutput = false;
  private readonly output: OutputSink = {
    write: (part, text) => {
      this.hasOutput = true;
      this.send({ kind: "output", part, text });
    },
    flush: () => (this.hasOutput ? this.flushOutput({ kind: "flushOutput" }) : undefined),
    end: (...end) => this.flushOutput({ kind: "flushOutput", end }),
  };

  /** @param mayStall - whether an earlier handler is parked, and may hold what this one needs */
  constructor(port: SandboxPort, number: number, mayStall: boolean) {
    this.mayStall = mayStall;
    this.port = port;
    this.number = number;
  }

  /** Never rejects. */
  async execute(definition: TaskDefinition, message: RunMessage): Promise<void> {
    const context = this.contextOf(message);
    if (this.mayStall) this.watchForStall(message);
    let outcome: HandlerOutcome;
    try {
      const value = await runDefinition(
        definition,
        payloadValueOf(context.task.payload),
        context,
        message.hidesValues,
      );
      outcome = { hasThrown: false, value };
    } catch (value) {
      outcome = { hasThrown: true, value };
    }
    if (this.steps !== null) outcome = await conclude(this.steps, outcome);
    try {
      if (outcome.hasThrown) throw outcome.value;
      this.finish({ kind: "returned", value: copyResult(outcome.value) });
    } catch (thrown) {
      this.finish({ kind: "threw", thrown: copyThrown(thrown) });
    }
  }

  private watchForStall(message: RunMessage): void {
    const { clock, timers } = this.effects;
    const check = () => {
      if (this.isFinished) return;
      const idleMs = clock.monotonicMs() - (this.steps?.activeMs ?? this.startedMs);
      const isStalled =
        idleMs >= constants.clientHandlerStallWarningMs && this.steps?.isElsewhere !== false;
      if (isStalled) warnOfStall(message.task);
      else this.watchForStall(message);
    };
    timers.after(constants.clientHandlerStallMs, check).unref?.();
  }

  private finish(end: HandlerReport): void {
    this.sendHeld();
    this.send(end);
    this.isFinished = true;
  }

  receive(message: Exclude<ToSandbox, { kind: "run" }>): void {
    if (message.kind === "abort") {
      this.abort.abort(new QuorumQError(message.reason.code, message.reason.message));
      this.steps?.interrupt(new QuorumQError(message.reason.code, message.reason.message));
    } else if (message.kind === "response") {
      this.requests.get(message.call)?.(message);
      this.requests.delete(message.call);
    } else this.steps?.[message.kind]();
  }

  private executionOf({ task, trace, timeLimitSeconds, hidesValues }: RunMessage): StepExecution {
    if (this.steps !== null) return this.steps;
    const usesSignal = () => this.usesSignal;
    this.steps = new StepExecution({
      taskId: task.id,
      queue: task.queue,
      task: { attempts: task.attempt, maxAttempts: task.maxAttempts },
      effects: this.effects,
      startedMs: this.startedMs,
      timeLimitSeconds,
      hidesValues,
      get usesSignal() {
        return usesSignal();
      },
      trace: () => trace,
      output: () => this.output,
      send: (op, fields) => this.request({ kind: "sendStep", op, fields }),
      read: (name) => this.request({ kind: "readStep", name }),
      leave: (departure) => {
        this.hasLeft = true;
        this.finish({ kind: "left", departure: mapDeparture(departure, copyThrown) });
      },
      resume: (graceMs) => this.port.send({ kind: "resume", graceMs, run: this.number }),
      restartTimeLimit: (seconds) => this.send({ kind: "timeLimit", seconds }),
      abortHandler: (reason) => this.abort.abort(reason),
      warn: (text) => this.send({ kind: "warning", text }),
      logFailure: (name, attempt, error) =>
        this.send({ kind: "stepFailed", name, attempt, thrown: copyThrown(error) }),
    });
    if (this.abort.signal.aborted) this.steps.interrupt(this.abort.signal.reason);
    return this.steps;
  }

  private contextOf(message: RunMessage) {
    const { task, payload: bytes, trace } = message;
    const [outcomes, results] = restoreResults(message.results);
    const payload = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
    const progress = (share: number, text = "") => {
      const shown = truncateText(String(text), constants.progressTextChars);
      this.heldProgress = { kind: "progress", share: Number(share), text: shown };
      if (this.mayReport()) this.sendHeld();
    };
    const log = (line: string) => {
      const text = typeof line === "string" ? line : describeThrown(line);
      this.heldLines.add(truncateText(text, constants.taskLogLineChars));
      if (this.mayReport()) this.sendHeld();
    };
    const json = () => (payload.length === 0 ? null : parseValue(payload.toString()));
    const signal = () => {
      this.usesSignal = true;
      return this.abort.signal;
    };
    return {
      task: { ...task, results: outcomes, payload, json, progress, log },
      results,
      trace,
      progress,
      log,
      get abortSignal() {
        return signal();
      },
      logger: this.loggerWith({}),
      output: (text: string) =>
        writeOutput({ currentExecution: () => this.steps }, this.output, text),
      now: () => new globalThis.Date(message.pausedAtMs ?? this.effects.clock.wallMs()),
      setCost: (cost: number) => this.send({ kind: "cost", cost: Number(cost) }),
      heartbeat: (extension?: Duration) => {
        if (this.hasLeft) return Promise.resolve();
        const renewed = this.request({ kind: "heartbeat", extension });
        this.steps?.deferSuspension(renewed);
        return renewed;
      },
      step: new HandlerSteps({
        execution: () => this.executionOf(message),
        currentExecution: () => this.steps,
      }),
      client: new Proxy({}, { get: (_, name) => unavailable(`client.${String(name)}`) }),
    };
  }

  private request<Value>(request: WorkerRequest): Promise<Value> {
    const response = new Promise<Value>((resolve, reject) => {
      if (this.isFinished) throw new QuorumQError("closed", "the handler has finished");
      const call = this.calls++;
      this.requests.set(call, ({ value, error }) =>
        error ? reject(new QuorumQError(error.code, error.message)) : resolve(value as Value),
      );
      this.send({ ...request, call });
    });
    // A handler need not await a heartbeat.
    response.catch(() => undefined);
    return response;
  }

  private async flushOutput(request: WorkerRequest): Promise<void> {
    const thrown = await this.request<ThrownCopy | undefined>(request);
    if (thrown !== undefined) throw restoreThrown(thrown);
  }

  private loggerWith(bound: object): ClientLogger {
    const at = (level: LoggerMethod) => (given: object | string, text?: string) => {
      if (!this.mayReport()) return;
      // Like pino, this also accepts a message without fields.
      const isText = typeof given === "string";
      const own = given instanceof Error ? { err: given } : given;
      const fields = isText ? bound : { ...bound, ...(own as object) };
      const line = { kind: "logger", level, text: String((isText ? given : text) ?? "") } as const;
      try {
        this.send({ ...line, fields });
      } catch {
        this.send({ ...line, fields: { fields: describeThrown(fields, 0) } });
      }
    };
    const child = (fields: object) => this.loggerWith({ ...bound, ...fields });
    return { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error"), child };
  }

  /** Reports are sent at once, since the handler may never yield, but must not flood the worker. */
  private mayReport(): boolean {
    const nowMs = this.effects.clock.monotonicMs();
    if (nowMs >= this.window.endMs) this.window = { endMs: nowMs + 1000, reports: 0 };
    return ++this.window.reports <= constants.sandboxReportsPerSecond;
  }

  private sendHeld(): void {
    if (this.heldProgress !== null) this.send(this.heldProgress);
    this.heldProgress = null;
    if (!this.heldLines.isEmpty) this.send({ kind: "log", lines: this.heldLines.take().log ?? [] });
  }

  private send(report: HandlerReport): void {
    if (!this.isFinished) this.port.send({ ...report, run: this.number });
  }
}

function copyResult(value: unknown) {
  try {
    return copyValue(value);
  } catch (error) {
    throw unstorableResultError(error);
  }
}

function unavailable(name: string): never {
  throw invalidArgument(`${name}: not available in a sandbox, which has no token`);
}
