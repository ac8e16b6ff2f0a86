/**
 * Metrics in the Prometheus text format. This is the only file that imports prom-client. Each node
 * has its own registry, so that two nodes in one process do not share values.
 *
 * Labels are fixed when an instrument is created, and the label sets per name are capped, so client
 * input cannot create series. Counters and gauges are plain fields that are copied to prom-client
 * at each scrape, because its `inc` hashes the labels on every call.
 */
import { Counter as PromCounter, Gauge as PromGauge, Registry } from "prom-client";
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
  /** Media type of the exposition. */
  readonly contentType: string;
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

/**
 * One series of a histogram, as plain counts per bucket. prom-client's `observe` took 1.2% of a
 * node's CPU with one task per message.
 */
class HistogramSeries implements Histogram {
  readonly labels: Labels;
  private readonly bounds: readonly number[];
  private readonly counts: Float64Array;
  sum = 0;

  constructor(labels: Labels, bounds: readonly number[]) {
    this.labels = labels;
    this.bounds = bounds;
    this.counts = new Float64Array(bounds.length + 1);
  }

  observe(value: number): void {
    const { bounds, counts } = this;
    let i = 0;
    while (i < bounds.length && value > (bounds[i] as number)) i++;
    counts[i] = (counts[i] as number) + 1;
    this.sum += value;
  }

  get count(): number {
    return this.counts.reduce((total, count) => total + count, 0);
  }

  /** Returns the samples in prom-client's format, with cumulative buckets. */
  values(name: string) {
    const { labels, bounds, counts } = this;
    let below = 0;
    const buckets = Array.from(counts, (count, i) => {
      below += count;
      const le = i < bounds.length ? String(bounds[i]) : "+Inf";
      return { metricName: `${name}_bucket`, labels: { le, ...labels }, value: below };
    });
    return [
      ...buckets,
      { metricName: `${name}_sum`, labels, value: this.sum },
      { metricName: `${name}_count`, labels, value: below },
    ];
  }
}

/** Presents our histograms to prom-client as a metric family. */
class HistogramFamily {
  readonly name: string;
  readonly series: HistogramSeries[] = [];
  private readonly help: string;
  private readonly bounds: readonly number[];

  constructor(name: string, help: string, bounds: readonly number[]) {
    this.name = name;
    this.help = help;
    this.bounds = bounds;
  }

  labels(labels: Labels): Histogram {
    return seriesFor(
      this.series,
      this.name,
      labels,
      () => new HistogramSeries(labels, this.bounds),
    );
  }

  async get() {
    const values = this.series.flatMap((one) => one.values(this.name));
    return { name: this.name, help: this.help, type: "histogram", values, aggregator: "sum" };
  }
}

type Family =
  | { readonly kind: "counter"; readonly metric: PromCounter; readonly series: Series[] }
  | { readonly kind: "gauge"; readonly metric: PromGauge; readonly series: Series[] }
  | { readonly kind: "collected"; readonly text: () => Slices<string> }
  | { readonly kind: "histogram"; readonly metric: HistogramFamily };

export function createMetrics(): MetricsRegistry {
  return new PromMetrics();
}

class PromMetrics implements MetricsRegistry {
  private readonly registry = new Registry();
  private readonly families = new Map<string, Family>();

  get contentType(): string {
    return this.registry.contentType;
  }

  counter(name: string, help: string, labels: Labels = {}): Counter {
    let family = this.families.get(name);
    if (family === undefined) {
      const metric = new PromCounter(this.config(name, help, labels));
      family = { kind: "counter", metric, series: [] };
      this.families.set(name, family);
    }
    assert(family.kind === "counter", "one metric has one kind", name, family.kind);
    return seriesFor(family.series, name, labels, () => new Series(labels));
  }

  gauge(name: string, help: string, labels: Labels = {}): Gauge {
    let family = this.families.get(name);
    if (family === undefined) {
      const metric = new PromGauge(this.config(name, help, labels));
      family = { kind: "gauge", metric, series: [] };
      this.families.set(name, family);
    }
    assert(family.kind === "gauge", "one metric has one kind", name, family.kind);
    return seriesFor(family.series, name, labels, () => new Series(labels));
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
    assert(!this.families.has(name), "a collected metric is registered once", name);
    const head = `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
    function* text(): Slices<string> {
      const samples = collect();
      yield;
      const rows: string[] = [];
      yield* scanInSlices(samples, (sample) => rows.push(...linesOf(sample)));
      return rows.length === 0 ? "" : head + rows.slice(0, constants.metricRows).join("");
    }
    this.families.set(name, { kind: "collected", text });
  }

  histogram(
    name: string,
    help: string,
    buckets: readonly number[],
    labels: Labels = {},
  ): Histogram {
    let family = this.families.get(name);
    if (family === undefined) {
      const metric = new HistogramFamily(name, help, buckets);
      // The registry uses only a metric's name and `get`.
      this.registry.registerMetric(metric as unknown as PromGauge);
      family = { kind: "histogram", metric };
      this.families.set(name, family);
    }
    assert(family.kind === "histogram", "one metric has one kind", name, family.kind);
    return family.metric.labels(labels);
  }

  totals(name: string): { readonly count: number; readonly sum: number } {
    const family = this.families.get(name);
    const series = family?.kind === "histogram" ? family.metric.series : [];
    const sumOf = (of: (one: HistogramSeries) => number) =>
      series.reduce((total, one) => total + of(one), 0);
    return { count: sumOf(({ count }) => count), sum: sumOf(({ sum }) => sum) };
  }

  /** Yields to the event loop while rendering, because a thousand queues produce 4,000 series. */
  async render(): Promise<string> {
    const texts: string[] = [];
    let collected = "";
    let fromMs = performance.now();
    const isDue = () => performance.now() - fromMs >= renderMs;
    const pause = async () => {
      await new Promise((resolve) => setImmediate(resolve));
      fromMs = performance.now();
    };
    for (const [name, family] of this.families) {
      if (family.kind === "collected") {
        const slices = family.text();
        let slice = slices.next();
        for (; !slice.done; slice = slices.next()) if (isDue()) await pause();
        collected += slice.value;
      } else {
        refresh(family);
        texts.push(`${await this.registry.getSingleMetricAsString(name)}\n`);
      }
      if (isDue()) await pause();
    }
    return texts.join("\n") + collected;
  }

  private config(name: string, help: string, labels: Labels) {
    return { name, help, labelNames: Object.keys(labels), registers: [this.registry] };
  }
}

/** Rendering yields to the event loop after this time, ms. */
const renderMs = 2;

/** Returns the series with these labels, creating it on first use. */
function seriesFor<T extends { readonly labels: Labels }>(
  all: T[],
  name: string,
  labels: Labels,
  create: () => T,
): T {
  const key = JSON.stringify(labels);
  const known = all.find((one) => JSON.stringify(one.labels) === key);
  if (known !== undefined) return known;
  assert(all.length < constants.metricSeries, "series of one metric", name, all.length);
  const series = create();
  all.push(series);
  return series;
}

/**
 * Formats one line of the exposition. prom-client, which hashes and validates every series, took 25
 * ms for the 4,000 series of a thousand queues. This takes a fifth of that.
 */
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

/** Copies a family's current values to prom-client. */
function refresh(family: Exclude<Family, { kind: "collected" }>): void {
  if (family.kind === "counter") {
    family.metric.reset();
    for (const { labels, value } of family.series) family.metric.inc(labels, value);
  } else if (family.kind === "gauge") {
    for (const { labels, value } of family.series) family.metric.set(labels, value);
  }
}
