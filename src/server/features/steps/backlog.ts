/**
 * The work that a task's move causes for steps. One command can move a thousand tasks, each with a
 * thousand children or values, and a cancel spreads down a tree of any size. A move therefore only
 * appends an item to a durable FIFO. The command's follow-up processes the FIFO up to a budget
 * (effects.ts), which usually empties it, and the leader logs further commands for the rest.
 *
 * An item for a task of another shard reaches that shard's FIFO through the outbox (outbox.ts).
 *
 * An item's key ends with its position (u48). Positions start at 0 whenever the FIFO is empty, so that
 * they follow from the rows alone.
 */

import { encodeRow, enumOf, field, recordOf } from "../../../common/base/codec.ts";
import {
  formatTaskId,
  parseTaskId,
  shardOfTaskId,
  taskIdBytes,
} from "../../../common/base/task/id.ts";
import { fixedSize } from "../../../engine/queue/pools.ts";
import { col, type TaskBlock, type TaskPlace } from "../../../engine/queue/state/block.ts";
import { readU48, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { stepNumberOf, stepWorkPrefixes } from "./column.ts";
import { addToOutbox } from "./outbox.ts";

/** Append-only: the index is stored. */
const itemKinds = [
  // What a task's own move has left to do.
  /** It has begun its cleanup, was canceled, or was purged before it finished. */
  "ended",
  /** It has failed, perhaps through a child that has been retried since, or can now reply to such children. */
  "reply",
  /** It was retried: its children and parents must agree with it. */
  "align",
  /** The same after a shard has lost history, and with that perhaps what the task has told them. */
  "realign",
  /** The rows no longer belong to a task. */
  "delete",
  /** An operator has ended its sleep. */
  "wake",
  /** `recover` may have lost its values, or items of this FIFO. */
  "repair",
  // From a step to its child (watchers.ts).
  "create",
  /** The step waits. A child whose failure it has seen is retried. */
  "watch",
  "cancel",
  /** The parent has acted on the child's failure, or is in its cleanup. Only a `watch` runs the child again. */
  "abandon",
  /** The step no longer exists. */
  "release",
  /** The replies to `retried`. They affect only a child that waits for one. */
  "accept",
  "refuse",
  // From a child to its step (children.ts).
  "created",
  "report",
  "retried",
  /** The child does not exist. */
  "missing",
  /** A batch for which a step waits has finished, or does not exist. */
  "batch",
  /** From another shard, which has lost history. */
  "audit",
  /** A batch for which a step waits has a task that is held behind the step's own. */
  "deadlock",
] as const;

/** The fields that a kind does not use are 0 or empty. */
export interface BacklogItem {
  readonly kind: (typeof itemKinds)[number];
  /** The task that it is for, and the task that has sent it. */
  readonly taskId: string;
  readonly senderId: string;
  /** The number of the task's rows, and its lease token, when it added the item for itself. */
  readonly number: number;
  readonly token: number;
  /** See `ChildLink`. */
  readonly linkId: string;
  readonly reports: number;
  /** The STATE in which a child finished, and its FAILURE_REASON. */
  readonly childState: number;
  readonly childReason: number;
  /** See `hasCompensated` (watchers.ts). */
  readonly hasCompensated: boolean;
  /** For how long the parent of a child must be retained from now on. */
  readonly retainMs: number;
  /** A result, a failure (failure.ts), or a new child (watchers.ts). */
  readonly value: Buffer;
}

export const backlogItemCodec = recordOf<BacklogItem>({
  kind: enumOf(itemKinds),
  taskId: field.latin1,
  senderId: field.latin1,
  number: field.varint,
  token: field.varint,
  linkId: field.latin1,
  reports: field.varint,
  childState: field.u8,
  childReason: field.u8,
  hasCompensated: field.bool,
  retainMs: field.varint,
  value: field.rest,
});

type NewItem = Pick<BacklogItem, "kind"> & Partial<BacklogItem>;

const emptyItem: Omit<BacklogItem, "kind"> = {
  taskId: "",
  senderId: "",
  number: 0,
  token: 0,
  linkId: "",
  reports: 0,
  childState: 0,
  childReason: 0,
  hasCompensated: false,
  retainMs: 0,
  value: Buffer.alloc(0),
};

export function encodeBacklogItem(item: NewItem): Buffer {
  return encodeRow(backlogItemCodec, { ...emptyItem, ...item });
}

interface StepBacklog {
  /** The positions of the first item, and of the next new one. */
  first: number;
  next: number;
  /** The end of the last key that the running audit (audit.ts) has passed; null if none runs. */
  audited: string | null;
}

const backlogState = {
  memory: fixedSize,
  create: (): StepBacklog => ({ first: 0, next: 0, audited: null }),
};

export function stepBacklogOf(state: State): StepBacklog {
  return state.moduleState(backlogState);
}

export const backlogKeyAt = (position: number) => stepWorkPrefixes.backlog + u48String(position);

/** Counts a row at startup. Rows are loaded in order. */
export function loadBacklogRow(state: State, key: string): void {
  const backlog = stepBacklogOf(state);
  const position = readU48(key, stepWorkPrefixes.backlog.length);
  if (backlog.next === 0) backlog.first = position;
  backlog.next = position + 1;
}

export function appendToBacklog(state: State, item: Buffer): void {
  state.overlay.put(backlogKeyAt(stepBacklogOf(state).next++), item);
  state.pendingFollowUps.add(stepWorkPrefixes.all);
}

export function taskIdAt({ home }: State, { block, offset }: TaskPlace): string {
  return formatTaskId(block.idOf(offset, home));
}

/** Adds an item with which a task's move is continued. */
export function addToBacklog(
  state: State,
  kind: BacklogItem["kind"],
  block: TaskBlock,
  offset: number,
): void {
  const [number, token] = [stepNumberOf(block, offset), block.get(col.TOKEN, offset)];
  sendItem(state, { kind, taskId: taskIdAt(state, { block, offset }), number, token });
}

const scratchId = Buffer.alloc(taskIdBytes);

/** @param id - a valid task id */
export function shardOfTaskNamed({ home }: State, id: string): number {
  if (home.shards === 1) return 0;
  parseTaskId(id, scratchId);
  return shardOfTaskId(scratchId, 0, home.shards);
}

/** Sends an item to a task of any shard. Those of one shard for another arrive once and in order. */
export function sendItem(state: State, item: NewItem & Pick<BacklogItem, "taskId">): void {
  const shard = shardOfTaskNamed(state, item.taskId);
  if (shard === state.home.shard) appendToBacklog(state, encodeBacklogItem(item));
  else addToOutbox(state, shard, encodeBacklogItem(item));
}
