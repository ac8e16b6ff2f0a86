/**
 * Sends hostile HTTP requests and gRPC frames to real nodes: valid ones that are randomly damaged, and
 * others made from the OpenAPI document and the .proto files with values that no client should send.
 * The nodes must continue, keep their leader, log no bug and serve others meanwhile, and their memory must
 * not grow.
 *
 *   FUZZ=200000 NODES=3 SEED=7 npx tsx test/integration/fuzz.test.ts
 */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { iterationMsMax, longestIterations, probeEnv } from "./attacks/target.ts";
import { Cluster } from "./cluster/cluster.ts";
import { connection, grpcCorpus, httpCorpus } from "./fuzz/corpus.ts";
import { MessageGenerator, RequestGenerator } from "./fuzz/generate.ts";
import { mutate, Prng } from "./fuzz/mutate.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const count = Number(process.env["FUZZ"] ?? 6_000);
const seed = Number(process.env["SEED"] ?? 20_261_127);
/** Connections that are open at the same time. */
const width = 48;
/** How long to wait for a response. A mutated request may be a long poll. */
const timeoutMs = 400;

const nodes = Number(process.env["NODES"] ?? 1);

const directory = makeDirectory();
const probeOf = (id: string) => probeEnv(directory.path, id);

interface Target {
  readonly id: string;
  readonly server: Server;
  /** Samples of the node's memory, in MiB. */
  readonly levels: number[];
  /** CPU time (ms) of the longest event-loop iteration in each part of the run. */
  readonly iterationsMs: number[];
}
const targets: Target[] = [];
let cluster: Cluster | null = null;

before(async () => {
  if (nodes === 1) {
    const server = await startServer(join(directory.path, "data"), probeOf("n1"));
    targets.push({ id: "n1", server, levels: [], iterationsMs: [] });
  } else {
    // A busy machine holds up processes for longer than the usual 300 ms.
    const env = { RAFT_ELECTION_MS: "1000" };
    cluster = await Cluster.start({ nodes, env, envOf: probeOf });
    for (const { id, server } of cluster.nodes) {
      if (server) targets.push({ id, server, levels: [], iterationsMs: [] });
    }
  }
  // Discards the measurements of startup and of the first request to each route, which compiles it.
  for (const { id, server } of targets) {
    await Promise.all(httpCorpus().map((request) => send(server.ports.http, request)));
    for (const service of grpcCorpus()) {
      await send(
        server.ports.grpc,
        connection(service, (message) => message),
      );
    }
    await longestIterations(server.pid, probeOf(id));
  }
});
after(async () => {
  for (const { server } of targets) server.signal("SIGTERM");
  const codes = await Promise.all(targets.map(async ({ server }) => (await server.ended).code));
  await cluster?.stop();
  directory.remove();
  assert.deepEqual(
    codes,
    targets.map(() => 0),
  );
});

/** The node's own memory, without the store's mapped tables, which belong to the page cache. */
function rssMiB({ server }: Target): number {
  const status = readFileSync(`/proc/${server.pid}/status`, "latin1");
  return Number(/^RssAnon:\s+(\d+)/mu.exec(status)?.[1] ?? 0) / 1024;
}

/**
 * Sends bytes, half-closes, and resets when the other side has ended, so that no port stays in
 * TIME_WAIT.
 */
function send(port: number, bytes: Buffer): Promise<void> {
  return new Promise((resolve) => {
    const socket = connect({ port, host: "127.0.0.1", allowHalfOpen: true });
    const timer = setTimeout(over, timeoutMs);
    function over(): void {
      clearTimeout(timer);
      // A reset during the half-close would fail and leave the socket open for ever.
      if (socket.writableFinished) socket.resetAndDestroy();
      else socket.destroy();
      resolve();
    }
    socket.on("error", over);
    socket.on("end", over);
    socket.on("close", over);
    socket.on("data", () => undefined);
    socket.on("connect", () => socket.end(bytes));
  });
}

/** Several requests of one connection; the last one ends it. */
function pipelined(requests: readonly Buffer[]): Buffer {
  const last = requests.length - 1;
  const open = (bytes: Buffer) =>
    Buffer.from(bytes.toString("latin1").replace("Connection: close\r\n", ""), "latin1");
  return Buffer.concat(requests.map((bytes, i) => (i === last ? bytes : open(bytes))));
}

test(`${count} hostile requests and frames (seed ${seed}) neither stop nodes nor fill their memory`, {
  timeout: 60_000 + count * 10,
}, async () => {
  const random = new Prng(seed);
  const http = httpCorpus();
  const services = grpcCorpus();
  const messages = services.flatMap((service) => service.messages);
  const whole = services.map((service) => connection(service, (message) => message));
  const requests = new RequestGenerator();
  const made = new MessageGenerator();
  let sent = 0;

  const next = (ports: Server["ports"]): [port: number, bytes: Buffer] => {
    const kind = random.below(8);
    const many = 1 + random.below(8);
    if (kind === 4 || kind === 5) {
      sent += many;
      return [ports.http, pipelined(Array.from({ length: many }, () => requests.make(random)))];
    }
    if (kind > 5) {
      const service = random.pick(services);
      const event = service.path.startsWith("/worker")
        ? "workerpb.WorkerClientEvent"
        : "producerpb.ProducerClientEvent";
      const frames = 1 + random.below(64);
      sent += frames;
      const messages = Array.from({ length: frames }, () => made.make(random, event));
      return [ports.grpc, connection({ ...service, messages }, (message) => message)];
    }
    sent++;
    if (kind < 2) return [ports.http, mutate(random, random.pick(http), http)];
    if (kind === 2) return [ports.grpc, mutate(random, random.pick(whole), whole)];
    // valid HTTP/2 with damaged messages
    const damage = (message: Buffer) =>
      random.below(3) === 0 ? mutate(random, message, messages) : message;
    return [ports.grpc, connection(random.pick(services), damage)];
  };

  const terms = await cluster?.term();
  let measured = 0;
  let hasExited = false;
  const runner = async (): Promise<void> => {
    while (sent < count && !hasExited) {
      const { server } = random.pick(targets);
      await send(...next(server.ports));
      if (sent < (measured + 1) * (count / 20)) continue;
      measured++;
      for (const target of targets) await measure(target);
    }
  };
  const started = performance.now();
  const exits = targets.map(async ({ id, server }) => {
    const { code } = await server.ended;
    hasExited = true;
    const { stdout, stderr } = server.output;
    assert.fail(`${id} exited with ${code}: ${stderr}${stdout.trimEnd().split("\n").at(-1)}`);
  });
  await Promise.race([Promise.all(Array.from({ length: width }, runner)), ...exits]);
  const seconds = (performance.now() - started) / 1000;
  console.log(`${sent} in ${seconds.toFixed(0)} s`);
  assert.equal(await cluster?.term(), terms, "no leader was lost");
  for (const target of targets) await assertHealthy(target);
});

async function measure(target: Target): Promise<void> {
  const { id, server } = target;
  target.levels.push(Math.round(rssMiB(target)));
  const [longestMs = 0] = await longestIterations(server.pid, probeOf(id));
  target.iterationsMs.push(longestMs);
  if (process.env["FUZZ"])
    console.log(`${id}: ${target.levels.at(-1)} MiB, an iteration of ${longestMs} ms`);
}

async function assertHealthy({ id, server, levels, iterationsMs }: Target): Promise<void> {
  console.log(
    `${id}: memory in MiB ${levels.join(" ")}; longest iterations in ms ${iterationsMs.join(" ")}`,
  );
  assert.equal((await fetch(`${server.url}/readyz`)).status, 200);
  const bugs = server.output.stdout.split("\n").filter((line) => line.includes('"level":"error"'));
  assert.deepEqual(bugs.slice(0, 3), []);
  assert.equal(server.output.stderr, "");
  // Measured from a fifth of the run on, when the caches are warm.
  const warm = levels[4] ?? 0;
  const last = Math.min(...levels.slice(-3));
  assert.ok(last <= warm * 1.3 + 32, `memory grew from ${warm} to ${last} MiB`);
  // Other programs on the machine affect timing, so only the long variant checks it.
  const longest = Math.max(...iterationsMs);
  if (process.env["FUZZ"]) assert.ok(longest <= iterationMsMax(), `an iteration of ${longest} ms`);
}
