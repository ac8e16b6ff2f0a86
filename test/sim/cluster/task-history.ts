/**
 * Checks that the history of each task, as clients observed it, is linearizable against a
 * single-task model. The model has no time: at any point a lease may expire, a nacked task may
 * become ready, or a claim whose response was lost may have taken the task.
 */

import { linearize, type Operation, type Verdict } from "../checkers/linearizable.ts";
import { must } from "../violation.ts";

/** The fields of a task that a read returns. */
interface View {
  readonly state: string;
  readonly attempts: number;
}

interface Task {
  readonly phase: "none" | "open" | "leased" | "completed";
  /** Token and attempts of the last claim whose response arrived. */
  readonly token: number;
  readonly attempts: number;
}

type TaskOperation = Operation<Task>;
type Step = TaskOperation["step"];
type Settled = "done" | "lease_lost" | "nothing" | "unknown";

const initialTask: Task = { phase: "none", token: 0, attempts: 0 };
/** Maximum length of a history that is searched. */
const operationsMax = 1_000;
/** Maximum fraction of tasks whose history is too long to search. */
const unknownMax = 0.01;

export class TaskHistories {
  private readonly histories = new Map<string, Set<TaskOperation>>();
  private readonly now: () => number;

  constructor(now: () => number) {
    this.now = now;
  }

  created(id: string, calledUs: number): void {
    const step: Step = (task) => [task.phase === "none" ? { ...task, phase: "open" } : task];
    this.add(id, { what: "create", calledUs, respondedUs: this.now(), step });
  }

  /** Records a claim, which may precede the producer's response to the create. */
  claimed(id: string, calledUs: number, token: number, attempts: number): void {
    const step: Step = (task) => {
      const isNext = token > task.token && attempts > task.attempts;
      return isNext && task.phase !== "completed" ? [{ phase: "leased", token, attempts }] : [];
    };
    const what = `claim ${token} ${attempts}`;
    this.add(id, { what, calledUs, respondedUs: this.now(), step });
  }

  /** Records that a settle is sent. @returns a callback for its outcome */
  settling(id: string, kind: "complete" | "nack", token: number): (outcome: Settled) => void {
    const calledUs = this.now();
    const what = `${kind} ${token}`;
    const step = done(kind, token);
    const open = { what, calledUs, respondedUs: Number.POSITIVE_INFINITY, step };
    const history = this.add(id, open);
    return (outcome) => {
      if (outcome === "unknown") return;
      history.delete(open);
      if (outcome === "nothing") return;
      const observedStep = outcome === "done" ? step : lost(kind, token);
      history.add({
        ...open,
        what: `${what} ${outcome}`,
        respondedUs: this.now(),
        step: observedStep,
      });
    };
  }

  /** @param view - null if there is no such task */
  read(id: string, calledUs: number, view: View | null): void {
    const what = `read ${view?.state} ${view?.attempts}`;
    this.add(id, { what, calledUs, respondedUs: this.now(), step: seen(view) });
  }

  private add(id: string, operation: TaskOperation): Set<TaskOperation> {
    const history = this.histories.get(id) ?? new Set();
    this.histories.set(id, history.add(operation));
    return history;
  }

  /** Checks the history of every task at the end of a run. */
  check(): void {
    let unknown = 0;
    for (const [id, history] of this.histories) {
      const verdict = verdictOn([...history]);
      if (verdict === "unknown") unknown++;
      must(
        verdict !== "not linearizable",
        "a task is linearizable",
        id,
        ...[...history].map(textOf),
      );
    }
    const max = Math.max(1, this.histories.size * unknownMax);
    must(unknown <= max, "few histories are too long to search", unknown, this.histories.size);
  }
}

function verdictOn(all: readonly TaskOperation[]): Verdict {
  // Each claim has its own token, so at most one of its settles without a response can take effect.
  const open = new Map<string, TaskOperation>();
  for (const one of all) {
    if (!Number.isFinite(one.respondedUs) && !open.has(one.what)) open.set(one.what, one);
  }
  const history = all.filter(
    (one) => Number.isFinite(one.respondedUs) || open.get(one.what) === one,
  );
  return history.length > operationsMax ? "unknown" : linearize(history, initialTask, nameOf);
}

function done(kind: "complete" | "nack", token: number): Step {
  return (task) => {
    if (isRepeated(kind, token, task)) return [task];
    if (task.phase !== "leased" || task.token !== token) return [];
    return [{ ...task, phase: kind === "complete" ? "completed" : "open" }];
  };
}

/** Models `lease_lost`: the lease expired, or another claim holds the task. */
function lost(kind: "complete" | "nack", token: number): Step {
  return (task) => {
    if (isRepeated(kind, token, task)) return [];
    return [task.phase === "leased" && task.token === token ? { ...task, phase: "open" } : task];
  };
}

/** Returns whether the settle duplicates a completion, which gets the same response. */
function isRepeated(
  kind: "complete" | "nack",
  token: number,
  { phase, token: last }: Task,
): boolean {
  return kind === "complete" && phase === "completed" && last === token;
}

function seen(view: View | null): Step {
  return (task) => {
    if (view === null) return task.phase === "none" ? [task] : [];
    const { state, attempts } = view;
    if (task.phase === "completed") return state === "completed" ? [task] : [];
    if (state === "completed" || attempts < task.attempts) return [];
    // Additional attempts come from claims whose responses were lost or are still in flight.
    const hasNewAttempts = attempts > task.attempts;
    if (state === "leased" && !hasNewAttempts) return task.phase === "leased" ? [task] : [];
    return [{ ...task, phase: "open" }];
  };
}

function nameOf({ phase, token, attempts }: Task): string {
  return `${phase} ${token} ${attempts}`;
}

function textOf({ what, calledUs, respondedUs }: TaskOperation): string {
  return `\n  ${calledUs}..${respondedUs} ${what}`;
}
