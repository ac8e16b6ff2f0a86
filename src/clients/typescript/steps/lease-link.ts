/** Connects the steps of a handler to the server, under the lease of its task. */

import { QuorumQError } from "../errors.ts";
import type { Claim } from "../worker/transport.ts";
import type { ItemQueue, StepBatcher, StepItem } from "./batcher.ts";
import { neverSettles, StepExecution } from "./execution.ts";
import type { StepLink, StepOp, StepResponse, StoredStep } from "./link.ts";

/** What the link needs of a task that a worker holds. */
export interface SteppingTask extends Pick<StepLink, "signal" | "trace"> {
  readonly claim: Claim;
  readonly state: "waiting" | "running" | "settling" | "done";
  /** Whether progress or log lines may not have reached the server. */
  readonly hasUnconfirmedReports: boolean;
  heartbeat(extendSeconds: undefined): Promise<void>;
  /** Frees the handler's slot, and settles the task by sending `request`. */
  suspend(request: () => Promise<unknown>): void;
}

interface PendingItem extends StepItem {
  reject(error: unknown): void;
}

const settledError = new QuorumQError("closed", "the handler has finished");

export class LeaseLink implements StepLink, ItemQueue {
  readonly taskId: string;
  readonly effects: StepLink["effects"];
  items: PendingItem[] = [];
  isScheduled = false;
  private readonly held: SteppingTask;
  private readonly batcher: StepBatcher;
  /** The start of every item. The steps that were loaded are valid only under this lease. */
  private readonly prefix: string;
  /** Null if the handler runs in a sandbox. */
  local: StepExecution | null = null;
  private abortReason: QuorumQError | null = null;
  /** Why no further item can be sent, or null. */
  private endReason: QuorumQError | null = null;
  private isSuspended = false;

  constructor(held: SteppingTask, batcher: StepBatcher) {
    const { id, leaseToken } = held.claim;
    this.taskId = id;
    this.effects = batcher.http.effects;
    this.held = held;
    this.batcher = batcher;
    this.prefix = `{"taskId":${JSON.stringify(id)},"leaseToken":"${leaseToken}",`;
  }

  execution(): StepExecution {
    this.local ??= new StepExecution(this);
    if (this.abortReason !== null) this.local.abort(this.abortReason);
    return this.local;
  }

  signal(): AbortSignal {
    return this.held.signal();
  }

  trace() {
    return this.held.trace();
  }

  send(op: StepOp, fields: string): Promise<StepResponse> {
    return new Promise((resolve, reject) => {
      if (this.endReason !== null) {
        // A loop that ignores errors must not block the event loop.
        this.effects.timers.after(0, () => reject(this.endReason));
        return;
      }
      const json = `${this.prefix}"op":"${op}"${fields}}`;
      this.items.push({ op, json, failures: 0, resolve, reject });
      this.batcher.schedule(this);
    });
  }

  /** After `lease_lost`, a heartbeat lets the worker drop the task, and learn if it was canceled. */
  rejected({ reject }: PendingItem, error: QuorumQError): void {
    const isGone = error.code === "lease_lost" || error.code === "not_found";
    if (!isGone || this.isSuspended) reject(error);
    else this.held.heartbeat(undefined).then(() => reject(error), reject);
  }

  async read(name: string): Promise<StoredStep> {
    const { http } = this.batcher;
    const step = (await http.call("getTaskStep", [this.taskId, name])) as StoredStep;
    if (step.childId === undefined || step.childState !== "failed") return step;
    // The child may have been deleted or retried, or the token may not allow reading it.
    const child = await http.call("getTask", [step.childId]).catch(() => null);
    return child?.state === "failed" ? { ...step, childException: child.exception } : step;
  }

  suspend(names: readonly string[]): void {
    const { held } = this;
    this.isSuspended = true;
    const request = () => this.send("suspend", `,"names":${JSON.stringify(names)}`);
    const leave = () => held.suspend(request);
    // Reports travel on the worker's stream, and would be rejected after the suspension.
    if (held.hasUnconfirmedReports) held.heartbeat(undefined).then(leave, leave);
    else leave();
  }

  /** Called when the handler's signal is aborted. While the lease lasts, results are still saved. */
  abort(reason: QuorumQError): void {
    this.abortReason ??= reason;
    this.local?.abort(reason);
    if (this.held.state === "done") this.end(reason);
  }

  /** Called when the lease has ended. */
  end(reason = settledError): void {
    this.endReason ??= reason;
    for (const { reject } of this.items.splice(0)) reject(reason);
  }

  /** See `StepExecution.close`. */
  async close(isRetried: boolean): Promise<Error | null> {
    if (this.local !== null) return this.local.close(isRetried);
    return this.isSuspended ? neverSettles() : null;
  }
}
