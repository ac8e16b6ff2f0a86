/**
 * All tasks of a block have the same priority, unless an operator changes it for some. A ready row
 * belongs to the list of one priority, so those tasks get their own ready rows in other lists.
 */
import { col, type TaskBlock, taskState } from "./block.ts";

/** The part of the state that this file uses. */
interface ReadyRows {
  nextSeq(): number;
  enterReady(block: TaskBlock, priority: number, seq: number, count: number): void;
}

/**
 * Moves the ready tasks with this sequence whose priority is overridden to the lists of their own
 * priorities. Returns how many were moved.
 */
export function addOverridden(state: ReadyRows, block: TaskBlock, seq: number): number {
  let moved = 0;
  const sequences = new Map<number, { readonly seq: number; count: number }>();
  for (let i = block.findReady(seq, 0); i >= 0; i = block.findReady(seq, i + 1)) {
    const priority = block.priorityOf(i);
    if (priority === block.priority) continue;
    const row = sequences.get(priority) ?? { seq: state.nextSeq(), count: 0 };
    sequences.set(priority, row);
    block.set(col.SEQ, i, row.seq);
    row.count++;
    moved++;
  }
  for (const [priority, row] of sequences) state.enterReady(block, priority, row.seq, row.count);
  return moved;
}

/** Counts a block's ready tasks by priority. Zero counts are omitted. */
export function readyByPriority(block: TaskBlock): ReadonlyMap<number, number> {
  const counts = new Map<number, number>();
  for (let i = 0; i < block.count; i++) {
    if (block.get(col.STATE, i) !== taskState.ready) continue;
    const priority = block.priorityOf(i);
    counts.set(priority, (counts.get(priority) ?? 0) + 1);
  }
  return counts;
}
