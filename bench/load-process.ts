/** Runs a plan in its own process, and records the CPU and memory of load and server. */
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { type LoadEvent, type LoadPlan, type LoadResult, stopWord } from "./load/protocol.ts";
import { loadEntry } from "./load-build.ts";
import { type Usage, UsageWatch } from "./measure/process-usage.ts";
import { distFolder } from "./paths.ts";

export interface LoadOutcome extends LoadResult {
  /** CPU and memory of the server and of the load during the measured period. */
  readonly server: Usage;
  readonly load: Usage;
  /** Length of the measured period, ms. */
  readonly elapsedMs: number;
}

export interface RunOptions {
  /** The process under load. */
  readonly serverPid: number;
  /** Flags of Node for the load process. */
  readonly execArgv: readonly string[];
  /** The build whose client makes the load; default: the measured one. */
  readonly dist?: URL;
  /** Called with the id of the load's process when that has started. */
  readonly started?: (pid: number) => void;
  /** Called when the measured period begins. */
  readonly measuring?: () => void;
  /** Called when the measured period ends, before the drain. */
  readonly measured?: () => void;
  /** Ends the measured period early when it fires. */
  readonly stop?: AbortSignal;
}

/** Call `buildLoad` first. @throws Error if the load fails or its process ends early */
export function runLoad(plan: LoadPlan, options: RunOptions): Promise<LoadOutcome> {
  const child = fork(loadEntry, [], {
    // without this process's flags for TypeScript, because the load is plain JavaScript
    execArgv: [...options.execArgv],
    env: { ...process.env, QUORUMQ_BENCH_DIST: fileURLToPath(options.dist ?? distFolder) },
    serialization: "json",
  });
  const { pid } = child;
  if (pid === undefined) throw new Error("the load process did not start");
  options.started?.(pid);
  return new Promise((resolve, reject) => {
    let watches: readonly UsageWatch[] = [];
    let usages: readonly Usage[] = [];
    let fromMs = 0;
    let elapsedMs = 0;
    const stop = () => {
      for (const watch of watches) watch.abandon();
    };
    child.on("message", (message) => {
      const event = message as LoadEvent;
      switch (event.kind) {
        case "measuring":
          fromMs = performance.now();
          watches = [new UsageWatch(options.serverPid), new UsageWatch(pid)];
          options.measuring?.();
          return;
        case "measured":
          elapsedMs = performance.now() - fromMs;
          usages = watches.map((watch) => watch.stop());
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
          reject(new Error(`the load failed: ${event.reason}`));
          return;
        default: {
          const unknown: never = event;
          reject(new Error(`unexpected message from the load: ${JSON.stringify(unknown)}`));
        }
      }
    });
    child.on("exit", (code) => {
      stop();
      // no effect after "done"
      reject(new Error(`the load process ended with ${code}`));
    });
    child.send(plan);
    options.stop?.addEventListener("abort", () => child.send(stopWord));
  });
}
