/**
 * The memory of a backup does not grow with the store. STORE_GB sets the size of the store; the folder for temporary
 * files needs twice that space. Memory is RssAnon, because mapped tables belong to the kernel's cache.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createCipheriv } from "node:crypto";
import { once } from "node:events";
import { readFileSync, rmSync, statSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { requires } from "../../prerequisites.ts";
import { reaching } from "../cli/run.ts";
import { type Env, entry, launchServer, makeDirectory, type Server } from "../process.ts";

const storeGb = Number(process.env["STORE_GB"] ?? 0.5);
const payloadBytes = 50_000;
const tasks = Math.ceil((storeGb * 1e9) / payloadBytes);
/** One task in this many goes to the queue `samples`, whose payloads are compared after the restore. */
const sampledIn = 100;
const samples = Math.ceil(tasks / sampledIn);
const createsAtOnce = 32;
const nodeGrowthMbMax = 64;
const commandMbMax = 256;
const measureEveryMs = 50;
/** The flags of `npm start` and the image. Garbage stays longer in a larger young generation. */
const asDeployed = { NODE_OPTIONS: "--max-semi-space-size=64" };
const directory = makeDirectory();
let running: Server | null = null;

after(async () => {
  await stop();
  directory.remove();
});

/** Waits without a time limit, because a node checks its store first. */
async function start(path: string): Promise<Server> {
  const server = await launchServer(path, asDeployed);
  while (!(await fetch(`${server.url}/readyz`).catch(() => null))?.ok) {
    assert.equal(await Promise.race([server.ended, sleep(100)]), undefined);
  }
  return server;
}

async function stop(): Promise<void> {
  running?.signal("SIGTERM");
  await running?.ended;
}

/** The task's number, followed by bytes that depend on the number and cannot be compressed. */
function payloadOf(number: number): Buffer {
  const key = Buffer.alloc(16);
  key.writeUInt32BE(number);
  const payload = createCipheriv("aes-128-ctr", key, key).update(Buffer.alloc(payloadBytes));
  payload.writeUInt32BE(number);
  return payload;
}

/** @returns ms of the slowest create */
async function fill(server: Server): Promise<number> {
  const producer = createClient({ grpc: `127.0.0.1:${server.ports.grpc}` });
  let next = 0;
  let slowestMs = 0;
  const create = async () => {
    for (let number = next++; number < tasks; number = next++) {
      const fromMs = performance.now();
      await producer.tasks.enqueue(
        number % sampledIn === 0 ? "samples" : "bulk",
        payloadOf(number),
      );
      slowestMs = Math.max(slowestMs, performance.now() - fromMs);
    }
  };
  await Promise.all(Array.from({ length: createsAtOnce }, create)).finally(() => producer.close());
  return Math.round(slowestMs);
}

/** Returns 0 for a process that is exiting. */
function memoryMb(pid: number): number {
  const [, kib = 0] = /RssAnon:\s+(\d+)/u.exec(readFileSync(`/proc/${pid}/status`, "utf8")) ?? [];
  return Math.round((Number(kib) * 1024) / 1e6);
}

/**
 * Waits until a node has used less than a tenth of a core in each second, for longer than the intervals of
 * its upkeep. It is ready before the first round of that, which takes about 70 MB.
 */
async function untilIdle(pid: number): Promise<void> {
  const cpuTicks = () => {
    const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(" ").slice(13);
    return Number(user) + Number(system);
  };
  for (let idleMs = 0; idleMs <= Math.max(constants.logTrimMs, constants.compactRoundMs);) {
    const before = cpuTicks();
    await sleep(1_000);
    idleMs = cpuTicks() - before < 10 ? idleMs + 1_000 : 0;
  }
}

/** Runs a command without a time limit. @returns the peak memory of the command and of the node */
async function measure(args: readonly string[], env: Env, node?: Server) {
  const fromMs = performance.now();
  const child = spawn(process.execPath, [entry, ...args], { env, stdio: ["ignore", "ignore", 2] });
  const peak = { commandMb: 0, nodeMb: 0 };
  const timer = setInterval(() => {
    peak.commandMb = Math.max(peak.commandMb, memoryMb(child.pid as number));
    if (node) peak.nodeMb = Math.max(peak.nodeMb, memoryMb(node.pid));
  }, measureEveryMs);
  const [code] = await once(child, "exit");
  clearInterval(timer);
  assert.equal(code, 0, `quorumq ${args[0]}`);
  return { ...peak, seconds: Math.round((performance.now() - fromMs) / 1000) };
}

async function readyIn(server: Server, queue: string): Promise<number> {
  const response = await fetch(`${server.url}/v1/queues/${queue}/stats`);
  return ((await response.json()) as { readonly ready: number }).ready;
}

async function countIntactSamples(server: Server): Promise<number> {
  const intact = new Set<number>();
  const events = new EventTarget();
  let left = samples;
  const worker = createClient({ grpc: `127.0.0.1:${server.ports.grpc}` }).createWorker({
    queues: ["samples"],
    concurrency: 16,
    handler: (task) => {
      const number = Buffer.from(task.payload).readUInt32BE();
      if (payloadOf(number).equals(task.payload)) intact.add(number);
      if (--left === 0) events.dispatchEvent(new Event("end"));
    },
  });
  await Promise.all([once(events, "end"), worker.start()]);
  await worker.stop();
  return intact.size;
}

const title = `a backup of ${storeGb} GB takes at most ${nodeGrowthMbMax} MB more memory, and restores`;

test(title, requires({ name: "Linux", isPresent: process.platform === "linux" }), async (t) => {
  const path = `${directory.path}/store`;
  const file = `${directory.path}/tasks.tar.gz`;
  running = await start(path);
  t.diagnostic(`slowest create: ${await fill(running)} ms`);
  // Restart, because memory freed after the creates would hide what the backup uses.
  await stop();
  running = await start(path);
  await untilIdle(running.pid);
  const beforeMb = memoryMb(running.pid);
  const backup = await measure(["backup", file], reaching(running), running);
  const { size } = statSync(file);
  t.diagnostic(`backup of ${size} bytes, node at ${beforeMb} MB: ${JSON.stringify(backup)}`);
  assert.ok(size >= storeGb * 1e9);
  await stop();
  rmSync(path, { recursive: true });

  const settings = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_PATH: path };
  const restore = await measure(["restore", file], settings);
  t.diagnostic(`restore: ${restore.seconds} s, ${restore.commandMb} MB`);
  running = await start(path);
  assert.equal(await readyIn(running, "bulk"), tasks - samples);
  assert.equal(await readyIn(running, "samples"), samples);
  assert.equal(await countIntactSamples(running), samples);
  assert.ok(backup.nodeMb - beforeMb <= nodeGrowthMbMax, "memory of the node");
  assert.ok(backup.commandMb <= commandMbMax, "memory of quorumq backup");
});
