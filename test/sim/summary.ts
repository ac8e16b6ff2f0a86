/** Summarizes a multi-seed run and defines the coverage minimums for CI. */
import type { Figures } from "./play.ts";
import type { Totals } from "./seeds.ts";

type Bars = Partial<Record<keyof Figures, number>>;

/** At most three quarters of what the fixed seeds reach. */
export const ciBars: Bars = {
  acknowledged: 45_000,
  crashes: 450,
  partitions: 360,
  snapshots: 190,
  memberChanges: 240,
};

const names: Readonly<Record<keyof Figures, string>> = {
  simulatedMs: "simulated ms",
  events: "events",
  acknowledged: "acknowledged operations",
  faults: "faults",
  quiescentFaults: "faults in quiescent groups",
  crashes: "crashes",
  partitions: "partitions",
  snapshots: "snapshot installs",
  memberChanges: "membership changes",
  leaders: "leaders",
  stops: "permitted stops",
  stepTasks: "tasks with steps",
  batches: "batches",
};

export function summaryOf({ passed, failures, figures }: Totals, cpuSeconds: number): string {
  const { simulatedMs, ...counts } = figures;
  const hours = (simulatedMs / 3_600_000).toFixed(1);
  const rest = Object.entries(counts).map(
    ([name, count]) => `${count.toLocaleString("en")} ${names[name as keyof Figures]}`,
  );
  const seeds = passed + failures.length;
  const cpu = `${Math.round(cpuSeconds)} CPU-seconds`;
  return `${hours} simulated hours in ${cpu}, ${seeds} seeds: ${rest.join(", ")}; ${failures.length} failed`;
}

/** Returns one line for each minimum that was missed. */
export function missedBars({ figures }: Totals, bars: Bars): string[] {
  return Object.entries(bars).flatMap(([name, bar]) => {
    const count = figures[name as keyof Figures] ?? 0;
    return count < bar ? [`too few ${names[name as keyof Figures]}: ${count} of ${bar}`] : [];
  });
}
