/**
 * The index by state of a single-shard queue. A row's key is the prefix, the queue id u32, the
 * section u8 and a sort key. Its value is the task's offset u8 and its block key.
 *
 * | section           | sort key                     | INDEX_POSITION               |
 * | ----------------- | ---------------------------- | ---------------------------- |
 * | ready             | 9 − priority u8, SEQ u64     | 1                            |
 * | delayed           | DUE u48, INDEX_POSITION u64  | from the shard's sequence    |
 * | leased            | INDEX_POSITION u64           | from the shard's sequence    |
 * | completed, failed | INDEX_POSITION u64           | from its `FinishedSection`   |
 *
 * The section `delayed` also has the waiting tasks, and `failed` the canceled and expired ones.
 * A ready task without a key has no row, because the queue's ready rows have the same sort key.
 * A task that was created before the queue became single-shard is indexed from its next move on.
 */

import type { TaskAddress } from "../../../common/base/task/id.ts";
import {
  col,
  isDeferred,
  isFinished,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import {
  keyBytes,
  prefixes,
  readyKey,
  u32String,
  u48String,
  u64String,
} from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { type FinishedSection, type QueueSections, queueSectionsOf } from "./queue-sections.ts";
import { backNumberMax, frontNumberMax, numberInRank, rankOfSeq, seqInRank } from "./ranks.ts";

/** Returns the start of the keys of the section that has the tasks in this state. */
export function sectionPrefix(queueId: number, state: number): string {
  const section = isDeferred(state) ? taskState.delayed : Math.min(state, taskState.failed);
  return prefixes.index + u32String(queueId) + String.fromCharCode(section);
}

export function finishedSectionOf(sections: QueueSections, state: number): FinishedSection {
  return state === taskState.completed ? sections.completed : sections.failed;
}

function readySectionKey(queueId: number, priority: number, seq: number): string {
  const prefix = sectionPrefix(queueId, taskState.ready);
  return prefix + String.fromCharCode(9 - priority) + u64String(seq);
}

/** Returns the key of a task's row; null if it has none. */
export function sectionKeyOf(block: TaskBlock, offset: number): string | null {
  const position = block.getOptional(col.INDEX_POSITION, offset);
  if (position === 0) return null;
  const state = block.get(col.STATE, offset);
  const { id } = block.queue;
  if (state === taskState.ready) {
    if (block.fairnessKeyOf(offset) === "") return null;
    return readySectionKey(id, block.priorityOf(offset), block.get(col.SEQ, offset));
  }
  const due = isDeferred(state) ? u48String(block.get(col.DUE, offset)) : "";
  return sectionPrefix(id, state) + due + u64String(position);
}

export function encodeSectionRow(block: TaskBlock, offset: number): Buffer {
  return keyBytes(String.fromCharCode(offset) + block.key);
}

export function decodeSectionRow(row: Buffer): TaskAddress {
  return { blockKey: row.toString("latin1", 1), offset: row[0] as number };
}

/** Returns the sequence number that puts a task at the back or the front of its rank. */
export function nextReadySeq(
  host: State,
  block: TaskBlock,
  offset: number,
  isFront: boolean,
): number {
  const rank = block.getOptional(col.RANK, offset);
  if (rank === 0) return seqInRank(0, isFront ? -host.nextSeq() : host.nextSeq());
  const { id } = block.queue;
  const sections = block.queue.index as QueueSections;
  const priority = block.priorityOf(offset);
  const end = isFront ? "front" : "back";
  for (;;) {
    if (++sections[end] > (isFront ? frontNumberMax : backNumberMax)) {
      sections[end] = 1;
      sections.hasWrapped = true;
    }
    const seq = seqInRank(rank, isFront ? -sections.front : sections.back);
    const isTaken =
      sections.hasWrapped &&
      (block.findReady(seq, 0) >= 0 ||
        host.readRow(readyKey(id, priority, seq)) !== undefined ||
        host.readRow(readySectionKey(id, priority, seq)) !== undefined);
    if (!isTaken) return seq;
  }
}

/** Returns the INDEX_POSITION for a task that enters this state. */
export function nextIndexPosition(host: State, sections: QueueSections, state: number): number {
  if (state === taskState.ready) return 1;
  return isFinished(state) ? finishedSectionOf(sections, state).next : host.nextSeq();
}

/** Adds a task to the index. Its columns, including INDEX_POSITION, must already be set. */
export function enterSection(host: State, block: TaskBlock, offset: number): void {
  countInSection(block, offset);
  const key = sectionKeyOf(block, offset);
  if (key !== null) host.overlay.put(key, encodeSectionRow(block, offset));
}

/** Adds an indexed task to its queue's counters, and raises them above the task's numbers. */
export function countInSection(block: TaskBlock, offset: number): void {
  const sections = block.queue.index as QueueSections;
  const state = block.get(col.STATE, offset);
  if (isFinished(state)) {
    const section = finishedSectionOf(sections, state);
    const position = block.get(col.INDEX_POSITION, offset);
    if (section.count++ === 0 || position < section.head) section.head = position;
    section.next = Math.max(section.next, position + 1);
  } else if (rankOfSeq(block.get(col.SEQ, offset)) > 0) {
    const number = numberInRank(block.get(col.SEQ, offset));
    sections.ranked++;
    sections.back = Math.max(sections.back, number);
    sections.front = Math.max(sections.front, -number);
  }
}

/** Removes a task from the index, if it is in it. Call it before the task's columns change. */
export function leaveSection(host: State, block: TaskBlock, offset: number): void {
  const position = block.getOptional(col.INDEX_POSITION, offset);
  if (position === 0) return;
  const key = sectionKeyOf(block, offset);
  if (key !== null) host.overlay.remove(key);
  block.set(col.INDEX_POSITION, offset, 0);
  const sections = block.queue.index as QueueSections;
  const state = block.get(col.STATE, offset);
  if (isFinished(state)) {
    const section = finishedSectionOf(sections, state);
    if (position < section.head) return;
    section.count--;
    if (position === section.head) section.head++;
    if (position < section.excessEnd && section.excess > 0) section.excess--;
  } else if (rankOfSeq(block.get(col.SEQ, offset)) > 0 && --sections.ranked === 0) {
    sections.back = 0;
    sections.front = 0;
    sections.hasWrapped = false;
  }
}

/** Counts a queue's tasks by section. `ranked` counts the ready tasks whose rank is not 0. */
export function sectionCounts(queue: Queue) {
  const { readyTotal: ready, leased, completed, ended } = queue;
  const delayed = queue.delayed + queue.waiting;
  const sections = queueSectionsOf(queue);
  const failed = ended - completed + queue.failed;
  return { ready, delayed, leased, completed, failed, ranked: sections?.ranked ?? 0 };
}
