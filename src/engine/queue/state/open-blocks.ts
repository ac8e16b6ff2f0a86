/**
 * The blocks that keyed tasks may still join: the newest one of each queue and priority. Without them, a
 * frame whose tasks go to many queues would make blocks of one or two, and most costs are per block.
 *
 * This is replicated state. All blocks close together, after `constants.openBlockMs`, or when they have
 * received as much as a checkpoint holds. The checkpoint then follows, so that few blocks are written
 * while they still grow.
 */
import type { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { blockKeyBytes } from "../../../common/base/task/id.ts";
import type { Queue } from "./queue.ts";

export interface OpenBlock {
  readonly key: string;
  /** The block's ready row, if it still exists and no other has entered the list after it; otherwise 0. */
  lastSeq: number;
}

/** What a keyed task adds to a checkpoint besides its record, as the checkpointer counts it. */
const taskOverheadBytes = 160;

export class OpenBlocks {
  /** Whether the blocks were closed for their size since the last checkpoint. Not replicated. */
  awaitsCheckpoint = false;
  private readonly byList = new Map<number, OpenBlock>();
  /** The queue time at which the first one was opened. */
  private sinceMs = 0;
  private bytes = 0;

  of(queue: Queue, priority: number): OpenBlock | undefined {
    return this.byList.size === 0 ? undefined : this.byList.get(listOf(queue, priority));
  }

  /** Makes a new block the open one of its list, unless too many lists have one. */
  open(queue: Queue, priority: number, key: string, timeMs: number): void {
    const { byList } = this;
    const list = listOf(queue, priority);
    if (byList.size === 0) this.sinceMs = timeMs;
    if (byList.size < constants.openBlocks || byList.has(list))
      byList.set(list, { key, lastSeq: 0 });
  }

  /** Closes a queue's open blocks, except the one with this key. */
  closeOthers(queue: Queue, key: string): void {
    for (let priority = 0; priority < 10 && this.byList.size > 0; priority++) {
      const list = listOf(queue, priority);
      if (this.byList.get(list)?.key !== key) this.byList.delete(list);
    }
    if (this.byList.size === 0) this.closeAll();
  }

  /** Counts the keyed tasks that a command has created. */
  added(count: number, recordBytes: number): void {
    if (this.byList.size === 0) return;
    this.bytes += recordBytes + count * taskOverheadBytes;
    if (this.bytes < constants.checkpointBytes) return;
    this.awaitsCheckpoint = true;
    this.closeAll();
  }

  /** Called at the start of each log entry. */
  advanceTime(timeMs: number): void {
    if (this.byList.size > 0 && timeMs - this.sinceMs >= constants.openBlockMs) this.closeAll();
  }

  closeAll(): void {
    this.byList.clear();
    this.sinceMs = 0;
    this.bytes = 0;
  }

  encode(out: ByteWriter): void {
    out.varint(this.sinceMs);
    out.varint(this.bytes);
    out.varint(this.byList.size);
    for (const [list, { key, lastSeq }] of this.byList) {
      out.varint(list);
      out.string(key);
      out.varint(lastSeq);
    }
  }

  /** @throws DecodeError */
  decode(input: ByteReader): void {
    this.sinceMs = input.varint();
    this.bytes = input.varint();
    for (let left = input.varint(); left > 0; left--)
      this.byList.set(input.varint(), {
        key: input.string(blockKeyBytes),
        lastSeq: input.varint(),
      });
  }
}

function listOf(queue: Queue, priority: number): number {
  return queue.id * 10 + priority;
}
