/** Runs the built server as a process on free loopback ports. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server as NetServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

export const entry = fileURLToPath(new URL("../../dist/main.cjs", import.meta.url));
/** A start or a command that takes longer counts as stuck. */
const timeoutMs = 60_000;
/** More frequent probes would take CPU time from the starting server. */
const readyPollMs = 75;

/** Every secret in these tests contains this text, which no server may write. */
export const canary = "canary-5f1d";

export type Env = Readonly<Record<string, string>>;

export interface Ended {
  /** Exit code, or the signal that killed the process. */
  readonly code: number | string;
  readonly stdout: string;
  readonly stderr: string;
}

export interface Ports {
  readonly http: number;
  readonly grpc: number;
  readonly metrics: number;
}

/** Runs a command to completion, with an environment of PATH and `env` only. */
export async function runQuorumq(
  args: readonly string[],
  env: Env = {},
  cwd?: string,
): Promise<Ended> {
  const { child, ended } = spawnQuorumq(args, env, cwd);
  const watchdog = setTimeout(() => child.kill("SIGKILL"), timeoutMs);
  const end = await ended;
  clearTimeout(watchdog);
  return end;
}

interface Spawned {
  readonly child: ChildProcess;
  readonly ended: Promise<Ended>;
  readonly output: { stdout: string; stderr: string };
}

export function spawnQuorumq(
  args: readonly string[],
  env: Env,
  cwd?: string,
  script = entry,
  wrapper: readonly string[] = [],
): Spawned {
  const [program = "", ...rest] = [...wrapper, process.execPath, "--enable-source-maps", script];
  const child = spawn(program, [...rest, ...args], {
    env: { PATH: process.env["PATH"] ?? "", ...env },
    stdio: ["ignore", "pipe", "pipe"],
    ...(cwd !== undefined && { cwd }),
  });
  const output = { stdout: "", stderr: "" };
  child.stdout.setEncoding("utf8").on("data", (text: string) => {
    output.stdout += text;
  });
  child.stderr.setEncoding("utf8").on("data", (text: string) => {
    output.stderr += text;
  });
  const ended = once(child, "close").then(([code, signal]): Ended => {
    const written = `${output.stdout}${output.stderr}`
      .split("\n")
      .find((line) => line.includes(canary));
    if (written !== undefined) throw new Error(`the output contains a secret: ${written}`);
    return { code: (code ?? signal) as number | string, ...output };
  });
  return { child, ended, output };
}

/** Returns three unused ports. */
export async function freePorts(): Promise<Ports> {
  const [http, grpc, metrics] = await Promise.all([freePort(), freePort(), freePort()]);
  return { http, grpc, metrics };
}

/** The range of test ports, which is below the kernel's range for outgoing connections. */
const firstPort = 12_000;
const lastPort = 32_000;
const portsPerBlock = 100;
let nextBlock = firstPort;
const reservedPorts: number[] = [];

/**
 * Returns an unused port that no other test process can get. A process reserves a block of ports by
 * listening on the block's first port until it exits.
 */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = reservedPorts.shift();
    if (port === undefined) {
      await reserveBlock();
      continue;
    }
    const server = await tryListen(port);
    if (server === null) continue;
    await once(server.close(), "close");
    return port;
  }
}

async function reserveBlock(): Promise<void> {
  const block = nextBlock;
  nextBlock += portsPerBlock;
  if (block >= lastPort) throw new Error("all blocks of test ports are in use");
  const lock = await tryListen(block);
  if (lock === null) return;
  lock.unref();
  for (let port = block + 1; port < block + portsPerBlock; port++) reservedPorts.push(port);
}

function tryListen(port: number): Promise<NetServer | null> {
  const server = createServer((socket) => socket.destroy());
  return new Promise((resolve) => {
    server.once("error", () => resolve(null));
    server.listen(port, "127.0.0.1", () => resolve(server));
  });
}

/** The environment for a server on these ports. */
export function portsEnv(ports: Ports): Env {
  return {
    PORT: String(ports.http),
    PRODUCER_STREAM_ADDR: `127.0.0.1:${ports.grpc}`,
    METRICS_ADDR: `127.0.0.1:${ports.metrics}`,
  };
}

/** A directory for one test; `remove` deletes it with its content. */
export function makeDirectory(): { readonly path: string; remove(): void } {
  const path = mkdtempSync(join(tmpdir(), "quorumq-"));
  return { path, remove: () => rmSync(path, { recursive: true, force: true }) };
}

export interface Server {
  readonly url: string;
  readonly ports: Ports;
  readonly pid: number;
  /** The output so far. */
  readonly output: { readonly stdout: string; readonly stderr: string };
  signal(name: NodeJS.Signals): void;
  /** Closes the reading end of its standard output. */
  closeOutput(): void;
  /** Resolves when the process has exited. */
  readonly ended: Promise<Ended>;
}

/** Starts a server, on new ports or the given ones, and waits until /readyz returns 200. */
export async function startServer(dataPath: string, env: Env = {}, given?: Ports): Promise<Server> {
  const server = await launchServer(dataPath, env, given);
  await untilReady(server);
  return server;
}

/**
 * Starts a server without waiting.
 * @param script - program of another build
 * @param wrapper - a command that replaces itself with its further arguments
 */
export async function launchServer(
  dataPath: string,
  env: Env = {},
  given?: Ports,
  script?: string,
  wrapper?: readonly string[],
): Promise<Server> {
  const ports = given ?? (await freePorts());
  const settings = {
    ...portsEnv(ports),
    QUORUMQ_STORAGE_PATH: dataPath,
    QUORUMQ_DEV: "true",
    ...env,
  };
  const { child, ended, output } = spawnQuorumq(["serve"], settings, undefined, script, wrapper);
  const url = `http://127.0.0.1:${ports.http}`;
  const signal = (name: NodeJS.Signals) => void child.kill(name);
  const closeOutput = () => void child.stdout?.destroy();
  return { url, ports, pid: child.pid ?? 0, output, signal, closeOutput, ended };
}

/** Waits until a probe returns 200. @throws if the server exits first, or on timeout */
export async function untilReady(
  server: Pick<Server, "url" | "ended" | "output" | "signal">,
  probe = "/readyz",
): Promise<void> {
  const { url, ended, output, signal } = server;
  const state = { hasEnded: false };
  void ended.then(() => {
    state.hasEnded = true;
  });
  const deadline = performance.now() + timeoutMs;
  while (!(await isReady(url + probe))) {
    if (state.hasEnded || performance.now() > deadline) {
      signal("SIGKILL");
      const { code } = await ended;
      throw new Error(`not ready (${code}): ${output.stderr}${output.stdout}`);
    }
    await new Promise((resolve) => setTimeout(resolve, readyPollMs));
  }
}

async function isReady(url: string): Promise<boolean> {
  try {
    return (await fetch(url)).ok;
  } catch {
    return false; // not listening yet
  }
}
