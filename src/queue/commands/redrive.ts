/** redrive and replay: rerun finished tasks with their attempts reset, if the guards allow it. */

import { present } from "../../base/assert.ts";
import { field, structCodec } from "../../base/codec.ts";
import { taskIdBytes } from "../../base/task/id.ts";
import { type RedriveCommand, type RedriveResult, refusedFlag } from "../command.ts";
import type { Footprint } from "../footprint.ts";
import type { StoreReader, TaskGroup } from "../guard.ts";
import type { CommandType, QueueModule } from "../module.ts";
import type { Prefetch } from "../prefetch.ts";
import { col, isFinished, type TaskBlock, taskState } from "../state/block.ts";
import { prefixes, u32String } from "../state/keys.ts";
import type { Queue } from "../state/queue.ts";
import { type RowRange, rangeAfter, rowKeysIn } from "../state/row-range.ts";
import type { State } from "../state/state.ts";
import { prefetchGuards, redriveTasks } from "../transition.ts";
import type { TaskRefs } from "./task-refs.ts";
import { findTasks, prefetchBlock, prefetchTasks } from "./task-refs.ts";

/** Returns the tasks that a command would rerun. Their blocks must be in memory. */
type Selector<C> = (state: State, command: C) => TaskGroup[];

/** Returns whether a task is rerun, given its state and the wall time of its last change. */
type TaskFilter = (was: number, endedMs: number) => boolean;

const isDead: TaskFilter = (was) => was === taskState.dead;

/** Selects tasks by id, each once and as a group of its own. */
function selectByIds(
  state: State,
  refs: TaskRefs,
  isSelected: TaskFilter,
  blockOf?: StoreReader["block"],
): TaskGroup[] {
  const groups = new Map<string, TaskGroup>();
  for (const [block, offset] of findTasks(state, refs, blockOf)) {
    const endedMs = state.wall.of(block.get(col.UPDATED, offset));
    if (!isSelected(block.get(col.STATE, offset), endedMs)) continue;
    groups.set(`${offset} ${block.key}`, { block, offsets: [offset] });
  }
  return [...groups.values()];
}

/** Returns the `prefetch` and `apply` of a command that reruns the tasks that it selects. */
function rerunning<C>(load: (state: State, command: C) => Prefetch[] | null, select: Selector<C>) {
  return {
    prefetch: (state: State, command: C) =>
      load(state, command) ?? prefetchGuards(state, select(state, command)),
    apply(state: State, command: C): RedriveResult {
      const groups = select(state, command);
      const refused = redriveTasks(state, groups).reduce((sum, count) => sum + count, 0);
      const count = groups.reduce((sum, { offsets }) => sum + offsets.length, 0) - refused;
      return { kind: "redriven", count, ...(refused > 0 && { refused }) };
    },
  };
}

/**
 * Returns the footprint of rerunning tasks. A dead task already counts against the quota, unless its
 * queue has a dead-letter queue, to which each further death would add a copy.
 */
function footprintOfRerun(state: State, refs: TaskRefs, isSelected: TaskFilter): Footprint {
  const countsDead = hasDeadLetterQueue(state, refs);
  const footprint = { tasks: refs.ids.length / taskIdBytes, queues: [], bytes: refs.ids.length };
  return {
    ...footprint,
    refine(store) {
      const blocks = new Map<string, TaskBlock | null>();
      const blockOf = (key: string) => {
        if (!blocks.has(key)) blocks.set(key, store.block(key));
        return blocks.get(key) ?? null;
      };
      let groups = selectByIds(state, refs, isSelected, blockOf);
      for (const guard of state.guards) {
        const veto = guard.predict?.({ row: store.row, block: blockOf }, groups);
        if (veto)
          groups = groups.filter(({ block, offsets: [offset = 0] }) => !veto(block, offset));
      }
      const counted = groups.filter(({ block, offsets: [offset = 0] }) => {
        return countsDead || block.get(col.STATE, offset) !== taskState.dead;
      });
      return { tasks: counted.length, queues: [], bytes: groups.length * taskIdBytes };
    },
  };
}

function footprintOfDead(state: State, command: RedriveCommand): Footprint {
  if (command.ids.length > 0) return footprintOfRerun(state, command, isDead);
  const count = Math.min(command.limit, state.findQueue(command.tenant, command.queue)?.dead ?? 0);
  const tasks = hasDeadLetterQueue(state, command) ? count : 0;
  return { tasks, queues: [], bytes: count * taskIdBytes };
}

function hasDeadLetterQueue(state: State, { tenant, queue }: TaskRefs): boolean {
  return state.findQueue(tenant, queue)?.settings?.deadLetterQueue !== undefined;
}

function prefetchDead(state: State, command: RedriveCommand): Prefetch[] | null {
  const queue = state.findQueue(command.tenant, command.queue);
  if (!queue) return null;
  if (command.ids.length > 0) return prefetchTasks(state, command);
  const range = deadRange(state, queue, command.limit);
  if (!state.loadedRanges.has(range.gte)) return [{ kind: "range", ...range }];
  let missing: Prefetch[] | null = null;
  for (const key of deadBlocks(state, queue, command.limit))
    missing = prefetchBlock(state, key, missing);
  return missing;
}

function deadRange({ overlay }: State, queue: Queue, limit: number): RowRange {
  return rangeAfter(overlay, prefixes.dead + u32String(queue.id), "", limit);
}

/** Returns the keys of the queue's first blocks with dead tasks, in key order. */
function deadBlocks(state: State, queue: Queue, limit: number): string[] {
  const range = deadRange(state, queue, limit);
  const rowKeys = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
  return rowKeys.slice(0, limit).map((key) => key.slice(prefixes.dead.length + 4));
}

function selectDead(state: State, command: RedriveCommand): TaskGroup[] {
  const queue = state.findQueue(command.tenant, command.queue);
  if (!queue) return [];
  if (command.ids.length > 0) return selectByIds(state, command, isDead);
  const groups: TaskGroup[] = [];
  let left = command.limit;
  for (const key of deadBlocks(state, queue, command.limit)) {
    const block = present(state.block(key), "the block of a dead row");
    const offsets: number[] = [];
    for (let i = 0; i < block.count && offsets.length < left; i++) {
      if (block.get(col.STATE, i) === taskState.dead) offsets.push(i);
    }
    groups.push({ block, offsets });
    left -= offsets.length;
    if (left === 0) break;
  }
  return groups;
}

/**
 * Redrives the given tasks if they are dead, failed, canceled or expired, as `states` selects. The
 * first release can redrive only dead tasks.
 */
export interface RedriveEndedCommand extends TaskRefs {
  readonly kind: "redriveEnded";
  /** A bit mask: bit s selects `taskState` value s. */
  readonly states: number;
}

export interface RedriveEndedResult {
  readonly kind: "redrivenEnded";
  readonly count: number;
  /**
   * By id, the task's previous state; `removed` if the queue has no such task. It includes
   * `refusedFlag` if the task was selected but a guard refused it.
   */
  readonly states: Uint8Array;
}

/** Completed tasks are not redriven. */
const redrivable =
  (1 << taskState.dead) |
  (1 << taskState.failed) |
  (1 << taskState.canceled) |
  (1 << taskState.expired);

/** Reruns the given tasks, including completed ones, if they finished within a time range. */
export interface ReplayCommand extends TaskRefs {
  readonly kind: "replay";
  /** A bit mask: bit s selects `taskState` value s. */
  readonly states: number;
  /** Both bounds are inclusive. */
  readonly fromMs: number;
  readonly toMs: number;
}

function replayFilter({ states, fromMs, toMs }: ReplayCommand): TaskFilter {
  return (was, endedMs) => {
    const isSelected = isFinished(was) && (states & (1 << was)) !== 0;
    const isOutside = endedMs < fromMs || endedMs > toMs;
    return isSelected && !isOutside;
  };
}

function endedFilter({ states }: RedriveEndedCommand): TaskFilter {
  return (was) => (states & redrivable & (1 << was)) !== 0;
}

function selectReplayed(state: State, command: ReplayCommand): TaskGroup[] {
  return selectByIds(state, command, replayFilter(command));
}

function selectEnded(state: State, command: RedriveEndedCommand): TaskGroup[] {
  return selectByIds(state, command, endedFilter(command));
}

function redriveEnded(state: State, command: RedriveEndedCommand): RedriveEndedResult {
  const tasks = Array.from({ length: command.ids.length / taskIdBytes }, (_, i) => {
    const ids = command.ids.subarray(i * taskIdBytes, (i + 1) * taskIdBytes);
    const [task] = findTasks(state, { ...command, ids });
    return task;
  });
  const stateOf = (task?: [TaskBlock, number]) =>
    task?.[0].get(col.STATE, task[1]) ?? taskState.removed;
  const states = Uint8Array.from(tasks, stateOf);
  const groups = selectEnded(state, command);
  const count = redriveTasks(state, groups).filter((refused) => refused === 0).length;
  const seen = new Set<string>();
  for (const [i, task] of tasks.entries()) {
    const name = task ? `${task[1]} ${task[0].key}` : "";
    const now = stateOf(task);
    if (command.states & redrivable & (1 << now)) states[i] = now | refusedFlag;
    // A repeated id finds its task already redriven.
    else if (seen.has(name)) states[i] = now;
    seen.add(name);
  }
  return { kind: "redrivenEnded", count, states };
}

const redriveCommand: CommandType<RedriveCommand, RedriveResult> = {
  ...structCodec<RedriveCommand>("redrive", {
    tenant: field.latin1,
    queue: field.latin1,
    limit: field.u16,
    ids: field.rest,
  }),
  number: 6,
  admission: footprintOfDead,
  ...rerunning(prefetchDead, selectDead),
  result: {
    kind: "redriven",
    number: 3,
    encode(out, { count, refused }) {
      out.varint(count);
      if (refused) out.varint(refused);
    },
    decode(input) {
      const count = input.varint();
      return { kind: "redriven", count, ...(input.left > 0 && { refused: input.varint() }) };
    },
  },
};

/** The number of tasks that a command changed. */
export const redrivenCodec = redriveCommand.result;

const redriveEndedCommand: CommandType<RedriveEndedCommand, RedriveEndedResult> = {
  ...structCodec<RedriveEndedCommand>("redriveEnded", {
    tenant: field.latin1,
    queue: field.latin1,
    states: field.u16,
    ids: field.rest,
  }),
  number: 14,
  admission: (state, command) => footprintOfRerun(state, command, endedFilter(command)),
  ...rerunning<RedriveEndedCommand>(prefetchTasks, selectEnded),
  apply: redriveEnded,
  result: {
    kind: "redrivenEnded",
    number: 7,
    encode(out, { count, states }) {
      out.varint(count);
      out.sized(states);
    },
    decode(input) {
      const count = input.varint();
      return { kind: "redrivenEnded", count, states: Uint8Array.from(input.sized()) };
    },
  },
};

const replayCommand: CommandType<ReplayCommand, RedriveResult> = {
  ...structCodec<ReplayCommand>("replay", {
    tenant: field.latin1,
    queue: field.latin1,
    states: field.u16,
    fromMs: field.u48,
    toMs: field.u48,
    ids: field.rest,
  }),
  number: 18,
  admission: (state, command) => footprintOfRerun(state, command, replayFilter(command)),
  ...rerunning<ReplayCommand>(prefetchTasks, selectReplayed),
  result: redriveCommand.result,
};

export const redriveModule = {
  commands: [redriveCommand, redriveEndedCommand, replayCommand],
} as const satisfies QueueModule;
