/**
 * Buffers events while entries are applied and publishes them at the end of the slice. Listeners
 * thus never run inside the state machine, and each queue or block is reported once per slice.
 */

import type { KeptLease } from "../queue/command.ts";
import { col, isPending, type TaskBlock, taskState } from "../queue/state/block.ts";
import type { Queue } from "../queue/state/queue.ts";
import type { ReadyList } from "../queue/state/ready-list.ts";
import type { ApplyEvents } from "../queue/state/state.ts";
import type { Shard, ShardListener } from "./shard-port.ts";

export class EventBuffer implements ApplyEvents {
  /** The number of claimed rows by list. `BacklogReader` consumes it. */
  readonly claimedRows = new Map<ReadyList, number>();
  private readonly shard: Shard;
  private readonly readyQueues = new Set<Queue>();
  private readonly finishedBlocks = new Set<TaskBlock>();
  private topics = new Set<string>();
  private readonly canceled: (() => void)[] = [];
  private listener: ShardListener | null = null;

  constructor(shard: Shard) {
    this.shard = shard;
  }

  readyAdded(queue: Queue): void {
    this.readyQueues.add(queue);
  }

  claimedFrom(list: ReadyList): void {
    this.claimedRows.set(list, (this.claimedRows.get(list) ?? 0) + 1);
  }

  finished(block: TaskBlock): void {
    this.finishedBlocks.add(block);
  }

  leaseCanceled(
    block: TaskBlock,
    offset: number,
    token: number,
    workerId: string,
    keptFor?: KeptLease,
  ): void {
    const { shard } = this;
    this.canceled.push(() => {
      this.listener?.leaseCanceled(
        shard,
        block.idOf(offset, shard.state.home),
        block.queue,
        token,
        workerId,
        keptFor,
      );
    });
  }

  changed(topic: string): void {
    this.topics.add(topic);
  }

  /** Publishes the buffered events. */
  flush(listener: ShardListener | null): void {
    this.listener = listener;
    for (const cancel of this.canceled.splice(0)) cancel();
    if (this.readyQueues.size > 0) {
      const queues = [...this.readyQueues];
      this.readyQueues.clear();
      listener?.ready(this.shard, queues);
    }
    if (this.topics.size > 0) {
      const { topics } = this;
      this.topics = new Set();
      listener?.changed?.(this.shard, topics);
    }
    if (this.finishedBlocks.size === 0) return;
    listener?.finished(keysOfFinished(this.finishedBlocks));
    this.finishedBlocks.clear();
  }
}

/** A generator, so that no id is built unless someone waits for a result. */
function* keysOfFinished(blocks: Iterable<TaskBlock>): Iterable<string> {
  for (const block of blocks) {
    if (block.ids === null) yield block.key;
    for (let i = 0; block.ids !== null && i < block.count; i++) {
      const state = block.get(col.STATE, i);
      if (state !== taskState.ready && !isPending(state)) yield block.addressOf(i).blockKey;
    }
  }
}
