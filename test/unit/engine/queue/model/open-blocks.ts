/**
 * Which block a keyed task joins, in the naive model. Clients see that only in how tasks are
 * grouped: in the response to a claim of several queues, and when they are due at the same time.
 */
import { isDeepStrictEqual } from "node:util";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import type { TaskFields } from "../../../../../src/common/base/task/fields.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import { keyOf, type ModelBlock, type ModelQueue, type ModelTask, recordBytesOf } from "./task.ts";

export class ModelOpenBlocks {
  /** By queue and priority. `last` is the newest `placeOf` there, if it is the block's. */
  private readonly lists = new Map<string, { readonly block: ModelBlock; last: string }>();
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
    if (lists.size < constants.openBlocks || lists.has(name)) lists.set(name, { block, last: "" });
  }

  /** Called for a block's first task with a fairness key. */
  closeOthers(block: ModelBlock): void {
    for (const [name, list] of this.lists) {
      if (list.block.queue === block.queue && list.block !== block) this.lists.delete(name);
    }
  }

  /** Returns one of the block's tasks at the end of its list, which those of its key may join. */
  lastOf(block: ModelBlock): ModelTask | undefined {
    const list = this.lists.get(`${block.queue.id} ${block.priority}`);
    return block.tasks.find(
      (task) => task.priority === block.priority && placeOf(task) === list?.last,
    );
  }

  /** Called for each task that may have become ready. */
  enqueued(task: ModelTask): void {
    const { block, priority } = task;
    const list = this.lists.get(`${block.queue.id} ${priority}`);
    const place = placeOf(task);
    if (!list || place === null) return;
    // The keys of tasks that become ready together enter in the order of the block, not of the command.
    const together = block.tasks
      .filter((one) => one.priority === priority && one.order === task.order)
      .flatMap((one) => placeOf(one) ?? []);
    const isNew = together.indexOf(place) === together.lastIndexOf(place);
    const hasJoined = task.offset === block.tasks.length - 1 && !isNew;
    if (!hasJoined) list.last = list.block === block ? ([...new Set(together)].at(-1) ?? "") : "";
  }

  /** Called before a task regains its former `order`. New tasks do not join one that all had left. */
  returning({ block }: ModelTask): void {
    const list = this.lists.get(`${block.queue.id} ${block.priority}`);
    if (list?.block === block && !this.lastOf(block)) list.last = "";
  }

  /** Counts a group of keyed tasks, by the sizes of their records. */
  received(sizes: readonly number[]): void {
    for (const size of sizes) this.bytes += size + 160;
    if (this.bytes >= constants.checkpointBytes) this.lists.clear();
  }
}

/** Equal for the ready tasks of a key that became ready together; null in other states. */
function placeOf(task: ModelTask): string | null {
  return task.state === taskState.ready ? `${task.order} ${keyOf(task)}` : null;
}

export function hasRoom(block: ModelBlock, size: number): boolean {
  const { keyedBlockTasks, keyedBlockBytes } = constants;
  return block.tasks.length < keyedBlockTasks && recordBytesOf(block) + size <= keyedBlockBytes;
}
