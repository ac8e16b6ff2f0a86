/**
 * Moves a test server through time. At each instant it lets the node and all handlers finish, and
 * then jumps to the next instant at which something is due.
 */
import { QuorumQError } from "../clients/typescript/index.ts";
import type { RunningHandler } from "../clients/typescript/system.ts";
import { HandlerActivity } from "./activity.ts";
import { ChainBound } from "./chain-bound.ts";
import { ClaimBarrier } from "./claim-barrier.ts";
import type { TestNode } from "./node/test-node.ts";
import { Relays } from "./relays.ts";
import type { VirtualClock } from "./virtual-time.ts";

export interface DriverOptions {
  readonly maxChainLength: number;
  /** See `TestServerOptions.idleSeconds`. */
  readonly idleMs: number;
  /** Starts the server's own worker, unless it is running. */
  readonly startWorker: () => Promise<void>;
}

/** The real time without progress after which a handler counts as stuck, in ms. */
const stuckMs = 30_000;

export class Driver {
  /** Open while a run is in progress. It holds back the server's own worker. */
  readonly ownBarrier = new ClaimBarrier(false);
  /** Closed after a run that did not end, until the next one. It holds back all workers. */
  readonly sharedBarrier = new ClaimBarrier(true);
  readonly relays = new Relays();
  private readonly activity = new HandlerActivity();
  private readonly node: TestNode;
  private readonly clock: VirtualClock;
  private readonly options: DriverOptions;
  /** Resolves when all requested runs have ended. */
  private tail: Promise<unknown> = Promise.resolve();
  private openRuns = 0;
  /** The bound of the current instant; null outside a run. */
  private chain: ChainBound | null = null;
  private lastQueue = "";
  private isClosed = false;

  constructor(node: TestNode, clock: VirtualClock, options: DriverOptions) {
    this.node = node;
    this.clock = clock;
    this.options = options;
    // A webhook's response makes the node work again.
    clock.onWork = () => this.activity.wake();
  }

  /** Whether a run is in progress or requested. */
  get isRunning(): boolean {
    return this.openRuns > 0;
  }

  trackHandler(handler: RunningHandler): () => void {
    this.lastQueue = handler.queue;
    const ends = [this.chain?.add(handler), this.activity.add(handler)];
    if (this.chain?.isExceeded) this.sharedBarrier.setOpen(false);
    return () => {
      for (const end of ends) end?.();
    };
  }

  /** Runs until `endOf()` in ms since the epoch, once the earlier runs have ended. */
  run(endOf: () => number): Promise<void> {
    this.openRuns++;
    const run = this.tail
      .then(() => this.runUntil(endOf()))
      .finally(() => {
        this.openRuns--;
        this.chain = null;
        this.ownBarrier.setOpen(false);
      });
    this.tail = run.catch(() => undefined);
    return run;
  }

  private async runUntil(endMs: number): Promise<void> {
    const { clock, node } = this;
    this.checkOpen();
    this.activity.notify();
    for (let atMs = clock.wallMs(); ;) {
      this.chain = new ChainBound(node, this.options.maxChainLength);
      this.sharedBarrier.setOpen(true);
      this.ownBarrier.setOpen(true);
      await this.options.startWorker();
      // The node's periodic work can wait if only a client has something to do.
      const isForNode = atMs >= Math.min(endMs, clock.wallMs() + node.dueInMs);
      await clock.moveTo(atMs, isForNode ? "any" : "client");
      await this.finishInstant(endMs);
      if (atMs >= endMs) return;
      const dueMs = Math.min(atMs + node.dueInMs, clock.nextTimerMs("client"));
      atMs = Math.min(Math.max(Math.ceil(dueMs), atMs + 1), endMs);
    }
  }

  /** Waits for the handlers, except those that seem to wait for a time limit before `endMs`. */
  private async finishInstant(endMs: number): Promise<void> {
    const { activity, options } = this;
    for (; ; await this.clock.settle()) {
      this.checkOpen();
      if (this.chain?.isExceeded) throw this.endlessError();
      const isIdle = activity.quietMs >= options.idleMs;
      if (isIdle && endMs > this.clock.wallMs()) activity.blockUntil(endMs);
      // A handler may have committed rows, or wait for their tasks.
      if (!this.relays.isEmpty && (await this.relay())) continue;
      if (activity.active.length === 0 && !this.node.isCallingWebhook) return;
      const limitMs = Math.max(stuckMs, 2 * options.idleMs);
      if (activity.quietMs >= limitMs) throw this.stuckError(limitMs);
      await activity.waitForChange((isIdle ? limitMs : options.idleMs) - activity.quietMs);
    }
  }

  /** Runs the relays, and returns whether anything has happened meanwhile. */
  private async relay(): Promise<boolean> {
    const wasActive = this.activity.active.length;
    const hasCreated = await this.relays.flush();
    await this.clock.settle();
    return hasCreated || this.activity.active.length !== wasActive;
  }

  private endlessError(): Error {
    const text = `tasks keep creating tasks while no time passes, the last in the queue ${this.lastQueue}; give them a delay, or raise maxChainLength from ${this.options.maxChainLength}`;
    return new QuorumQError("timeout", text);
  }

  private stuckError(limitMs: number): Error {
    const [first] = this.activity.active;
    const what = first ? `the handler of the task ${first.taskId} in ${first.queue}` : "a webhook";
    const text = `${what} has not finished after ${limitMs / 1000} s of real time; the server's clock is paused until it does`;
    return new QuorumQError("timeout", text);
  }

  private checkOpen(): void {
    if (this.isClosed) throw new QuorumQError("closed", "the test server is closed");
  }

  /** Ends the runs, and then lets as much time pass as each of the steps needs. */
  async close(steps: readonly (() => Promise<unknown>)[]): Promise<void> {
    const { activity, clock } = this;
    this.isClosed = true;
    this.sharedBarrier.setOpen(false);
    activity.notify();
    await this.tail;
    for (const step of steps) {
      let isDone = false;
      const done = step().finally(() => {
        isDone = true;
        activity.notify();
      });
      done.catch(() => undefined);
      for (await clock.settle(); !isDone; await clock.settle()) {
        const leftMs = this.options.idleMs - activity.quietMs;
        const atMs = clock.nextTimerMs("any");
        const mustWait = (activity.active.length > 0 && leftMs > 0) || !Number.isFinite(atMs);
        await (mustWait ? activity.waitForChange(leftMs) : clock.moveTo(atMs));
      }
      await done;
    }
  }
}
