/** What the model and the product have in common: requests, responses and the visible tasks. */

/** The wall-clock time at which every sequence starts, in ms since 1970. */
export const epochMs = Date.UTC(2030, 0, 1);

/** Formats a time, in ms since the start of the sequence, for a request. */
export const timeText = (ms: number): string => new Date(epochMs + ms).toISOString();

/** The inverse of `timeText`. */
export const timeOf = (text: string): number => Date.parse(text) - epochMs;

/**
 * A request to the HTTP API. Tasks are referred to by name, in `/tasks/:id` and in the fields `ids`
 * and `taskId`, so that a request keeps its meaning when others are removed from a sequence.
 */
export interface ApiRequest {
  /** The method and path as in the reference, such as `POST /tasks/:id/nack`. */
  readonly route: string;
  readonly params?: Readonly<Record<string, string>>;
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: object;
}

export interface ApiResponse {
  readonly status: number;
  /** The parsed body; empty if there is none. */
  readonly body: object;
}

/** A task as `GET /tasks` shows it. Times are ms since the start of the sequence. */
export interface ListedTask {
  readonly id: string;
  /** The shard that the id names. */
  readonly shard: number;
  readonly queue: string;
  readonly payload: string;
  readonly state: string;
  readonly priority: number;
  readonly failureReason: string | null;
  readonly ending: string | undefined;
  readonly attempts: number;
  readonly maxAttempts: number;
  /** `runAt` or `leaseUntil`; null if the task has neither. */
  readonly due: number | null;
  readonly key: string | undefined;
  readonly tags: readonly string[];
  readonly scheduledAt: number | undefined;
}

/** Returns whether `actual` has everything that `expected` names. */
export function matches(actual: unknown, expected: unknown): boolean {
  if (typeof expected !== "object" || expected === null) return actual === expected;
  if (typeof actual !== "object" || actual === null) return false;
  if (Array.isArray(expected) && expected.length !== (actual as unknown[]).length) return false;
  return Object.entries(expected).every(([name, value]) =>
    matches(Reflect.get(actual, name), value),
  );
}
