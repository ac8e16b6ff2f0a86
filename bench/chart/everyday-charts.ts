/** Plots the results that `npm -C bench run everyday -- --save <name>` wrote. The output is deterministic. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Spec } from "vega";
import {
  type EverydayResults,
  everydayFolder,
  figuresOf,
  type Period,
} from "../everyday-results.ts";
import { median } from "../measurement.ts";
import { drawPeers, type PeerResults, render } from "./peers-chart.ts";

function read(name: string): EverydayResults | null {
  const path = join(everydayFolder, `${name}.json`);
  return existsSync(path) ? (JSON.parse(readFileSync(path, "utf8")) as EverydayResults) : null;
}

/** The README's panels: the saved file, its shape and figure, and a heading. */
const panels = [
  ["shapes", "mixed", "add", "Created, in 10 queues with 3 priorities"],
  ["shapes", "mixed", "work", "Completed, in 10 queues with 3 priorities"],
] as const;

const subtitle =
  "tasks per second on one node; single calls, each with an idempotency key, 1 KB and a result";

function comparisons(): PeerResults[] {
  return panels.flatMap(([file, shape, figure, heading]) => {
    const saved = read(file);
    if (!saved) return [];
    const systems = saved.systems.filter(({ name }) => name !== "other build");
    const standings = systems.map(({ name, durability }) => {
      const rounds = saved.results[shape]?.[name] ?? [];
      const rate = median(rounds.map((periods) => figuresOf(periods)[figure] ?? 0));
      return { name, title: name, durability, median: rate, rounds: rounds.length, ratio: null };
    });
    const versions = systems.flatMap(({ version }) => version ?? []);
    const summary = { scenario: "medians", isQuick: false, versions, standings } as const;
    return { ...saved, ...summary, heading, subtitle };
  });
}

const series = {
  rate: "Tasks created and completed per second",
  createP99Ms: "p99 of a create, ms",
  memoryMb: "Memory, MB",
  diskMb: "Disk, MB",
} as const;
const size = { width: 640, height: 110, gap: 70 };

/** One line chart per series, over the minutes of a run. */
function timelineOf(periods: readonly Period[]): Spec {
  const { width, height, gap } = size;
  const values = periods.map((period, i) => ({ ...period, minute: (i + 1) / 6 }));
  const domain = (field: string) => ({ type: "linear", domain: { data: "run", field } }) as const;
  return {
    background: "white",
    padding: 12,
    width,
    height: (height + gap) * Object.keys(series).length,
    data: [{ name: "run", values }],
    marks: Object.entries(series).map(([field, text], i) => ({
      type: "group",
      encode: {
        enter: {
          y: { value: i * (height + gap) },
          width: { value: width },
          height: { value: height },
        },
      },
      signals: [{ name: "height", init: String(height) }],
      title: { text, anchor: "start" },
      scales: [
        { name: "x", ...domain("minute"), range: [0, width] },
        { name: "y", ...domain(field), range: [height, 0], nice: true },
      ],
      axes: [
        { orient: "left", scale: "y", tickCount: 4, grid: true },
        { orient: "bottom", scale: "x", title: "minutes", titleFontWeight: "normal" },
      ],
      marks: [
        {
          type: "line",
          from: { data: "run" },
          encode: {
            enter: {
              x: { scale: "x", field: "minute" },
              y: { scale: "y", field },
              stroke: { value: "#0b6e4f" },
            },
          },
        },
      ],
    })),
  };
}

/** Returns the SVG of each chart for which there are results, by path. */
export async function drawEveryday(): Promise<ReadonlyMap<string, string>> {
  const charts = new Map<string, string>();
  const compared = comparisons();
  if (compared.length > 0) charts.set(join(everydayFolder, "peers.svg"), await drawPeers(compared));
  const [long] = read("long")?.results["sustained"]?.["QuorumQ"] ?? [];
  if (long) charts.set(join(everydayFolder, "long.svg"), await render(timelineOf(long)));
  return charts;
}
