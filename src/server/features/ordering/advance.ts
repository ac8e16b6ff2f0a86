/**
 * Finds a key's head and makes it ready, after the previous head has left or the queue's settings
 * have changed. Each run of the follow-up handles one position, and schedules the next if needed.
 */
import { asBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import type { FollowUp } from "../../../engine/queue/module.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import {
  col,
  isFinished,
  isHeld,
  isQueued,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { moveTask, operations, Transition } from "../../../engine/queue/transition.ts";
import {
  blocksOnFailure,
  firstOf,
  keyOrderOf,
  type OrderedKey,
  orderPrefixes,
  positionRowKey,
} from "./state.ts";

/** Requests the row of the key's first position, and then its block. */
export function prefetchFirst(state: State, ordered: OrderedKey | undefined): Prefetch[] | null {
  if (!ordered) return null;
  if (ordered.firstBlock === "") {
    const key = positionRowKey(ordered.id, ordered.first);
    if (!state.isRowLoaded(key)) return [{ kind: "row", key, isSmall: true }];
    const row = state.loadedRow(key);
    // `recover` leaves gaps where blocks were lost.
    if (!row) return null;
    ordered.firstBlock = asBuffer(row).toString("latin1");
  }
  return prefetchBlock(state, ordered.firstBlock, null);
}

/** Takes a task out of the order. A held task becomes ready, and a finished one can expire. */
export function releaseTask(
  state: State,
  ordered: OrderedKey,
  block: TaskBlock,
  offset: number,
): void {
  const current = block.get(col.STATE, offset);
  keyOrderOf(state).clearPosition(ordered, block, offset);
  const transition = new Transition(state, block);
  if (isHeld(block, offset)) transition.move(operations.takeTurn, offset, taskState.ready);
  else if (isFinished(current))
    transition.setDue(offset, state.retentionEnd(block, offset, current));
  transition.commit();
}

/**
 * Cancels a task that the cancel of its owner has yet to reach. As the head, it would run although the
 * tasks before it were skipped. Returns whether it has left the order.
 */
function cancelWithOwner(
  state: State,
  ordered: OrderedKey,
  block: TaskBlock,
  offset: number,
): boolean {
  if (!state.ownersOf(block)?.isCanceling?.(block)) return false;
  if (!isQueued(block.get(col.STATE, offset))) return false;
  const cleanup = state.attachmentsOf(block, offset)?.cleanupOf(block, offset, taskState.canceled);
  const leaves = cleanup !== "due" && cleanup !== "running";
  // The move would otherwise schedule another search, whatever work this one has done.
  if (leaves) keyOrderOf(state).clearPosition(ordered, block, offset);
  moveTask(state, operations.cancel, block, offset, taskState.canceled);
  return leaves;
}

/** Returns the offset of the head among the tasks of the first position; -1 if none is left. */
function findHead(state: State, ordered: OrderedKey, block: TaskBlock): number {
  const { queue } = block;
  for (let i = firstOf(block, ordered); i >= 0; i = firstOf(block, ordered)) {
    const hasFinished = isFinished(block.get(col.STATE, i));
    const stays = hasFinished ? blocksOnFailure(queue) : queue.settings?.ordered === true;
    if (!stays) releaseTask(state, ordered, block, i);
    else if (!cancelWithOwner(state, ordered, block, i)) return i;
    ordered.steps++;
  }
  return -1;
}

/** A removed task's run id, and thus its block key, may now belong to another queue. */
function firstBlockOf(state: State, ordered: OrderedKey): TaskBlock | undefined {
  const block = state.block(ordered.firstBlock);
  return block?.queue.id === ordered.queueId ? block : undefined;
}

function advance(state: State, ordered: OrderedKey): void {
  const order = keyOrderOf(state);
  const block = firstBlockOf(state, ordered);
  const head = block ? findHead(state, ordered, block) : -1;
  if (block && head >= 0) {
    if (isHeld(block, head)) moveTask(state, operations.takeTurn, block, head, taskState.ready);
    order.setStatus(ordered, isFinished(block.get(col.STATE, head)) ? "blocked" : "open");
    return;
  }
  order.dropFirst(ordered);
  if (ordered.first === ordered.next) return;
  if (++ordered.steps < constants.orderedKeySteps) order.advanceLater(ordered);
  else order.setStatus(ordered, "behind");
}

export const advanceFollowUp: FollowUp = {
  prefix: orderPrefixes.key,
  prefetch: (state, id) => prefetchFirst(state, keyOrderOf(state).findById(id)),
  apply(state, id) {
    const ordered = keyOrderOf(state).findById(id);
    if (ordered) advance(state, ordered);
  },
};
