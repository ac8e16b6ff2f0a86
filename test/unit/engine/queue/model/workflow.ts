/**
 * A naive model of one workflow. After each change it rescans all tasks until no rule applies. The
 * test reports what happens to the tasks themselves.
 */
import type {
  FailureRule,
  WorkflowState,
} from "../../../../../src/server/features/workflows/state.ts";

export type ModelState =
  "waiting" | "ready" | "leased" | "completed" | "failed" | "canceled" | "removed";

export interface ModelMember {
  readonly name: string;
  readonly queue: string;
  readonly after: readonly { readonly name: string; readonly onFailure: FailureRule }[];
  state: ModelState;
  /** Whether it was canceled by the workflow, because of a failed dependency. */
  isCut: boolean;
  /** For a removed task, whether it had completed. */
  wasCompleted: boolean;
  token: number;
}

export class ModelWorkflow {
  readonly tasks: ModelMember[] = [];
  state: WorkflowState = "active";

  add(name: string, queue: string, after: ModelMember["after"]): void {
    const fresh = { isCut: false, wasCompleted: false, token: 0 };
    this.tasks.push({ name, queue, after, state: "waiting", ...fresh });
  }

  find(name: string): ModelMember {
    const task = this.tasks.find((one) => one.name === name);
    if (!task) throw new Error(`no task ${name}`);
    return task;
  }

  isOpen({ state }: ModelMember): boolean {
    return state === "waiting" || state === "ready" || state === "leased";
  }

  private isGood({ state, wasCompleted }: ModelMember): boolean {
    return state === "completed" || (state === "removed" && wasCompleted);
  }

  private isBad(task: ModelMember): boolean {
    return !this.isOpen(task) && !this.isGood(task);
  }

  /** Returns whether the task must not run, given which tasks count as failed. */
  private isBlocked(task: ModelMember, isBad: (task: ModelMember) => boolean): boolean {
    return task.after.some((e) => e.onFailure !== "run" && isBad(this.find(e.name)));
  }

  private isFatal({ name }: ModelMember): boolean {
    return this.tasks.some(({ after }) =>
      after.some((e) => e.name === name && e.onFailure === "fail"),
    );
  }

  /** Sets the state of tasks that finished together. */
  set(tasks: readonly ModelMember[], state: ModelState): void {
    for (const task of tasks) {
      if (state === "removed") {
        task.wasCompleted = this.isGood(task);
        task.isCut = false;
      }
      task.state = state;
    }
  }

  /** Cancels all unfinished tasks. */
  end(as: WorkflowState): void {
    this.state = as;
    for (const task of this.tasks) {
      if (!this.isOpen(task)) continue;
      task.state = "canceled";
      task.isCut = as === "failed";
    }
  }

  retry(): void {
    this.rerun(this.tasks.filter((task) => this.isBad(task) && task.state !== "removed"));
  }

  /** Retries finished tasks. Returns how many of them run again. */
  retryTasks(selected: readonly ModelMember[]): number {
    if (this.state === "canceled" || this.state === "expired") return 0;
    const running = this.tasks.filter(({ state }) => state === "leased");
    const needed = running.flatMap(({ after }) => after.map(({ name }) => this.find(name)));
    return this.rerun(selected.filter((one) => one.state !== "completed" || !needed.includes(one)));
  }

  /** Assumes that the selected and the cut tasks run again, then drops those that cannot. */
  private rerun(selected: readonly ModelMember[]): number {
    const again = new Set([...selected, ...this.tasks.filter(({ isCut }) => isCut)]);
    const isBad = (task: ModelMember) => this.isBad(task) && !again.has(task);
    for (let size = -1; size !== again.size;) {
      size = again.size;
      if (this.tasks.some((task) => isBad(task) && this.isFatal(task))) again.clear();
      for (const task of again) if (this.isBlocked(task, isBad)) again.delete(task);
    }
    const count = selected.filter((task) => again.has(task)).length;
    if (count === 0) return 0;
    this.state = "active";
    for (const task of again) Object.assign(task, { state: "waiting", isCut: false });
    return count;
  }

  settle(): void {
    if (this.state !== "active") return;
    const isBad = (task: ModelMember) => this.isBad(task);
    for (let hasChanged = true; hasChanged;) {
      if (this.tasks.some((task) => isBad(task) && this.isFatal(task))) {
        this.end("failed");
        return;
      }
      const cut = this.tasks.find(
        (task) => task.state !== "leased" && this.isOpen(task) && this.isBlocked(task, isBad),
      );
      if (cut) Object.assign(cut, { state: "canceled", isCut: true });
      hasChanged = cut !== undefined;
    }
    for (const task of this.tasks) {
      if (task.state !== "waiting" && task.state !== "ready") continue;
      task.state = task.after.some(({ name }) => this.isOpen(this.find(name)))
        ? "waiting"
        : "ready";
    }
    if (this.tasks.some((task) => this.isOpen(task))) return;
    const isLast = ({ name }: ModelMember) =>
      !this.tasks.some(({ after }) => after.some((edge) => edge.name === name));
    const isStale = ({ after }: ModelMember) =>
      after.some((edge) => edge.onFailure !== "run" && isBad(this.find(edge.name)));
    const isFailed = this.tasks.some((task) => (isBad(task) ? isLast(task) : isStale(task)));
    this.state = isFailed ? "failed" : "completed";
  }
}
