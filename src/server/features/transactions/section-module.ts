/** Attaches the index by state (section-index.ts) and the ranks (ranks.ts) to single-shard queues. */
import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import { reorder } from "../../../engine/queue/commands/reschedule.ts";
import type { QueueModule } from "../../../engine/queue/module.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes, u48String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { TaskIndex } from "../../../engine/queue/task-index.ts";
import { untrimmedQueues } from "./count-retention.ts";
import { decodeQueueSections, QueueSections } from "./queue-sections.ts";
import { numberInRank, rankOfSeq, shardSeqOf } from "./ranks.ts";
import {
  countInSection,
  decodeSectionRow,
  encodeSectionRow,
  enterSection,
  finishedSectionOf,
  leaveSection,
  nextIndexPosition,
  nextReadySeq,
  sectionKeyOf,
  sectionPrefix,
} from "./section-index.ts";

function createTaskIndex(state: State): TaskIndex {
  return {
    open(queue, stored) {
      const sections = stored ? decodeQueueSections(queue, stored) : new QueueSections(queue);
      if (sections.hasExcess) untrimmedQueues(state).add(queue.id);
      return sections;
    },
    nextReadySeq: (block, offset, isFront) => nextReadySeq(state, block, offset, isFront),
    leave: (block, offset) => leaveSection(state, block, offset),
    enter(block, offset, event) {
      const current = block.get(col.STATE, offset);
      const position = nextIndexPosition(state, block.queue.index as QueueSections, current);
      state.setOptional(block, col.INDEX_POSITION, offset, position);
      enterSection(state, block, offset);
      // A task that takes the place of another one also takes its rank.
      if (current === taskState.ready && !block.isResumed(offset))
        block.set(col.RANK, offset, rankOfSeq(block.get(col.SEQ, offset)));
      if (current === taskState.leased) block.set(col.STARTED_AT, offset, state.counters.timeMs);
      if (event === "lease_expired")
        block.set(col.EXPIRED_LEASES, offset, block.get(col.EXPIRED_LEASES, offset) + 1);
    },
    rowOf(block, offset) {
      const key = sectionKeyOf(block, offset);
      return key === null ? null : [key, encodeSectionRow(block, offset)];
    },
    taskOf: decodeSectionRow,
    delayedPrefix: ({ id }, dueMs) => sectionPrefix(id, taskState.delayed) + u48String(dueMs),
    recount: countInSection,
    shardSeqOf,
  };
}

/**
 * Changes the rank of a task of a single-shard queue, in any state. A ready one moves to the back or
 * the front of that rank. It logs no event.
 * @param rank - 0 to `rankMax`
 */
export function setRank(
  state: State,
  block: TaskBlock,
  offset: number,
  rank: number,
  isFront: boolean,
): void {
  reorder(state, block, offset, col.RANK, rank, isFront);
}

type Rows = ReadonlyMap<string, Uint8Array>;
type IndexedTask = readonly [block: TaskBlock, offset: number];

function check(state: State, rows: Rows): void {
  const indexed = new Map<Queue, IndexedTask[]>();
  for (const queue of state.queues.values()) if (queue.index) indexed.set(queue, []);
  if (indexed.size === 0) return;
  for (const [key, row] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const block = decodeBlock(key.slice(1), asBuffer(row), (id) => state.queues.get(id));
    for (let i = 0; i < block.count; i++) {
      if (block.getOptional(col.INDEX_POSITION, i) === 0) continue;
      checkTask(state, block, i, rows);
      indexed.get(block.queue)?.push([block, i]);
    }
  }
  for (const [queue, tasks] of indexed) checkCounters(state, queue, tasks);
}

function checkTask(state: State, block: TaskBlock, i: number, rows: Rows): void {
  const sections = block.queue.index as QueueSections;
  const key = sectionKeyOf(block, i);
  const row = key === null ? undefined : rows.get(key);
  assert(!row || encodeSectionRow(block, i).equals(row), "an index row points to its task", i);
  if (block.get(col.STATE, i) !== taskState.ready) return;
  const seq = block.get(col.SEQ, i);
  const isAlone = block.findReady(seq, 0) === i && block.findReady(seq, i + 1) < 0;
  assert(isAlone, "an indexed task has a ready row of its own", seq);
  if (block.isResumed(i)) return;
  const rank = block.get(col.RANK, i);
  assert(rankOfSeq(seq) === rank, "a sequence encodes the rank", seq, rank);
  const number = numberInRank(seq);
  const isIssued =
    rank === 0
      ? Math.abs(number) < state.counters.nextSeq
      : sections.hasWrapped || (number <= sections.back && -number <= sections.front);
  assert(isIssued, "no later task gets the same sequence", rank, number);
}

function checkCounters(state: State, queue: Queue, tasks: readonly IndexedTask[]): void {
  const sections = queue.index as QueueSections;
  const ranked = tasks.filter(([block, i]) => rankOfSeq(block.get(col.SEQ, i)) > 0).length;
  assert(sections.ranked === ranked, "ranked", sections.ranked, ranked);
  const isScheduled = !sections.hasExcess || untrimmedQueues(state).has(queue.id);
  assert(isScheduled, "an excess is scheduled", queue.name);
  for (const name of ["completed", "failed"] as const) {
    const { head, next, count, excess, excessEnd } = sections[name];
    const positions = tasks
      .filter(([block, i]) => {
        const current = block.get(col.STATE, i);
        return isFinished(current) && finishedSectionOf(sections, current) === sections[name];
      })
      .map(([block, i]) => block.get(col.INDEX_POSITION, i))
      .filter((position) => position >= head);
    assert(positions.length === count, "tasks from the head on", name, positions.length, count);
    const isBelowNext = positions.every((position) => position < next);
    assert(isBelowNext && head <= next, "the next position is unused", name, head, next);
    const removable = positions.filter((position) => position < excessEnd).length;
    assert(excess <= removable, "an excess has its tasks", name, excess, removable);
  }
}

export const sectionsModule = {
  commands: [],
  createTaskIndex,
  check,
} as const satisfies QueueModule;
