/** A time series chart. */
import { useEffect, useRef } from "preact/hooks";
import { afterPaint } from "../after-paint.ts";
import { count, localOffset, rate } from "../pure/format.ts";
import { type Line, type Sample, sampleIndex } from "../pure/samples.ts";
import { Panel } from "./basic.tsx";
import type { Plot } from "./plot.ts";
import { theme } from "./theme.tsx";

const throughput: readonly Line[] = [
  { label: "Coming in", color: "--ready", value: sampleIndex("createdPerSecond") },
  { label: "Completed", color: "--completed", value: sampleIndex("completedPerSecond") },
  { label: "Errors", color: "--failed", value: sampleIndex("failedPerSecond") },
];
const backlog: readonly Line[] = [
  { label: "Ready", color: "--ready", value: sampleIndex("ready") },
  { label: "Running", color: "--leased", value: sampleIndex("leased") },
];

/** The throughput and the backlog of a queue or a tenant. */
export function Charts({ history }: { readonly history: readonly Sample[] }) {
  return (
    <div class="columns">
      <Panel title="Tasks per second">
        <Chart label="Tasks per second" samples={history} lines={throughput} unit={rate} />
      </Panel>
      <Panel title="Backlog">
        <Chart label="Backlog" samples={history} lines={backlog} unit={count} />
      </Panel>
    </div>
  );
}

/** @param unit - formats a value for the axis and the legend */
function Chart(props: {
  readonly label: string;
  readonly samples: readonly Sample[];
  readonly lines: readonly Line[];
  readonly unit: (value: number) => string;
}) {
  const { label, samples, lines, unit } = props;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<Plot | null>(null);
  const currentTheme = theme.value;
  const data: [number[], ...number[][]] = [
    samples.map(({ atMs }) => atMs / 1_000),
    ...lines.map(({ value }) => samples.map(({ values }) => values[value] ?? 0)),
  ];
  const newest = useRef(data);
  newest.current = data;
  useEffect(() => {
    let isUnmounted = false;
    const draw = async (): Promise<void> => {
      const { drawPlot } = await import("./plot.ts");
      if (isUnmounted || container.current === null) return;
      plot.current = drawPlot(container.current, lines, unit, newest.current);
    };
    // If the library fails to load, as after an upgrade, only the legend's numbers are shown.
    afterPaint(() => void draw().catch(() => undefined));
    return () => {
      isUnmounted = true;
      plot.current?.destroy();
      plot.current = null;
    };
  }, [currentTheme]);
  useEffect(() => plot.current?.setData(newest.current), [samples]);
  const last = samples.at(-1)?.values ?? [];
  const description = lines
    .map((line) => `${line.label} ${unit(last[line.value] ?? 0)}`)
    .join(", ");
  return (
    <figure class="chart">
      <figcaption>
        {lines.map((line) => (
          <span key={line.label} style={{ "--mark": `var(${line.color})` }}>
            {line.label} <b>{unit(last[line.value] ?? 0)}</b>
          </span>
        ))}
      </figcaption>
      <div ref={container} role="img" aria-label={`${label}: ${description}`} />
      <small class="zone">{localOffset(new Date()).name}</small>
    </figure>
  );
}
