/**
 * Runs a plan in a separate process, and records the CPU and memory usage of that process and the
 * server.
 */
import { type ChildProcess, fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import type { EverydayPlan } from "./load/everyday-shapes.ts";
import { type LoadEvent, type LoadPlan, type LoadResult, stopMessage } from "./load/protocol.ts";
import { loadEntry } from "./load-build.ts";
import { type Usage, UsageSampler } from "./measure/process-usage.ts";
import { distFolder } from "./paths.ts";

export interface LoadOutcome extends LoadResult {
  /** Resource usage of the server and the load generator during the measurement period. */
  readonly server: Usage;
  readonly load: Usage;
  /** Duration of the measurement period. */
  readonly elapsedMs: number;
}

export interface RunOptions {
  /** The process under load. */
  readonly serverPid: number;
  /** Node.js flags for the load generator. */
  readonly execArgv: readonly string[];
  /** The build whose client generates the load. Defaults to the build under test. */
  readonly dist?: URL;
  /** Called with the load generator's process ID once it has started. */
  readonly started?: (pid: number) => void;
  /** Called when the measurement period starts. */
  readonly measuring?: () => void;
  /** Called when the measurement period ends, before the drain. */
  readonly measured?: () => void;
  /** Ends the measurement period early when aborted. */
  readonly stop?: AbortSignal;
}

/**
 * Runs a plan. Call `buildLoad` first.
 * @throws Error if the load generator fails or exits early
 */
export function runLoad(plan: LoadPlan, options: RunOptions): Promise<LoadOutcome> {
  const child = fork(loadEntry, [], {
    // Do not inherit this process's TypeScript flags: the load generator is compiled.
    execArgv: [...options.execArgv],
    env: { ...process.env, QUORUMQ_BENCH_DIST: fileURLToPath(options.dist ?? distFolder) },
    serialization: "json",
  });
  const { pid } = child;
  if (pid === undefined) throw new Error("the load generator did not start");
  options.started?.(pid);
  return new Promise((resolve, reject) => {
    let samplers: readonly UsageSampler[] = [];
    let usages: readonly Usage[] = [];
    let fromMs = 0;
    let elapsedMs = 0;
    const stop = () => {
      for (const sampler of samplers) sampler.cancel();
    };
    child.on("message", (message) => {
      const event = message as LoadEvent;
      switch (event.kind) {
        case "measuring":
          fromMs = performance.now();
          samplers = [new UsageSampler(options.serverPid), new UsageSampler(pid)];
          options.measuring?.();
          return;
        case "measured":
          elapsedMs = performance.now() - fromMs;
          usages = samplers.map((sampler) => sampler.stop());
          options.measured?.();
          return;
        case "done": {
          const [server, load] = usages;
          if (server === undefined || load === undefined) reject(new Error("nothing was measured"));
          else resolve({ ...event.result, server, load, elapsedMs });
          return;
        }
        case "failed":
          stop();
          reject(new Error(`the load generator failed: ${event.reason}`));
          return;
        default: {
          const unknown: never = event;
          reject(
            new Error(`unexpected message from the load generator: ${JSON.stringify(unknown)}`),
          );
        }
      }
    });
    child.on("exit", (code) => {
      stop();
      // no effect after "done"
      reject(new Error(`the load generator exited with ${code}`));
    });
    child.send(plan);
    options.stop?.addEventListener("abort", () => child.send(stopMessage));
  });
}

/**
 * Starts load/everyday-load.ts with a plan. Any further message ends a timed run early.
 * @param dist - the build whose client generates the load
 */
export function forkEverydayLoad(
  plan: EverydayPlan,
  dist = distFolder,
  execArgv: readonly string[] = [],
): ChildProcess {
  const env = { ...process.env, QUORUMQ_BENCH_DIST: fileURLToPath(dist) };
  const entry = loadEntry.replace(/main\.js$/u, "everyday-load.js");
  const child = fork(entry, [], { env, execArgv: [...execArgv] });
  child.send(plan);
  return child;
}
