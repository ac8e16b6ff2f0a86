/** Runs the everyday load once against a new server, and records rates and CPU times. */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { MeasuredSystem, Period } from "./everyday-results.ts";
import type { EverydayEvent, EverydayPlan, EverydayTarget } from "./load/everyday-shapes.ts";
import { forkEverydayLoad } from "./load-process.ts";
import { cpuMs, parseCpuTicks, treeCpuMs, UsageSampler } from "./measure/process-usage.ts";

export interface Server {
  readonly target: EverydayTarget;
  readonly pids: readonly number[];
  diskBytes?(): number;
  stop(): Promise<void>;
}

export interface Candidate extends MeasuredSystem {
  readonly dist?: URL;
  readonly execArgv?: readonly string[];
  start(): Promise<Server>;
}

/** Returns the CPU times so far in ms: the servers' main threads, all their threads and child processes, and the client. */
function cpuOf({ pids }: Server, clientPid: number): readonly [number, number, number] {
  const mainMs = (pid: number) =>
    10 * parseCpuTicks(readFileSync(`/proc/${pid}/task/${pid}/stat`, "latin1"));
  const sum = (of: (pid: number) => number) => pids.reduce((total, pid) => total + of(pid), 0);
  return [sum(mainMs), sum(treeCpuMs), cpuMs(clientPid)];
}

/** @throws Error if the load generator fails, as it does for a lost or duplicated task */
export async function measure(
  candidate: Candidate,
  load: Omit<EverydayPlan, "target">,
): Promise<Period[]> {
  const server = await candidate.start();
  const plan = { ...load, target: server.target };
  const child = forkEverydayLoad(plan, candidate.dist, candidate.execArgv);
  const periods: Period[] = [];
  const memory = new UsageSampler(server.pids[0] ?? 0);
  let before = cpuOf(server, child.pid ?? 0);
  child.on("message", (event: EverydayEvent) => {
    const now = cpuOf(server, child.pid ?? 0);
    if (event.kind === "end") {
      const us = (i: 0 | 1 | 2) => Math.round((1000 * (now[i] - before[i])) / event.tasks);
      periods.push({
        phase: event.phase,
        rate: Math.round((1000 * event.tasks) / event.ms),
        createP99Ms: event.p99Ms,
        mainUs: us(0),
        othersUs: us(1) - us(0),
        clientUs: us(2),
        memoryMb: Math.round(memory.rssMax / 1e6),
        diskMb: Math.round((server.diskBytes?.() ?? 0) / 1e6),
      });
      memory.rssMax = 0;
      console.log(`${candidate.name}: ${JSON.stringify(periods.at(-1))}`);
    }
    before = now;
  });
  const [code] = await once(child, "exit");
  memory.cancel();
  await server.stop();
  if (code !== 0) throw new Error(`${candidate.name}: the load generator exited with ${code}`);
  return periods;
}
