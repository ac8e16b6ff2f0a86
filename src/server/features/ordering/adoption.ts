/**
 * Gives positions to the tasks that are unfinished when their queue becomes ordered. A leader job visits
 * their blocks from the newest to the oldest, and puts each before the first position of its keys. New
 * tasks take the last position meanwhile, so they cannot prolong the work. No task of the queue starts
 * until it is done (`Queue.awaitsPositions`).
 */
import { latin1Bytes } from "../../../common/base/bytes.ts";
import { field, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { blockKeyBytes } from "../../../common/base/task/id.ts";
import { holdsTasks, type QueueSettings } from "../../../common/base/task/queue-settings.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import {
  col,
  isUnfinishedState,
  type TaskBlock,
  taskState,
  untilItsTurn,
} from "../../../engine/queue/state/block.ts";
import { readU32, u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { unfinishedPrefix } from "../../../engine/queue/state/time-indexes.ts";
import { operations, Transition } from "../../../engine/queue/transition.ts";
import { firstOf, keyOrderOf, type OrderedKey } from "./state.ts";

/** Followed by a queue id u32. The value is the queue's cursor. */
const prefix = "<";

const adoptions = {
  memory: { boundedBy: "one per queue, whose charge includes it" },
  /** By queue id, the end of the last visited key of the index of unfinished blocks; "" = none. */
  create: () => new Map<number, string>(),
};
const cursorsOf = (state: State) => state.moduleState(adoptions);

/** @param cursor - null ends the adoption */
function setCursor(state: State, queueId: number, cursor: string | null): void {
  const rowKey = prefix + u32String(queueId);
  if (cursor !== null) {
    cursorsOf(state).set(queueId, cursor);
    state.overlay.replace(rowKey, latin1Bytes(cursor));
  } else if (cursorsOf(state).delete(queueId)) state.overlay.remove(rowKey);
  const queue = state.queues.get(queueId);
  if (!queue) return;
  queue.awaitsPositions = cursor !== null;
  state.limiters.pauseChanged(queue);
}

function settingsChanged(state: State, queue: Queue, before: QueueSettings | null): void {
  const isOrdered = holdsTasks(queue.settings);
  if (isOrdered === holdsTasks(before)) return;
  const hasUnfinished = queue.storedTasks > queue.failed;
  setCursor(state, queue.id, isOrdered && hasUnfinished ? "" : null);
}

/** A task that depends on others must not hold its key, because they may need it. */
function isAdoptable(state: State, block: TaskBlock, offset: number): boolean {
  if (!isUnfinishedState(block.get(col.STATE, offset))) return false;
  if (block.fairnessKeyOf(offset) === "" || ownerIdOf(block, "workflow") !== null) return false;
  return state.attachmentsOf(block, offset)?.dependsOnTasks(block, offset) !== true;
}

function hold(state: State, block: TaskBlock, offsets: readonly number[]): void {
  const transition = new Transition(state, block);
  for (const offset of offsets) {
    if (block.get(col.STATE, offset) === taskState.ready)
      transition.move(operations.recall, offset, taskState.delayed, untilItsTurn);
  }
  transition.commit();
}

function holdHead(state: State, ordered: OrderedKey): void {
  const block = keyOrderOf(state).loadFirstBlock(ordered);
  const head = block ? firstOf(block, ordered) : -1;
  if (block && head >= 0) hold(state, block, [head]);
}

function adoptBlock(state: State, block: TaskBlock): void {
  const order = keyOrderOf(state);
  const byKey = new Map<string, number[]>();
  for (let offset = 0; offset < block.count; offset++) {
    if (!isAdoptable(state, block, offset)) continue;
    const offsets = byKey.get(block.fairnessKeyOf(offset)) ?? [];
    byKey.set(block.fairnessKeyOf(offset), offsets);
    offsets.push(offset);
  }
  for (const [key, offsets] of byKey) {
    const ordered = order.find(block.queue.id, key);
    if (ordered) holdHead(state, ordered);
    order.prepend(block, offsets, key);
    hold(state, block, offsets.slice(1));
  }
}

/** Visits a queue's next blocks. */
export interface AdoptTasksCommand {
  readonly kind: "adoptTasks";
  readonly queueId: number;
  /** The number of tasks after which it visits no further block. */
  readonly limit: number;
}

function rangeOf(state: State, { queueId, limit }: AdoptTasksCommand) {
  const cursor = cursorsOf(state).get(queueId) ?? "";
  return rangeAfter(state.overlay, unfinishedPrefix(queueId), cursor, limit);
}

const adoptTasks: CommandType<AdoptTasksCommand, DoneResult> = {
  ...structCodec<AdoptTasksCommand>("adoptTasks", { queueId: field.varint, limit: field.varint }),
  number: 96,
  admission: "leader",
  result: doneCodec,
  prefetch(state, command) {
    const range = rangeOf(state, command);
    return state.loadedRanges.has(range.gte) ? null : [{ kind: "range", ...range }];
  },
  apply(state, command) {
    const { queueId, limit } = command;
    if (!cursorsOf(state).has(queueId)) return doneResult;
    const range = rangeOf(state, command);
    const rowKeys = rowKeysIn(state.overlay, range, state.loadedRanges.get(range.gte) ?? []);
    let [left, cursor] = [limit, ""];
    for (const rowKey of state.queues.get(queueId)?.settings?.ordered ? rowKeys : []) {
      if (left <= 0) break;
      const block = state.loadBlock(rowKey.slice(-blockKeyBytes)) as TaskBlock;
      adoptBlock(state, block);
      left -= block.count;
      cursor = rowKey.slice(unfinishedPrefix(queueId).length);
    }
    setCursor(state, queueId, left > 0 ? null : cursor);
    return doneResult;
  },
};

const leaderJob: LeaderJob<AdoptTasksCommand> = {
  admission: "settle",
  watches: cursorsOf,
  wait: (state) => (cursorsOf(state).size > 0 ? 0 : Number.POSITIVE_INFINITY),
  command(state) {
    const [queueId = 0] = cursorsOf(state).keys();
    return { kind: "adoptTasks", queueId, limit: constants.adoptedTasksPerCommand };
  },
};

export const adoptionModule = {
  commands: [adoptTasks],
  rows: [
    {
      prefix,
      memory: adoptions.memory,
      load(state, key, row) {
        const queueId = readU32(key, 1);
        cursorsOf(state).set(queueId, row.toString("latin1"));
        const queue = state.queues.get(queueId);
        if (queue) queue.awaitsPositions = true;
      },
      // Salvaged blocks may be older than the cursor.
      recover: (key, _row, put) => put(key, Buffer.alloc(0)),
    },
  ],
  leaderJob,
  settingsChanged,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    adoption: typeof adoptionModule;
  }
}
