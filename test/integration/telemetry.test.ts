/** A node's spans and metrics, as a receiver of OTLP gets them. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { createClient } from "../../src/clients/typescript/index.ts";
import { DocumentBlocks } from "./document-blocks.ts";
import { OtlpReceiver } from "./otlp-receiver.ts";
import { type Env, makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
const receiver = new OtlpReceiver();
const guide = new DocumentBlocks("src/docs/operations/tracing.md");
const root = fileURLToPath(new URL("../..", import.meta.url));
let ports: { readonly http: number; readonly grpc: number };

before(async () => {
  ports = await receiver.listen();
});
after(() => {
  receiver.close();
  directory.remove();
});

const spanOf = (digit: string) => ({ traceId: digit.repeat(32), spanId: digit.repeat(16) });
const parentOf = (digit: string, flags = "01") => {
  const { traceId, spanId } = spanOf(digit);
  return `00-${traceId}-${spanId}-${flags}`;
};

/** Creates and completes three tasks, two of which have sampled traces. */
async function run(
  name: string,
  env: Env,
  more?: (server: Server) => Promise<void>,
): Promise<void> {
  receiver.spans.length = 0;
  receiver.metrics.clear();
  const server = await startServer(join(directory.path, name), env);
  const endpoints = `127.0.0.1:${server.ports.grpc}`;
  const producer = createClient({ grpc: endpoints });
  const tasks = [parentOf("a"), parentOf("b"), parentOf("c", "00")];
  await producer.tasks.enqueueMany(
    tasks.map((traceParent) => ({ queue: "mail", payload: 1, traceParent })),
  );
  const ended: unknown[] = [];
  const worker = createClient({ grpc: endpoints }).createWorker({
    queues: ["mail"],
    handler: () => undefined,
  });
  await new Promise<void>((resolve) => {
    worker.on("completed", () => ended.push(1) === tasks.length && resolve());
    void worker.start();
  });
  await worker.stop();
  await producer.close();
  await more?.(server);
  // Remaining data is flushed before the process exits.
  server.signal("SIGTERM");
  assert.equal((await server.ended).code, 0);
}

function checkSpans(): void {
  const of = (name: string) => receiver.spans.filter((span) => span.name === name);
  const [create] = of("create mail");
  assert.equal(create?.traceId, spanOf("a").traceId);
  assert.equal(create?.parent, spanOf("a").spanId);
  assert.equal(create?.links, 1);
  assert.equal(create?.failed, false);
  assert.ok(create.ms > 0 && create.ms < 10_000, `${create.ms} ms`);
  assert.deepEqual(create.attributes, {
    "messaging.system": "quorumq",
    "messaging.operation.name": "create",
    "messaging.operation.type": "send",
    "messaging.batch.message_count": 3,
    "messaging.destination.name": "mail",
  });
  for (const name of ["claim mail", "settle mail"]) {
    const traces = of(name).map(({ traceId }) => traceId);
    assert.ok(traces.includes(spanOf("a").traceId), `${name}: ${traces}`);
    assert.ok(!traces.includes(spanOf("c").traceId), `${name}: ${traces}`);
  }
  const counts = receiver.metrics.get("quorumq_tasks_total");
  assert.deepEqual(
    counts?.map(({ labels }) => labels),
    [{ op: "create" }, { op: "claim" }, { op: "settle" }],
  );
  assert.ok(counts.every(({ value }) => value >= 3));
}

/** Runs the program and the request of the guide, one after the other. */
async function followGuide(server: Server): Promise<void> {
  const program = guide.take("js", "createWorker").replace("http://127.0.0.1:8080", server.url);
  const setup = join(root, "test/integration/telemetry-child.mjs");
  const args = ["--import", setup, "--input-type=module", "--eval", program];
  const env = { ...process.env, OTLP_TEST_URL: `http://127.0.0.1:${ports.http}` };
  await promisify(execFile)(process.execPath, args, { cwd: root, env, timeout: 20_000 });
  const request = guide.take("sh", "traceparent").replace("http://127.0.0.1:8080", server.url);
  await promisify(execFile)("bash", ["-euc", request]);
}

test("the guide's settings and program produce a single trace for a task", async () => {
  const config = join(directory.path, "quorumq.yaml");
  const settings = guide.take("yaml", "endpoint").replace(":4318", `:${ports.http}`);
  writeFileSync(config, settings);
  const env = {
    QUORUMQ_CONFIG: config,
    OTEL_EXPORTER_OTLP_HEADERS: "x-team=queue",
    OTEL_RESOURCE_ATTRIBUTES: "deployment.environment.name=test",
  };
  await run("http", env, followGuide);
  assert.deepEqual(guide.left(), []);
  checkSpans();
  const enqueue = receiver.spans.find(({ name }) => name === "enqueue mail");
  const work = receiver.spans.find(({ name }) => name === "process mail");
  const below = receiver.spans.filter(({ parent }) => parent === enqueue?.spanId);
  assert.deepEqual(below.map(({ name }) => name).sort(), [
    "claim mail",
    "create mail",
    "settle mail",
  ]);
  assert.equal(work?.links, 1);
  assert.equal(work.attributes["mail.to"], "ada@example.org");
  const ofRequest = receiver.spans.find(({ parent }) => parent === "b7ad6b7169203331");
  assert.equal(ofRequest?.name, "create mail");
  assert.equal(receiver.headers["x-team"], "queue");
  const { "service.name": service, "deployment.environment.name": stage } = receiver.resource;
  assert.deepEqual([service, stage], ["quorumq", "test"]);
});

test("codeQ's variables send them over gRPC", async () => {
  await run("grpc", {
    TRACING_ENABLED: "true",
    TRACING_OTLP_ENDPOINT: `127.0.0.1:${ports.grpc}`,
    TRACING_OTLP_INSECURE: "true",
    TRACING_SERVICE_NAME: "tasks",
  });
  checkSpans();
  assert.equal(receiver.resource["service.name"], "tasks");
});
