/** Samples of the last hour for the charts. */

export interface Sample {
  readonly atMs: number;
  readonly values: readonly number[];
}

/** The values of a sample, in order. The node's history has the first eight. */
export const sampledNumbers = [
  "createdPerSecond",
  "settledPerSecond",
  "ready",
  "leased",
  "failed",
  "oldestReadyAgeMs",
  "completedPerSecond",
  "failedPerSecond",
  "completed",
] as const;
export type SampledNumber = (typeof sampledNumbers)[number];

/** Returns the index of a number in each sample. */
export const sampleIndex = (name: SampledNumber): number => sampledNumbers.indexOf(name);

/** One line of a chart. */
export interface Line {
  readonly label: string;
  /** A CSS custom property. */
  readonly color: string;
  /** Index of the line's value in each sample. */
  readonly value: number;
}

/** Ten minutes at one sample a second. Of older samples, one is kept for each `oldDistanceMs`. */
const maxSamples = 600;
const oldDistanceMs = 10_000;
/** One hour of older samples. */
const maxOld = 360;
/** Maximum number of queues with a chart. */
const maxSeries = 2_000;

export class Samples {
  private readonly series = new Map<string, Sample[]>();
  private readonly old = new Map<string, readonly Sample[]>();

  add(name: string, sample: Sample): void {
    const kept = this.series.get(name) ?? [];
    if (this.series.size >= maxSeries && kept.length === 0) return;
    if (kept.length === maxSamples && kept[0]) this.keepOld(name, kept[0]);
    this.series.set(name, [...kept.slice(1 - maxSamples), sample]);
  }

  private keepOld(name: string, sample: Sample): void {
    const old = this.old.get(name) ?? [];
    const last = old.at(-1);
    if (last !== undefined && sample.atMs - last.atMs < oldDistanceMs) return;
    this.old.set(name, [...old.slice(1 - maxOld), sample]);
  }

  /** Adds the node's samples from before the page was opened. */
  addPast(name: string, past: readonly Sample[]): void {
    const firstMs = this.series.get(name)?.[0]?.atMs ?? Number.POSITIVE_INFINITY;
    this.old.set(name, past.filter(({ atMs }) => atMs < firstMs).slice(-maxOld));
  }

  of(name: string): readonly Sample[] {
    return [...(this.old.get(name) ?? []), ...(this.series.get(name) ?? [])];
  }

  /** Forgets the series that are not in `names`. */
  keepOnly(names: ReadonlySet<string>): void {
    for (const all of [this.series, this.old]) {
      for (const name of all.keys()) if (!names.has(name)) all.delete(name);
    }
  }
}

/**
 * Returns the points of a sparkline ("x,y x,y") scaled to the box, with 0 as the baseline.
 * @param value - index of the value in each sample
 */
export function linePoints(
  samples: readonly Sample[],
  value: number,
  box: { readonly width: number; readonly height: number },
): string {
  const numbers = samples.map(({ values }) => values[value] ?? 0);
  const top = Math.max(...numbers, Number.MIN_VALUE);
  const firstMs = samples[0]?.atMs ?? 0;
  const spanMs = Math.max(1, (samples.at(-1)?.atMs ?? 0) - firstMs);
  return samples
    .map(({ atMs }, i) => {
      const x = ((atMs - firstMs) / spanMs) * box.width;
      const y = box.height - 1 - ((numbers[i] ?? 0) / top) * (box.height - 2);
      return `${x.toFixed(1)},${y.toFixed(1)}`;
    })
    .join(" ");
}
