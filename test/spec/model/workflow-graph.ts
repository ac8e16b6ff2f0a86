/** workflows.md: one workflow, and what its dependencies demand of its tasks. */

import { cancel, startOver } from "./admin.ts";
import { hasCompensated } from "./children.ts";
import type { Model } from "./model.ts";
import { deleteAfter } from "./retention.ts";
import {
  isEnding,
  isFinished,
  isQueued,
  isUnfinished,
  isWaiting,
  type State,
  type Task,
  toMs,
} from "./task.ts";

interface Edge {
  readonly from: Member;
  /** What happens if `from` fails. */
  readonly policy: string;
}

export interface Member {
  readonly task: Task;
  readonly after: readonly Edge[];
  /** How the task finished, which a purge does not change; null while it is unfinished. */
  outcome: State | null;
  /** Whether the workflow itself canceled the task, and so may revive it. */
  isRevivable: boolean;
  /** The step in which the task was retried from a state other than `canceled`. */
  retriedIn: number;
}

export interface WorkflowTimes {
  readonly deadlineSeconds?: number;
  readonly retentionSeconds?: number;
}

const hasFailed = ({ outcome }: Member) => outcome !== null && outcome !== "completed";

/** Returns whether a member depends, without `=run`, on one of those for which `fails` holds. */
const isCutOff = ({ after }: Member, fails = hasFailed) =>
  after.some(({ from, policy }) => policy !== "run" && fails(from));

export class Workflow {
  readonly members: Member[] = [];
  state: "active" | "completed" | "failed" | "canceled" | "expired" = "active";
  /** The state that it gets once its canceled tasks have run their cleanups. */
  ending: "failed" | "canceled" | "expired" | null = null;
  private readonly model: Model;
  private readonly times: WorkflowTimes;
  /** When the workflow last became active, or finished. */
  private since: number;

  constructor(model: Model, times: WorkflowTimes) {
    this.model = model;
    this.times = times;
    this.since = model.now;
  }

  private isFatal(member: Member): boolean {
    return this.members.some(({ after }) =>
      after.some((e) => e.from === member && e.policy === "fail"),
    );
  }

  /** A child can compensate after its parent has been canceled. */
  private mayRevive({ isRevivable, task }: Member): boolean {
    return isRevivable && !hasCompensated(this.model, task);
  }

  /** Returns the members that would be canceled again at once if `selected` ran again. */
  refused(selected: readonly Task[]): Set<Member> {
    const refused = new Set<Member>();
    const staysFailed = (member: Member) =>
      hasFailed(member) &&
      (refused.has(member) || !(this.mayRevive(member) || selected.includes(member.task)));
    for (let size = -1; size !== refused.size;) {
      size = refused.size;
      const isDoomed = this.members.some((member) => staysFailed(member) && this.isFatal(member));
      for (const member of this.members) {
        if (isDoomed || isCutOff(member, staysFailed)) refused.add(member);
      }
    }
    return refused;
  }

  become(state: Workflow["state"]): void {
    if (state !== this.state) this.since = this.model.now;
    this.state = state;
  }

  /** Cancels the unfinished tasks, and finishes the workflow unless they need a cleanup. */
  end(state: "failed" | "canceled" | "expired"): void {
    for (const member of this.members) this.cancel(member, state === "failed");
    this.ending = this.members.some(({ task }) => isUnfinished(task)) ? state : null;
    if (this.ending === null) this.become(state);
  }

  private cancel(member: Member, isRevivable: boolean): void {
    const { task } = member;
    if (!isUnfinished(task) || isEnding(task)) return;
    cancel(this.model, task);
    if (task.ending) task.ending.isRevivable = isRevivable;
    else member.isRevivable = isRevivable;
  }

  update(): void {
    const { model, members, times } = this;
    if (this.state !== "active") {
      const end = this.since + toMs(times.retentionSeconds ?? 86_400);
      for (const { task } of members) if (isFinished(task)) deleteAfter(model, task, end);
      return;
    }
    if (this.ending) {
      this.end(this.ending);
      return;
    }
    const refused = members.some(({ isRevivable }) => isRevivable) ? this.refused([]) : null;
    for (const member of members) {
      if (this.mayRevive(member) && !refused?.has(member)) startOver(model, member.task, null);
    }
    const isDoomed = () => members.some((member) => hasFailed(member) && this.isFatal(member));
    while (!isDoomed() && members.some((member) => this.cancelIfCutOff(member)));
    if (isDoomed()) {
      this.end("failed");
      return;
    }
    for (const member of members) this.holdOrRelease(member);
    const isExpiring = (task: Task) =>
      task.state === "leased"
        ? model.isDue(task.due as number) && model.shown(task)?.state === "failed"
        : isQueued(task) && model.shown(task)?.state === "expired";
    if (members.every(({ outcome }) => outcome !== null)) this.become(this.finalState());
    else if (model.isDue(this.since + toMs(times.deadlineSeconds ?? Number.POSITIVE_INFINITY))) {
      // If an outage has also covered a task's start deadline or its last lease, that may come first.
      if (members.some(({ task }) => isExpiring(task))) return;
      this.end("expired");
    }
  }

  /** A running task, or a cleanup, continues if its predecessor fails. */
  private cancelIfCutOff(member: Member): boolean {
    const { outcome, task } = member;
    const isDue = outcome === null && isQueued(task) && !isEnding(task) && isCutOff(member);
    if (isDue) this.cancel(member, true);
    return isDue;
  }

  private holdOrRelease({ task, after, retriedIn }: Member): void {
    const { model } = this;
    const isMet = isEnding(task) || after.every(({ from }) => from.outcome !== null);
    if (!isMet && isQueued(task) && !isWaiting(task)) model.enqueue(task, "predecessorRerun", null);
    if (!isMet || !isWaiting(task)) return;
    const hasWaited = task.hasStarted || retriedIn === model.step;
    model.enqueue(
      task,
      "predecessorsFinished",
      model.now + (hasWaited ? 0 : toMs(task.fields.delaySeconds)),
    );
  }

  private finalState(): "completed" | "failed" {
    const { members } = this;
    const isFinal = (member: Member) =>
      !members.some(({ after }) => after.some((e) => e.from === member));
    const isFine = (member: Member) => (hasFailed(member) ? !isFinal(member) : !isCutOff(member));
    return members.every(isFine) ? "completed" : "failed";
  }
}
