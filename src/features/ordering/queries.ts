import { firstByName, mapInSteps } from "../../base/fair-scheduler.ts";
import { formatTaskId, taskIdBytes, writeTaskId } from "../../base/task/id.ts";
import { col, taskState } from "../../queue/state/block.ts";
import { keyBytes } from "../../queue/state/keys.ts";
import {
  type PageArgs,
  type Query,
  type ShardData,
  subtypedQueryNumber,
} from "../../shard/queries/query.ts";
import { findBlock } from "../../shard/queries/task-reads.ts";
import { firstAt, keyOrderOf, type OrderedKey, positionRowKey } from "./state.ts";

/** A blocked key in one shard. The property names are wire names. */
export interface BlockedKeyView {
  readonly key: string;
  /** The task that blocks the key, its state, and the wall time at which it finished. */
  readonly taskId: string;
  readonly state: "dead" | "failed";
  readonly sinceMs: number;
  /** The number of tasks behind it. */
  readonly waiting: number;
}

/** Returns a page of a queue's blocked keys, ordered by key. */
export const blockedKeysQuery: Query<PageArgs & { readonly queue: string }, BlockedKeyView[]> = {
  number: subtypedQueryNumber,
  subtype: "blockedKeys",
  *run(shard, args) {
    const queue = shard.state.findQueue(args.tenant, args.queue);
    const blocked = queue ? keyOrderOf(shard.state).blocked(queue) : [];
    const found = yield* firstByName(blocked, ({ key }) => key, args);
    return (yield* mapInSteps(found, (ordered) => viewOf(shard, ordered) ?? [])).flat();
  },
};

/** Returns null if the key has just been unblocked by a command whose follow-up is still loading. */
function viewOf(shard: ShardData, { id, key, first, tasks }: OrderedKey): BlockedKeyView | null {
  const rowKey = positionRowKey(id, first);
  const row = shard.state.overlay.get(rowKey) ?? shard.kv.getSync(keyBytes(rowKey));
  const block = row && findBlock(shard, Buffer.from(row).toString("latin1"));
  const offset = block ? firstAt(block, first) : -1;
  if (!block || offset < 0) return null;
  const current = block.get(col.STATE, offset);
  if (current !== taskState.dead && current !== taskState.failed) return null;
  const taskId = new Uint8Array(taskIdBytes);
  writeTaskId(row, offset, shard.id, shard.shardCount, taskId);
  return {
    key,
    taskId: formatTaskId(taskId),
    state: current === taskState.dead ? "dead" : "failed",
    sinceMs: shard.state.wall.of(block.get(col.UPDATED, offset)),
    waiting: tasks - 1,
  };
}
