/** Starts the thread or the process of a sandbox. */
import { type ChildProcess, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { pathToFileURL } from "node:url";
import { Worker } from "node:worker_threads";
import { constants, MiB } from "../../../../common/base/constants/index.ts";
import type { SandboxOptions } from "../../tasks/definition.ts";
import { type FromSandbox, sandboxMark, serveKey, type ToSandbox } from "./messages.ts";

/** A thread or a process. It does not keep the worker's process alive. */
export interface Isolate {
  send(message: ToSandbox): void;
  kill(): void;
}

export interface IsolateEvents {
  message(message: FromSandbox): void;
  /** Called once. @param reason - completes the sentence "the sandbox …" */
  ended(reason: string, cause?: unknown): void;
}

/**
 * Loads the module and serves its definition. Messages are wrapped, because a handler's libraries
 * may use the same channel.
 */
const bootstrap = `
async function main({ name, url, kind }) {
  globalThis[Symbol.for("${sandboxMark}")] = true;
  const { parentPort } = await import("node:worker_threads");
  const { createRequire } = await import("node:module");
  const { fileURLToPath, pathToFileURL } = await import("node:url");
  const post = kind === "thread" ? parentPort.postMessage.bind(parentPort) : process.send.bind(process);
  const port = {
    send: (quorumq) => void post({ quorumq }),
    onMessage: (listener) => (kind === "thread" ? parentPort : process).on("message", listener),
    onUncaught: (listener) => process.on("uncaughtException", listener),
  };
  try {
    const require = createRequire(url);
    const flags = [...process.execArgv, process.env.NODE_OPTIONS].join(" ");
    // tsx registers its loader only in the main thread. The CommonJS build of its API cannot do so.
    if (kind === "thread" && /\\btsx\\b/.test(flags)) {
      try {
        const api = require.resolve("tsx/esm/api").replace(/cjs$/, "mjs");
        (await import(pathToFileURL(api).href)).register();
      } catch {}
    }
    const exports = await import(url).catch((error) => {
      if (error?.code !== "ERR_UNKNOWN_FILE_EXTENSION" || Object.keys(require.extensions).length <= 3) throw error;
      const required = require(fileURLToPath(url));
      return { default: required, ...required };
    });
    const serve = Symbol.for("${serveKey}");
    const values = Object.values(exports).flatMap((one) => [one, ...membersOf(one)]);
    const definition = values.find((one) => one?.[serve] && one.name === name);
    if (definition === undefined) throw new Error("it does not export the definition of " + name);
    definition[serve](definition, port);
  } catch (error) {
    const exception = { type: error?.name, message: String(error?.message ?? error), stack: error?.stack };
    port.send({ kind: "crashed", thrown: { exception } });
  }
}
function membersOf(value) {
  return typeof value === "object" && value !== null && !ArrayBuffer.isView(value) ? Object.values(value) : [];
}
`;

/** On Linux, Node.js reads the current size from /proc. Without that, the peak size has to do. */
const residentBytes = `
function residentBytes() {
  try { return process.memoryUsage.rss(); } catch { return process.resourceUsage().maxRSS * 1024; }
}`;

/**
 * Runs in a thread of a sandbox process, because the handler may never yield. It ends the process
 * group when the worker has died, or when the process exceeds its memory limit, which unlike V8's
 * limit also covers Buffers.
 */
const watchdog = `${residentBytes}
const { parentPid, rssBytesMax } = require("node:worker_threads").workerData;
function isParentAlive() {
  try { return process.kill(parentPid, 0) && process.ppid === parentPid; } catch { return false; }
}
setInterval(() => {
  const isOver = rssBytesMax > 0 && residentBytes() > rssBytesMax;
  if (!isOver && isParentAlive()) return;
  try { if (isOver) require("node:fs").writeSync(4, "memory"); } catch {}
  try { process.kill(-process.pid, "SIGKILL"); } catch { process.kill(process.pid, "SIGKILL"); }
}, ${constants.sandboxWatchMs});
`;

/** The worker decides when a sandbox ends, also if the platform signals every process. */
const processPrelude = `${residentBytes}
function watch(parentPid, growthBytes) {
  for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => {});
  const rssBytesMax = growthBytes > 0 ? residentBytes() + growthBytes : 0;
  const options = { eval: true, execArgv: [], env: {}, workerData: { parentPid, rssBytesMax } };
  new (require("node:worker_threads").Worker)(${JSON.stringify(watchdog)}, options);
}
`;

/** The environment variables that a sandbox inherits. They configure the runtime, and are not secret. */
const inheritedVariables =
  /^(PATH|HOME|TMPDIR|TE?MP|TZ|LANG|LC_\w+|SYSTEMROOT|NODE_(ENV|OPTIONS|PATH|EXTRA_CA_CERTS)|TSX_\w+|TS_NODE_\w+)$/iu;

/** The flags of Node.js that a sandbox process inherits, with and without a separate value. */
const flagsWithValue = /^(--import|--require|-r|--(experimental-)?loader|--conditions|-C)$/u;
const inheritedFlags =
  /^--((import|require|loader|conditions|disable-warning)=|(no-)?experimental-(?!test|default-type)|enable-source-maps|preserve-symlinks|no-warnings)/u;

export function launch(name: string, options: SandboxOptions, events: IsolateEvents): Isolate {
  const { kind, module } = options;
  const isUrl = typeof module !== "string" || module.startsWith("file:");
  const url = isUrl ? String(module) : pathToFileURL(module).href;
  const script = `${bootstrap}main(${JSON.stringify({ name, url, kind })});\n//# sourceURL=quorumq-sandbox`;
  const inherited = Object.entries(process.env).filter(([key]) => inheritedVariables.test(key));
  const given = Object.entries(options.env ?? {}).filter(([, value]) => value !== undefined);
  const env = Object.fromEntries([...inherited, ...given]);
  const start = kind === "thread" ? launchThread : launchProcess;
  return start({ script, env, memoryMb: options.memoryMb }, events);
}

interface Program {
  readonly script: string;
  readonly env: NodeJS.ProcessEnv;
  readonly memoryMb: number | undefined;
}

function launchThread({ script, env, memoryMb }: Program, events: IsolateEvents): Isolate {
  // Unlike an evaluated script, a module is preceded by the loaders of --import.
  const url = new URL(`data:text/javascript,${encodeURIComponent(script)}`);
  const resourceLimits = memoryMb === undefined ? {} : { maxOldGenerationSizeMb: memoryMb };
  const thread = new Worker(url, { env, resourceLimits });
  let failure: NodeJS.ErrnoException | undefined;
  thread.on("message", (wrapped) => unwrap(wrapped, events));
  thread.on("error", (error: NodeJS.ErrnoException) => {
    failure = error;
  });
  thread.on("exit", (code) => {
    if (failure?.code === "ERR_WORKER_OUT_OF_MEMORY") events.ended(outOfMemory(memoryMb));
    else events.ended(`exited with code ${code}`, failure);
  });
  thread.unref();
  return { send: (message) => thread.postMessage(message), kill: () => void thread.terminate() };
}

function launchProcess({ script, env, memoryMb }: Program, events: IsolateEvents): Isolate {
  const growthBytes = memoryMb === undefined ? 0 : (memoryMb + constants.sandboxSlackMb) * MiB;
  const heapFlags = memoryMb === undefined ? [] : [`--max-old-space-size=${memoryMb}`];
  const code = `${processPrelude}watch(${process.pid}, ${growthBytes});${script}`;
  const child = spawn(
    process.execPath,
    [...loaderFlags(process.execArgv), ...heapFlags, "-e", code],
    {
      env,
      // In its own process group, which is killed together with the programs that the handler started.
      detached: process.platform !== "win32",
      stdio: ["ignore", "inherit", "inherit", "ipc", "pipe"],
      serialization: "advanced",
    },
  );
  const alarm = child.stdio?.[4] as Socket | undefined;
  let isOverLimit = false;
  let failure: Error | undefined;
  alarm?.on("data", () => {
    isOverLimit = true;
  });
  for (const source of [child, alarm]) {
    source?.on("error", (error: Error) => {
      if (child.pid === undefined) failure = error;
    });
  }
  child.on("message", (wrapped) => unwrap(wrapped, events));
  child.on("exit", () => killGroup(child));
  child.on("close", (exitCode, signal) => {
    if (failure !== undefined) events.ended("could not be started", failure);
    else if (isOverLimit) events.ended(outOfMemory(memoryMb));
    else if (signal === "SIGABRT")
      events.ended(`aborted, probably because it ${outOfMemory(memoryMb)}`);
    else events.ended(signal === null ? `exited with code ${exitCode}` : `was ended by ${signal}`);
  });
  for (const handle of [child, child.channel, alarm]) handle?.unref();
  return {
    // A closed channel is followed by `close`.
    send: (message) => void child.send?.(message, () => undefined),
    kill() {
      if (child.exitCode === null && child.signalCode === null) killGroup(child);
    },
  };
}

function loaderFlags(flags: readonly string[]): string[] {
  return flags.filter((flag, i) => {
    const isValue = flagsWithValue.test(flags[i - 1] ?? "");
    return isValue || flagsWithValue.test(flag) || inheritedFlags.test(flag);
  });
}

function killGroup(child: ChildProcess): void {
  if (child.pid === undefined) return;
  try {
    process.kill(-child.pid, "SIGKILL");
  } catch {
    // The group is empty, or the system has no process groups.
    child.kill("SIGKILL");
  }
}

function unwrap(wrapped: unknown, events: IsolateEvents): void {
  const { quorumq } = Object(wrapped) as { readonly quorumq?: FromSandbox };
  if (quorumq) events.message(quorumq);
}

function outOfMemory(memoryMb: number | undefined): string {
  return `ran out of memory${memoryMb === undefined ? "" : ` (sandbox.memoryMb is ${memoryMb})`}`;
}
