/** The sparkline of a queue's completed tasks. */
import { useEffect } from "preact/hooks";
import type { QueueJson } from "../pure/types.ts";
import { loadRowPast, samples } from "../summary.ts";
import { Spark } from "./spark.tsx";

/** Debounces loading, so that rows that only scroll past send no request. */
const waitMs = 300;

export function QueueSpark({ queue }: { readonly queue: QueueJson }) {
  const { queue: name, createdPerSecond, settledPerSecond } = queue;
  const isBusy = createdPerSecond + settledPerSecond > 0;
  useEffect(() => {
    if (!isBusy) return undefined;
    const timer = setTimeout(() => loadRowPast(name), waitMs);
    return () => clearTimeout(timer);
  }, [name, isBusy]);
  return (
    <Spark
      samples={samples.of(`q ${name}`)}
      value="completedPerSecond"
      color="--completed"
      width={110}
    />
  );
}
