/**
 * A producer's spans. Calls for the same queue and context in one event-loop iteration share a
 * span. With one span per call, exporters would drop most of them, because they buffer only about
 * 2,000 per iteration.
 */
import type { Timers } from "../../../common/base/effects.ts";
import type { QuorumQError } from "../errors.ts";
import {
  type ClientTracer,
  markFailed,
  markTasks,
  type OpenTelemetrySpan,
  type TraceFields,
  traceFieldsOf,
} from "../tracing.ts";
import type { EncodedOptions, TaskOptions } from "./create-input.ts";

/** A call of `enqueue`, `enqueueMany` or `enqueueBatch`, used only as a map key. */
type Call = object;

export class SendSpans {
  private readonly tracer: ClientTracer;
  private readonly timers: Timers;
  /** The spans of this iteration and `context` that further calls can join, by queue. */
  private readonly open = new Map<string, SendSpan>();
  private context: unknown = null;
  private isEndDue = false;
  private readonly calls = new Map<Call, SendSpan>();

  constructor(tracer: ClientTracer, timers: Timers) {
    this.tracer = tracer;
    this.timers = timers;
  }

  /** Returns the span for a call span now. @param queue - "" for tasks of several queues */
  join(queue: string): SendSpan {
    const active = this.tracer.api.context.active();
    if (active !== this.context) this.closeOpenSpans();
    this.context = active;
    const known = this.open.get(queue);
    if (known !== undefined) return known;
    const start = { kind: "producer", name: "enqueue", type: "send", queue } as const;
    const span = new SendSpan(this.tracer, this.tracer.start(start, active));
    this.open.set(queue, span);
    this.endSoon();
    return span;
  }

  /** Adds a validated call to the span. */
  track(call: Call, span: SendSpan, tasks: number): void {
    this.calls.set(call, span);
    span.begin(tasks);
  }

  /** Records that at least one of the call's tasks was not created. */
  failed(call: Call, error: QuorumQError): void {
    this.calls.get(call)?.fail(error);
  }

  /** Records the end of a call. @param id - the id of its last task, or "" if unknown */
  finished(call: Call, id: string): void {
    const span = this.calls.get(call);
    this.calls.delete(call);
    span?.callFinished(id);
  }

  private endSoon(): void {
    if (this.isEndDue) return;
    this.isEndDue = true;
    this.timers.soon(() => {
      this.isEndDue = false;
      this.closeOpenSpans();
    });
  }

  private closeOpenSpans(): void {
    for (const span of this.open.values()) span.close();
    this.open.clear();
    this.context = null;
  }
}

export class SendSpan {
  /** The trace context, as fields for the tasks of the span's calls. */
  readonly fields: TraceFields;
  /** `fields` encoded for tasks without other options. Computed on first use. */
  plain: EncodedOptions | null = null;
  private readonly tracer: ClientTracer;
  private readonly span: OpenTelemetrySpan;
  private tasks = 0;
  private calls = 0;
  private id = "";
  private isClosed = false;
  private error: QuorumQError | null = null;

  constructor(tracer: ClientTracer, span: OpenTelemetrySpan) {
    this.tracer = tracer;
    this.span = span;
    this.fields = traceFieldsOf(span);
  }

  /**
   * Adds the trace context to a task's options. If the caller set its own, the span links to that
   * instead.
   */
  optionsOf<Options extends TaskOptions>(options: Options): Options & TraceFields {
    if (typeof options.traceParent !== "string") return { ...options, ...this.fields };
    const context = this.tracer.originOf(options);
    if (context !== null) this.span.addLink?.({ context });
    return options;
  }

  begin(tasks: number): void {
    this.calls++;
    this.tasks += tasks;
  }

  fail(error: QuorumQError): void {
    this.error ??= error;
  }

  callFinished(id: string): void {
    this.calls--;
    this.id = id;
    this.maybeEnd();
  }

  /** Prevents further calls from joining the span. */
  close(): void {
    this.isClosed = true;
    this.maybeEnd();
  }

  private maybeEnd(): void {
    // A span without tasks had only invalid calls. It is never ended, and so never exported.
    if (!this.isClosed || this.calls > 0 || this.tasks === 0) return;
    markTasks(this.span, this.tasks, this.id);
    if (this.error !== null) markFailed(this.span, this.error.code, this.error.message);
    this.span.end();
  }
}
