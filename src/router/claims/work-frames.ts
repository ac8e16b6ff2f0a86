/**
 * The frames between work-subscriber.ts and work-publisher.ts. They use the bulk channel, so they
 * stay in order with the responses to claims.
 *
 *   watch   varint poll number (0: none), added queues, dropped queues
 *   work    answered poll numbers; for each queue its name and ten counts of ready tasks; then
 *           for each queue its number of active keys, which older nodes neither send nor read;
 *           then, likewise, the position of each queue that is limited
 *
 * A queue is a tenant and a name, with "" for any queue. Each list starts with its length as a
 * varint.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../base/bytes.ts";
import type { WorkReport } from "./work-source.ts";

/** Frame types. They share their number space with router/remote/rpc-client.ts. */
export const workFrames = { watch: 18, work: 19 } as const;

export function isWorkFrame(type: number): boolean {
  return type === workFrames.watch || type === workFrames.work;
}

export interface WatchedQueue {
  readonly tenant: string;
  /** A name, or `anyQueue`. */
  readonly queue: string;
}

export interface WatchFrame {
  /** The number of a poll that the next report answers, or 0. */
  readonly poll: number;
  readonly added: readonly WatchedQueue[];
  readonly dropped: readonly WatchedQueue[];
}

export interface WorkFrame {
  readonly answered: readonly number[];
  readonly reports: readonly WorkReport[];
}

const priorities = 10;

export function encodeWatch({ poll: ask, added, dropped }: WatchFrame): Buffer {
  const out = new ByteWriter(32 * (added.length + dropped.length) + 16);
  out.varint(ask);
  for (const list of [added, dropped]) {
    out.varint(list.length);
    for (const { tenant, queue } of list) {
      out.latin1(tenant);
      out.latin1(queue);
    }
  }
  return out.finish();
}

/** @throws DecodeError */
export function decodeWatch(body: Buffer): WatchFrame {
  const input = new ByteReader(body);
  const poll = input.varint();
  const added = readList(input, 2, () => readQueue(input));
  const dropped = readList(input, 2, () => readQueue(input));
  return { poll, added, dropped };
}

function readQueue(input: ByteReader): WatchedQueue {
  return { tenant: input.latin1(), queue: input.latin1() };
}

export function encodeWork({ answered, reports }: WorkFrame): Buffer {
  const out = new ByteWriter(48 * reports.length + 8 * answered.length + 16);
  out.varint(answered.length);
  for (const poll of answered) out.varint(poll);
  out.varint(reports.length);
  for (const { tenant, queue, ready } of reports) {
    out.latin1(tenant);
    out.latin1(queue);
    for (const count of ready) out.varint(count);
  }
  for (const { keyCount = 0 } of reports) out.varint(keyCount);
  for (const [i, { isLimited }] of reports.entries()) if (isLimited) out.varint(i);
  return out.finish();
}

/** @throws DecodeError */
export function decodeWork(body: Buffer): WorkFrame {
  const input = new ByteReader(body);
  const answered = readList(input, 1, () => input.varint());
  const reports = readList(input, 2 + priorities, () => {
    const { tenant, queue } = readQueue(input);
    return { tenant, queue, ready: Array.from({ length: priorities }, () => input.varint()) };
  });
  if (input.left === 0) return { answered, reports };
  const counted: WorkReport[] = reports.map((work) => ({ ...work, keyCount: input.varint() }));
  while (input.left > 0) {
    const at = input.varint();
    const work = counted[at];
    if (work) counted[at] = { ...work, isLimited: true };
  }
  return { answered, reports: counted };
}

/** @param bytes - the minimum size of an item */
function readList<T>(input: ByteReader, bytes: number, read: () => T): T[] {
  const count = input.varint();
  if (count * bytes > input.left) throw new DecodeError(`${count} items`);
  return Array.from({ length: count }, read);
}
