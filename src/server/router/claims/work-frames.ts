/**
 * The frames of work-exchange.ts. They use the bulk channel, so they stay in order with the
 * responses to claims.
 *
 *   watch      varint poll number (0: none), added queues, dropped queues
 *   shardWork  answered poll numbers; for each queue its name, the shards to which the directory
 *              refers, and for each shard with work its number, ten counts of ready tasks, the
 *              number of active keys, and whether it is limited
 *   offers     for each queue its name, a shard of the sender, and its top priority + 1 (0: no work)
 *   canceled   the JSON `[[shard, LeaseCancellation]]`
 *
 * A queue is a tenant and a name, with "" for any queue. Each list starts with its length as a
 * varint.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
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

const noWork = { ready: new Array<number>(10).fill(0), keyCount: 0 };

export function encodeWatch({ poll, added, dropped }: WatchFrame): Buffer {
  const out = new ByteWriter(32 * (added.length + dropped.length) + 16);
  out.varint(poll);
  writeQueues(out, added);
  writeQueues(out, dropped);
  return out.finish();
}

/** @throws DecodeError */
export function decodeWatch(body: Buffer): WatchFrame {
  const input = new ByteReader(body);
  const read = () => readList(input, () => readQueue(input));
  return { poll: input.varint(), added: read(), dropped: read() };
}

export function encodeWork({ completedPolls, reports }: WorkFrame): Buffer {
  const out = new ByteWriter(64 * reports.length + 16);
  writeNumbers(out, completedPolls);
  writeQueues(out, reports, ({ referrals, shards }) => {
    writeNumbers(out, referrals);
    out.varint(shards.length);
    for (const { shard, ready, keyCount, isLimited } of shards) {
      for (const value of [shard, ...ready, keyCount, Number(isLimited)]) out.varint(value);
    }
  });
  return out.finish();
}

/** @throws DecodeError */
export function decodeWork(body: Buffer): WorkFrame {
  const input = new ByteReader(body);
  const next = () => input.varint();
  const readShard = (): ShardWork => {
    const [shard, ready] = [next(), noWork.ready.map(next)];
    return { shard, ready, keyCount: next(), isLimited: next() > 0 };
  };
  const completedPolls = readList(input, next);
  const reports = readList(input, () => ({
    ...readQueue(input),
    referrals: readList(input, next),
    shards: readList(input, readShard),
  }));
  return { completedPolls, reports };
}

export function encodeOffers(offers: readonly WorkOffer[]): Buffer {
  const out = new ByteWriter(32 * offers.length + 8);
  writeQueues(out, offers, ({ shard, priority }) => {
    out.varint(shard);
    out.varint(priority + 1);
  });
  return out.finish();
}

/** @throws DecodeError */
export function decodeOffers(body: Buffer): WorkOffer[] {
  const input = new ByteReader(body);
  return readList(input, () => {
    return { ...readQueue(input), shard: input.varint(), priority: input.varint() - 1 };
  });
}

function writeNumbers(out: ByteWriter, values: readonly number[]): void {
  out.varint(values.length);
  for (const value of values) out.varint(value);
}

function writeQueues<T extends WatchedQueue>(
  out: ByteWriter,
  items: readonly T[],
  writeRest?: (item: T) => void,
): void {
  out.varint(items.length);
  for (const item of items) {
    out.latin1(item.tenant);
    out.latin1(item.queue);
    writeRest?.(item);
  }
}

function readQueue(input: ByteReader): WatchedQueue {
  return { tenant: input.latin1(), queue: input.latin1() };
}

function readList<T>(input: ByteReader, read: () => T): T[] {
  const count = input.varint();
  if (count > input.left) throw new DecodeError(`${count} items`);
  return Array.from({ length: count }, read);
}
