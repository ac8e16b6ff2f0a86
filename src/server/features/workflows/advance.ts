/**
 * Advances a workflow after its tasks change. Everything is derived from the tasks' current states,
 * so it does not matter whether a settle, expiry, cancel, purge or retry changed them.
 */

import { asBuffer } from "../../../common/base/bytes.ts";
import { isInCleanup } from "../../../engine/queue/attachments.ts";
import { cancelTask } from "../../../engine/queue/commands/admin.ts";
import { readResultRow } from "../../../engine/queue/commands/settle-groups.ts";
import {
  col,
  isFinished,
  never,
  predecessorFailedResult,
  type TaskBlock,
  taskState,
  waitsForOwner,
} from "../../../engine/queue/state/block.ts";
import { resultKey, type State } from "../../../engine/queue/state/state.ts";
import { enqueueTasks, operations, Transition } from "../../../engine/queue/transition.ts";
import { workflowConstants } from "./constants.ts";
import { findBlocked, isDecided, isRevivable } from "./guard.ts";
import {
  deadlinePrefix,
  definitionPrefix,
  encodeProgress,
  isFailure,
  progressPrefix,
  type Workflow,
  type WorkflowEnding,
  type WorkflowMember,
  workflowsOf,
} from "./state.ts";

/** Advances one workflow. Each of its blocks must be in memory or deleted. */
export class WorkflowAdvancer {
  private readonly state: State;
  private readonly flow: Workflow;
  private readonly blocks: readonly (TaskBlock | undefined)[];
  /** The members to evaluate, because a predecessor has changed. */
  private readonly pending: number[] = [];
  /** The members that may be ready for release. */
  private readonly touched = new Set<number>();
  private hasChanged = false;
  /** The members that were retried in this step, with their previous outcomes. */
  private readonly retried = new Map<WorkflowMember, number>();

  constructor(state: State, flow: Workflow) {
    this.state = state;
    this.flow = flow;
    this.blocks = flow.blocks.map(({ key }) => state.block(key));
  }

  /** @param all - whether to evaluate all tasks or only the successors of changed ones */
  advance(all: "all" | "changed" = "changed"): void {
    const { flow } = this;
    if (all === "all") this.hasChanged = true;
    this.scanOutcomes();
    if (this.retried.size > 0 || all === "all") {
      this.reviveAll();
      for (const i of flow.members.keys()) this.pending.push(i);
    }
    for (let i = this.pending.pop(); i !== undefined; i = this.pending.pop()) this.evaluate(i);
    if (flow.ending === null) this.releaseAll();
    else this.cancelAll();
    this.finish();
  }

  /** Cancels the workflow's unfinished tasks. It finishes when their cleanups have run. */
  end(as: WorkflowEnding): void {
    this.flow.ending = as;
    this.hasChanged = true;
    this.advance();
  }

  /** Retries every finished task that did not complete, unless it is decided or such a task blocks it. */
  retry(): void {
    const { flow, state } = this;
    const isSelected = (member: WorkflowMember) =>
      isFailure(member.outcome) &&
      isFinished(this.stateOf(member)) &&
      !isDecided(state, flow, member);
    const blocked = findBlocked(state, flow, isSelected);
    const members = flow.members.filter((member) => isSelected(member) && !blocked.has(member));
    if (members.length === 0) return;
    // Reopen now, so that the finish time is reset even if all tasks are canceled again at once.
    if (flow.state !== "active") this.reopen();
    for (const member of members) this.rerun(member);
    this.advance("all");
  }

  private rerun(member: WorkflowMember): void {
    const block = this.blockOf(member);
    if (block) enqueueTasks(this.state, operations.retry, block, [member.offset], never);
  }

  /** Revives the tasks that the workflow canceled, if the cause is gone. */
  private reviveAll(): void {
    const { flow, state } = this;
    const blocked = findBlocked(state, flow, () => false);
    for (const [i, member] of flow.members.entries()) {
      if (!blocked.has(member) && isRevivable(state, flow, member)) {
        this.rerun(member);
        this.updateOutcome(i);
      }
      // A task that was just added can make an earlier failure fatal.
      if (isFailure(member.outcome) && flow.failsWith(i)) flow.ending ??= "failed";
    }
  }

  private stateOf(member: WorkflowMember): number {
    return this.blockOf(member)?.get(col.STATE, member.offset) ?? taskState.removed;
  }

  private blockOf({ blockIndex }: WorkflowMember): TaskBlock | undefined {
    return this.blocks[blockIndex];
  }

  /**
   * Finds the tasks whose outcome changed, and those that may just have returned from a worker.
   * Comparing 1,000 tasks takes a few µs.
   */
  private scanOutcomes(): void {
    const { timeMs } = this.state.counters;
    for (const [at, { members, seen }] of this.flow.byBlock.entries()) {
      const block = this.blocks[at];
      for (let offset = 0; offset < seen.length; offset++) {
        const now = block === undefined ? taskState.removed : (block.columns[offset] as number);
        const i = members[offset] as number;
        const isNew = outcomeOf(now, seen[offset] as number) !== seen[offset];
        if (isNew && !this.reviveAfterCleanup(i)) this.updateOutcome(i);
        const isUpdated = now < taskState.leased && block?.get(col.UPDATED, offset) === timeMs;
        if (isUpdated && !waitsForOwner(block, offset)) this.pending.push(i);
      }
    }
  }

  /** Revives a task that has just been canceled, if the cause was retried during its cleanup. */
  private reviveAfterCleanup(i: number): boolean {
    const { flow, state } = this;
    const member = flow.members[i] as WorkflowMember;
    if (flow.ending !== null || !isRevivable(state, flow, member)) return false;
    if (flow.actionFor(member) === "cancel") return false;
    this.rerun(member);
    this.pending.push(i);
    return true;
  }

  /** Records that a task has finished or was retried, and queues the tasks that this affects. */
  private updateOutcome(i: number): void {
    const member = this.flow.members[i] as WorkflowMember;
    const block = this.blockOf(member);
    const outcome = outcomeOf(this.stateOf(member), member.outcome);
    if (outcome === member.outcome) return;
    if (outcome === 0) this.retried.set(member, member.outcome);
    this.flow.setOutcome(i, outcome, block ? this.resultBytes(block, member.offset) : 0);
    this.hasChanged = true;
    if (isFailure(outcome) && this.flow.failsWith(i)) this.flow.ending ??= "failed";
    // Once the end is forced, no task is evaluated.
    if (this.flow.ending === null) this.pending.push(...(this.flow.next[i] ?? []));
  }

  /**
   * Returns the size of the result or error of a task that has just finished, whose row is
   * therefore in the overlay. For other tasks, some replicas may have the row only on disk.
   */
  private resultBytes(block: TaskBlock, offset: number): number {
    const current = block.get(col.STATE, offset);
    const hasResult = current === taskState.completed || current === taskState.failed;
    const reference = block.get(col.RESULT, offset);
    if (!hasResult || reference < 256) return 0;
    const row = this.state.overlay.get(resultKey(Math.floor(reference / 256)));
    if (!row) return 0;
    const { result, error } = readResultRow(asBuffer(row), reference % 256);
    return (result?.length ?? 0) + (error?.length ?? 0);
  }

  /** Cancels the task or makes it wait, as its dependencies require. A running task or cleanup continues. */
  private evaluate(i: number): void {
    const { flow, state } = this;
    const member = flow.members[i] as WorkflowMember;
    const { offset } = member;
    const block = this.blockOf(member);
    if (!block || flow.ending !== null) return;
    this.touched.add(i);
    if (isInCleanup(state, block, offset)) return;
    const action = flow.actionFor(member);
    const isInQueue = member.outcome === 0 && this.stateOf(member) !== taskState.leased;
    if (isInQueue && action === "cancel") this.cancel(i, predecessorFailedResult);
    else if (isInQueue && action === "wait" && !waitsForOwner(block, offset)) {
      enqueueTasks(state, operations.recall, block, [offset], never);
    }
  }

  /** @param reason - the task's RESULT, which makes it revivable; 0 = keep its last error */
  private cancel(i: number, reason: number): void {
    const { flow, state } = this;
    const member = flow.members[i] as WorkflowMember;
    const block = this.blockOf(member);
    if (member.outcome === 0 && block) cancelTask(state, block, member.offset, { reason });
    this.updateOutcome(i);
  }

  /** Releases the tasks whose dependencies are met, batched by block and delay. */
  private releaseAll(): void {
    const { flow, state } = this;
    const groups = new Map<TaskBlock, Map<number, number[]>>();
    for (const i of [...this.touched].sort((a, b) => a - b)) {
      const member = flow.members[i] as WorkflowMember;
      const block = this.blockOf(member);
      const { offset } = member;
      if (!block || !waitsForOwner(block, offset)) continue;
      // A retry that continues a cleanup needs no predecessor.
      if (flow.actionFor(member) !== "release" && !isInCleanup(state, block, offset)) continue;
      block.set(col.SIZE, offset, this.recordBytes(member, block) + this.predecessorBytes(member));
      const delayMs = this.hasServedDelay(member, block) ? 0 : member.delayMs;
      const delays = groups.get(block) ?? new Map<number, number[]>();
      const offsets = delays.get(delayMs) ?? [];
      offsets.push(offset);
      groups.set(block, delays.set(delayMs, offsets));
    }
    for (const [block, delays] of groups) {
      for (const [delayMs, offsets] of delays) {
        enqueueTasks(state, operations.resume, block, offsets, state.counters.timeMs + delayMs);
      }
    }
  }

  /** Returns an upper bound of the size of a task's record, which an update may have enlarged. */
  private recordBytes({ offset }: WorkflowMember, block: TaskBlock): number {
    return Math.min(block.get(col.SIZE, offset), block.recordBytes);
  }

  /** The delay precedes a task's first start. A retry repeats it only if the task must wait. */
  private hasServedDelay(member: WorkflowMember, block: TaskBlock): boolean {
    if (block.hasStarted(member.offset)) return true;
    // A canceled task may not have reached the end of its delay.
    return (this.retried.get(member) ?? taskState.canceled) !== taskState.canceled;
  }

  /** Returns the size of the predecessors' results that are delivered with a task. */
  private predecessorBytes({ after }: WorkflowMember): number {
    let results = 0;
    let overhead = 0;
    for (const { before } of after) {
      const { name, resultBytes } = this.flow.members[before] as WorkflowMember;
      results += resultBytes;
      overhead += workflowConstants.workflowResultOverheadBytes + name.length;
    }
    return Math.min(results, workflowConstants.workflowResultBytes) + overhead;
  }

  private cancelAll(): void {
    const reason = this.flow.ending === "failed" ? predecessorFailedResult : 0;
    for (const i of this.flow.members.keys()) this.cancel(i, reason);
    setDeadline(this.state, this.flow, 0);
  }

  private finish(): void {
    const { flow, state } = this;
    const isOpen = flow.open > 0;
    if (!isOpen && flow.state === "active") this.close();
    else if (isOpen && flow.state !== "active") this.reopen();
    if (!isOpen) flow.ending = null;
    const key = flow.id;
    const isDeleted = !isOpen && flow.blocks.every((block) => !state.block(block.key));
    if (isDeleted) {
      state.overlay.remove(definitionPrefix + key);
      state.overlay.remove(progressPrefix + key);
      workflowsOf(state).forget(key);
    } else if (this.hasChanged) {
      state.overlay.replace(progressPrefix + key, encodeProgress(flow));
    }
    // This step's own changes to the tasks need no further follow-up.
    state.pendingFollowUps.delete(definitionPrefix + key);
  }

  private close(): void {
    const { flow, state } = this;
    const { doneRetentionMs, failedRetentionMs } = state.settings;
    const isLast = (i: number) => (flow.next[i] ?? []).length === 0;
    // A task may have completed before its predecessor was rerun and failed.
    const isCompleted = flow.members.every((member, i) =>
      member.outcome === taskState.completed ? flow.actionFor(member) !== "cancel" : !isLast(i),
    );
    flow.state = flow.ending ?? (isCompleted ? "completed" : "failed");
    flow.finishedMs = state.counters.timeMs;
    state.tally(`workflow ${flow.state}`);
    const keepMs = flow.options.keepMs || (isCompleted ? doneRetentionMs : failedRetentionMs);
    const step = keepMs >= 3_600_000 ? 60_000 : 1_000;
    this.retainUntil(Math.ceil((flow.finishedMs + keepMs) / step) * step);
    setDeadline(state, flow, 0);
    this.hasChanged = true;
  }

  private reopen(): void {
    const { flow, state } = this;
    flow.state = "active";
    flow.finishedMs = 0;
    this.retainUntil(never);
    const { withinMs } = flow.options;
    setDeadline(state, flow, withinMs === 0 ? 0 : state.counters.timeMs + withinMs);
    this.hasChanged = true;
  }

  /** Sets the retention deadline of all finished tasks. */
  private retainUntil(until: number): void {
    const { state } = this;
    for (const block of this.blocks) {
      if (!block) continue;
      const transition = new Transition(state, block);
      for (let i = 0; i < block.count; i++) {
        if (isFinished(block.get(col.STATE, i))) transition.setDue(i, until);
      }
      transition.commit();
    }
  }
}

/** Returns a task's outcome. Removing a finished task keeps its previous outcome, `before`. */
function outcomeOf(now: number, before: number): number {
  if (now === taskState.removed) return before === 0 ? taskState.canceled : before;
  return isFinished(now) ? now : 0;
}

/** Sets the workflow's deadline; 0 clears it. */
export function setDeadline(state: State, flow: Workflow, deadlineMs: number): void {
  const { tenant, key, id } = flow;
  if (flow.deadlineMs === deadlineMs) return;
  const had = flow.deadlineMs !== 0;
  flow.deadlineMs = deadlineMs;
  workflowsOf(state).setDeadline(tenant, key, deadlineMs);
  if (deadlineMs === 0) state.overlay.remove(deadlinePrefix + id);
  else {
    const row = Buffer.alloc(6);
    row.writeUIntBE(deadlineMs, 0, 6);
    if (had) state.overlay.replace(deadlinePrefix + id, row);
    else state.overlay.put(deadlinePrefix + id, row);
  }
}
