/**
 * OpenTelemetry tracing for producers and workers. The application passes in its own API package.
 * The SDK only declares the types that it calls, so it has no dependency on OpenTelemetry.
 *
 * Span names and attributes follow the semantic conventions for messaging, version 1.45.
 */
import type { TaskFieldsInput } from "../../common/base/task/fields.ts";
import {
  formatTraceParent,
  isTraceState,
  parseTraceParent,
  type SpanIdentity,
} from "../../common/base/trace-context.ts";
import { checkOptions, namesOf } from "./check-options.ts";
import { invalidArgument } from "./errors.ts";
import { sdkVersion } from "./version.ts";

/** The subset of OpenTelemetry's `Span` that the SDK uses. */
export interface OpenTelemetrySpan {
  spanContext(): {
    readonly traceId: string;
    readonly spanId: string;
    readonly traceFlags: number;
    readonly traceState?: { serialize(): string } | undefined;
  };
  setAttribute(name: string, value: string | number): unknown;
  setStatus(status: { readonly code: number; readonly message?: string }): unknown;
  recordException(error: Error | string): void;
  /** Available since version 1.9 of the API. */
  addLink?(link: { readonly context: unknown }): unknown;
  end(): void;
}

/** The subset of OpenTelemetry's `TracerProvider` that the SDK uses. */
export interface OpenTelemetryProvider {
  getTracer(
    name: string,
    version?: string,
  ): {
    startSpan(
      name: string,
      options?: {
        readonly kind?: number;
        readonly attributes?: Readonly<Record<string, unknown>>;
        readonly links?: readonly { readonly context: unknown }[];
      },
      context?: unknown,
    ): OpenTelemetrySpan;
  };
}

/** The subset of `@opentelemetry/api` that the SDK uses. */
export interface OpenTelemetryApi {
  readonly context: {
    active(): unknown;
    with(context: unknown, call: () => unknown): unknown;
  };
  readonly trace: OpenTelemetryProvider & {
    deleteSpan(context: unknown): unknown;
    setSpan(context: unknown, span: OpenTelemetrySpan): unknown;
    setSpanContext(context: unknown, spanContext: unknown): unknown;
  };
  createTraceState?(text: string): unknown;
}

export interface TracingOptions {
  /** The application's `import * as api from "@opentelemetry/api"`, version 1.0 or later. */
  readonly api: OpenTelemetryApi;
  /** The provider that creates the spans. Defaults to the one registered with the API. */
  readonly tracerProvider?: OpenTelemetryProvider | undefined;
  /**
   * How a task's attempts relate to the trace that enqueued it. With `link`, each attempt starts
   * its own trace with a link to that trace. With `child`, attempts join that trace and follow its
   * sampling decision; such a trace lasts until the last attempt, possibly for days. Defaults to
   * `link`.
   */
  readonly attempts?: "link" | "child" | undefined;
}

/** The values of OpenTelemetry's `SpanKind`. */
const spanKinds = { client: 2, producer: 3, consumer: 4 } as const;
const errorStatus = 2;

/** The task fields that carry trace context. */
export type TraceFields = Pick<TaskFieldsInput, "traceParent" | "traceState">;

export interface SpanStart {
  readonly kind: keyof typeof spanKinds;
  /** The SDK's name for the operation, such as "enqueue". */
  readonly name: string;
  /** The operation type from the semantic conventions. */
  readonly type: "send" | "process" | "settle";
  /** The queue, or "" if the tasks belong to several. */
  readonly queue: string;
  readonly links?: readonly { readonly context: unknown }[];
  readonly attributes?: Readonly<Record<string, string | number>> | undefined;
}

const tracingNames = namesOf<TracingOptions>()(["api", "tracerProvider", "attempts"]);

/** @throws QuorumQError invalid_argument */
export function checkTracingOptions(given: TracingOptions): TracingOptions {
  const options = checkOptions(given, tracingNames, "tracing");
  const { api, attempts = "link" } = options;
  if (!api?.trace) throw invalidArgument("tracing.api: must be the module @opentelemetry/api");
  if (attempts === "link" || attempts === "child") return options;
  throw invalidArgument("tracing.attempts: must be link or child");
}

export class ClientTracer {
  readonly api: OpenTelemetryApi;
  readonly isChild: boolean;
  private readonly provider: OpenTelemetryProvider;

  constructor(options: TracingOptions) {
    const { api, tracerProvider, attempts } = checkTracingOptions(options);
    this.api = api;
    this.isChild = attempts === "child";
    this.provider = tracerProvider ?? api.trace;
  }

  start(span: SpanStart, context: unknown): OpenTelemetrySpan {
    const { kind, name, type, queue, links = [], attributes } = span;
    const destination = queue === "" ? {} : { "messaging.destination.name": queue };
    const options = {
      kind: spanKinds[kind],
      links: [...links],
      attributes: {
        "messaging.system": "quorumq",
        "messaging.operation.name": name,
        "messaging.operation.type": type,
        ...destination,
        ...attributes,
      },
    };
    // The tracer is not cached, because the application may register its provider late.
    const tracer = this.provider.getTracer("quorumq", sdkVersion);
    return tracer.startSpan(queue === "" ? name : `${name} ${queue}`, options, context);
  }

  /** Returns the span in which a task was enqueued, or null if the task has no trace context. */
  originOf({ traceParent, traceState }: TraceFields): SpanIdentity | null {
    const origin = parseTraceParent(traceParent);
    if (origin === null) return null;
    const state = traceState === undefined ? undefined : this.api.createTraceState?.(traceState);
    return {
      ...origin,
      isRemote: true,
      ...(state !== undefined && { traceState: state }),
    } as SpanIdentity;
  }
}

/** Returns the span's trace context as fields for the tasks enqueued within it. */
export function traceFieldsOf(span: OpenTelemetrySpan): TraceFields {
  const context = span.spanContext();
  const traceParent = formatTraceParent(context);
  if (traceParent === "") return {};
  const traceState = context.traceState?.serialize() ?? "";
  return { traceParent, ...(isTraceState(traceState) && { traceState }) };
}

/** Sets the span's status to error. */
export function markFailed(span: OpenTelemetrySpan, type: string, message: string): void {
  span.setAttribute("error.type", type);
  span.setStatus({ code: errorStatus, message });
}

/** Records the number of tasks on a span, or the id of a single task ("" if unknown). */
export function markTasks(span: OpenTelemetrySpan, count: number, id: string): void {
  if (count !== 1) span.setAttribute("messaging.batch.message_count", count);
  else if (id !== "") span.setAttribute("messaging.message.id", id);
}
