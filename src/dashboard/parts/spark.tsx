import { linePoints, type Sample, type SampledNumber, sampleIndex } from "../pure/samples.ts";

/** A sparkline. It is decorative: the number beside it has the same information. */
export function Spark(props: {
  readonly samples: readonly Sample[];
  readonly value: SampledNumber;
  readonly color?: string;
  readonly width?: number;
  readonly height?: number;
}) {
  const { color = "--accent", width = 96, height: high = 26 } = props;
  const value = sampleIndex(props.value);
  const samples = props.samples.filter(({ values }) => value < values.length);
  if (samples.length < 2) return <span class="spark" style={{ width: `${width}px` }} />;
  const points = linePoints(samples, value, { width, height: high });
  return (
    <svg
      class="spark"
      width={width}
      height={high}
      viewBox={`0 0 ${width} ${high}`}
      preserveAspectRatio="none"
      aria-hidden="true"
      style={{ color: `var(${color})` }}
    >
      <polygon points={`0,${high} ${points} ${width},${high}`} />
      <polyline points={points} />
    </svg>
  );
}
