import { taskIdBytes } from "../base/task/id.ts";
import { col, isFinished, type TaskBlock } from "../queue/state/block.ts";
import { blockKeyFrom } from "../queue/state/due-index.ts";
import { prefixes, u48String } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { KvRow } from "../storage/kv.ts";

/** Larger rows are not copied, which bounds the memory of one read of the index. */
export const copyBytesMax = 512;

/** Returns whether a checkpoint writes this row together with its block. */
export function isCopyKey(state: State, key: string): boolean {
  const isOfRandomId = key.length === blockKeyFrom + taskIdBytes && key[0] === prefixes.retention;
  return isOfRandomId && state.block(key.slice(blockKeyFrom))?.hasSequentialLayout === true;
}

/** Returns the key of the retention row that holds the block's copy, or null if it has none. */
export function copyKeyOf(block: TaskBlock): string | null {
  if (block.key.length !== taskIdBytes || !block.hasSequentialLayout) return null;
  if (!isFinished(block.get(col.STATE, 0))) return null;
  return prefixes.retention + u48String(block.get(col.DUE, 0)) + block.key;
}

/**
 * Loads the blocks that index rows hold. No changed block may have left memory since the read began.
 * @returns the keys of the rows
 */
export function loadCopies(state: State, rows: readonly KvRow[]): string[] {
  return rows.map(({ key, value }) => {
    if (value.length > 0) {
      const blockKey = key.toString("latin1", blockKeyFrom);
      if (!state.isKnownAbsent(blockKey)) state.provideBlock(blockKey, value);
    }
    return key.toString("latin1");
  });
}
