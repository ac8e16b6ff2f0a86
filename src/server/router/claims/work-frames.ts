/**
 * The frames of work-exchange.ts. They use the bulk channel, so they stay in order with the
 * responses to claims.
 *
 *   watch      varint poll number (0: none), added queues, dropped queues
 *   shardWork  answered poll numbers; for each queue its name, the shards to which the directory
 *              refers, and for each shard with work its number, its ready tasks by priority, the
 *              number of active keys, and whether it is limited
 *   offers     for each queue its name, a shard of the sender, and its top priority + 1 (0: no work)
 *   canceled   the JSON `[[shard, LeaseCancellation]]`
 *
 * A queue is a tenant and a name, with "" for any queue. Each list starts with its length as a
 * varint.
 */
import { field, listOf, recordOf } from "../../../common/base/codec.ts";
import type { ShardWork, WatchedQueue } from "./work-source.ts";

/** Frame types. They share their number space with server/router/remote/rpc-client.ts. */
export const workFrames = { watch: 18, shardWork: 40, offers: 41, canceled: 42 } as const;

const frameTypes: readonly number[] = Object.values(workFrames);

export function isWorkFrame(type: number): boolean {
  return frameTypes.includes(type);
}

export interface WatchFrame {
  /** The number of a poll that the next report answers, or 0. */
  readonly poll: number;
  readonly added: readonly WatchedQueue[];
  readonly dropped: readonly WatchedQueue[];
}

/** A node's report about one queue. It replaces the previous one. */
export interface WorkReport extends WatchedQueue {
  /** The sender's shards that have work. */
  readonly shards: readonly ShardWork[];
  /** Shards whose leaders offer work, if the sender is the queue's directory. */
  readonly referrals: readonly number[];
}

export interface WorkFrame {
  readonly completedPolls: readonly number[];
  readonly reports: readonly WorkReport[];
}

export interface WorkOffer extends WatchedQueue {
  /** Names the sender, since the address of a process is valid only on the node that uses it. */
  readonly shard: number;
  /** The highest priority of its surplus; -1 withdraws the offer. */
  readonly priority: number;
}

const queueFields = { tenant: field.latin1, queue: field.latin1 };
const queues = listOf(recordOf<WatchedQueue>(queueFields));
const numbers = listOf(field.varint);

export const watchCodec = recordOf<WatchFrame>({
  poll: field.varint,
  added: queues,
  dropped: queues,
});

const shardWork = recordOf<ShardWork>({
  shard: field.varint,
  ready: numbers,
  keyCount: field.varint,
  isLimited: field.bool,
});

export const workCodec = recordOf<WorkFrame>({
  completedPolls: numbers,
  reports: listOf(
    recordOf<WorkReport>({ ...queueFields, referrals: numbers, shards: listOf(shardWork) }),
  ),
});

export const offersCodec = listOf(
  recordOf<WorkOffer>({
    ...queueFields,
    shard: field.varint,
    priority: { write: (out, value) => out.varint(value + 1), read: (input) => input.varint() - 1 },
  }),
);
