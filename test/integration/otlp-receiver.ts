/** Receives OTLP over HTTP and gRPC, and decodes it with OpenTelemetry's published protos. */
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import * as grpc from "@grpc/grpc-js";
import { root } from "../../.ci/tools/otlp-protos.ts";

interface Attribute {
  readonly key: string;
  readonly value?: { readonly stringValue?: string; readonly intValue?: unknown } | null;
}

interface Point {
  readonly attributes: readonly Attribute[];
  readonly asDouble?: number;
  readonly count?: unknown;
}

interface WireSpan {
  readonly name: string;
  readonly kind: number;
  readonly traceId: Uint8Array;
  readonly spanId: Uint8Array;
  readonly parentSpanId: Uint8Array | null;
  readonly links: readonly unknown[];
  readonly status?: { readonly code: number } | null;
  readonly attributes: readonly Attribute[];
  readonly startTimeUnixNano: unknown;
  readonly endTimeUnixNano: unknown;
}

interface TracesRequest {
  readonly resourceSpans: readonly {
    readonly resource: { readonly attributes: readonly Attribute[] };
    readonly scopeSpans: readonly { readonly spans: readonly WireSpan[] }[];
  }[];
}

interface Points {
  readonly dataPoints: readonly Point[];
}

interface MetricsRequest {
  readonly resourceMetrics: readonly {
    readonly scopeMetrics: readonly {
      readonly metrics: readonly {
        readonly name: string;
        readonly sum?: Points | null;
        readonly gauge?: Points | null;
        readonly histogram?: Points | null;
      }[];
    }[];
  }[];
}

type Decoder<Message> = { decode(bytes: Uint8Array): Message };

/** The package has no types for its messages. */
const { collector } = (root as unknown as { opentelemetry: { proto: { collector: Collector } } })
  .opentelemetry.proto;

interface Collector {
  readonly trace: {
    readonly v1: { readonly ExportTraceServiceRequest: Decoder<TracesRequest> };
  };
  readonly metrics: {
    readonly v1: { readonly ExportMetricsServiceRequest: Decoder<MetricsRequest> };
  };
}

export interface ReceivedSpan {
  readonly name: string;
  readonly kind: number;
  readonly traceId: string;
  readonly spanId: string;
  readonly parent: string;
  readonly links: number;
  readonly failed: boolean;
  readonly attributes: Readonly<Record<string, unknown>>;
  readonly ms: number;
}

export class OtlpReceiver {
  readonly spans: ReceivedSpan[] = [];
  /** Values of metrics by name, one for each set of labels. */
  readonly metrics = new Map<string, { readonly value: number; readonly labels: object }[]>();
  /** Resource attributes of the last export. */
  resource: Readonly<Record<string, unknown>> = {};
  headers: Readonly<Record<string, unknown>> = {};
  private readonly http = createServer((request, response) => {
    const parts: Buffer[] = [];
    request.on("data", (part: Buffer) => parts.push(part));
    request.on("end", () => {
      this.headers = request.headers;
      const body = Buffer.concat(parts);
      if (request.url === "/v1/traces") this.takeTraces(body);
      else if (request.url === "/v1/metrics") this.takeMetrics(body);
      else response.statusCode = 404;
      response.end();
    });
  });
  private readonly grpc = new grpc.Server();

  /** @returns the ports */
  async listen(): Promise<{ readonly http: number; readonly grpc: number }> {
    await new Promise<void>((resolve) => this.http.listen(0, "127.0.0.1", resolve));
    const serve = (path: string, take: (body: Buffer) => void) => ({
      definition: {
        path,
        requestStream: false,
        responseStream: false,
        requestSerialize: (bytes: Buffer) => bytes,
        requestDeserialize: (bytes: Buffer) => bytes,
        responseSerialize: (bytes: Buffer) => bytes,
        responseDeserialize: (bytes: Buffer) => bytes,
      },
      handler(call: { request: Buffer }, done: (error: null, bytes: Buffer) => void) {
        take(call.request);
        done(null, Buffer.alloc(0));
      },
    });
    const prefix = "/opentelemetry.proto.collector";
    const traces = serve(`${prefix}.trace.v1.TraceService/Export`, (body) => this.takeTraces(body));
    const metrics = serve(`${prefix}.metrics.v1.MetricsService/Export`, (body) =>
      this.takeMetrics(body),
    );
    this.grpc.addService({ traces: traces.definition }, { traces: traces.handler });
    this.grpc.addService({ metrics: metrics.definition }, { metrics: metrics.handler });
    const port = await new Promise<number>((resolve, reject) => {
      const open = grpc.ServerCredentials.createInsecure();
      this.grpc.bindAsync("127.0.0.1:0", open, (error, bound) =>
        error ? reject(error) : resolve(bound),
      );
    });
    return { http: (this.http.address() as AddressInfo).port, grpc: port };
  }

  close(): void {
    this.http.close();
    this.http.closeAllConnections();
    this.grpc.forceShutdown();
  }

  private takeTraces(body: Buffer): void {
    const { resourceSpans } = collector.trace.v1.ExportTraceServiceRequest.decode(body);
    for (const { resource, scopeSpans } of resourceSpans) {
      this.resource = valuesOf(resource.attributes);
      for (const span of scopeSpans.flatMap(({ spans }) => spans)) {
        const { name, kind, links, status } = span;
        this.spans.push({
          name,
          kind,
          traceId: Buffer.from(span.traceId).toString("hex"),
          spanId: Buffer.from(span.spanId).toString("hex"),
          parent: Buffer.from(span.parentSpanId ?? []).toString("hex"),
          links: links.length,
          failed: status?.code === 2,
          attributes: valuesOf(span.attributes),
          ms: (Number(span.endTimeUnixNano) - Number(span.startTimeUnixNano)) / 1e6,
        });
      }
    }
  }

  private takeMetrics(body: Buffer): void {
    const { resourceMetrics } = collector.metrics.v1.ExportMetricsServiceRequest.decode(body);
    for (const { scopeMetrics } of resourceMetrics) {
      for (const metric of scopeMetrics.flatMap(({ metrics }) => metrics)) {
        const { dataPoints = [] } = metric.sum ?? metric.gauge ?? metric.histogram ?? {};
        const rows = dataPoints.map(({ asDouble, count, attributes }) => {
          return { value: Number(asDouble ?? count), labels: valuesOf(attributes) };
        });
        this.metrics.set(metric.name, rows);
      }
    }
  }
}

function valuesOf(attributes: readonly Attribute[]): Record<string, unknown> {
  const pairs = attributes.map(({ key, value }) => {
    const { stringValue, intValue } = value ?? {};
    return [key, stringValue || Number(intValue)] as const;
  });
  return Object.fromEntries(pairs);
}
