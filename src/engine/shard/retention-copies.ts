/**
 * The retention row of a task with a random id holds a copy of the task's block row. Retention rows
 * are in time order, so expiry reads the blocks sequentially. Reading each one under its own key
 * makes LevelDB compact all block rows several times a minute.
 *
 * Invariant: a retention row is empty or equals its block's row in the same store. A checkpoint that
 * writes a block rewrites its copy, and one that adds a retention row always writes the block too.
 */

import { taskIdBytes } from "../../common/base/task/id.ts";
import { col, isFinished, type TaskBlock } from "../queue/state/block.ts";
import { blockKeyFrom } from "../queue/state/due-index.ts";
import { prefixes, u48String } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { KvRow } from "../storage/kv.ts";

/** Larger block rows are not copied, which bounds the memory of one read of the index. */
const copyBytesMax = 512;
/** Blocks that are due later than this would be evicted before their expiry. */
const loadAheadMs = 60_000;
const noValue = Buffer.alloc(0);

function hasBlockCopy({ key, count }: TaskBlock): boolean {
  return key.length === taskIdBytes && count === 1;
}

/** Returns whether a changed row is one that `putBlockCopy` writes in the same checkpoint. */
export function isBlockCopyKey(state: State, key: string): boolean {
  if (key.length !== blockKeyFrom + taskIdBytes || key[0] !== prefixes.retention) return false;
  const block = state.block(key.slice(blockKeyFrom));
  return block !== undefined && hasBlockCopy(block);
}

/**
 * Writes the block's retention row, if it has one that holds a copy.
 * @param row - the encoded block
 */
export function putBlockCopy(
  block: TaskBlock,
  row: Buffer,
  put: (key: string, value: Buffer) => void,
): void {
  if (!hasBlockCopy(block) || !isFinished(block.get(col.STATE, 0))) return;
  const key = prefixes.retention + u48String(block.get(col.DUE, 0)) + block.key;
  put(key, row.length > copyBytesMax ? noValue : row);
}

/**
 * Loads the blocks of index rows that are due soon. No changed block may have left memory since the
 * read began.
 * @returns the keys of all rows
 */
export function loadBlockCopies(state: State, rows: readonly KvRow[]): string[] {
  const untilMs = state.counters.timeMs + loadAheadMs;
  return rows.map(({ key, value }) => {
    if (value.length > 0 && key.readUIntBE(1, 6) <= untilMs) {
      const blockKey = key.toString("latin1", blockKeyFrom);
      if (!state.isKnownAbsent(blockKey)) state.provideBlock(blockKey, value);
    }
    return key.toString("latin1");
  });
}
