/** What a history proves about each task, however slow the requests were. */
import {
  type Attempt,
  type Cancel,
  type Change,
  type Create,
  type Delivery,
  type History,
  type ListedTask,
  leaseMs,
  type Settle,
  type Span,
  type StepEvent,
  type StoredTask,
  type TaskName,
} from "./history.ts";

/** Everything that the history contains about one task. */
export interface TaskFacts extends TaskName {
  readonly creates: Create[];
  readonly cancels: Cancel[];
  readonly changes: Change[];
  readonly steps: StepEvent[];
  /** In the order of their tokens. */
  readonly deliveries: Delivery[];
  readonly listed: ListedTask[];
}

/**
 * The share of a lease, delay or period that must have passed on the clients' clock. A new leader
 * continues an estimate of its predecessor's time, so durations are not exact across a failover.
 */
export const durationShare = 0.5;

export const isOk = ({ outcome }: Attempt): boolean => outcome === "ok";
export const labelOf = ({ queue, name }: TaskName): string => `${queue}/${name}`;

export class Facts {
  readonly history: History;
  readonly tasks: readonly TaskFacts[];
  private readonly byLabel = new Map<string, TaskFacts>();

  constructor(history: History) {
    this.history = history;
    for (const create of history.creates) this.add(create).creates.push(create);
    for (const cancel of history.cancels) this.add(cancel).cancels.push(cancel);
    for (const change of history.changes) this.add(change).changes.push(change);
    for (const event of history.steps) this.add(event).steps.push(event);
    for (const task of history.listed ?? []) this.add(task).listed.push(task);
    for (const delivery of [...history.deliveries].sort((a, b) => a.token - b.token)) {
      this.add(delivery).deliveries.push(delivery);
    }
    this.tasks = [...this.byLabel.values()];
  }

  private add({ queue, name }: TaskName): TaskFacts {
    const task = this.task({ queue, name });
    this.byLabel.set(labelOf(task), task);
    return task;
  }

  task({ queue, name }: TaskName): TaskFacts {
    const known = this.byLabel.get(labelOf({ queue, name }));
    const requests = { creates: [], cancels: [], changes: [] };
    return known ?? { queue, name, ...requests, steps: [], deliveries: [], listed: [] };
  }

  tasksOf(queue: string): readonly TaskFacts[] {
    return this.tasks.filter((task) => task.queue === queue);
  }

  mayHaveApplied({ outcome }: Attempt): boolean {
    return outcome !== "rejected";
  }

  /** Whether a restore before `byMs` may have undone something that was acknowledged at `endMs`. */
  mayBeUndone({ endMs }: Pick<Span, "endMs">, byMs = Number.POSITIVE_INFINITY): boolean {
    return this.history.restores.some(
      ({ backup, atMs }) => backup.startMs <= endMs && endMs < atMs && atMs < byMs,
    );
  }

  /** Whether a restore before `byMs` has certainly undone a request. */
  isUndone({ startMs, endMs }: Span, byMs = Number.POSITIVE_INFINITY): boolean {
    return this.history.restores.some(
      ({ backup, atMs }) => backup.endMs < startMs && endMs < atMs && atMs < byMs,
    );
  }

  /** The time of the first restore after `ms`, or infinity. */
  nextRestore(ms: number): number {
    return Math.min(...this.history.restores.map(({ atMs }) => atMs).filter((atMs) => atMs > ms));
  }

  /** Whether a request may have taken effect, and may have survived the restores before `byMs`. */
  mayHold(attempt: Attempt, byMs?: number): boolean {
    return this.mayHaveApplied(attempt) && !this.isUndone(attempt, byMs);
  }

  /** Whether a request has taken effect, and has survived the restores before `byMs`. */
  holds(attempt: Attempt, byMs?: number): boolean {
    return isOk(attempt) && !this.mayBeUndone(attempt, byMs);
  }

  /** Whether a restore may have taken away the step that a handler saw, before `byMs`. */
  mayBeForgotten({ startMs, endMs }: StepEvent, byMs?: number): boolean {
    // A handler can outlive a restore, and then still has the steps of the old cluster.
    return this.mayBeUndone({ endMs: Math.min(endMs, this.nextRestore(startMs) - 1) }, byMs);
  }

  /** The task's attempts to finish in this way that may have taken effect. */
  completions({ deliveries }: TaskFacts, action: Settle["action"] = "complete"): readonly Settle[] {
    return deliveries
      .flatMap(({ settles }) => settles)
      .filter((settle) => settle.action === action && this.mayHaveApplied(settle));
  }

  /** Whether a retry may have made the task ready again after a settle, and before `byMs`. */
  mayBeRetried({ changes }: TaskFacts, settle: Attempt, byMs = Number.POSITIVE_INFINITY): boolean {
    return changes.some(
      (retry) =>
        retry.action === "retry" &&
        this.mayHold(retry, byMs) &&
        retry.startMs < byMs &&
        (!isOk(retry) || retry.endMs > settle.startMs),
    );
  }

  /** Whether the task's webhook has been called since its last delivery. */
  hasWebhookCall(task: StoredTask): boolean {
    const sinceMs = this.task(task).deliveries.at(-1)?.endMs ?? 0;
    return this.history.webhooks.some(({ id, atMs }) => id === task.id && atMs >= sinceMs);
  }

  /**
   * The time during which a delivery's lease was certainly valid; empty if it ends before it starts.
   * An accepted settle proves that the lease lasted until the first settle was sent.
   */
  lease({ startMs, endMs, settles }: Delivery): Span {
    const settledMs = settles[0]?.startMs ?? Number.POSITIVE_INFINITY;
    if (settles.some(isOk)) return { startMs: endMs, endMs: settledMs };
    const expiresMs = startMs + leaseMs * durationShare;
    return { startMs: endMs, endMs: Math.min(settledMs, expiresMs, this.nextRestore(endMs)) };
  }
}

/** Returns each pair of items once, the earlier item first. */
export function* pairs<T>(items: readonly T[]): Generator<readonly [T, T]> {
  for (const [i, first] of items.entries()) {
    for (const second of items.slice(i + 1)) yield [first, second];
  }
}

/** Returns the first time at which more than `max` spans overlap, or null. */
export function firstExcess(spans: readonly Span[], max: number): number | null {
  const covering = (ms: number) => spans.filter((span) => span.startMs <= ms && ms < span.endMs);
  const starts = spans.map(({ startMs }) => startMs).sort((a, b) => a - b);
  return starts.find((ms) => covering(ms).length > max) ?? null;
}

export function groupBy<T>(items: readonly T[], keyOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) groups.set(keyOf(item), [...(groups.get(keyOf(item)) ?? []), item]);
  return groups;
}
