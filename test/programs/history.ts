/** What a durable run has done, as its handlers, its services and its operator have seen it. */
import type { Job } from "./program.ts";

interface Common {
  /** The `path` of the task's job. */
  readonly task: string;
  readonly ms: number;
}

/** An execution of a handler has received an outcome. */
export interface Saw extends Common {
  readonly kind: "saw";
  /** The step, or else the combinator whose outcome is that of one of the `steps`. */
  readonly name: string;
  readonly steps: readonly string[];
  /** A value, or "!" and an error. */
  readonly outcome: string;
  /** Whether the handler was waiting for just this outcome. */
  readonly isPrompt: boolean;
}

/** The side effect of a step. */
export interface Attempt extends Common {
  readonly kind: "attempt";
  readonly name: string;
  readonly attempt: number;
  readonly input: number;
  readonly key: string;
  readonly isOutage: boolean;
  readonly worker: number;
}

/** An operator has retried a task of this task's tree. */
export interface Retry extends Common {
  readonly kind: "retry";
  readonly isAccepted: boolean;
  /** The task's state before that. */
  readonly state: FinalTask["state"];
  /** The task's stored steps before that, and those of them whose failures were provisional. */
  readonly steps: readonly string[];
  readonly provisional: readonly string[];
}

export type TaskEvent =
  | Saw
  | Attempt
  | Retry
  /** A worker has received the task. */
  | (Common & { readonly kind: "start" })
  /** The server has accepted a signal, or a cancel. */
  | (Common & { readonly kind: "signal"; readonly name: string; readonly payload: string })
  | (Common & { readonly kind: "cancel" });

export interface FinalTask {
  readonly id: string;
  readonly job: Job;
  readonly state: string;
  /** The names of its stored steps. Null if it has completed. */
  readonly steps: readonly string[] | null;
  /** Those of them that have completed. */
  readonly completed: readonly string[];
  readonly result?: unknown;
  readonly error?: string | undefined;
}

export interface History {
  readonly events: readonly TaskEvent[];
  readonly tasks: readonly FinalTask[];
  /** The workers that have crashed or lost their leases, and may have left a step to be repeated. */
  readonly failedWorkers: readonly number[];
  /** How long after it is due an outcome may arrive. Null if faults can delay it. */
  readonly slackMs: number | null;
  /** The warnings of the workers' processes. */
  readonly warnings?: readonly string[];
}

export const canceled = "!canceled";
/** What a cleanup step does to the work that a rejected `Promise.all` has left behind. */
export const abandoned = "!abandoned";
/** What a call throws that the task has left behind, so that its caller returns a permit. */
export const closed = "!closed";

/** A difference between a durable run and the rule. */
export class Difference extends Error {
  /** Stays the same while a program is reduced. */
  readonly rule: string;

  constructor(rule: string, detail: string) {
    super(`${rule}: ${detail}`);
    this.rule = rule;
  }
}

export function describeEvent({ ms, task, kind, ...rest }: TaskEvent): string {
  const {
    steps: _,
    isPrompt: __,
    key: ___,
    ...shown
  } = rest as Partial<Saw & Pick<Attempt, "key">>;
  const fields = Object.entries(shown).map(([name, value]) => `${name}=${value}`);
  return `${String(ms).padStart(8)} ms  ${task}  ${kind} ${fields.join(" ")}`;
}

export const isFinished = ({ state }: { readonly state: string }): boolean =>
  ["completed", "failed", "canceled"].includes(state);
