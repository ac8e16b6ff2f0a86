/**
 * Merges the step items of a worker's tasks into requests to `POST /tasks/steps`, and repeats them
 * for as long as their leases last. A task has items in at most one request at a time, so that they
 * take effect in order.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { StepOp } from "../../../common/base/task/steps.ts";
import { asQuorumQError } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { OpenCalls } from "../http/api.ts";
import { requiredArray } from "../http/json-source.ts";
import { errorOfBody, type HttpRequester } from "../http/request.ts";
import { backoffMs, decideRetry } from "../retry.ts";
import type { StepResponse } from "./link.ts";

export interface StepItem {
  readonly op: StepOp;
  readonly json: string;
  /** The number of retryable errors so far. */
  failures: number;
  resolve(response: StepResponse): void;
}

/** The items of one task. */
export interface ItemQueue {
  /** The items without an outcome, oldest first. Their owner empties it when the lease ends. */
  items: StepItem[];
  /** Whether the batcher is sending the items, or will. */
  isScheduled: boolean;
  /** Called with an item's permanent error. */
  rejected(item: StepItem, error: QuorumQError): void;
  /** Passes a response to its item. */
  resolved(item: StepItem, response: StepResponse): void;
}

interface Part {
  readonly queue: ItemQueue;
  readonly items: readonly StepItem[];
}

type ItemResult = StepResponse | QuorumQError;

export class StepBatcher {
  readonly http: HttpRequester;
  private readonly closing = new AbortController();
  private readonly calls = new OpenCalls();
  /** At most one entry per held task. */
  private ready: ItemQueue[] = [];
  private readonly retries = new Map<TimerHandle, () => void>();
  private inFlight = 0;
  private isFlushDue = false;

  constructor(http: HttpRequester) {
    this.http = http;
  }

  /** Sends the items of a queue, also those that are added while it does. */
  schedule(queue: ItemQueue): void {
    if (queue.isScheduled || queue.items.length === 0) return;
    queue.isScheduled = true;
    this.ready.push(queue);
    this.scheduleFlush();
  }

  /** Calls an operation for the worker. Its retries end with `close`, so that the process can exit. */
  readonly call: HttpRequester["call"] = (id, parameters, input, overrides) =>
    this.calls.wait(undefined, (abortSignal) =>
      this.http.call(id, parameters, { ...input, call: { abortSignal } }, overrides),
    );

  /** Fails all items and calls, now and later. */
  close(): void {
    this.closing.abort(new QuorumQError("closed", "the worker was stopped"));
    void this.calls.close();
    for (const [timer, retry] of this.retries) {
      timer.cancel();
      retry();
    }
  }

  private scheduleFlush(): void {
    if (this.isFlushDue || this.ready.length === 0) return;
    this.isFlushDue = true;
    this.http.effects.timers.soon(() => {
      this.isFlushDue = false;
      while (this.ready.length > 0 && this.inFlight < constants.clientStepRequests) {
        void this.send(this.takeParts());
      }
    });
  }

  private takeParts(): Part[] {
    const parts: Part[] = [];
    let [count, chars] = [0, 0];
    const fits = ({ json }: StepItem) =>
      count === 0 ||
      (count < constants.clientStepItems && chars + json.length <= constants.clientStepChars);
    for (const queue of this.ready) {
      const from = count;
      for (const item of queue.items) {
        if (!fits(item)) break;
        count++;
        chars += item.json.length;
      }
      const items = queue.items.slice(0, count - from);
      if (items.length === 0 && queue.items.length > 0) break;
      parts.push({ queue, items });
    }
    this.ready = this.ready.slice(parts.length);
    return parts;
  }

  private async send(parts: readonly Part[]): Promise<void> {
    const bodies: string[] = [];
    for (const { items } of parts) for (const { json } of items) bodies.push(json);
    this.inFlight++;
    const results = bodies.length === 0 ? [] : await this.post(bodies);
    this.inFlight--;
    // A response has a bounded size. The loads that did not fit need no backoff.
    const hasLoads = results.some((result) => "steps" in result);
    let at = 0;
    for (const part of parts) {
      const failures = this.receive(part, results, at);
      const isLoadDeferred = hasLoads && ["load", "open"].includes(part.queue.items[0]?.op ?? "");
      this.resume(part.queue, isLoadDeferred ? 0 : failures);
      at += part.items.length;
    }
    this.scheduleFlush();
  }

  /** A node rejects a whole request for one unacceptable value, which is then found by bisection. */
  private async post(bodies: readonly string[]): Promise<readonly ItemResult[]> {
    const body = `{"items":[${bodies.join()}]}`;
    // Since every item is idempotent, an earlier attempt casts no doubt on an error.
    const kind = {
      method: "POST",
      isRepeatable: true,
      changes: false,
      reportsNoLeader: true,
    } as const;
    try {
      const { signal } = this.closing;
      signal.throwIfAborted();
      const request = { ...kind, path: "/v1/tasks/steps", body };
      const results = requiredArray(
        await this.http.request(request, { abortSignal: signal }),
        "results",
      );
      return bodies.map((_, i) => resultOf(results[i]));
    } catch (thrown) {
      const error = asQuorumQError(thrown);
      const isContent = error.code === "invalid_argument" || error.code === "payload_too_large";
      if (!isContent || bodies.length === 1) return bodies.map(() => error);
      const half = Math.ceil(bodies.length / 2);
      return [
        ...(await this.post(bodies.slice(0, half))),
        ...(await this.post(bodies.slice(half))),
      ];
    }
  }

  /**
   * @param at - the index of the part's first result
   * @returns how often the item that must be repeated has failed, or 0
   */
  private receive({ queue, items }: Part, results: readonly ItemResult[], at: number): number {
    for (let i = 0; i < items.length; i++) {
      const item = items[i] as StepItem;
      const result = results[at + i] as ItemResult;
      // After a retryable error, the later items are repeated too, so that they keep their order.
      if (queue.items[0] !== item) break;
      const isError = "code" in result;
      if (isError && this.mayRetry(item, result)) return ++item.failures;
      queue.items.shift();
      if (isError) queue.rejected(item, result);
      else queue.resolved(item, result);
    }
    return 0;
  }

  /** Sends a queue's remaining items. The first retry is immediate. */
  private resume(queue: ItemQueue, failures: number): void {
    if (failures > 1) {
      this.after(backoffMs(failures - 2, this.http.effects.random), () => this.resume(queue, 0));
      return;
    }
    queue.isScheduled = false;
    this.schedule(queue);
  }

  private mayRetry({ failures, op }: StepItem, { code }: QuorumQError): boolean {
    if (this.closing.signal.aborted) return false;
    // A quota may be full of tasks that wait for this task's slot.
    if (code === "rate_limited" && op === "invoke") return false;
    return decideRetry({ code, attempts: failures + 1, isRepeatable: true }) !== "give up";
  }

  private after(delayMs: number, callback: () => void): void {
    const timer = this.http.effects.timers.after(delayMs, () => {
      this.retries.delete(timer);
      callback();
    });
    this.retries.set(timer, callback);
  }
}

function resultOf(item: unknown): ItemResult {
  if (typeof item !== "object" || item === null) {
    return new QuorumQError("internal", "the response has too few results");
  }
  return "code" in item ? errorOfBody(500, item) : item;
}
