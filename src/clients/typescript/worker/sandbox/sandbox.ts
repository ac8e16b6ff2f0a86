/**
 * The worker's side of one sandbox.
 *
 * | state   | meaning                          | next state                  |
 * | loading | the module is being imported     | idle, ending                |
 * | idle    | waiting for a task               | running, ending             |
 * | running | the handler is running           | idle, ending                |
 * | ending  | killed; a task fails on its exit |                             |
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { TimerHandle, Timers } from "../../../../common/base/effects.ts";
import { describeThrown } from "../../error-text.ts";
import type { QuorumQError } from "../../errors.ts";
import { type AsyncScope, captureScope } from "../../host.ts";
import type { LeaseLink } from "../../steps/lease-link.ts";
import type { Departure } from "../../steps/link.ts";
import type { SandboxOptions } from "../../tasks/definition.ts";
import type { OpenContext } from "../handler-context.ts";
import { taskOfContext } from "../task-context.ts";
import { type Isolate, launch } from "./launch.ts";
import {
  copyThrown,
  type ErrorCopy,
  type FromSandbox,
  type HandlerReport,
  mapDeparture,
  restoreThrown,
  restoreValue,
  resultsJson,
} from "./messages.ts";

/** A sandbox ended, or could not start. Its stack would show only the SDK, and is omitted. */
class SandboxError extends Error {
  override readonly name = "SandboxError";

  constructor(reason: string, cause?: unknown) {
    super(`the sandbox ${reason}`, cause === undefined ? undefined : { cause });
    this.stack = `${this.name}: ${this.message}`;
  }
}

/** The outcome of a handler whose execution has given up its task. */
export class LeftRun {
  readonly departure: Departure;

  constructor(departure: Departure) {
    this.departure = departure;
  }
}

/** The wait for the module, or for a handler. */
interface Pending {
  readonly context: OpenContext | null;
  /** The asynchronous context of the task. A message arrives in that of the task which has started the sandbox. */
  readonly scope: AsyncScope;
  resolve(value: unknown): void;
  reject(error: unknown): void;
}

export class Sandbox {
  /** Resolves when the module is loaded. */
  readonly ready: Promise<unknown>;
  private readonly isolate: Isolate;
  private readonly timers: Timers;
  private pending: Pending | null = null;
  private runs = 0;
  /** The links of the last runs that have used steps, whose handlers may yet continue. */
  private readonly links = new Map<number, LeaseLink>();
  /** Why the sandbox was killed or has ended; null while it is usable. */
  private end: { readonly error: unknown } | null = null;

  constructor(name: string, options: SandboxOptions, timers: Timers) {
    this.timers = timers;
    this.isolate = launch(name, options, {
      message: (message) => this.receive(message),
      ended: (reason, cause) => {
        this.end ??= { error: new SandboxError(reason, cause) };
        this.finish()?.reject(this.end.error);
        for (const link of this.links.values()) link.forgetSuspension();
      },
    });
    const timer = timers.after(constants.sandboxLoadMs, () => {
      this.kill(new SandboxError(`did not load within ${constants.sandboxLoadMs / 1000} s`));
    });
    this.ready = this.wait(null).finally(() => timer.cancel());
  }

  get isUsable(): boolean {
    return this.end === null;
  }

  /** Runs one task. If its signal is aborted, the sandbox is killed unless the handler ends soon. */
  async run(context: OpenContext, hidesValues: boolean, pausedAtMs?: number): Promise<unknown> {
    if (this.end !== null) throw this.end.error;
    const { abortSignal: signal, trace } = context;
    const {
      json: _json,
      progress: _progress,
      log: _log,
      payload,
      results: outcomes,
      ...task
    } = context.task;
    const results = resultsJson(outcomes, context.results);
    const run = ++this.runs;
    let timer: TimerHandle | undefined;
    const abort = () => {
      this.isolate.send({ kind: "abort", run, reason: copyError(signal.reason) });
      timer = this.timers.after(constants.sandboxKillMs, () => this.kill(signal.reason));
    };
    // A copy, because the payload is a view of a frame that also holds other tasks.
    const [bytes, timeLimitSeconds] = [
      new Uint8Array(payload),
      taskOfContext(context).timeLimit?.seconds,
    ];
    this.isolate.send({
      kind: "run",
      run,
      task,
      payload: bytes,
      results,
      trace,
      timeLimitSeconds,
      hidesValues,
      pausedAtMs,
    });
    signal.addEventListener("abort", abort);
    try {
      return await this.wait(context);
    } finally {
      signal.removeEventListener("abort", abort);
      timer?.cancel();
    }
  }

  /** @param error - what a running task fails with, once the sandbox has ended */
  kill(error: unknown = new SandboxError("was closed")): void {
    this.end ??= { error };
    this.isolate.kill();
  }

  private wait(context: OpenContext | null): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.pending = { context, scope: captureScope(), resolve, reject };
    });
  }

  private finish(): Pending | null {
    const { pending } = this;
    this.pending = null;
    return pending;
  }

  private receive(message: FromSandbox): void {
    const context = this.pending?.context;
    try {
      if (this.end !== null) return;
      if (message.kind === "crashed") {
        // An uncaught FailTask must not decide about a task that may not have thrown it.
        this.kill(restoreThrown({ exception: message.thrown.exception }));
      } else if (message.kind === "ready") {
        if (context === null) this.finish()?.resolve(undefined);
      } else if (message.kind === "resume") {
        this.links.get(message.run)?.resume(Number(message.graceMs));
      } else if (context && message.run === this.runs)
        this.pending?.scope.runInAsyncScope(this.report, this, context, message);
    } catch (error) {
      this.kill(new SandboxError(`sent an invalid message: ${describeThrown(error)}`));
    }
  }

  /** An interruption reaches the sandbox through the handler's signal instead. */
  private linkOf(context: OpenContext): LeaseLink {
    const link = taskOfContext(context).stepLink();
    const run = this.runs;
    if (this.links.has(run)) return link;
    this.links.set(run, link);
    for (const old of this.links.keys()) {
      if (this.links.size <= constants.clientParkedMin) break;
      this.links.delete(old);
    }
    const send = (kind: "refresh" | "stop") => () => this.isolate.send({ kind, run });
    link.attach({ interrupt: () => undefined, refresh: send("refresh"), stop: send("stop") });
    return link;
  }

  private respond(call: number, result: Promise<unknown>): void {
    const response = { kind: "response", run: this.runs, call } as const;
    result.then(
      (value) => this.isolate.send({ ...response, value, error: null }),
      (error) => this.isolate.send({ ...response, error: copyError(error) }),
    );
  }

  private report(context: OpenContext, report: HandlerReport): void {
    switch (report.kind) {
      case "progress":
        context.progress(Number(report.share), report.text);
        break;
      case "log":
        for (const line of report.lines) context.log(line);
        break;
      case "logger":
        context.logger[report.level](report.fields, report.text);
        break;
      case "output":
        try {
          taskOfContext(context).output().write(String(report.part), String(report.text));
        } catch (overflow) {
          this.kill(overflow);
        }
        break;
      case "flushOutput": {
        const output = taskOfContext(context).output();
        const stored = report.end ? output.end(...report.end) : output.flush();
        this.respond(report.call, Promise.resolve(stored).catch(copyThrown));
        break;
      }
      case "cost":
        context.setCost(Number(report.cost) || 1);
        break;
      case "heartbeat":
        this.respond(report.call, context.heartbeat(report.extension));
        break;
      case "sendStep":
        this.respond(report.call, this.linkOf(context).send(report.op, report.fields));
        break;
      case "readStep":
        this.respond(report.call, this.linkOf(context).read(report.name));
        break;
      case "timeLimit":
        this.linkOf(context).restartTimeLimit(report.seconds);
        break;
      case "warning":
        this.linkOf(context).warn(report.text);
        break;
      case "stepFailed":
        this.linkOf(context).logFailure(report.name, report.attempt, restoreThrown(report.thrown));
        break;
      case "left":
        this.finish()?.resolve(new LeftRun(mapDeparture(report.departure, restoreThrown)));
        break;
      case "returned": {
        const value = restoreValue(report.value);
        this.finish()?.resolve(value);
        break;
      }
      case "threw": {
        const error = restoreThrown(report.thrown);
        this.finish()?.reject(error);
        break;
      }
    }
  }
}

function copyError({ code, message }: QuorumQError): ErrorCopy {
  return { code, message };
}
