/**
 * A ready row belongs to the list of one priority and fairness key. The tasks of a block may differ in
 * their keys, and in their priorities if an operator has changed some, so each list gets a row of its own.
 */
import { col, type TaskBlock, taskState } from "./block.ts";

/** The part of the state that this file uses. */
interface ReadyRows {
  nextRegularSeq(): number;
  enterReady(block: TaskBlock, offset: number, count: number): void;
}

/**
 * Enters the `count` tasks that have just become ready with this sequence into their lists. The list of
 * the first task with the block's priority keeps the sequence, which earlier tasks may have there.
 */
export function enterLists(state: ReadyRows, block: TaskBlock, seq: number, count: number): void {
  const others = new Map<string, { readonly seq: number; readonly first: number; count: number }>();
  let first = -1;
  let kept = count;
  for (let i = block.findReady(seq, 0); i >= 0; i = block.findReady(seq, i + 1)) {
    const [priority, key] = [block.priorityOf(i), block.fairnessKeyOf(i)];
    if (priority === block.priority) {
      if (first < 0) first = i;
      if (key === block.fairnessKeyOf(first)) continue;
    }
    const list = `${priority}${key}`;
    const row = others.get(list) ?? { seq: state.nextRegularSeq(), first: i, count: 0 };
    if (row.count++ === 0) others.set(list, row);
    block.set(col.SEQ, i, row.seq);
    kept--;
  }
  if (kept > 0) state.enterReady(block, first, kept);
  for (const row of others.values()) state.enterReady(block, row.first, row.count);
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
