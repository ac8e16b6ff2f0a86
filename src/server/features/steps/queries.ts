/** Reads of the steps and signals of tasks. Entries are returned as `viewOfEntry` converts them. */

import { listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import { errorCodec } from "../../../common/base/error-codec.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import { findBlock, findTask } from "../../../engine/shard/queries/task-reads.ts";
import { checkHolder } from "./commands.ts";
import { anyEntry } from "./directory.ts";
import { entryCodec, entryKind, type StepEntry } from "./entry.ts";
import { TaskSteps, viewOfEntry } from "./state.ts";

/** The property names of the arguments are wire names. */
export interface StepLoad extends TaskAddress {
  readonly token: number;
  /** The number of finished steps to leave out, from the first. */
  readonly skip: number;
}

interface LoadArgs {
  readonly tenant: string;
  /** The caller's queues; absent for all. */
  readonly allowed?: readonly string[];
  readonly tasks: readonly StepLoad[];
  /** The approximate size of the response after which no further task is read. */
  readonly bytesMax: number;
}

export interface LoadedSteps {
  readonly error: QueueError | null;
  readonly steps: readonly StepEntry[];
}

/** The approximate size of a step in a response, without its name and value. */
const stepJsonBytes = 200;

/** Returns the steps of a prefix of the tasks, at least one, in the order in which they finished. */
export const loadStepsQuery: Query<LoadArgs, readonly LoadedSteps[]> = {
  name: "loadSteps",
  result: listOf(
    recordOf<LoadedSteps>({
      error: nullable(errorCodec),
      steps: listOf(entryCodec),
    }),
  ),
  *run(shard, { tenant, allowed: queues, tasks, bytesMax }): Slices<LoadedSteps[]> {
    const allowed = queues && new Set(queues);
    const loaded: LoadedSteps[] = [];
    let bytes = 0;
    for (const address of tasks) {
      if (bytes >= bytesMax) break;
      const task = shard.state.ids.locate(address);
      const block = findBlock(shard, task.blockKey);
      const error = checkHolder(block, task, tenant, allowed);
      const own = block && !error ? new TaskSteps(shard.state, block, task.offset) : null;
      const steps = own ? viewsOf(shard.state, own, task.skip, bytesMax - bytes) : [];
      for (const { name, value } of steps) {
        bytes += stepJsonBytes + name.length + (value?.length ?? 0);
      }
      loaded.push({ error, steps });
      yield;
    }
    return loaded;
  },
};

const isStep = ({ kind }: StepEntry) => kind !== entryKind.received;

/** Waiting steps come last. */
const orderOf = ({ finishOrder }: StepEntry) => finishOrder || Number.MAX_SAFE_INTEGER;

/** Returns the steps in the order in which they finished, without the first `skip` finished ones. */
function finishedAfter(entries: readonly StepEntry[], skip: number): StepEntry[] {
  const sorted = entries.filter(isStep).sort((a, b) => orderOf(a) - orderOf(b));
  return sorted.filter(({ finishOrder }, i) => i >= skip || finishOrder === 0);
}

/**
 * @param skip - that of a load; null for all steps and signals, in order of creation
 * @param spareBytes - how much to include of the steps' values that have rows of their own
 */
function viewsOf(state: State, steps: TaskSteps, skip: number | null, spareBytes = 0): StepEntry[] {
  const entries = steps.select(anyEntry);
  let bySequence: Map<number, StepEntry> | undefined;
  let left = spareBytes;
  return (skip === null ? entries : finishedAfter(entries, skip)).map((entry) => {
    let source = entry;
    if (entry.kind === entryKind.wait) {
      bySequence ??= new Map(entries.map((one) => [one.sequence, one]));
      source = bySequence.get(entry.link) ?? entry;
    }
    const view = viewOfEntry(state, entry, source);
    if (view.value === null && view.valueBytes <= left && isStep(entry)) {
      left -= view.valueBytes;
      view.value = steps.wholeValue(source);
    }
    return view;
  });
}

interface TaskStepsArgs extends TaskAddress {
  readonly tenant: string;
  readonly allowed?: readonly string[];
  /** Selects one step, with its whole value. */
  readonly name?: string;
}

/** Returns a task's steps and signals; null if there is no such task. */
export const taskStepsQuery: Query<TaskStepsArgs, readonly StepEntry[] | null> = {
  name: "taskSteps",
  result: nullable(listOf(entryCodec)),
  run(shard, { tenant, allowed, name, ...address }) {
    const { state } = shard;
    const { block, offset } = findTask(shard, address);
    if (block?.queue.tenant.name !== tenant) return null;
    if (allowed?.includes(block.queue.name) === false) return null;
    const steps = new TaskSteps(state, block, offset);
    if (name === undefined) return viewsOf(state, steps, null);
    const step = steps.step(name);
    if (!step) return [];
    const source = steps.sourceOf(step);
    return [viewOfEntry(state, step, { ...source, value: steps.wholeValue(source) })];
  },
};
