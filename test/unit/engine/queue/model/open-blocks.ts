/**
 * Which block a keyed task joins, in the naive model. Clients see that only in how tasks are
 * grouped: in the response to a claim of several queues, and when they are due at the same time.
 */
import { isDeepStrictEqual } from "node:util";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import type { TaskFields } from "../../../../../src/common/base/task/fields.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import { type ModelBlock, type ModelQueue, type ModelTask, recordBytesOf } from "./task.ts";

export class ModelOpenBlocks {
  /** By queue and priority. `lastOrder` is that of the last task to become ready there, if it is the block's. */
  private readonly lists = new Map<string, { readonly block: ModelBlock; lastOrder: number }>();
  private since = 0;
  private bytes = 0;

  advanceTime(now: number): void {
    if (now - this.since >= constants.openBlockMs) this.lists.clear();
  }

  /** Returns the block that a task with a record of this size joins. */
  find(queue: ModelQueue, priority: number, rules: TaskFields, size: number): ModelBlock | null {
    const block = this.lists.get(`${queue.id} ${priority}`)?.block;
    if (!block?.tasks.some(({ state }) => state !== taskState.removed)) return null;
    const isSame = isDeepStrictEqual(encodeMetadata(block.rules), encodeMetadata(rules));
    return isSame && hasRoom(block, size) ? block : null;
  }

  open(block: ModelBlock): void {
    const { lists } = this;
    const name = `${block.queue.id} ${block.priority}`;
    if (lists.size === 0) [this.since, this.bytes] = [block.createdAt, 0];
    if (lists.size < constants.openBlocks || lists.has(name))
      lists.set(name, { block, lastOrder: 0 });
  }

  /** Returns the `order` of the block's tasks at the end of its list; 0 = there are none. */
  lastOrderOf(block: ModelBlock): number {
    const list = this.lists.get(`${block.queue.id} ${block.priority}`);
    const isLast = ({ state, order, priority }: ModelTask) =>
      state === taskState.ready && order === list?.lastOrder && priority === block.priority;
    return block.tasks.find(isLast)?.order ?? 0;
  }

  /** Called for each task that may have become ready. */
  enqueued({ block, state, priority, order }: ModelTask): void {
    const list = this.lists.get(`${block.queue.id} ${priority}`);
    if (list && state === taskState.ready) list.lastOrder = list.block === block ? order : 0;
  }

  /** Called before a task regains its former `order`. New tasks do not join one that all had left. */
  returning({ block, formerOrder }: ModelTask): void {
    const list = this.lists.get(`${block.queue.id} ${block.priority}`);
    if (list?.lastOrder === formerOrder) list.lastOrder = this.lastOrderOf(block);
  }

  /** Counts a group of keyed tasks, by the sizes of their records. */
  received(sizes: readonly number[]): void {
    for (const size of sizes) this.bytes += size + 160;
    if (this.bytes >= constants.checkpointBytes) this.lists.clear();
  }
}

export function hasRoom(block: ModelBlock, size: number): boolean {
  const { keyedBlockTasks, keyedBlockBytes } = constants;
  return block.tasks.length < keyedBlockTasks && recordBytesOf(block) + size <= keyedBlockBytes;
}
