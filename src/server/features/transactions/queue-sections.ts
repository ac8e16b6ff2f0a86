/** The counters of a single-shard queue's index by state (section-index.ts). They are in its row. */

import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { needsTaskIndex } from "../../../common/base/task/queue-settings.ts";
import type { Queue, QueueIndex } from "../../../engine/queue/state/queue.ts";

/**
 * The completed or the failed tasks of a queue. They get consecutive positions, so that retention by
 * count finds the oldest with point reads. A task that leaves the section leaves a gap.
 */
export class FinishedSection {
  /** The position of the next task. */
  next = 1;
  /** Retention by count has passed all lower positions. Only exempt tasks remain there. */
  head = 1;
  /** The number of tasks from `head` on. */
  count = 0;
  /** How many of them are yet to be removed. All have a position below `excessEnd`. */
  excess = 0;
  excessEnd = 0;
}

const finishedFields = ["next", "head", "count", "excess", "excessEnd"] as const;

/** Returns the topic that changes when a single-shard queue may have gained a task to claim. */
export function claimableTopic(tenant: string, queue: string): string {
  return `claimable\0${tenant}\0${queue}`;
}

/** Returns the counters of a queue that is or was a single-shard queue; null for any other. */
export function queueSectionsOf({ index }: Queue): QueueSections | null {
  return index as QueueSections | null;
}

export class QueueSections implements QueueIndex {
  /** The number of ready tasks whose rank is not 0. */
  ranked = 0;
  /** The last numbers that such tasks got at the back and at the front of their rank. */
  back = 0;
  front = 0;
  /** Whether one of those numbers has wrapped around since `ranked` was 0. */
  hasWrapped = false;
  readonly completed = new FinishedSection();
  readonly failed = new FinishedSection();
  readonly claimableTopic: string;
  private readonly queue: Queue;

  constructor(queue: Queue) {
    this.queue = queue;
    this.claimableTopic = claimableTopic(queue.tenant.name, queue.name);
  }

  get isEnabled(): boolean {
    return needsTaskIndex(this.queue.settings);
  }

  get hasExcess(): boolean {
    return this.completed.excess + this.failed.excess > 0;
  }

  encode(): Buffer {
    const out = new ByteWriter(48);
    for (const value of [this.ranked, this.back, this.front, Number(this.hasWrapped)])
      out.varint(value);
    for (const section of [this.completed, this.failed])
      for (const name of finishedFields) out.varint(section[name]);
    return out.finish();
  }
}

/** @throws DecodeError */
export function decodeQueueSections(queue: Queue, bytes: Buffer): QueueSections {
  const input = new ByteReader(bytes);
  const sections = new QueueSections(queue);
  sections.ranked = input.varint();
  sections.back = input.varint();
  sections.front = input.varint();
  sections.hasWrapped = input.varint() === 1;
  for (const section of [sections.completed, sections.failed])
    for (const name of finishedFields) section[name] = input.varint();
  return sections;
}
