/** The interface through which a node reports spans for its work on tasks. */

/** A batch of tasks, at least one of which has a sampled trace. */
export interface TracedBatch {
  readonly operation: "create" | "claim" | "settle";
  /** "" if the tasks belong to several queues. */
  readonly queue: string;
  /** The distinct `traceparent` values of the sampled traces: 1 to `constants.spanTraces`. */
  readonly traces: readonly string[];
  /** Number of tasks in the batch, and how many of them were rejected. */
  readonly tasks: number;
  readonly rejected: number;
  readonly durationMs: number;
}

export interface TaskTracer {
  record(record: TracedBatch): void;
}
