/**
 * Decides which tasks of a workflow may run again. A task is rejected if its workflow was canceled,
 * has expired or is ending, if it would be canceled again at once, or if a successor still needs its
 * result. Any other retried task waits, and the workflow's follow-up (advance.ts) releases it when its
 * dependencies are met.
 */
import type { AttachmentSource } from "../../../engine/queue/attachments.ts";
import type { RetryGuard, TaskGroup, Veto } from "../../../engine/queue/guard.ts";
import {
  cancelReasonOf,
  col,
  type TaskBlock,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { isFailure, type Workflow, type WorkflowMember, workflowIdOf } from "./state.ts";
import { loadWorkflow, missingWorkflowRows, prefetchWorkflow, readWorkflow } from "./store.ts";

export const workflowGuard: RetryGuard<State> = {
  isJoint: true,
  prefetch(state, groups) {
    const ids = [...new Set(groups.flatMap(({ block }) => workflowIdOf(block) ?? []))];
    // Cached workflows need their rows too, because loading the others may evict them.
    const rows = ids.flatMap((id) => missingWorkflowRows(state, id));
    return rows.length > 0 ? rows : ids.flatMap((id) => prefetchWorkflow(state, id) ?? []);
  },
  veto: (state, groups, overrides) =>
    vetoOf(state, groups, (id) => loadWorkflow(state, id), overrides?.isForced),
  predict(state, store, groups) {
    const blocks: Blocks = {
      block: (key) => store.block(key),
      attachmentsOf: (block, offset) => state.attachmentsOf(block, offset),
    };
    return vetoOf(blocks, groups, (id) => readWorkflow(store, id));
  },
  dependentOf(state, { block, offset }) {
    const id = workflowIdOf(block);
    const flow = id === null ? null : loadWorkflow(state, id);
    if (!flow || flow.ending !== null) return null;
    const index = flow.members.findIndex(
      (member) => member.offset === offset && flow.blocks[member.blockIndex]?.key === block.key,
    );
    return findDependent(state, flow, index);
  },
  defers: (_, { block }) => workflowIdOf(block) !== null,
};

/** The state, or the store. */
interface Blocks extends AttachmentSource {
  block(key: string): TaskBlock | null | undefined;
}

function vetoOf(
  blocks: Blocks,
  groups: readonly TaskGroup[],
  flowOf: (id: string) => Workflow | null,
  isForced = false,
): Veto {
  const selected = new Map<string, Set<string>>();
  for (const { block, offsets } of groups) {
    const id = workflowIdOf(block);
    if (id === null) continue;
    const names = selected.get(id) ?? new Set();
    for (const offset of offsets) names.add(taskName(block.key, offset));
    selected.set(id, names);
  }
  const rejected = new Set(
    [...selected].flatMap(([id, names]) => findRefused(blocks, flowOf(id), names, isForced)),
  );
  return (block, offset) => rejected.size > 0 && rejected.has(taskName(block.key, offset));
}

const taskName = (blockKey: string, offset: number): string => `${offset} ${blockKey}`;

/** Returns the names of a workflow's tasks that may not run if `selected` are retried together. */
function findRefused(
  blocks: Blocks,
  flow: Workflow | null,
  selected: ReadonlySet<string>,
  isForced: boolean,
): string[] {
  // `recover` may have dropped the workflow. Nothing would release its tasks.
  if (!flow || flow.ending !== null) return [...selected];
  if (flow.state === "canceled" || flow.state === "expired") return [...selected];
  const nameOf = ({ blockIndex, offset }: WorkflowMember) =>
    taskName(flow.blocks[blockIndex]?.key ?? "", offset);
  const blocked = findBlocked(blocks, flow, (member) => selected.has(nameOf(member)));
  const needed = flow.members.filter(
    (member, i) => !isForced && selected.has(nameOf(member)) && findDependent(blocks, flow, i),
  );
  return [...blocked, ...needed].map(nameOf);
}

/**
 * Returns an unfinished successor that has begun with the result of a completed member. Its handler
 * needs the same result to replay its steps, and to reach its cleanup. A leased one may be about to
 * open its steps.
 */
function findDependent(blocks: Blocks, flow: Workflow, index: number): TaskPlace | null {
  if (flow.members[index]?.outcome !== taskState.completed) return null;
  for (const i of flow.next[index] ?? []) {
    const { blockIndex, offset, outcome } = flow.members[i] as WorkflowMember;
    const block = outcome === 0 ? blocks.block(flow.blocks[blockIndex]?.key ?? "") : null;
    if (!block) continue;
    const isLeased = block.get(col.STATE, offset) === taskState.leased;
    const cleanup = blocks
      .attachmentsOf(block, offset)
      ?.cleanupOf(block, offset, taskState.canceled);
    if (isLeased || (cleanup ?? "none") !== "none") return { block, offset };
  }
  return null;
}

/** Returns whether the workflow itself canceled the task, and so may revive it. */
export function isRevivable(blocks: Blocks, flow: Workflow, member: WorkflowMember): boolean {
  const block = blocks.block(flow.blocks[member.blockIndex]?.key ?? "");
  if (block?.get(col.STATE, member.offset) !== taskState.canceled) return false;
  const isByWorkflow = cancelReasonOf(block.get(col.RESULT, member.offset)) !== null;
  return isByWorkflow && !isDecided(blocks, flow, member);
}

/** Returns whether a finished task has compensated for its work, which therefore cannot continue. */
export function isDecided(blocks: Blocks, flow: Workflow, member: WorkflowMember): boolean {
  const block = blocks.block(flow.blocks[member.blockIndex]?.key ?? "");
  if (!block) return false;
  return blocks.attachmentsOf(block, member.offset)?.isDecided(block, member.offset) === true;
}

/**
 * Returns the members that cannot run, because of a failure that remains when the selected members
 * and the revivable ones run again. The workflow's blocks must be in memory.
 */
export function findBlocked(
  blocks: Blocks,
  flow: Workflow,
  isSelected: (member: WorkflowMember) => boolean,
): ReadonlySet<WorkflowMember> {
  const { members } = flow;
  const blocked = new Set<WorkflowMember>();
  const failing = new Set<number>();
  for (const [i, member] of members.entries()) {
    if (!isFailure(member.outcome) || isSelected(member)) continue;
    if (!isRevivable(blocks, flow, member)) failing.add(i);
  }
  // The iteration includes the members that it adds.
  for (const i of failing) {
    if (flow.failsWith(i)) return new Set(members);
    for (const affected of flow.dependents[i] ?? []) {
      const member = members[affected] as WorkflowMember;
      blocked.add(member);
      if (isFailure(member.outcome)) failing.add(affected);
    }
  }
  return blocked;
}
