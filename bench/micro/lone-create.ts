/**
 * Compares one create at a time with the minimum that any durable gRPC server on Node.js must do:
 * read a message from an HTTP/2 stream, write and sync it, and respond. The servers run in
 * interleaved slices. Linux only.
 *
 *   npx tsx bench/micro/lone-create.ts [dist folder of another build]
 */
import { fork } from "node:child_process";
import { once } from "node:events";
import { fdatasyncSync, openSync, readFileSync, rmSync, writeSync } from "node:fs";
import { connect, createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { fileURLToPath, pathToFileURL } from "node:url";
import type { createClient } from "../../src/clients/typescript/index.ts";
import { median } from "../measurement.ts";
import { NodeProcess } from "../node-process.ts";
import { distFolder } from "../paths.ts";

const folder = "/var/tmp";
const slices = { warmup: 20, measured: 30 };
const calls = 300;
const message = Buffer.alloc(150, 1);

interface Candidate {
  readonly name: string;
  readonly pid: number;
  call(): Promise<unknown>;
  stop(): unknown;
}

function serveBare(): void {
  const path = `${folder}/quorumq-bench-${process.pid}`;
  const file = openSync(path, "wx");
  writeSync(file, Buffer.alloc(calls * message.length));
  let count = 0;
  const server = createServer().on("stream", (stream: ServerHttp2Stream) => {
    stream.respond();
    stream.on("data", (bytes: Buffer) => {
      writeSync(file, bytes, 0, bytes.length, (count++ % calls) * message.length);
      fdatasyncSync(file);
      stream.write(bytes);
    });
  });
  server.listen(0, "127.0.0.1", () => process.send?.((server.address() as AddressInfo).port));
  process.on("disconnect", () => process.exit(0)).on("exit", () => rmSync(path));
}

async function bare(): Promise<Candidate> {
  const child = fork(fileURLToPath(import.meta.url), ["--bare"]);
  const [port] = await once(child, "message");
  const session = connect(`http://127.0.0.1:${port}`);
  const stream = session.request({ ":method": "POST" });
  return {
    name: "bare HTTP/2 and a sync",
    pid: child.pid as number,
    call: () => new Promise((resolve) => stream.once("data", resolve).write(message)),
    stop() {
      session.destroy();
      child.disconnect();
    },
  };
}

async function quorumq(name: string, dist: URL): Promise<Candidate> {
  const node = await NodeProcess.start({ folder, dist, env: {}, execArgv: [] });
  const client = (await import(new URL("client/index.js", dist).href)) as {
    readonly createClient: typeof createClient;
  };
  const producer = client.createClient({ grpc: node.target.grpc, token: node.target.token });
  return {
    name,
    pid: node.pid,
    call: () => producer.tasks.enqueue("bench", { text: "hello" }),
    stop: () => producer.close().then(() => node.stop()),
  };
}

function mainThreadUs(pid: number): number {
  return Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, "latin1"), 10) / 1000;
}

async function compare(other: string | undefined): Promise<void> {
  const candidates = [await bare(), await quorumq("this build", distFolder)];
  if (other !== undefined)
    candidates.push(await quorumq("other build", pathToFileURL(`${other}/`)));
  const results = candidates.map((one) => ({ ...one, us: [] as number[], cpuUs: [] as number[] }));
  for (let slice = -slices.warmup; slice < slices.measured; slice++) {
    for (const { pid, call, us, cpuUs } of results) {
      const [fromMs, fromUs] = [performance.now(), mainThreadUs(pid)];
      for (let i = 0; i < calls; i++) await call();
      if (slice < 0) continue;
      us.push(((performance.now() - fromMs) * 1000) / calls);
      cpuUs.push((mainThreadUs(pid) - fromUs) / calls);
    }
  }
  for (const { name, us, cpuUs, stop } of results) {
    console.log(`${name}: ${median(us).toFixed()} µs, main thread ${median(cpuUs).toFixed()} µs`);
    await stop();
  }
}

if (process.argv[2] === "--bare") serveBare();
else await compare(process.argv[2]);
