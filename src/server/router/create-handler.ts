/**
 * The hook through which a feature creates some tasks of a batch with commands of its own. A batch
 * without such a task does not reach it.
 */

import type { QueueError } from "../../common/base/errors.ts";
import type { WorkSlice } from "../../common/base/fair-scheduler.ts";
import type { CreateDeps } from "./create-batch.ts";
import type { CreateBatch, CreateResults, TaskToCreate } from "./router.ts";
import type { ForwardPolicy } from "./shard-routes.ts";

export interface CreateHandler {
  /** It handles the tasks that have this field. */
  readonly field: keyof TaskToCreate;
  /** Called for the first such task of a frame or request. */
  open(origin: BatchOrigin): HandledTasks;
}

export interface BatchOrigin {
  readonly deps: CreateDeps;
  readonly tenant: string;
  readonly forwardPolicy: ForwardPolicy;
}

/** A handler's tasks of one batch. Each forms a block. */
export interface HandledTasks {
  readonly count: number;
  /** Adds a task at position `item` of the batch, or returns why it is rejected. */
  add(item: number, task: TaskToCreate, payload: Uint8Array): QueueError | null;
  /** See `CreateBatch.nextPart`. */
  nextPart(): HandledTasks;
  /** Sends `others`, and then these tasks. `done` receives the results of all. */
  sendAfter(
    others: CreateBatch,
    runId: Uint8Array | null,
    done: (results: CreateResults) => void,
  ): WorkSlice;
}

/** Divides a batch into the handler's tasks and all others. */
export class DividedBatch implements CreateBatch {
  private readonly handler: CreateHandler;
  private readonly origin: BatchOrigin;
  private readonly others: CreateBatch;
  private handled: HandledTasks | null = null;

  constructor(handler: CreateHandler, origin: BatchOrigin, others: CreateBatch) {
    this.handler = handler;
    this.origin = origin;
    this.others = others;
  }

  get count(): number {
    return this.others.count + (this.handled?.count ?? 0);
  }

  get blocks(): number {
    return this.others.blocks + (this.handled?.count ?? 0);
  }

  nextPart(): CreateBatch {
    const next = new DividedBatch(this.handler, this.origin, this.others.nextPart());
    next.handled = this.handled?.nextPart() ?? null;
    return next;
  }

  add(task: TaskToCreate, bytes: Uint8Array, from: number, to: number): void {
    if (!task[this.handler.field]) {
      this.others.add(task, bytes, from, to);
      return;
    }
    this.handled ??= this.handler.open(this.origin);
    const error = this.handled.add(this.count, task, bytes.subarray(from, to));
    if (error) this.addRejected(error);
  }

  addRejected(error: QueueError): void {
    this.others.addRejected(error);
  }

  send(runId: Uint8Array | null, done: (results: CreateResults) => void): void {
    const slice = this.sendInSlices(runId, done);
    while (!slice());
  }

  sendInSlices(runId: Uint8Array | null, done: (results: CreateResults) => void): WorkSlice {
    const { handled, others } = this;
    if (!handled?.count) return others.sendInSlices(runId, done);
    return handled.sendAfter(others, runId, done);
  }
}
