/** The options of unique tasks (features/unique), and their validation for the SDK and both edges. */
import { constants } from "../constants/index.ts";

/** How long a task holds its key: until it is first claimed, or until it finishes. */
export const uniqueScopes = ["waiting", "unfinished"] as const;
/**
 * What a create does if the key is held:
 * - `keep`: returns the existing task.
 * - `replace`: cancels the existing task and creates a new one.
 * - `postpone`: delays the existing task by the new task's delay.
 * - `reject`: fails.
 */
export const duplicateRules = ["keep", "replace", "postpone", "reject"] as const;
/** The outcomes of a create. */
export const uniqueOutcomes = ["created", "kept", "replaced", "postponed"] as const;

/** `kept` means that the task already existed, and `postponed` that it existed and was delayed. */
export type UniqueOutcome = "created" | "kept" | "replaced" | "postponed";

/** Returns whether the outcome refers to a task that an earlier create has made. */
export function keepsExisting(outcome: UniqueOutcome | undefined): boolean {
  return outcome === "kept" || outcome === "postponed";
}

/** The options that make a task unique. They exclude `idempotencyKey` and `runAt`. */
export interface UniqueFields {
  /** A key of 1..256 bytes. At most one task of a queue holds a given key at a time. */
  readonly uniqueKey?: string | undefined;
  /**
   * How long a task holds the key: until a worker claims it (`waiting`) or until it finishes
   * (`unfinished`). Defaults to `unfinished`.
   */
  readonly uniqueFor?: "waiting" | "unfinished" | undefined;
  /**
   * The minimum time in seconds for which the key is held, counted from the task's creation. This
   * allows one task per period.
   */
  readonly uniqueSeconds?: number | undefined;
  /**
   * What a create does while the key is held. `keep` returns the existing task, `replace` replaces
   * it, `postpone` delays it by `delaySeconds`, and `reject` fails with `idempotency_conflict`.
   * `replace` and `postpone` require `uniqueFor: "waiting"`. Defaults to `keep`.
   */
  readonly onDuplicate?: "keep" | "replace" | "postpone" | "reject" | undefined;
  /** For `replace` and `postpone`, the maximum total delay in seconds after the first create. */
  readonly maxDelaySeconds?: number | undefined;
}

export interface UniqueRule {
  /** The key's UTF-8 bytes as a Latin-1 string. */
  readonly key: string;
  readonly scope: (typeof uniqueScopes)[number];
  /**
   * The minimum time for which the key is held after the task's creation, unless the task finishes
   * unsuccessfully; 0 if only the scope applies.
   */
  readonly windowMs: number;
  readonly onDuplicate: (typeof duplicateRules)[number];
  /**
   * How long after the first create `replace` and `postpone` may delay the task; 0 for no limit.
   */
  readonly maxDelayMs: number;
}

/** Returns only the unique options of a task, or null if it sets none. */
export function pickUniqueFields(task: UniqueFields): UniqueFields | null {
  const { uniqueKey, uniqueFor, uniqueSeconds, onDuplicate, maxDelaySeconds } = task;
  if ((uniqueKey ?? uniqueFor ?? uniqueSeconds ?? onDuplicate ?? maxDelaySeconds) === undefined)
    return null;
  return { uniqueKey, uniqueFor, uniqueSeconds, onDuplicate, maxDelaySeconds };
}

const durationRule = `must be 0.001 to ${constants.delaySecondsMax}`;

/** Each way in which the options can be invalid. */
export const uniqueFaults = {
  key: ["uniqueKey", `must have at most ${constants.idempotencyKeyBytes} bytes`],
  noKey: ["uniqueKey", "must be a string that is not empty, for a task with unique options"],
  scope: ["uniqueFor", `must be one of ${uniqueScopes.join(", ")}`],
  window: ["uniqueSeconds", durationRule],
  onDuplicate: ["onDuplicate", `must be one of ${duplicateRules.join(", ")}`],
  replace: ["onDuplicate", "replace needs uniqueFor waiting, without uniqueSeconds"],
  postpone: ["onDuplicate", "postpone needs uniqueFor waiting, without uniqueSeconds"],
  maxDelay: ["maxDelaySeconds", durationRule],
  unusedMaxDelay: ["maxDelaySeconds", "requires onDuplicate replace or postpone"],
  idempotencyKey: ["idempotencyKey", "cannot be combined with a unique key"],
  runAt: ["runAt", "cannot be combined with a unique key: use a delay"],
} as const;

/** The name of an invalid option, and the rule that it breaks. */
export type UniqueFault = (typeof uniqueFaults)[keyof typeof uniqueFaults];

/** Returns the first fault of a unique task's options, or null. */
export function findUniqueFault(
  { uniqueKey, uniqueFor, uniqueSeconds, onDuplicate, maxDelaySeconds }: UniqueFields,
  hasIdempotencyKey: boolean,
  hasRunAt: boolean,
): UniqueFault | null {
  if (typeof uniqueKey !== "string" || uniqueKey === "") return uniqueFaults.noKey;
  if (Buffer.byteLength(uniqueKey) > constants.idempotencyKeyBytes) return uniqueFaults.key;
  if (hasIdempotencyKey) return uniqueFaults.idempotencyKey;
  if (hasRunAt) return uniqueFaults.runAt;
  if (uniqueFor !== undefined && !uniqueScopes.includes(uniqueFor)) return uniqueFaults.scope;
  if (onDuplicate !== undefined && !duplicateRules.includes(onDuplicate))
    return uniqueFaults.onDuplicate;
  if (!isAbsentOrDuration(uniqueSeconds)) return uniqueFaults.window;
  if (!isAbsentOrDuration(maxDelaySeconds)) return uniqueFaults.maxDelay;
  if (onDuplicate !== "replace" && onDuplicate !== "postpone")
    return maxDelaySeconds === undefined ? null : uniqueFaults.unusedMaxDelay;
  // Otherwise a duplicate that arrives while the first task is running would be lost.
  return uniqueFor === "waiting" && uniqueSeconds === undefined ? null : uniqueFaults[onDuplicate];
}

function isAbsentOrDuration(seconds: unknown): boolean {
  if (typeof seconds !== "number") return seconds === undefined;
  return seconds >= 0.001 && seconds <= constants.delaySecondsMax;
}

/** Applies the defaults to options in which `findUniqueFault` has found nothing. */
export function uniqueRuleOf(fields: UniqueFields): UniqueRule {
  const { uniqueKey = "", uniqueSeconds = 0, maxDelaySeconds = 0 } = fields;
  const isAscii = Buffer.byteLength(uniqueKey) === uniqueKey.length;
  return {
    key: isAscii ? uniqueKey : Buffer.from(uniqueKey).toString("latin1"),
    scope: fields.uniqueFor ?? "unfinished",
    windowMs: Math.ceil(uniqueSeconds * 1000),
    onDuplicate: fields.onDuplicate ?? "keep",
    maxDelayMs: Math.ceil(maxDelaySeconds * 1000),
  };
}
