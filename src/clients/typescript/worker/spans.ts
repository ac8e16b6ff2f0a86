/**
 * A worker's spans: one per attempt, in which the handler runs, and one per batch of results sent
 * to the server.
 */
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { isSampled } from "../../../common/base/trace-context.ts";
import { describeThrown } from "../error-text.ts";
import {
  type ClientTracer,
  markFailed,
  markTasks,
  type OpenTelemetrySpan,
  type TraceFields,
  traceFieldsOf,
} from "../tracing.ts";
import type { TaskSettlement } from "./worker-task.ts";

export class WorkSpans {
  private readonly tracer: ClientTracer;

  constructor(tracer: ClientTracer) {
    this.tracer = tracer;
  }

  /** Starts the span of an attempt. Call it just before the handler. */
  begin(task: ReceivedTask): WorkSpan {
    const { tracer } = this;
    const { api } = tracer;
    const { id, queue, attempts, fields } = task;
    const origin = fields && tracer.originOf(fields);
    // Ignore the span that was active when the worker started, or all tasks would share one trace.
    const none = api.trace.deleteSpan(api.context.active());
    const parent = origin && tracer.isChild ? api.trace.setSpanContext(none, origin) : none;
    const start = {
      kind: "consumer",
      name: "process",
      type: "process",
      queue,
      links: origin ? [{ context: origin }] : [],
      attributes: { "messaging.message.id": id, "messaging.quorumq.message.attempt": attempts },
    } as const;
    const span = tracer.start(start, parent);
    return new WorkSpan(tracer, span, { id, queue, context: api.trace.setSpan(parent, span) });
  }

  /** Starts the span for results that were just sent. Only tasks with `isSent` are included. */
  settling(tasks: Iterable<{ readonly isSent: boolean; readonly span: WorkSpan | null }>): void {
    const works = new Set<WorkSpan>();
    for (const { isSent, span } of tasks) if (isSent && span?.isSampled) works.add(span);
    const [first, ...others] = works;
    if (first === undefined) return;
    const start = {
      kind: "client",
      name: "settle",
      type: "settle",
      queue: others.every(({ task }) => task.queue === first.task.queue) ? first.task.queue : "",
      links: others
        .slice(0, constants.clientSpanLinks)
        .map(({ span }) => ({ context: span.spanContext() })),
    } as const;
    const span = this.tracer.start(start, first.task.context);
    markTasks(span, works.size, first.task.id);
    const settle = new SettleSpan(span, works.size);
    for (const work of works) work.settles(settle);
  }
}

export class WorkSpan {
  readonly span: OpenTelemetrySpan;
  readonly task: { readonly id: string; readonly queue: string; readonly context: unknown };
  private readonly tracer: ClientTracer;
  private settle: SettleSpan | null = null;

  constructor(tracer: ClientTracer, span: OpenTelemetrySpan, task: WorkSpan["task"]) {
    this.tracer = tracer;
    this.span = span;
    this.task = task;
  }

  get isSampled(): boolean {
    return isSampled(this.span.spanContext());
  }

  /** The trace context, as fields for tasks that the handler enqueues without a traced producer. */
  get fields(): TraceFields {
    return traceFieldsOf(this.span);
  }

  /**
   * Calls the handler with this span active, so that the application's spans become its children.
   */
  run(handler: () => unknown): unknown {
    return this.tracer.api.context.with(this.task.context, handler);
  }

  /** @param outcome - the value that the handler returned or threw */
  end(outcome: unknown, settlement: TaskSettlement): void {
    const { span } = this;
    const isPostponed = settlement.kind === "nack" && settlement.postpone;
    const kind = isPostponed ? "postpone" : settlement.kind;
    span.setAttribute("messaging.quorumq.settlement", kind);
    if (kind === "fail" || kind === "nack") {
      const error = outcome instanceof Error ? outcome : describeThrown(outcome);
      span.recordException(error);
      const { code, name = "_OTHER" } = Object(outcome) as { code?: unknown; name?: string };
      const text = error instanceof Error ? error.message : error;
      markFailed(span, typeof code === "string" ? code : name, text);
    }
    span.end();
  }

  settles(settle: SettleSpan): void {
    // If an earlier send is still unacknowledged, it was lost with its stream.
    this.settled("unknown_outcome");
    this.settle = settle;
  }

  /** @param failure - the server's error code, or null if it accepted the result */
  settled(failure: string | null): void {
    const { settle } = this;
    this.settle = null;
    settle?.acked(failure);
  }
}

/** A span that ends when the server has acknowledged all of its tasks. */
class SettleSpan {
  private readonly span: OpenTelemetrySpan;
  private left: number;

  constructor(span: OpenTelemetrySpan, tasks: number) {
    this.span = span;
    this.left = tasks;
  }

  acked(failure: string | null): void {
    if (failure !== null) markFailed(this.span, failure, failure.replaceAll("_", " "));
    if (--this.left === 0) this.span.end();
  }
}
