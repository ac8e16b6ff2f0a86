/**
 * The sandboxes of one definition. A task takes an idle one or starts a new one, so the worker's
 * concurrency bounds their number.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { Clock, TimerHandle, Timers } from "../../../../common/base/effects.ts";
import { describeThrown } from "../../error-text.ts";
import { QuorumQError } from "../../errors.ts";
import { neverSettles } from "../../steps/link.ts";
import type { SandboxOptions } from "../../tasks/definition.ts";
import type { OpenContext } from "../handler-context.ts";
import { taskOfContext } from "../task-context.ts";
import { LeftRun, Sandbox } from "./sandbox.ts";

export class SandboxPool {
  private readonly name: string;
  private readonly options: SandboxOptions;
  private readonly timers: Timers;
  private readonly pausedClock: Clock | undefined;
  private readonly all = new Set<Sandbox>();
  /** The most recently used is last, so that the others time out. */
  private idle: { readonly sandbox: Sandbox; readonly timer: TimerHandle }[] = [];

  /** @param pausedClock - the clock of a test server */
  constructor(name: string, options: SandboxOptions, timers: Timers, pausedClock?: Clock) {
    this.pausedClock = pausedClock;
    this.name = name;
    this.options = options;
    this.timers = timers;
  }

  /**
   * Starts the first sandbox, so that a broken module fails the worker's start and no task.
   * @throws QuorumQError invalid_argument
   */
  async prepare(): Promise<void> {
    try {
      if (this.all.size === 0) this.release(await this.start());
    } catch (cause) {
      const text = `sandbox.module: cannot load ${this.options.module}: ${describeThrown(cause)}`;
      throw new QuorumQError("invalid_argument", text, { cause });
    }
  }

  async run(context: OpenContext, hidesValues: boolean): Promise<unknown> {
    // The time limit is the handler's, and does not include the start of a sandbox.
    const held = taskOfContext(context);
    const limit = held.timeLimit;
    limit?.cancel();
    const sandbox = this.takeIdle() ?? (await this.start());
    limit?.restart();
    let outcome: unknown;
    try {
      context.abortSignal.throwIfAborted();
      outcome = await sandbox.run(context, hidesValues, this.pausedClock?.wallMs());
    } finally {
      this.release(sandbox);
    }
    if (!(outcome instanceof LeftRun)) return outcome;
    const { departure } = outcome;
    held.stepLink().leave(departure);
    // A limiter around a step that has failed would never get its permit back.
    if (departure.kind !== "cleanedUp" && (departure.kind !== "suspend" || departure.retry))
      this.discard(sandbox);
    return neverSettles();
  }

  /** Kills all sandboxes. */
  close(): void {
    for (const sandbox of this.all) this.discard(sandbox);
  }

  private async start(): Promise<Sandbox> {
    const sandbox = new Sandbox(this.name, this.options, this.timers);
    this.all.add(sandbox);
    try {
      await sandbox.ready;
      return sandbox;
    } catch (error) {
      this.discard(sandbox);
      throw error;
    }
  }

  private takeIdle(): Sandbox | undefined {
    for (let next = this.idle.pop(); next !== undefined; next = this.idle.pop()) {
      next.timer.cancel();
      if (next.sandbox.isUsable) return next.sandbox;
      this.discard(next.sandbox);
    }
    return undefined;
  }

  private release(sandbox: Sandbox): void {
    if (!sandbox.isUsable) {
      this.discard(sandbox);
      return;
    }
    const timer = this.timers.after(constants.sandboxIdleMs, () => this.discard(sandbox));
    timer.unref?.();
    this.idle.push({ sandbox, timer });
  }

  private discard(sandbox: Sandbox): void {
    this.idle.find((one) => one.sandbox === sandbox)?.timer.cancel();
    this.idle = this.idle.filter((one) => one.sandbox !== sandbox);
    this.all.delete(sandbox);
    sandbox.kill();
  }
}
