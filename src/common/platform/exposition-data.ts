/** Converts the Prometheus text format to cumulative OpenTelemetry metrics with the same names. */
import { type HrTime, ValueType } from "@opentelemetry/api";
import {
  AggregationTemporality,
  type DataPoint,
  DataPointType,
  type MetricData,
} from "@opentelemetry/sdk-metrics";

/** When the counters started, and when they were read. */
export interface ExportInterval {
  readonly startTime: HrTime;
  readonly endTime: HrTime;
}

interface Sample {
  /** The metric's name, with the suffix `_bucket`, `_sum` or `_count` for histograms. */
  readonly name: string;
  readonly labels: Record<string, string>;
  readonly value: number;
}

interface Family {
  readonly name: string;
  readonly type: string;
  readonly help: string;
  readonly samples: Sample[];
}

type Histogram = Extract<MetricData, { dataPointType: DataPointType.HISTOGRAM }>["dataPoints"][0];

const labelPattern = /([a-zA-Z_]\w*)="((?:[^"\\]|\\.)*)"/gu;
const samplePattern = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)/u;

/** @param text - a scrape response in which every metric has HELP and TYPE lines */
export function toOtelMetrics(text: string, interval: ExportInterval): MetricData[] {
  return familiesOf(text).map((family) => toMetric(family, interval));
}

function familiesOf(text: string): Family[] {
  const families: Family[] = [];
  let help = "";
  for (const line of text.split("\n")) {
    const [, keyword, name = "", rest = ""] = /^# (HELP|TYPE) (\S+) ?(.*)$/u.exec(line) ?? [];
    if (keyword === "HELP") help = rest;
    if (keyword === "TYPE") families.push({ name, type: rest, help, samples: [] });
    const [, sample, labelText = "", value] = samplePattern.exec(line) ?? [];
    if (sample === undefined) continue;
    const labels: Record<string, string> = {};
    for (const [, label = "", text = ""] of labelText.matchAll(labelPattern)) {
      labels[label] = text.replace(/\\(.)/gu, (_, char) => (char === "n" ? "\n" : char));
    }
    families.at(-1)?.samples.push({ name: sample, labels, value: numberOf(value) });
  }
  return families;
}

function numberOf(text = ""): number {
  return text === "+Inf" ? Number.POSITIVE_INFINITY : Number(text);
}

function toMetric({ name, type, help, samples }: Family, interval: ExportInterval): MetricData {
  const common = {
    descriptor: { name, description: help, unit: "", valueType: ValueType.DOUBLE },
    aggregationTemporality: AggregationTemporality.CUMULATIVE,
  };
  if (type === "histogram") {
    const dataPoints = histogramsOf(samples, interval);
    return { ...common, dataPointType: DataPointType.HISTOGRAM, dataPoints };
  }
  const dataPoints = samples.map(({ labels, value }): DataPoint<number> => {
    return { ...interval, attributes: labels, value };
  });
  if (type !== "counter") return { ...common, dataPointType: DataPointType.GAUGE, dataPoints };
  return { ...common, dataPointType: DataPointType.SUM, isMonotonic: true, dataPoints };
}

/** Groups the samples whose labels differ only in `le` into histograms. */
function histogramsOf(samples: readonly Sample[], interval: ExportInterval): Histogram[] {
  const series = new Map<string, { labels: Record<string, string>; samples: Sample[] }>();
  for (const sample of samples) {
    const { le: _, ...labels } = sample.labels;
    const key = JSON.stringify(Object.entries(labels).sort());
    const known = series.get(key) ?? { labels, samples: [] };
    known.samples.push(sample);
    series.set(key, known);
  }
  return [...series.values()].map(({ labels, samples: own }) => {
    const totalOf = (suffix: string) => own.find(({ name }) => name.endsWith(suffix))?.value ?? 0;
    const below = own
      .filter(({ name }) => name.endsWith("_bucket"))
      .map(({ labels: { le }, value }) => [numberOf(le), value] as const)
      .sort(([a], [b]) => a - b);
    const boundaries = below.map(([bound]) => bound).filter(Number.isFinite);
    const counts = below.map(([, count], i) => count - (below[i - 1]?.[1] ?? 0));
    const value = {
      buckets: { boundaries, counts },
      sum: totalOf("_sum"),
      count: totalOf("_count"),
    };
    return { ...interval, attributes: labels, value };
  });
}
