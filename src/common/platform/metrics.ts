/**
 * Metrics in the Prometheus text format. Each node has its own registry, so that two nodes in one
 * process do not share values.
 *
 * Labels are fixed when an instrument is created, and the label sets per name are capped, so client
 * input cannot create series. Instruments are plain fields that are read at each scrape. prom-client
 * hashes and validates the labels on every call: its `observe` took 1.2% of a node's CPU with one
 * task per message, and it rendered the series of a thousand queues five times more slowly.
 */
import { assert } from "../base/assert.ts";
import { constants } from "../base/constants/index.ts";
import type {
  Counter,
  Gauge,
  GaugeSample,
  Histogram,
  HistogramSample,
  Metrics,
} from "../base/effects.ts";
import { type Slices, scanInSlices } from "../base/fair-scheduler.ts";

export interface MetricsRegistry extends Metrics {
  /** Renders the exposition for one scrape. */
  render(): Promise<string>;
  /** Returns the totals over all series of a histogram. */
  totals(name: string): { readonly count: number; readonly sum: number };
}

type Labels = Readonly<Record<string, string>>;

/** One series of a counter or gauge. */
class Series implements Counter, Gauge {
  readonly labels: Labels;
  value = 0;

  constructor(labels: Labels) {
    this.labels = labels;
  }

  add(value: number): void {
    this.value += value;
  }

  set(value: number): void {
    this.value = value;
  }
}

/** One series of a histogram. */
class HistogramSeries implements Histogram, HistogramSample {
  readonly labels: Labels;
  readonly counts: number[];
  sum = 0;
  private readonly bounds: readonly number[];

  constructor(labels: Labels, bounds: readonly number[]) {
    this.labels = labels;
    this.bounds = bounds;
    this.counts = new Array<number>(bounds.length + 1).fill(0);
  }

  observe(value: number): void {
    const { bounds, counts } = this;
    let i = 0;
    while (i < bounds.length && value > (bounds[i] as number)) i++;
    counts[i] = (counts[i] as number) + 1;
    this.sum += value;
  }
}

/** The instruments with one name. */
interface Family {
  readonly type: string;
  /** By their labels, as JSON. */
  readonly series: Map<string, Series | HistogramSeries>;
}

export function createMetrics(): MetricsRegistry {
  return new Registry();
}

class Registry implements MetricsRegistry {
  private readonly families = new Map<string, Family>();
  /** By name, the function that renders a metric. */
  private readonly renderers = new Map<string, () => Slices<string>>();

  counter(name: string, help: string, labels: Labels = {}): Counter {
    return this.instrument(name, "counter", new Series(labels), (all) =>
      this.counterFrom(name, help, all),
    );
  }

  gauge(name: string, help: string, labels: Labels = {}): Gauge {
    return this.instrument(name, "gauge", new Series(labels), (all) =>
      this.gaugeFrom(name, help, all),
    );
  }

  histogram(
    name: string,
    help: string,
    buckets: readonly number[],
    labels: Labels = {},
  ): Histogram {
    return this.instrument(name, "histogram", new HistogramSeries(labels, buckets), (all) =>
      this.histogramFrom(name, help, buckets, all),
    );
  }

  /**
   * Returns the series with the labels of `fresh`, which is added if there is none.
   * @param register - called for the first series of a name
   */
  private instrument<T extends Series | HistogramSeries>(
    name: string,
    type: string,
    fresh: T,
    register: (collect: () => readonly T[]) => void,
  ): T {
    const family = this.families.get(name) ?? { type, series: new Map() };
    assert(family.type === type, "one metric has one kind", name, family.type);
    const series = family.series as Map<string, T>;
    if (series.size === 0) register(() => [...series.values()]);
    this.families.set(name, family);
    const key = JSON.stringify(fresh.labels);
    const known = series.get(key);
    if (known !== undefined) return known;
    assert(series.size < constants.metricSeries, "series of one metric", name, series.size);
    series.set(key, fresh);
    return fresh;
  }

  gaugeFrom(name: string, help: string, collect: () => readonly GaugeSample[]): void {
    this.collected(name, help, "gauge", collect, (row) => [lineOf(name, row)]);
  }

  counterFrom(name: string, help: string, collect: () => readonly GaugeSample[]): void {
    this.collected(name, help, "counter", collect, (row) => [lineOf(name, row)]);
  }

  histogramFrom(
    name: string,
    help: string,
    buckets: readonly number[],
    collect: () => readonly HistogramSample[],
  ): void {
    const bounds = [...buckets.map(String), "+Inf"];
    this.collected(name, help, "histogram", collect, (row) => histogramLines(name, bounds, row));
  }

  private collected<Sample>(
    name: string,
    help: string,
    type: string,
    collect: () => readonly Sample[],
    linesOf: (sample: Sample) => string[],
  ): void {
    assert(!this.renderers.has(name), "a metric is registered once", name);
    const head = `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
    function* text(): Slices<string> {
      const samples = collect();
      yield;
      const rows: string[] = [];
      yield* scanInSlices(samples, (sample) => rows.push(...linesOf(sample)));
      return rows.length === 0 ? "" : head + rows.slice(0, constants.metricRows).join("");
    }
    this.renderers.set(name, text);
  }

  totals(name: string): { readonly count: number; readonly sum: number } {
    const totals = { count: 0, sum: 0 };
    for (const series of this.families.get(name)?.series.values() ?? []) {
      if (!(series instanceof HistogramSeries)) continue;
      for (const count of series.counts) totals.count += count;
      totals.sum += series.sum;
    }
    return totals;
  }

  /** Yields to the event loop while rendering, because a thousand queues produce 4,000 series. */
  async render(): Promise<string> {
    let text = "";
    let fromMs = performance.now();
    for (const render of this.renderers.values()) {
      const slices = render();
      for (let isDone = false; !isDone; ) {
        const slice = slices.next();
        isDone = slice.done === true;
        text += slice.value ?? "";
        if (performance.now() - fromMs < renderMs) continue;
        await new Promise((resolve) => setImmediate(resolve));
        fromMs = performance.now();
      }
    }
    return text;
  }
}

/** Rendering yields to the event loop after this time, ms. */
const renderMs = 2;

/** Formats one line of the exposition. */
function lineOf(name: string, { labels = {}, value }: GaugeSample): string {
  const pairs: string[] = [];
  for (const label in labels) pairs.push(`${label}="${escapeLabel(labels[label] ?? "")}"`);
  return `${name}${pairs.length === 0 ? "" : `{${pairs.join()}}`} ${value}\n`;
}

function histogramLines(
  name: string,
  bounds: readonly string[],
  { labels, counts, sum }: HistogramSample,
): string[] {
  let below = 0;
  const buckets = bounds.map((le, i) => {
    below += counts[i] ?? 0;
    return lineOf(`${name}_bucket`, { labels: { ...labels, le }, value: below });
  });
  const total = lineOf(`${name}_count`, { labels, value: below });
  return [...buckets, lineOf(`${name}_sum`, { labels, value: sum }), total];
}

function escapeLabel(text: string): string {
  if (!/[\\"\n]/.test(text)) return text;
  return text.replaceAll("\\", "\\\\").replaceAll('"', '\\"').replaceAll("\n", "\\n");
}
