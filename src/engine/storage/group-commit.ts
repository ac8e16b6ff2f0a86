/**
 * Group commit: the only writer of a store. At most one synced batch is in flight, and operations
 * that arrive meanwhile form the next batch. There is no timer: on an idle disk a write starts in
 * the same event-loop iteration. One background batch, a checkpoint, may be written beside them.
 *
 * States: idle → starting (the batch is written in a microtask) → writing → idle or writing. The
 * first error is final: it is passed to `onFatal`, and no callback runs afterwards. The in-flight
 * write may or may not be on disk, so it is neither acknowledged nor rejected.
 */
import { assert } from "../../common/base/assert.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock, Histogram } from "../../common/base/effects.ts";
import type { Kv, KvBatch } from "./kv.ts";

/** Metrics recorded for each synced batch. */
export interface GroupCommitMetrics {
  readonly batchOps: Histogram;
  readonly batchBytes: Histogram;
  readonly syncSeconds: Histogram;
}

export interface GroupCommitDeps {
  readonly kv: Kv;
  readonly clock: Clock;
  readonly metrics: GroupCommitMetrics;
  /** Called once, with the first error. The process must stop acknowledging and exit. */
  readonly onFatal: (error: unknown) => void;
}

type Done = () => void;
type Work = () => unknown;
type State = "idle" | "starting" | "writing" | "failed";

export class GroupCommit {
  readonly #deps: GroupCommitDeps;
  #state: State = "idle";
  #failure: unknown;
  #forming: KvBatch | undefined;
  /** The callbacks of the next batch, and an empty array to reuse for the one after it. */
  #waiting: Done[] = [];
  #spare: Done[] = [];
  #between: Work[] = [];
  /** Resolves when the work that runs between writes has ended. */
  #work: Promise<void> | undefined;
  /** Resolves after the callback of the background batch in flight. Never rejects. */
  #background: Promise<void> | undefined;
  /** The reject functions of pending drains; at most a few, at shutdown. */
  readonly #rejects = new Set<(error: unknown) => void>();

  constructor(deps: GroupCommitDeps) {
    this.#deps = deps;
  }

  /**
   * Calls `fill` synchronously with the next batch, and `done` when that batch is durable.
   * Callbacks run in order. After a failure this does nothing, since the node is about to exit.
   */
  add(fill: (batch: KvBatch) => void, done: Done): void {
    if (this.#state === "failed") return;
    try {
      this.#take(fill, done);
    } catch (error) {
      // The operations of one caller reach the disk together or not at all.
      this.#fail(error);
      return;
    }
    if (this.#state !== "idle") return;
    this.#state = "starting";
    // One microtask per idle period, so that all callers of this iteration share the sync.
    queueMicrotask(() => void this.#loop());
  }

  /**
   * Like `add`, but later batches do not wait for this one, if the store supports that
   * (`Kv.backgroundBatch`). It is still written after all earlier ones. At most one may be pending.
   */
  addInBackground(fill: (batch: KvBatch) => void, done: Done): void {
    const { kv } = this.#deps;
    let batch: KvBatch | undefined;
    this.add(
      (forming) => {
        batch = kv.backgroundBatch?.();
        fill(batch ?? forming);
      },
      () => {
        if (batch) this.#background = this.#writeInBackground(batch, done);
        else done();
      },
    );
  }

  async #writeInBackground(batch: KvBatch, done: Done): Promise<void> {
    try {
      await this.#write(batch);
      this.#background = undefined;
      if (!this.#hasFailed()) done();
    } catch (error) {
      this.#fail(error);
    }
  }

  /**
   * Runs `work` while no write is in flight, so that it can read the store's files consistently. It
   * never runs after a failure. If it returns a promise, which must not reject, writes wait for that.
   */
  betweenWrites(work: Work): void {
    if (this.#state === "idle" && !this.#background && !this.#work) this.#run(work);
    else this.add(fillNothing, () => this.#between.push(work));
  }

  /**
   * Resolves when everything added so far is durable.
   * @throws the error that was passed to `onFatal`
   */
  drain(): Promise<void> {
    if (this.#state === "failed") return Promise.reject(this.#failure);
    return new Promise((resolve, reject) => {
      this.#rejects.add(reject);
      this.betweenWrites(() => {
        this.#rejects.delete(reject);
        resolve();
      });
    });
  }

  #run(work: Work): void {
    const result = work();
    if (!(result instanceof Promise)) return;
    this.#work = result.then(() => {
      this.#work = undefined;
    });
  }

  #take(fill: (batch: KvBatch) => void, done: Done): void {
    const { length } = this.#waiting;
    assert(length < constants.groupCommitCallers, "callers of one batch", length);
    this.#forming ??= this.#deps.kv.batch();
    fill(this.#forming);
    const { bytes } = this.#forming;
    assert(bytes <= constants.groupCommitBytes, "bytes of one batch", bytes);
    this.#waiting.push(done);
  }

  /** Writes batch after batch until nothing is waiting. Never rejects. */
  async #loop(): Promise<void> {
    if (this.#state === "failed") return;
    this.#state = "writing";
    try {
      if (this.#work) await this.#work;
      while (this.#forming !== undefined) {
        const batch = this.#forming;
        const callers = this.#waiting;
        this.#forming = undefined;
        this.#waiting = this.#spare;
        await this.#write(batch);
        for (const done of callers) if (!this.#hasFailed()) done();
        callers.length = 0;
        this.#spare = callers;
        if (this.#between.length > 0) await this.#background;
        for (const work of this.#between.splice(0)) {
          if (!this.#hasFailed()) this.#run(work);
          if (this.#work) await this.#work;
        }
      }
      if (!this.#hasFailed()) this.#state = "idle";
    } catch (error) {
      this.#fail(error);
    }
  }

  /** Whether a caller's fill or the other write failed while a write was in flight. */
  #hasFailed(): boolean {
    return this.#state === "failed";
  }

  async #write(batch: KvBatch): Promise<void> {
    if (batch.ops === 0) {
      await batch.discard();
      return;
    }
    const { clock, metrics } = this.#deps;
    const { ops, bytes } = batch;
    const startMs = clock.monotonicMs();
    await batch.write();
    metrics.syncSeconds.observe((clock.monotonicMs() - startMs) / 1000);
    metrics.batchOps.observe(ops);
    metrics.batchBytes.observe(bytes);
  }

  #fail(error: unknown): void {
    if (this.#state === "failed") return;
    this.#state = "failed";
    this.#failure = error;
    this.#forming = undefined;
    this.#waiting = [];
    for (const reject of this.#rejects) reject(error);
    this.#rejects.clear();
    this.#deps.onFatal(error);
  }
}

function fillNothing(): void {
  // The caller only waits for the earlier operations.
}
