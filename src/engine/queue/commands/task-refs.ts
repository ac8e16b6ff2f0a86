/** Looks up the tasks that a command refers to by id. */
import {
  addressOfId,
  blockKeyBytes,
  type TaskAddress,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import type { SelectingCommand } from "../command.ts";
import type { Prefetch } from "../prefetch.ts";
import { col, hasTask, type TaskBlock, type TaskPlace } from "../state/block.ts";
import type { State } from "../state/state.ts";

export interface TaskRefs {
  readonly tenant: string;
  readonly queue: string;
  /** 16 bytes per id. */
  readonly ids: Buffer;
}

/** Adds the block to `missing`, unless it is in memory or known not to exist. */
export function prefetchBlock(
  state: State,
  key: string,
  missing: Prefetch[] | null,
): Prefetch[] | null {
  if (state.block(key) || state.isKnownAbsent(key)) return missing;
  const all = missing ?? [];
  all.push({ kind: "block", key });
  return all;
}

/** Like `prefetchBlock`, for the block of a task. */
export function prefetchTask(
  state: State,
  task: TaskAddress,
  missing: Prefetch[] | null,
): Prefetch[] | null {
  return prefetchBlock(state, state.ids.locate(task).blockKey, missing);
}

/** Returns a task whose block is in memory; null if the tenant has no such task. */
export function prefetchedTask(
  state: State,
  task: TaskAddress & { readonly tenant: string },
): TaskPlace | null {
  const { blockKey, offset } = state.ids.locate(task);
  const block = state.block(blockKey);
  const isOwn = hasTask(block, offset) && block.queue.tenant.name === task.tenant;
  return isOwn ? { block, offset } : null;
}

/** Loads a task without a prefetch; null if it does not exist. */
export function loadTask(state: State, address: TaskAddress): TaskPlace | null {
  const { blockKey, offset } = state.ids.placeOf(address);
  if (blockKey.length === blockKeyBytes) state.loadBlock(blockKey);
  const block = state.block(blockKey);
  return hasTask(block, offset) ? { block, offset } : null;
}

/**
 * Yields the block and offset of each id that belongs to the queue.
 * @param blockOf - defaults to the blocks that are in memory
 */
export function* findTasks(
  state: State,
  refs: TaskRefs,
  blockOf = (key: string): TaskBlock | null | undefined => state.block(key),
): Iterable<[TaskBlock, number]> {
  const { ids } = refs;
  const queue = state.findQueue(refs.tenant, refs.queue);
  for (let at = 0; at + taskIdBytes <= ids.length; at += taskIdBytes) {
    const { blockKey, offset } = state.ids.locate(addressOfId(ids, at));
    const block = blockOf(blockKey);
    if (block && block.queue === queue && offset < block.count) yield [block, offset];
  }
}

/** Returns whether a task has one of the filter's states, and its failure reason. */
export function matchesFilter(filter: SelectingCommand, block: TaskBlock, offset: number): boolean {
  const { states, failureReason } = filter;
  if ((states & (1 << block.get(col.STATE, offset))) === 0) return false;
  return failureReason === 0 || block.getOptional(col.FAILURE_REASON, offset) === failureReason;
}

export function prefetchTasks(state: State, { ids }: TaskRefs): Prefetch[] | null {
  let missing: Prefetch[] | null = null;
  for (let at = 0; at + taskIdBytes <= ids.length; at += taskIdBytes) {
    missing = prefetchTask(state, addressOfId(ids, at), missing);
  }
  return missing;
}
