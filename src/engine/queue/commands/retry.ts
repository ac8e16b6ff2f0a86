/** retry: reruns finished tasks with their attempts reset, if the guards allow it. */

import { field, listOf, recordOf, structCodec } from "../../../common/base/codec.ts";
import { formatTaskId, taskIdBytes } from "../../../common/base/task/id.ts";
import type { RetryCommand, RetryCommandResult, SkippedTask } from "../command.ts";
import type { Footprint } from "../footprint.ts";
import type { StoreReader, TaskGroup } from "../guard.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { col, isFinished, type TaskBlock, type TaskPlace, taskState } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { prefetchGuards, retryTasks } from "../transition.ts";
import { findTasks, matchesFilter, prefetchTasks } from "./task-refs.ts";

function isSelected(state: State, command: RetryCommand, block: TaskBlock, offset: number) {
  const finishedMs = state.wall.of(block.get(col.UPDATED, offset));
  const isOutside = finishedMs < command.fromMs || finishedMs > command.toMs;
  const hasFinished = isFinished(block.get(col.STATE, offset));
  return hasFinished && !isOutside && matchesFilter(command, block, offset);
}

/** Returns the tasks that the command selects, each once and as a group of its own. */
function select(state: State, command: RetryCommand, blockOf?: StoreReader["block"]): TaskGroup[] {
  const groups = new Map<string, TaskGroup>();
  for (const [block, offset] of findTasks(state, command, blockOf)) {
    if (!isSelected(state, command, block, offset)) continue;
    groups.set(`${offset} ${block.key}`, { block, offsets: [offset] });
  }
  return [...groups.values()];
}

/**
 * Returns the footprint of a retry. A failed task already counts against the quota, unless its
 * queue has a dead-letter queue, to which each further failure would add a copy.
 */
function footprintOfRetry(state: State, command: RetryCommand): Footprint {
  const { tenant, queue, ids } = command;
  const countsFailed = state.findQueue(tenant, queue)?.settings?.deadLetterQueue !== undefined;
  return {
    tasks: ids.length / taskIdBytes,
    queues: [],
    bytes: ids.length,
    refine(store) {
      const blocks = new Map<string, TaskBlock | null>();
      const blockOf = (key: string) => {
        if (!blocks.has(key)) blocks.set(key, store.block(key));
        return blocks.get(key) ?? null;
      };
      let groups = select(state, command, blockOf);
      for (const guard of state.guards) {
        const veto = guard.predict?.(state, { row: store.row, block: blockOf }, groups);
        if (veto)
          groups = groups.filter(({ block, offsets: [offset = 0] }) => !veto(block, offset));
      }
      const counted = groups.filter(({ block, offsets: [offset = 0] }) => {
        return countsFailed || block.get(col.STATE, offset) !== taskState.failed;
      });
      return { tasks: counted.length, queues: [], bytes: groups.length * taskIdBytes };
    },
  };
}

/** Returns the id of the task that holds the key which a rejected task needs, if that is so. */
export function holderIdOf(state: State, task: TaskPlace): string | null {
  const [holder] = state.guards.flatMap((guard) => guard.holderOf?.(state, task) ?? []);
  return holder ? formatTaskId(holder.block.idOf(holder.offset, state.home)) : null;
}

function retry(state: State, command: RetryCommand): RetryCommandResult {
  const groups = select(state, command);
  const refusals = retryTasks(state, groups);
  const retried = new Set<string>();
  for (const [i, { block, offsets }] of groups.entries()) {
    if (refusals[i] === 0) retried.add(`${offsets[0]} ${block.key}`);
  }
  const count = retried.size;
  const skipped: SkippedTask[] = [];
  for (let index = 0; index < command.ids.length / taskIdBytes; index++) {
    const ids = command.ids.subarray(index * taskIdBytes, (index + 1) * taskIdBytes);
    const [[block, offset] = [null, 0]] = findTasks(state, { ...command, ids });
    // A repeated id finds its task already retried.
    if (block && retried.delete(`${offset} ${block.key}`)) continue;
    const isRejected = block !== null && isSelected(state, command, block, offset);
    const heldBy = isRejected ? holderIdOf(state, { block, offset }) : null;
    skipped.push({
      index,
      state: block?.get(col.STATE, offset) ?? taskState.removed,
      isRejected,
      ...(heldBy !== null && { heldBy }),
    });
  }
  return { kind: "retried", count, skipped };
}

const skippedTask = recordOf<SkippedTask>({
  index: field.varint,
  state: field.u8,
  isRejected: field.bool,
  heldBy: { write: (out, id) => out.latin1(id ?? ""), read: (from) => from.latin1() || undefined },
});

const retryCommand: CommandType<RetryCommand, RetryCommandResult> = {
  ...structCodec<RetryCommand>("retry", {
    tenant: field.latin1,
    queue: field.latin1,
    states: field.u16,
    failureReason: field.u8,
    fromMs: field.u48,
    toMs: field.u48,
    ids: field.rest,
  }),
  number: 6,
  admission: footprintOfRetry,
  prefetch: (state, command) =>
    prefetchTasks(state, command) ?? prefetchGuards(state, select(state, command)),
  apply: retry,
  result: structCodec<RetryCommandResult>("retried", {
    count: field.varint,
    skipped: listOf(skippedTask),
  }),
};

export const retryModule = { commands: [retryCommand] } as const satisfies QueueModule;
