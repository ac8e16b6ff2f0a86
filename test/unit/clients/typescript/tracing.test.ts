/** Spans of producers and workers, with OpenTelemetry's own API and SDK. */
import assert from "node:assert/strict";
import { after, afterEach, beforeEach, test } from "node:test";
import * as api from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import {
  type Client,
  createClient,
  RetryTask,
  type TaskHandler,
  type TracingOptions,
  type Worker,
} from "../../../../src/clients/typescript/index.ts";
import { FakeServer } from "./fake-server.ts";

const manager = new AsyncLocalStorageContextManager().enable();
api.context.setGlobalContextManager(manager);
after(() => api.context.disable());

let server: FakeServer;
let endpoints: string;
let exporter: InMemorySpanExporter;
let provider: TracerProvider;
const producers: Client[] = [];
const workers: Worker[] = [];

beforeEach(async () => {
  server = new FakeServer();
  endpoints = await server.listen();
  exporter = new InMemorySpanExporter();
  provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
});

afterEach(async () => {
  await Promise.all(producers.splice(0).map((producer) => producer.close()));
  await Promise.all(workers.splice(0).map((worker) => worker.stop({ graceSeconds: 0 })));
  server.close();
});

function produce(): Client {
  const producer = createClient({ grpc: endpoints, tracing: { api, tracerProvider: provider } });
  producers.push(producer);
  return producer;
}

async function work(handler: TaskHandler, more: Partial<TracingOptions> = {}): Promise<Worker> {
  const tracing = { api, tracerProvider: provider, ...more };
  const worker = createClient({ grpc: endpoints, tracing }).createWorker({
    queues: ["mail"],
    handler,
  });
  workers.push(worker);
  await worker.start();
  return worker;
}

/** Waits for the given number of finished spans with this name, and returns them. */
async function spans(count: number): Promise<ReadonlyMap<string, ReadableSpan>> {
  while (exporter.getFinishedSpans().length < count) await new Promise(setImmediate);
  const ended = exporter.getFinishedSpans();
  assert.equal(ended.length, count, ended.map(({ name }) => name).join());
  return new Map(ended.map((span) => [span.name, span]));
}

function traceParentOf(span: Pick<ReadableSpan, "spanContext"> | undefined): string {
  const { traceId, spanId } = span?.spanContext() ?? { traceId: "", spanId: "" };
  return `00-${traceId}-${spanId}-01`;
}

const origin = { traceId: "0af7651916cd43dd8448eb211c80319c", spanId: "b7ad6b7169203331" };
const traceParent = `00-${origin.traceId}-${origin.spanId}-01`;

test("a task carries its enqueue span, which is a child of the caller's span", async () => {
  const producer = produce();
  const caller = provider.getTracer("test").startSpan("request");
  const { id } = await api.context.with(api.trace.setSpan(api.context.active(), caller), () =>
    producer.tasks.enqueue("mail", 1),
  );
  const span = (await spans(1)).get("enqueue mail");
  assert.equal(span?.kind, api.SpanKind.PRODUCER);
  assert.equal(span?.parentSpanContext?.spanId, caller.spanContext().spanId);
  assert.deepEqual(span?.attributes, {
    "messaging.system": "quorumq",
    "messaging.operation.name": "enqueue",
    "messaging.operation.type": "send",
    "messaging.destination.name": "mail",
    "messaging.message.id": id,
  });
  const [task] = server.frames[0]?.tasks ?? [];
  assert.equal((task as object as Fields).trace_parent, traceParentOf(span));
});

test("thousands of calls in one event-loop iteration share one span and their frames", async () => {
  const producer = produce();
  await Promise.all(Array.from({ length: 5000 }, (_, i) => producer.tasks.enqueue("mail", i)));
  const span = (await spans(1)).get("enqueue mail");
  assert.equal(span?.attributes["messaging.batch.message_count"], 5000);
  assert.equal(server.frames.length, Math.ceil(5000 / 256));
});

test("requests served in one event-loop iteration get separate spans", async () => {
  const producer = produce();
  const tracer = provider.getTracer("test");
  const requests = ["a", "b"].map((name) => tracer.startSpan(name));
  await Promise.all(
    requests.map((span) =>
      api.context.with(api.trace.setSpan(api.context.active(), span), () =>
        producer.tasks.enqueue("mail", 1),
      ),
    ),
  );
  await spans(2);
  const parents = exporter.getFinishedSpans().map((span) => span.parentSpanContext?.spanId);
  assert.deepEqual(
    parents,
    requests.map((span) => span.spanContext().spanId),
  );
});

test("a trace that the caller set is kept, and the span links to it", async () => {
  await produce().tasks.enqueue("mail", 1, { traceParent });
  const [link] = (await spans(1)).get("enqueue mail")?.links ?? [];
  assert.equal(link?.context.spanId, origin.spanId);
  const [task] = server.frames[0]?.tasks ?? [];
  assert.equal((task as object as Fields).trace_parent, traceParent);
});

test("a rejected task marks its span as failed", async () => {
  server.rejectCreates = "invalid_argument";
  await assert.rejects(produce().tasks.enqueue("mail", 1));
  const span = (await spans(1)).get("enqueue mail");
  assert.equal(span?.status.code, api.SpanStatusCode.ERROR);
  assert.equal(span?.attributes["error.type"], "invalid_argument");
});

test("a handler runs in a span of its own, which links to the task's producer", async () => {
  const tracer = provider.getTracer("test");
  const traces: unknown[] = [];
  const endless = tracer.startSpan("main program");
  await api.context.with(api.trace.setSpan(api.context.active(), endless), () =>
    work(async (_, context) => {
      await new Promise(setImmediate);
      tracer.startSpan("query").end();
      traces.push(context.trace.traceParent);
    }),
  );
  const { id } = server.addTask("mail", "1", { trace_parent: traceParent });
  const ended = await spans(3);
  const span = ended.get("process mail");
  assert.equal(span?.kind, api.SpanKind.CONSUMER);
  assert.equal(span?.parentSpanContext, undefined);
  assert.notEqual(span?.spanContext().traceId, endless.spanContext().traceId);
  assert.equal(span?.links[0]?.context.spanId, origin.spanId);
  assert.equal(span?.attributes["messaging.message.id"], id);
  assert.equal(span?.attributes["messaging.quorumq.settlement"], "complete");
  const below = [ended.get("query"), ended.get("settle mail")];
  for (const one of below) {
    assert.equal(one?.parentSpanContext?.spanId, span?.spanContext().spanId);
  }
  assert.deepEqual(traces, [traceParentOf(span)]);
});

test("attempts can continue the producer's trace", async () => {
  await work(() => undefined, { attempts: "child" });
  server.addTask("mail", "1", { trace_parent: traceParent, trace_state: "vendor=1" });
  const span = (await spans(2)).get("process mail");
  assert.equal(span?.spanContext().traceId, origin.traceId);
  assert.equal(span?.parentSpanContext?.spanId, origin.spanId);
  assert.equal(span?.parentSpanContext?.traceState?.get("vendor"), "1");
});

test("a failed attempt marks its own span, and a rejected settlement the settle span", async () => {
  server.rejectSettles.set("nack", "lease_lost");
  await work(() => {
    throw new RetryTask("no mail server");
  });
  server.addTask("mail", "1", { trace_parent: "nonsense" });
  const ended = await spans(2);
  const span = ended.get("process mail");
  assert.deepEqual(span?.status, { code: api.SpanStatusCode.ERROR, message: "no mail server" });
  assert.equal(span?.events[0]?.attributes?.["exception.message"], "no mail server");
  assert.deepEqual(span?.links, []);
  assert.equal(ended.get("settle mail")?.attributes["error.type"], "lease_lost");
});

test("the settlements of a batch share one span, with links to the attempts", async () => {
  const waiting: (() => void)[] = [];
  await work(() => new Promise<void>((resolve) => waiting.push(resolve)));
  for (let i = 0; i < 3; i++) server.addTask("mail", `${i}`);
  while (waiting.length < 3) await new Promise(setImmediate);
  for (const resolve of waiting) resolve();
  const settle = (await spans(4)).get("settle mail");
  assert.equal(settle?.attributes["messaging.batch.message_count"], 3);
  assert.equal(settle?.links.length, 2);
});

test("without a registered provider tasks carry the caller's trace and nothing else changes", async () => {
  const producer = createClient({ grpc: endpoints, tracing: { api } });
  producers.push(producer);
  const caller = api.trace.setSpanContext(api.context.active(), { ...origin, traceFlags: 0 });
  await api.context.with(caller, () => producer.tasks.enqueue("mail", 1));
  await producer.tasks.enqueue("mail", 2);
  const parents = server.frames.map(({ tasks: [task] }) => (task as object as Fields).trace_parent);
  assert.deepEqual(parents, [traceParent.replace(/01$/u, "00"), ""]);
});

interface Fields {
  readonly trace_parent?: string;
}
