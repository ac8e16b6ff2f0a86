/**
 * Collects the sampled traces of the tasks in a batch. A settle carries only task ids, so a node
 * remembers the trace of each task claimed through it until the lease ends.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { Grant } from "../../common/base/task/grant.ts";
import { traceParentIn } from "../../common/base/task/metadata.ts";
import type { TaskTracer, TracedBatch } from "../../common/base/task-tracer.ts";
import { isSampled, parseTraceParent } from "../../common/base/trace-context.ts";

interface Origin {
  readonly queue: string;
  readonly traceParent: string;
}

export class TaskTraces {
  private readonly tracer: TaskTracer;
  /** By task id, oldest claim first. */
  private readonly claims = new Map<string, Origin>();

  constructor(tracer: TaskTracer) {
    this.tracer = tracer;
  }

  batch(operation: TracedBatch["operation"]): BatchTraces {
    return new BatchTraces(this.tracer, operation);
  }

  /** Records the span of a claim, and remembers the traces of its tasks. */
  claimed(grants: readonly Grant[], durationMs: number): void {
    const batch = this.batch("claim");
    let tasks = 0;
    for (const { queue, count, ids, metadata } of grants) {
      tasks += count;
      for (let i = 0; metadata !== null && i < count; i++) {
        const traceParent = batch.add(queue, metadata[i] ?? null);
        if (traceParent !== "") this.remember(ids, i * 16, { queue, traceParent });
      }
    }
    batch.end({ tasks, accepted: tasks, durationMs });
  }

  /** Moves the remembered trace of the task id[at..at+16) into the batch that settles it. */
  settled(id: Uint8Array, at: number, batch: BatchTraces): void {
    if (this.claims.size === 0) return;
    const key = keyOf(id, at);
    const origin = this.claims.get(key);
    if (origin === undefined) return;
    this.claims.delete(key);
    batch.addSampled(origin.queue, origin.traceParent);
  }

  private remember(id: Uint8Array, at: number, origin: Origin): void {
    const key = keyOf(id, at);
    // An expired lease is never settled. Its entry eventually becomes the oldest and is evicted
    // here.
    this.claims.delete(key);
    for (const oldest of this.claims.keys()) {
      if (this.claims.size < constants.tracedClaims) break;
      this.claims.delete(oldest);
    }
    this.claims.set(key, origin);
  }
}

export class BatchTraces {
  private readonly tracer: TaskTracer;
  private readonly operation: TracedBatch["operation"];
  private readonly traces = new Set<string>();
  /** Null before the first task, and "" if the tasks belong to several queues. */
  private queue: string | null = null;

  constructor(tracer: TaskTracer, operation: TracedBatch["operation"]) {
    this.tracer = tracer;
    this.operation = operation;
  }

  /**
   * Adds a task to the batch.
   * @returns the task's `traceparent` if its trace is sampled, otherwise ""
   */
  add(queue: string, metadata: Buffer | null): string {
    const traceParent = metadata === null ? "" : traceParentIn(metadata);
    if (traceParent === "") return "";
    if (!this.traces.has(traceParent)) {
      const name = parseTraceParent(traceParent);
      if (name === null || !isSampled(name)) return "";
    }
    this.addSampled(queue, traceParent);
    return traceParent;
  }

  /** Adds a trace that is known to be sampled. */
  addSampled(queue: string, traceParent: string): void {
    this.queue = this.queue === null || this.queue === queue ? queue : "";
    if (this.traces.size < constants.spanTraces) this.traces.add(traceParent);
  }

  /** Records the span of the batch, if any task has a sampled trace. */
  end(batch: { readonly tasks: number; readonly accepted: number; readonly durationMs: number }) {
    if (this.traces.size === 0) return;
    const { tasks, accepted, durationMs } = batch;
    this.tracer.record({
      operation: this.operation,
      queue: this.queue ?? "",
      traces: [...this.traces],
      tasks,
      rejected: tasks - accepted,
      durationMs,
    });
  }
}

function keyOf(id: Uint8Array, at: number): string {
  return Buffer.from(id.buffer, id.byteOffset + at, 16).toString("latin1");
}
