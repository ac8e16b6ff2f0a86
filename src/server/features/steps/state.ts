/** The steps of one task, joined to its columns. Nothing per task stays in memory. */
import { asBuffer } from "../../../common/base/bytes.ts";
import {
  addressOfId,
  parseTaskId,
  type TaskAddress,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { moveTask, operations } from "../../../engine/queue/transition.ts";
import { stepFlagsOf, stepNumberOf, stepNumberUnit, suspendedFlags } from "./column.ts";
import { type EntryTest, StepDirectory } from "./directory.ts";
import { entryKind, entryState, hasName, kindAt, type StepEntry } from "./entry.ts";

export class TaskSteps extends StepDirectory {
  readonly block: TaskBlock;
  readonly offset: number;

  constructor(state: State, block: TaskBlock, offset: number) {
    super(state, stepNumberOf(block, offset), stepFlagsOf(block, offset));
    this.block = block;
    this.offset = offset;
  }

  /** Adds a step that starts now, unless it has a start time. */
  begin(entry: StepEntry, value: Buffer | null = null): void {
    entry.attempt = this.block.get(col.ATTEMPTS, this.offset);
    entry.startedMs ||= this.state.counters.timeMs;
    if (entry.dueMs > 0 && entry.state === entryState.waiting) {
      if (!this.state.isFuture(entry.dueMs)) this.endByTime(entry);
    }
    this.append(entry, value);
  }

  /** Writes the changes, and resumes the task if a step that it waits for has finished. */
  commit(): void {
    const { state, block, offset } = this;
    this.save();
    setStepsColumn(state, block, offset, this.number * stepNumberUnit + this.flags);
    if (this.hasEndedWait && this.flags & suspendedFlags) {
      moveTask(state, operations.resume, block, offset, taskState.ready);
    }
  }

  /** Returns the signals with this name, oldest first. */
  signals(name: string): StepEntry[] {
    const test: EntryTest = (row, at) =>
      row[at + kindAt] === entryKind.received && hasName(row, at, name);
    return this.select(test);
  }

  /** Returns the entry that holds a step's value: for a wait, the signal that it has consumed. */
  sourceOf(step: StepEntry): StepEntry {
    if (step.kind !== entryKind.wait || step.link === 0) return step;
    return this.signals(step.subject).find(({ sequence }) => sequence === step.link) ?? step;
  }
}

export function setStepsColumn(state: State, block: TaskBlock, offset: number, value: number) {
  if (block.getOptional(col.ATTACHMENT, offset) === value) return;
  state.setOptional(block, col.ATTACHMENT, offset, value);
  state.touch(block);
}

/**
 * Returns an entry as clients see it: with wall times, and for a wait with its signal's payload.
 * @param source - see `TaskSteps.sourceOf`
 */
export function viewOfEntry({ wall }: State, entry: StepEntry, source: StepEntry): StepEntry {
  return {
    ...entry,
    dueMs: entry.dueMs && wall.ofDue(entry.dueMs),
    startedMs: wall.of(entry.startedMs),
    finishedMs: entry.finishedMs && wall.of(entry.finishedMs),
    valueBytes: source.valueBytes,
    value: source.value,
  };
}

const scratchId = Buffer.alloc(taskIdBytes);

/** @param id - a valid task id of this shard */
export function parseAddress(id: string): TaskAddress {
  parseTaskId(id, scratchId);
  return addressOfId(scratchId);
}

/** Returns a row as a Buffer; null if it does not exist. */
export function rowOrNull(state: State, key: string): Buffer | null {
  const row = state.readRow(key);
  return row ? asBuffer(row) : null;
}
