/**
 * Sends a node's spans and metrics over OTLP. This file is loaded only if an endpoint is set. The libraries read
 * the standard variables for headers, compression and timeouts by themselves.
 */
import { readFileSync } from "node:fs";
import { Agent as HttpAgent } from "node:http";
import { Agent as HttpsAgent } from "node:https";
import { type Attributes, type HrTime, ROOT_CONTEXT, SpanKind, trace } from "@opentelemetry/api";
import { OTLPMetricExporter as GrpcMetrics } from "@opentelemetry/exporter-metrics-otlp-grpc";
import { OTLPMetricExporter as HttpMetrics } from "@opentelemetry/exporter-metrics-otlp-proto";
import { OTLPTraceExporter as GrpcTraces } from "@opentelemetry/exporter-trace-otlp-grpc";
import { OTLPTraceExporter as HttpTraces } from "@opentelemetry/exporter-trace-otlp-proto";
import { detectResources, envDetector, resourceFromAttributes } from "@opentelemetry/resources";
import { BatchSpanProcessor, type SpanExporter, TracerProvider } from "@opentelemetry/sdk-trace";
import { constants } from "../base/constants/index.ts";
import type { Clock, Effects, TimerHandle } from "../base/effects.ts";
import type { TaskTracer, TracedBatch } from "../base/task-tracer.ts";
import { parseTraceParent, type SpanIdentity } from "../base/trace-context.ts";
import { toOtelMetrics } from "./exposition-data.ts";

export interface TelemetryOptions {
  /** An http or https URL. For OTLP over HTTP, the part before `/v1/traces`. */
  readonly endpoint: string;
  readonly protocol: "grpc" | "http/protobuf";
  /** If "", the name in OTEL_RESOURCE_ATTRIBUTES is used, or else "quorumq". */
  readonly serviceName: string;
  readonly nodeId: string;
  readonly version: string;
  readonly hasTraces: boolean;
  /** Metrics export interval; 0 disables the export. */
  readonly metricsSeconds: number;
}

export interface TelemetryDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  /** Renders the metrics in the Prometheus text format. */
  renderMetrics(): Promise<string>;
}

export interface Telemetry {
  /** Null if tracing is off. */
  readonly tracer: TaskTracer | null;
  /** Sends the remaining spans and metrics. Resolves after `constants.telemetryStopMs` at the latest. */
  stop(): Promise<void>;
}

/** The common interface of span and metric exporters. */
interface Exporter<Items> {
  export(items: Items, done: (result: ExportResult) => void): void;
}

type ExportResult = Parameters<Parameters<SpanExporter["export"]>[1]>[0];

const operationTypes = { create: "send", claim: "receive", settle: "settle" } as const;

export function startTelemetry(deps: TelemetryDeps, options: TelemetryOptions): Telemetry {
  const { serviceName, nodeId, version } = options;
  const own = { "service.instance.id": nodeId, "service.version": version };
  const resource = resourceFromAttributes({ "service.name": "quorumq", ...own })
    .merge(detectResources({ detectors: [envDetector] }))
    .merge(resourceFromAttributes(serviceName === "" ? {} : { "service.name": serviceName }));
  const traces = options.hasTraces ? new SpanReporter(deps, options, resource) : null;
  const metrics = options.metricsSeconds > 0 ? new MetricsReporter(deps, options, resource) : null;
  return {
    tracer: traces,
    stop: () =>
      new Promise((resolve) => {
        const end = () => {
          timer.cancel();
          resolve();
        };
        const timer = deps.timers.after(constants.telemetryStopMs, end);
        Promise.all([traces?.stop(), metrics?.stop()]).then(end, end);
      }),
  };
}

type Resource = ReturnType<typeof resourceFromAttributes>;
type Signal = "TRACES" | "METRICS";

/**
 * Returns an exporter's options. A signal-specific endpoint variable takes precedence; the exporter
 * reads it itself.
 */
function configOf(signal: Signal, { endpoint, protocol }: TelemetryOptions) {
  const hasEndpoint = Boolean(process.env[`OTEL_EXPORTER_OTLP_${signal}_ENDPOINT`]);
  if (protocol === "grpc") return hasEndpoint ? {} : { url: endpoint };
  const url = `${endpoint.replace(/\/+$/u, "")}/v1/${signal.toLowerCase()}`;
  const httpAgentOptions = async (scheme: string) => directAgent(signal, scheme);
  return { httpAgentOptions, ...(hasEndpoint ? {} : { url }) };
}

/** The exporters' own agent would send everything to the web proxy, even for loopback. */
function directAgent(signal: Signal, scheme: string): HttpAgent {
  if (scheme === "http:") return new HttpAgent({ keepAlive: true });
  const [ca, cert, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"].map((name) => {
    const { env } = process;
    const path = env[`OTEL_EXPORTER_OTLP_${signal}_${name}`] || env[`OTEL_EXPORTER_OTLP_${name}`];
    return path ? readFileSync(path) : undefined;
  });
  return new HttpsAgent({ keepAlive: true, ca, cert, key });
}

/** Logs when exports start failing and when they recover. The exporters themselves log nothing. */
function withFailureLog<Items>(
  exporter: Exporter<Items>,
  signal: string,
  { logger }: TelemetryDeps,
): Exporter<Items>["export"] {
  let isFailing = false;
  return (items, done) =>
    exporter.export(items, (result) => {
      const hasFailed = result.code !== 0;
      if (hasFailed && !isFailing) {
        const reason = result.error?.message ?? "no reason given";
        logger.warn("telemetry cannot be sent; check otel.endpoint and otel.protocol", {
          signal,
          reason,
        });
      } else if (!hasFailed && isFailing) logger.info("telemetry can be sent again", { signal });
      isFailing = hasFailed;
      done(result);
    });
}

/**
 * Creates one span per batch. Its parent is the first sampled task's span, and it links to the
 * others.
 */
class SpanReporter implements TaskTracer {
  private readonly provider: TracerProvider;
  private readonly clock: Clock;

  constructor(deps: TelemetryDeps, options: TelemetryOptions, resource: Resource) {
    const config = configOf("TRACES", options);
    const inner = options.protocol === "grpc" ? new GrpcTraces(config) : new HttpTraces(config);
    const exporter: SpanExporter = {
      export: withFailureLog(inner, "traces", deps),
      shutdown: () => inner.shutdown(),
      forceFlush: () => inner.forceFlush(),
    };
    this.clock = deps.clock;
    this.provider = new TracerProvider({
      resource,
      spanProcessors: [new BatchSpanProcessor({ exporter })],
    });
  }

  record({ operation, queue, traces, tasks, rejected, durationMs }: TracedBatch): void {
    const names = traces
      .map(parseTraceParent)
      .filter((name): name is SpanIdentity => name !== null);
    const [parent, ...others] = names;
    if (parent === undefined) return;
    const endMs = this.clock.wallMs();
    const attributes: Attributes = {
      "messaging.system": "quorumq",
      "messaging.operation.name": operation,
      "messaging.operation.type": operationTypes[operation],
      "messaging.batch.message_count": tasks,
    };
    if (queue !== "") attributes["messaging.destination.name"] = queue;
    const span = this.provider.getTracer("quorumq").startSpan(
      queue === "" ? operation : `${operation} ${queue}`,
      {
        kind: SpanKind.SERVER,
        attributes,
        links: others.map((context) => ({ context: { ...context, isRemote: true } })),
        startTime: endMs - durationMs,
      },
      trace.setSpanContext(ROOT_CONTEXT, { ...parent, isRemote: true }),
    );
    if (rejected > 0) {
      span.setAttribute("messaging.quorumq.refused_count", rejected);
      span.setStatus({ code: 2, message: `${rejected} of ${tasks} tasks rejected` });
    }
    span.end(endMs);
  }

  stop(): Promise<void> {
    return this.provider.shutdown();
  }
}

/** Exports the metrics periodically, and once more at shutdown. */
class MetricsReporter {
  private readonly deps: TelemetryDeps;
  private readonly resource: Resource;
  private readonly exporter: GrpcMetrics | HttpMetrics;
  private readonly send: Exporter<Parameters<HttpMetrics["export"]>[0]>["export"];
  private readonly startTime: HrTime;
  private readonly everyMs: number;
  private timer: TimerHandle | null = null;

  constructor(deps: TelemetryDeps, options: TelemetryOptions, resource: Resource) {
    const config = configOf("METRICS", options);
    this.exporter = options.protocol === "grpc" ? new GrpcMetrics(config) : new HttpMetrics(config);
    this.send = withFailureLog(this.exporter, "metrics", deps);
    this.deps = deps;
    this.resource = resource;
    this.startTime = this.now();
    this.everyMs = options.metricsSeconds * 1000;
    this.wait();
  }

  async stop(): Promise<void> {
    this.timer?.cancel();
    await this.report();
    await this.exporter.shutdown();
  }

  private wait(): void {
    this.timer = this.deps.timers.after(this.everyMs, () => {
      this.wait();
      this.report().catch((error: unknown) => {
        this.deps.logger.warn("metrics could not be sent", { reason: String(error) });
      });
    });
  }

  private async report(): Promise<void> {
    const text = await this.deps.renderMetrics();
    const interval = { startTime: this.startTime, endTime: this.now() };
    const metrics = toOtelMetrics(text, interval);
    const scopeMetrics = [{ scope: { name: "quorumq" }, metrics }];
    await new Promise((resolve) => this.send({ resource: this.resource, scopeMetrics }, resolve));
  }

  private now(): HrTime {
    const ms = this.deps.clock.wallMs();
    return [Math.floor(ms / 1000), (ms % 1000) * 1e6];
  }
}
