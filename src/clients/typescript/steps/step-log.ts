/** What an execution knows of its task's stored steps. */
import { stepScopeSeparator } from "../../../common/base/task/steps.ts";
import type { Ending, StepResponse, StoredStep } from "./link.ts";

/** Returns whether a step has an outcome. That includes a wait whose signal has not been taken yet. */
export function hasFinished({ state }: StoredStep): boolean {
  return state !== "waiting" && state !== "retrying" && state !== "running";
}

/** Returns whether a wait has a signal that another wait could still take. */
export function isUntaken({ state, provisional }: StoredStep): boolean {
  return state === "completed" && provisional === true;
}

/** Returns an order such that the handler called a step before it received any later outcome. */
export function startOf({ sequence, order }: StoredStep): number {
  return sequence ?? order ?? Number.MAX_SAFE_INTEGER;
}

/** Unlike a wait or a checkpoint, such a step takes turns with compensations. */
export function isWorkStep({ kind }: StoredStep): boolean {
  return kind === "run" || kind === "child";
}

export class StepLog {
  /** Null until the steps have been opened. */
  generation: string | null = null;
  /** The numbers in idempotency keys: by the name of a step, or "" for all others. */
  restarts: ReadonlyMap<string, number> | null = null;
  ending: Ending | null = null;
  /** How long after the last delivery the task may be suspended, in ms. */
  graceMs = 0;
  /** The step that the handler must call before any new one starts, or null. */
  pinned: string | null = null;
  /** The steps up to this order are final and known. */
  cursor = 0;
  /** The names that the handler has called. */
  readonly used = new Set<string>();
  private readonly steps = new Map<string, StoredStep>();
  private lateWork: readonly StoredStep[] = [];
  /** The steps that an earlier execution called after work outside steps, from the last to begin. */
  private late: StoredStep[] = [];
  /** The stored cleanup steps that the handler may not have called yet, and that no retry has waived. */
  private cleanups: string[] = [];
  private lastOrder = 0;
  /** The cursor at the start of the lease. */
  private openedCursor = 0;

  get size(): number {
    return this.steps.size;
  }

  get(name: string): StoredStep | undefined {
    return this.steps.get(name);
  }

  some(test: (step: StoredStep) => boolean): boolean {
    return [...this.steps.values()].some(test);
  }

  /** Whether a step is stored that is not part of a cleanup. */
  get hasWork(): boolean {
    return this.some(({ cleanup }) => !cleanup);
  }

  get failedCleanups(): string[] {
    const steps = [...this.steps.values()];
    return steps.flatMap(({ name, cleanup, state }) => (cleanup && state === "failed" ? name : []));
  }

  hasStepsIn(loop: string, round: number): boolean {
    const prefix = roundPrefix(loop, round);
    return this.some(({ name }) => name.startsWith(prefix));
  }

  /** Whether a step that was stored under this lease has renewed the task's attempts. */
  get hasProgressed(): boolean {
    const isSaved = ({ kind, state }: StoredStep) => kind === "run" && state === "completed";
    return this.some((step) => isSaved(step) && (step.order ?? 0) > this.openedCursor);
  }

  /**
   * Takes the step that an item has stored. A load in the same request may have seen a later state. An
   * outcome whose order the server has not told follows all that are known.
   */
  merge(step: StoredStep): void {
    const known = this.steps.get(step.name);
    const isLoaded = known?.order !== undefined && !isUntaken(known) && step.order === undefined;
    if (isLoaded && (known.state === step.state || !hasFinished(step))) return;
    const isUnordered = step.order === undefined && hasFinished(step);
    this.lastOrder = isUnordered
      ? this.lastOrder + 2 ** -12
      : Math.max(this.lastOrder, step.order ?? 0);
    // A copy would cost a twentieth of a step, and each response is new.
    if (isUnordered) (step as { order?: number }).order = this.lastOrder;
    this.steps.set(step.name, step);
  }

  /** Whether the handler has called all stored steps, apart from those of a cleanup, which may be a hook's. */
  get isReplayed(): boolean {
    return !this.some(
      ({ name, cleanup }) => !cleanup && !this.used.has(name) && !this.isLeftOver(name),
    );
  }

  /** Takes the response to an `open`, or to a `load` of all steps. */
  replace(response: StepResponse): void {
    const { steps = [] } = response;
    this.steps.clear();
    this.cursor = 0;
    this.generation = response.generation ?? "";
    this.restarts = response.restarts ? new Map(Object.entries(response.restarts)) : null;
    this.graceMs = response.graceMs ?? 0;
    this.cleanups = steps.filter((step) => step.cleanup && !step.waived).map(({ name }) => name);
    // A hook does not wait for the calls of a handler that is not replayed.
    const isReplayed = !response.ending?.unwound;
    this.late = steps.filter(
      ({ leadMs, cleanup }) => leadMs !== undefined && (cleanup || isReplayed),
    );
    this.late.sort((a, b) => startOf(b) - startOf(a));
    this.lateWork = this.late.filter((one) => isWorkStep(one) && !one.cleanup && !hasFinished(one));
    this.add(response);
    const isPinned = ({ pinned, name }: StoredStep) => pinned && !this.isLeftOver(name);
    this.pinned = response.ending ? null : (steps.find(isPinned)?.name ?? null);
    this.openedCursor = this.cursor;
  }

  /** Takes the response to a `load` from the cursor. */
  add({ steps = [], ending }: StepResponse): void {
    if (ending && this.ending === null) this.pinned = null;
    this.ending = ending ?? this.ending;
    this.lastOrder = Math.max(this.lastOrder, ending?.interruptedBefore ?? 0);
    for (const step of steps) {
      this.steps.set(step.name, step);
      this.lastOrder = Math.max(this.lastOrder, step.order ?? 0);
      if (!isUntaken(step)) this.cursor = Math.max(this.cursor, step.order ?? 0);
    }
  }

  /** Returns whether a step was stored just after the checkpoint of its round, so that no replay calls it. */
  private isLeftOver(name: string): boolean {
    if (this.used.has(name)) return false;
    return [...name.matchAll(/\/(\d+)(?=\/)/gu)].some(
      (round) => Number(round[1]) < (this.steps.get(name.slice(0, round.index))?.rounds ?? 0),
    );
  }

  private inSequence(): StoredStep[] {
    const steps = [...this.steps.values()].filter(({ name }) => !this.isLeftOver(name));
    return steps.sort((a, b) => startOf(a) - startOf(b));
  }

  /** Returns the last step that has completed work, unless the handler has called it or the one that began next. */
  unreachedWork(): string | null {
    const steps = this.inSequence().filter(({ cleanup }) => !cleanup);
    const at = steps.findLastIndex(
      ({ kind, state }) =>
        kind === "loop" || (state === "completed" && (kind === "run" || kind === "child")),
    );
    const [last, next] = [steps[at], steps[at + 1]];
    if (!last || !next || this.used.has(last.name)) return null;
    const hasBegun = next.state !== "canceled" || startOf(next) !== next.order;
    return hasBegun && this.used.has(next.name) ? null : last.name;
  }

  /** Whether the last stored step is not part of a cleanup, and the handler has not called it. */
  get isBehindWork(): boolean {
    const last = this.inSequence().at(-1);
    return last !== undefined && !last.cleanup && !this.used.has(last.name);
  }

  /** Returns the cleanup step that an earlier execution has begun at the point that this one has reached. */
  nextCleanup(): string | null {
    if (this.cleanups.length === 0) return null;
    this.cleanups = this.cleanups.filter((name) => !this.used.has(name));
    const steps = this.inSequence();
    const reached = steps.findLastIndex(({ name }) => this.used.has(name));
    const next = steps.slice(reached + 1).find(({ waived }) => !waived);
    return next && this.cleanups.includes(next.name) ? next.name : null;
  }

  /** The `sequence` of the last cleanup work of an earlier execution that this one has not called; 0 = none. */
  get uncalledCleanup(): number {
    if (this.cleanups.length === 0) return 0;
    const names = new Set(this.cleanups.filter((name) => !this.used.has(name)));
    const counts = (step: StoredStep) =>
      names.has(step.name) && (isWorkStep(step) || !!step.rounds);
    return names.size === 0 ? 0 : (this.inSequence().findLast(counts)?.sequence ?? 0);
  }

  /** Returns whether a `run` or a loop has begun after an outcome, and is neither finished nor called. */
  precedesUncalledWork(outcome: StoredStep): boolean {
    const { order } = outcome;
    if (order === undefined || isUntaken(outcome)) return false;
    const isOpen = ({ state }: StoredStep) => state === "retrying" || state === "running";
    return this.some((step) => isOpen(step) && startOf(step) > order && !this.used.has(step.name));
  }

  /** Returns the first step that an earlier execution called late, and this one has not called yet. */
  firstUncalled(): StoredStep | undefined {
    while (this.late.length > 0 && this.used.has(this.late.at(-1)?.name ?? "")) this.late.pop();
    return this.late.at(-1);
  }

  /** Returns whether the outcome with this order must follow that of a step. */
  wouldOvertake(step: StoredStep, order: number): boolean {
    // The step may be one of a handler that is not replayed.
    if (this.ending?.unwound) return false;
    const isEarlier = hasFinished(step) && (step.order ?? order) < order;
    return isEarlier && Number.isFinite(order) && !isUntaken(step) && !this.isLeftOver(step.name);
  }

  /** Whether a `run` or a child that an earlier execution called late is unfinished, and has not been called. */
  get hasUncalledWork(): boolean {
    return this.lateWork.some(({ name }) => !this.used.has(name) && !this.isLeftOver(name));
  }

  /** Stops waiting for that step, which the code no longer has. */
  skipUncalled(): void {
    this.late.pop();
  }

  /** Forgets the steps of a loop's round. */
  dropRound(loop: string, round: number): void {
    const prefix = roundPrefix(loop, round);
    for (const name of this.steps.keys()) {
      const isEarlier = name.startsWith(loop + stepScopeSeparator) && this.isLeftOver(name);
      if (isEarlier || name.startsWith(prefix)) this.steps.delete(name);
    }
    for (const name of this.used) if (name.startsWith(prefix)) this.used.delete(name);
    this.late = this.late.filter(({ name }) => !name.startsWith(prefix));
    if (this.pinned?.startsWith(prefix)) this.pinned = null;
  }
}

/** Returns the start of the names of the steps in a loop's round. */
export function roundPrefix(loop: string, round: number): string {
  return `${loop}${stepScopeSeparator}${round}${stepScopeSeparator}`;
}
