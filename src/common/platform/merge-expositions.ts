/** Merges the Prometheus expositions of several processes into one. */
import { setImmediate as nextIteration } from "node:timers/promises";

interface Family {
  /** The HELP and TYPE lines. */
  readonly head: Set<string>;
  isSummed: boolean;
  /** By name and labels. */
  readonly values: Map<string, number>;
}

/** Lines parsed per event-loop iteration: about 2 ms. */
const linesPerIteration = 2_000;

/**
 * Sums counter and histogram series with the same labels, and takes the maximum of gauges.
 * @param texts - outputs of `MetricsRegistry.render`: HELP and TYPE before each metric, no
 *   timestamps
 * @param summedGauges - names of the gauges to sum instead
 */
export async function mergeExpositions(
  texts: readonly string[],
  summedGauges: ReadonlySet<string>,
): Promise<string> {
  const families = new Map<string, Family>();
  let family: Family | undefined;
  for (const [i, line] of texts.flatMap((text) => text.split("\n")).entries()) {
    if ((i + 1) % linesPerIteration === 0) await nextIteration();
    if (line.startsWith("# ")) {
      const [, keyword, name = "", type] = line.split(" ");
      family = families.get(name) ?? { head: new Set(), isSummed: false, values: new Map() };
      families.set(name, family);
      family.head.add(line);
      if (keyword === "TYPE") family.isSummed = type !== "gauge" || summedGauges.has(name);
    } else if (line !== "" && family !== undefined) add(family, line);
  }
  return [...families.values()].map(textOf).join("");
}

function add({ values, isSummed }: Family, line: string): void {
  const cut = line.lastIndexOf(" ");
  const series = line.slice(0, cut);
  const value = Number(line.slice(cut + 1));
  const known = values.get(series);
  if (known === undefined) values.set(series, value);
  else values.set(series, isSummed ? known + value : Math.max(known, value));
}

function textOf({ head, values }: Family): string {
  const samples = Array.from(values, ([series, value]) => `${series} ${value}`);
  return `${[...head, ...samples].join("\n")}\n`;
}
