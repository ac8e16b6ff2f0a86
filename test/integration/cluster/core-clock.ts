/**
 * A clock that stands still while the nodes wait for a core. Six nodes on two cores run for a sixth of the
 * time, so a limit on real time would measure the machine. With enough cores, this is real time.
 */
import { readFileSync } from "node:fs";
import type { Cluster } from "./cluster.ts";

const sampleMs = 25;

/** @returns ms since an arbitrary start, less the mean time that the nodes' main threads have waited */
export function coreClock(cluster: Cluster): () => number {
  let previous = new Map<number, number>();
  let waitedMs = 0;
  let sampledMs = 0;
  return () => {
    const nowMs = performance.now();
    if (nowMs - sampledMs >= sampleMs) {
      const current = new Map(cluster.up.flatMap(({ server }) => waitOf(server?.pid)));
      const waits = [...current].map(([pid, ms]) => ms - (previous.get(pid) ?? ms));
      waitedMs += waits.reduce((sum, ms) => sum + ms / waits.length, 0);
      [previous, sampledMs] = [current, nowMs];
    }
    return nowMs - waitedMs;
  };
}

function waitOf(pid: number | undefined): [pid: number, ms: number][] {
  try {
    const [, waitNs] = readFileSync(`/proc/${pid}/schedstat`, "utf8").split(" ");
    return [[Number(pid), Number(waitNs) / 1e6]];
  } catch {
    // The node has just been killed, or the system has no such statistics.
    return [];
  }
}
