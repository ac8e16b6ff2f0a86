/** Connects the steps of a handler to the server, under one lease of its task. */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { unfinishedStates } from "../../../common/base/task/state.ts";
import type { StepOp } from "../../../common/base/task/steps.ts";
import { QuorumQError } from "../errors.ts";
import type { Extensions } from "../middleware.ts";
import { changesTasks } from "../tasks/outgoing.ts";
import type { TimeLimit } from "../worker/time-limit.ts";
import type { Claim } from "../worker/transport.ts";
import type { ItemQueue, StepBatcher, StepItem } from "./batcher.ts";
import { StepExecution } from "./execution.ts";
import type {
  Departure,
  OutputSink,
  StepLink,
  StepListener,
  StepResponse,
  StoredStep,
} from "./link.ts";
import { decodeResponse, decodeStep, sendEncoded } from "./step-values.ts";

/** What the link needs of a task that a worker holds. */
export interface SteppingTask
  extends Pick<
    StepLink,
    "trace" | "output" | "startedMs" | "usesSignal" | "abortHandler" | "warn"
  > {
  readonly claim: Claim;
  readonly task: StepLink["task"] & { readonly queue: string };
  readonly state: "waiting" | "running" | "settling" | "done";
  readonly timeLimit: TimeLimit | null;
  /** Whether progress or log lines may not have reached the server. */
  readonly hasUnconfirmedReports: boolean;
  /** Null unless the handler has asked for it. */
  readonly outputWriter: Pick<OutputSink, "flush"> | null;
  heartbeat(extendSeconds: undefined): Promise<void>;
  strand(release: () => void): void;
  logFailure(name: string, attempt: number, error: unknown): void;
  /** Frees the handler's slot. @param request - ends the lease, if the departure needs a request */
  leave(departure: Departure, request: () => Promise<unknown>): void;
}

interface PendingItem extends StepItem {
  reject(error: unknown): void;
}

const settledError = new QuorumQError("closed", "the handler has finished");
const ignore = () => undefined;

export class LeaseLink implements StepLink, ItemQueue {
  readonly taskId: string;
  readonly effects: StepLink["effects"];
  items: PendingItem[] = [];
  isScheduled = false;
  /** Whether the steps were opened, so that their execution handles a cancel. */
  isOpened = false;
  /** Null if the handler runs in a sandbox. */
  local: StepExecution | null = null;
  private listener: StepListener | null = null;
  private readonly held: SteppingTask;
  private readonly batcher: StepBatcher;
  private readonly extensions: Extensions;
  /** The start of every item. */
  private readonly prefix: string;
  private abortReason: QuorumQError | null = null;
  private isStopping = false;
  /** Why no further item can be sent, or null. */
  private endReason: QuorumQError | null = null;
  /** Settles when the request that ends the lease has; null before it is sent. */
  private left: Promise<unknown> | null = null;
  private stayTimer: TimerHandle | null = null;

  constructor(held: SteppingTask, batcher: StepBatcher, extensions: Extensions) {
    const { id, leaseToken } = held.claim;
    this.taskId = id;
    this.effects = batcher.http.effects;
    this.held = held;
    this.batcher = batcher;
    this.extensions = extensions;
    this.prefix = JSON.stringify({ taskId: id, leaseToken: String(leaseToken) }).slice(0, -1);
  }

  get queue(): string {
    return this.held.task.queue;
  }

  get task(): StepLink["task"] {
    return this.held.task;
  }

  get startedMs(): number {
    return this.held.startedMs;
  }

  get timeLimitSeconds(): number | undefined {
    return this.held.timeLimit?.seconds;
  }

  get hidesValues(): boolean {
    return this.extensions.hidesValues;
  }

  get usesSignal(): boolean {
    return this.held.usesSignal;
  }

  execution(): StepExecution {
    return this.local ?? this.attach(new StepExecution(this));
  }

  /** Makes a listener, or an execution in this thread, the user of the link. */
  attach<Listener extends StepListener>(listener: Listener): Listener {
    this.listener = listener;
    if (listener instanceof StepExecution) this.local = listener;
    if (this.isStopping) listener.stop();
    if (this.abortReason !== null) listener.interrupt(this.abortReason);
    return listener;
  }

  trace() {
    return this.held.trace();
  }

  output(): OutputSink {
    return this.held.output();
  }

  restartTimeLimit(seconds?: number): void {
    this.held.timeLimit?.restart(seconds);
  }

  abortHandler(reason: QuorumQError): void {
    this.held.abortHandler(reason);
  }

  strand(release: () => void): void {
    this.held.strand(release);
  }

  warn(text: string): void {
    this.held.warn(text);
  }

  logFailure(name: string, attempt: number, error: unknown): void {
    this.held.logFailure(name, attempt, error);
  }

  send(op: StepOp, fields: string): Promise<StepResponse> {
    if (!changesTasks(this.extensions)) return this.sendAsIs(op, fields);
    return sendEncoded(this.extensions, this.queue, { op, fields }, (own) =>
      this.sendAsIs(op, own),
    );
  }

  private sendAsIs(op: StepOp, fields: string): Promise<StepResponse> {
    if (this.endReason !== null) return Promise.reject(this.endReason);
    this.isOpened ||= op === "open";
    const response = this.enqueue(this, op, this.itemJson(op, fields));
    this.held.timeLimit?.pauseFor(response);
    return response;
  }

  /** Loads the task's steps, whoever holds it. */
  peek(): Promise<StepResponse> {
    return this.sendAside("load", `{"taskId":${JSON.stringify(this.taskId)},"op":"load"}`);
  }

  /** Called when the task has begun its cleanup under this lease. */
  refresh(): void {
    this.listener?.refresh();
  }

  resolved({ resolve, reject }: PendingItem, response: StepResponse): void {
    try {
      resolve(decodeResponse(this.extensions.codec, this.queue, response));
    } catch (error) {
      reject(error);
    }
  }

  /** After `lease_lost`, a heartbeat lets the worker drop the task, and learn if it was canceled. */
  rejected({ reject }: PendingItem, error: QuorumQError): void {
    const isGone = error.code === "lease_lost" || error.code === "not_found";
    if (!isGone || this.left !== null) reject(error);
    else this.held.heartbeat(undefined).then(() => reject(error), reject);
  }

  /** Resolves to whether the task has finished or is gone, whoever has held it. */
  async hasTaskEnded(): Promise<boolean> {
    try {
      const { state } = await this.batcher.call("getTask", [this.taskId]);
      return !unfinishedStates.includes(state);
    } catch (error) {
      return error instanceof QuorumQError && error.code === "not_found";
    }
  }

  async read(name: string): Promise<StoredStep> {
    const response = this.batcher.call("getTaskStep", [this.taskId, name]);
    this.held.timeLimit?.pauseFor(response);
    return decodeStep(this.extensions.codec, this.queue, (await response) as StoredStep);
  }

  leave(departure: Departure): void {
    const { held } = this;
    let done: (request?: Promise<unknown>) => void = ignore;
    this.left = new Promise((resolve) => {
      done = (request) => resolve(request?.catch(ignore));
    });
    const request = () => {
      const sent =
        departure.kind === "suspend"
          ? this.send("suspend", departure.fields)
          : this.send("finish", ',"outcome":"cleaned_up"');
      done(sent);
      return sent;
    };
    const leave = () => held.leave(departure, request);
    // Output and reports travel separately, and would be rejected after the request.
    const flushed = held.outputWriter?.flush();
    const reported = held.hasUnconfirmedReports ? held.heartbeat(undefined) : undefined;
    if (reported) held.timeLimit?.pauseFor(reported);
    if (flushed || reported) void Promise.allSettled([flushed, reported]).then(leave);
    else leave();
    if (departure.kind !== "suspend") return;
    // By then, a branch that was working outside its steps has called its next one.
    this.stayTimer = this.effects.timers.after(constants.stepTentativeMs / 2, () =>
      this.afterSuspension("stay", ""),
    );
    this.stayTimer.unref?.();
  }

  resume(graceMs: number): void {
    this.forgetSuspension();
    this.afterSuspension("resume", `,"leadMs":${graceMs}`);
  }

  /** Called when the task has been delivered again, or the handler has been lost with its sandbox. */
  forgetSuspension(): void {
    this.stayTimer?.cancel();
    this.stayTimer = null;
  }

  /** Called when the attempt is over. While the lease lasts, results are still saved. */
  abort(reason: QuorumQError): void {
    this.abortReason ??= reason;
    if (this.left === null) this.listener?.interrupt(reason);
    if (this.held.state === "done") this.end(reason);
  }

  stop(): void {
    this.isStopping = true;
    this.listener?.stop();
  }

  /** Called when the lease has ended. */
  end(reason = settledError): void {
    this.endReason ??= reason;
    for (const { reject } of this.items.splice(0)) reject(reason);
  }

  /** If the item is lost, or the task has resumed meanwhile, the task only runs once more. */
  private afterSuspension(op: StepOp, fields: string): void {
    const send = () => this.sendAside(op, this.itemJson(op, fields));
    this.left?.then(send).catch(ignore);
  }

  private itemJson(op: StepOp, fields: string): string {
    return `${this.prefix},"op":"${op}"${fields}}`;
  }

  /** Sends an item that neither waits for the others nor ends with the lease. */
  private sendAside(op: StepOp, json: string): Promise<StepResponse> {
    const resolved = this.resolved.bind(this);
    const rejected = (item: StepItem, error: QuorumQError) => (item as PendingItem).reject(error);
    return this.enqueue({ items: [], isScheduled: false, resolved, rejected }, op, json);
  }

  private enqueue(queue: ItemQueue, op: StepOp, json: string): Promise<StepResponse> {
    return new Promise((resolve, reject) => {
      const item: PendingItem = { op, json, failures: 0, resolve, reject };
      queue.items.push(item);
      this.batcher.schedule(queue);
    });
  }
}
