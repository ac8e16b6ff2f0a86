/** Describes where a task stands, for the lists of the CLI and the dashboard. */
import type { TaskState } from "./state.ts";

/** The fields of a task's record that say so. */
interface TaskStanding {
  readonly state: TaskState;
  readonly waitsFor?: string;
  readonly step?: string;
  readonly stepAttempts?: number;
  readonly ending?: string;
}

/** Returns what qualifies the state, such as `signal "approved"`; "" if nothing does. */
export function stateDetail({ state, waitsFor, step, stepAttempts, ending }: TaskStanding): string {
  const kind = state === "waiting" ? waitsFor : undefined;
  const parts = [
    step === undefined ? kind : `${kind ?? "step"} "${step}"`,
    stepAttempts && `attempt ${stepAttempts}`,
    ending && `cleans up, then ${ending}`,
  ];
  return parts.filter(Boolean).join(", ");
}

/** Returns the state with its detail, such as `waiting · signal "approved"`. */
export function stateSummary(task: TaskStanding): string {
  const detail = stateDetail(task);
  return detail === "" ? task.state : `${task.state} · ${detail}`;
}

/** Describes the attempt of a step, as in `"ship", attempt 2`. Returns "" for an attempt of the handler. */
export function stepOfAttempt(attempt: { readonly step?: string; readonly stepAttempt?: number }) {
  const { step, stepAttempt } = attempt;
  return stepAttempt ? `"${step}", attempt ${stepAttempt}` : "";
}
