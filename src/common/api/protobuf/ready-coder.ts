/** The `ready` event, with which a worker requests tasks. */
import { DecodeError } from "../../base/bytes.ts";
import { constants } from "../../base/constants/index.ts";
import {
  type Arm,
  finishFrame,
  frameWriter,
  putNumberField,
  sizedTag,
  varintTag,
  WireReader,
} from "./wire.ts";

/** Tags of Ready's fields. */
const queuesTag = sizedTag(1);
const leaseSecondsTag = varintTag(2);
const countTag = varintTag(3);
const prefetchesTag = varintTag(65);
const freeSlotsTag = varintTag(66);
const reportsStartsTag = varintTag(67);

/** Field number of the arm in WorkerClientEvent. */
export const readyArm = 2;

export interface ReadyEvent {
  readonly kind: "ready";
  /** Queues to claim from. Empty means all that the token allows. */
  readonly queues: readonly string[];
  /** 0 or less selects the default. */
  readonly leaseSeconds: number;
  readonly count: number;
  /** The number of tasks that can start at once; absent if the worker does not prefetch. */
  readonly freeSlots?: number | undefined;
  /** Whether the worker sends a `start` event before it starts tasks beyond `freeSlots`. */
  readonly reportsStarts?: boolean | undefined;
}

/** @throws DecodeError if it is malformed or names more than `constants.claimQueues` queues */
export function decodeReady(buffer: Buffer, arm: Arm): ReadyEvent {
  const reader = new WireReader(buffer, arm.from, arm.to);
  const queues: string[] = [];
  let leaseSeconds = 0;
  let count = 0;
  let prefetches = false;
  let freeSlots = 0;
  let reportsStarts = false;
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if (tag === queuesTag) {
      if (queues.length === constants.claimQueues) {
        throw new DecodeError(`commands: more than ${constants.claimQueues}`);
      }
      queues.push(reader.name());
    } else if (tag === leaseSecondsTag) leaseSeconds = reader.int32();
    else if (tag === countTag) count = reader.int32();
    else if (tag === prefetchesTag) prefetches = reader.bool();
    else if (tag === freeSlotsTag) freeSlots = reader.int32();
    else if (tag === reportsStartsTag) reportsStarts = reader.bool();
    else reader.skip(tag);
  }
  if (prefetches) return { kind: "ready", queues, leaseSeconds, count, freeSlots, reportsStarts };
  return { kind: "ready", queues, leaseSeconds, count };
}

/** @param ready - `leaseSeconds` and `count` are 0 or more; 0 selects the default */
export function encodeReady(ready: Omit<ReadyEvent, "kind">): Buffer {
  const writer = frameWriter(64);
  for (const queue of ready.queues) {
    writer.varint(queuesTag);
    writer.utf8(queue);
  }
  putNumberField(writer, 2, ready.leaseSeconds);
  putNumberField(writer, 3, ready.count);
  if (ready.freeSlots !== undefined) {
    putNumberField(writer, 65, 1);
    putNumberField(writer, 66, ready.freeSlots);
    if (ready.reportsStarts) putNumberField(writer, 67, 1);
  }
  return finishFrame(writer, readyArm);
}
