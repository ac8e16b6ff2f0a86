/**
 * A task pays only for the features that it uses. V8's precise coverage shows which files a node
 * executes for plain creates, claims and settles. The node runs in this process on a paused clock,
 * so no periodic job runs meanwhile, and the result is the same in every run.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { Session } from "node:inspector/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const sourceUrl = new URL("../../src/", import.meta.url).href;
const protoFolder = fileURLToPath(new URL("../../proto", import.meta.url));

/** Files that serve only tasks or queues with some option. */
const optionalFiles = [
  /^server\/features\//,
  /closed-queues|dead-letters|timed-pause|on-finish/,
  /steps|owner-access/,
];

const inspector = new Session();
inspector.connect();
await inspector.post("Profiler.enable");
// V8 counts calls only in functions that it compiles from now on, so the node is imported later.
await inspector.post("Profiler.startPreciseCoverage", { callCount: true });
const { parseConfig } = await import("../../src/server/config/config.ts");
const { createSystemFiles } = await import("../../src/server/config/system-files.ts");
const { QueueNode } = await import("../../src/server/node/node.ts");
const { createSystemHost } = await import("../../src/server/node/system-host.ts");
const { createMetrics } = await import("../../src/common/platform/metrics.ts");
const { createRandom } = await import("../../src/common/platform/system.ts");
const { VirtualClock } = await import("../../src/testing/virtual-time.ts");

const clock = new VirtualClock(Date.now());
const folder = mkdtempSync(join(tmpdir(), "quorumq-coverage-"));
const addresses = { http: "", grpc: "" };
const channels: grpc.Client[] = [];
let node: InstanceType<typeof QueueNode>;

before(async () => {
  const argv = [`--storage.path=${folder}`, "--http.port=0", "--grpc.addr=127.0.0.1:0"];
  const configFiles = createSystemFiles();
  const { config } = parseConfig({
    argv: [...argv, "--metrics.addr=off"],
    env: {},
    files: configFiles,
  });
  const ignore = () => undefined;
  const logger = {
    debug: ignore,
    info: (text: string, fields = {}) =>
      text === "node listens" && Object.assign(addresses, fields),
    warn: ignore,
    error: (text: string) => assert.fail(text),
    child: () => logger,
  };
  const timers = clock.nodeTimers;
  const effects = { clock, timers, random: createRandom(), logger, metrics: createMetrics() };
  node = new QueueNode(config, { ...effects, configFiles }, createSystemHost());
  await node.start();
  while (!node.localShards.every(({ leads }) => leads)) await clock.settle();
});

after(async () => {
  for (const channel of channels) channel.close();
  const timer = setInterval(() => void clock.moveTo(clock.wallMs() + 100), 1);
  await node.stop();
  clearInterval(timer);
  inspector.disconnect();
  rmSync(folder, { recursive: true });
});

/** Returns the files of `src` that have run since the last call, relative to `src`. */
async function takeExecutedFiles(): Promise<string[]> {
  await clock.settle();
  const { result } = await inspector.post("Profiler.takePreciseCoverage");
  return result
    .filter(({ url }) => url.startsWith(sourceUrl) && !url.startsWith(`${sourceUrl}testing/`))
    .filter(({ functions }) => functions.some(({ ranges }) => (ranges[0]?.count ?? 0) > 0))
    .map(({ url }) => url.slice(sourceUrl.length))
    .sort();
}

type Message = Record<string, unknown>;

/** The three operations of one protocol. */
interface Protocol {
  create(fields: Message): Promise<unknown>;
  claim(): Promise<Message>;
  settle(task: Message): Promise<unknown>;
}

async function post(path: string, body: object, method = "POST"): Promise<Message> {
  const response = await fetch(`http://${addresses.http.replace("http://", "")}/v1${path}`, {
    method,
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text);
}

async function openHttp(): Promise<Protocol> {
  return {
    create: (fields) => post("/tasks", { queue: "h", payload: 1, ...fields }),
    claim: () => post("/tasks/claim", { queues: ["h"] }),
    settle: ({ id, leaseToken }) => post(`/tasks/${id}/result`, { state: "completed", leaseToken }),
  };
}

/** Opens a stream. Returns a function that sends an event and resolves to a field of the reply. */
async function openStream(file: string, name: string) {
  const definitions = loadSync(file, { includeDirs: [protoFolder], longs: String });
  const { path, requestSerialize, responseDeserialize } = (
    definitions[name] as grpc.ServiceDefinition
  )["Stream"] as grpc.MethodDefinition<Message, Record<string, Message>>;
  const channel = new grpc.Client(addresses.grpc, grpc.credentials.createInsecure());
  channels.push(channel);
  const stream = channel.makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
  stream.on("error", () => undefined);
  const exchange = async (event: Message, field: string): Promise<Message> => {
    stream.write(event);
    const [reply] = await once(stream, "data");
    assert.ok(reply[field] && !reply[field].code, JSON.stringify(reply));
    return reply[field];
  };
  await exchange({ hello: {} }, "helloAck");
  return exchange;
}

async function openGrpc(): Promise<Protocol> {
  const producer = await openStream("producerpb.proto", "producerpb.ProducerStream");
  const worker = await openStream("workerpb.proto", "workerpb.WorkerStream");
  const payload = Buffer.from("1");
  let seq = 0;
  return {
    create: (fields) =>
      producer({ create: { seq: ++seq, command: "g", payload, ...fields } }, "createAck"),
    claim: async () => (await worker({ ready: { commands: ["g"] } }, "task"))["task"] as Message,
    settle: ({ id, leaseToken }) =>
      worker({ result: { taskId: id, status: "COMPLETED", leaseToken } }, "resultAck"),
  };
}

async function checkPlainOperations(t: TestContext, open: () => Promise<Protocol>): Promise<void> {
  const protocol = await open();
  const executed = new Map<string, string[]>();
  const measure = async <Result>(operation: string, run: () => Promise<Result>) => {
    await takeExecutedFiles();
    const result = await run();
    executed.set(operation, await takeExecutedFiles());
    return result;
  };
  // The first round creates the queue. The second one replaces its results.
  for (const key of ["first", "second"]) {
    await measure("create", () => protocol.create({}));
    await measure("create with an idempotency key", () =>
      protocol.create({ idempotencyKey: `${t.name} ${key}` }),
    );
    for (let i = 0; i < 2; i++) {
      const task = await measure("claim", () => protocol.claim());
      await measure("settle", () => protocol.settle(task));
    }
  }
  for (const [operation, files] of executed) t.diagnostic(`${operation}: ${files.length} files`);
  for (const [operation, files] of executed) {
    assert.ok(
      files.includes("engine/queue/transition.ts"),
      `the coverage of a ${operation} is recorded`,
    );
    assert.deepEqual(
      files.filter((file) => optionalFiles.some((pattern) => pattern.test(file))),
      [],
      operation,
    );
  }
}

/** Leaves waiting and leased tasks of every feature in other queues. */
async function useFeaturesElsewhere(): Promise<void> {
  const create = (queue: string, fields: Message = {}) =>
    post("/tasks", { queue, payload: 1, ...fields });
  const claim = (queue: string) => post("/tasks/claim", { queues: [queue] });
  await post("/limits/l", { concurrency: 1, rate: 1, keyConcurrency: 1 }, "PUT");
  const settings = {
    limited: { limits: ["l"] },
    keyed: {},
    ordered: { ordered: true },
    breaker: { breakerFailures: 1 },
    indexed: { singleShard: true, eventLogSize: 100 },
  };
  for (const [queue, fields] of Object.entries(settings)) {
    await post(`/queues/${queue}`, fields, "PUT");
    for (const fairnessKey of ["a", "a", "b"]) await create(queue, { fairnessKey });
    const { id, leaseToken } = await claim(queue);
    if (queue === "breaker")
      await post(`/tasks/${id}/result`, { state: "failed", error: "e", leaseToken });
  }
  const first = { name: "first", queue: "graph", payload: 1 };
  await post("/workflows", { tasks: [first, { ...first, name: "second", after: ["first"] }] });
  await post("/batches", { id: "b" });
  await create("members", { batchId: "b" });
  await post("/tasks/unique", { queue: "unique", payload: 1, uniqueKey: "u" });
  await create("hooked", { webhook: "https://receiver.example/done" });
  await post("/workers/subscriptions", {
    callbackUrl: "https://worker.example/wake",
    queues: ["idle"],
  });
  await create("parents");
  const { id: taskId, leaseToken } = await claim("parents");
  const task = { queue: "children", payload: 1 };
  await post("/tasks/steps", {
    items: [{ taskId, leaseToken, op: "invoke", name: "child", task }],
  });
  for (const queue of ["graph", "members", "unique", "hooked", "children"]) await claim(queue);
}

const protocols = Object.entries({ HTTP: openHttp, gRPC: openGrpc });

for (const [name, open] of protocols) {
  test(`a plain create, claim and settle over ${name} execute no file of a feature`, (t) =>
    checkPlainOperations(t, open));
}

describe("while other queues of the shard use features", () => {
  before(useFeaturesElsewhere);
  for (const [name, open] of protocols) {
    test(`a plain create, claim and settle over ${name} execute none of their files`, (t) =>
      checkPlainOperations(t, open));
  }
});

// Last, because the queue of the plain tasks gets a limiter.
test("a create with a fairness key executes only the limiters of all features", async (t) => {
  const protocol = await openHttp();
  await protocol.create({ fairnessKey: "k" });
  await takeExecutedFiles();
  await protocol.create({ fairnessKey: "k" });
  const files = await takeExecutedFiles();
  t.diagnostic(`${files.length} files`);
  const optional = files.filter((file) => optionalFiles.some((pattern) => pattern.test(file)));
  assert.ok(optional.includes("server/features/limits/state.ts"));
  assert.deepEqual(
    optional.filter((file) => !/^server\/features\/(limits\/|breakers\/state\.ts)/.test(file)),
    [],
  );
});
