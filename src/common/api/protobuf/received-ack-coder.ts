/** Decodes acks on the client into columns. An object is allocated only for each failure. */

import type { LeaderHint } from "../../base/errors.ts";
import type { UniqueOutcome } from "../../base/task/unique.ts";
import { ackArms } from "./ack-coder.ts";
import { readNotLeader } from "./control-messages.ts";
import type * as Events from "./events.ts";
import { type Arm, countItems, sizedTag, varintTag, WireReader } from "./wire.ts";

/** Tags of the fields that all acks have. */
const okTag = varintTag(2);
const codeTag = sizedTag(20);
const notLeaderTag = sizedTag(21);
/** Tags of CreateAck. */
const seqTag = varintTag(1);
const duplicateTag = varintTag(22);
const outcomeTag = sizedTag(23);
/** Tags of NackAck; the last one is also that of HeartbeatAck.lease_until_ms. */
const delaySecondsTag = varintTag(4);
const dlqTag = varintTag(5);
const timeMsTag = varintTag(22);
/** Tag shared by all settle acks. */
const leaseTokenTag = varintTag(23);
/** Tag of the items of a batch. */
const acksTag = sizedTag(1);

const kindsByArm: Readonly<Record<number, SettleAcks["kind"]>> = {
  [ackArms.result]: "result_ack",
  [ackArms.heartbeat]: "heartbeat_ack",
  [ackArms.nack]: "nack_ack",
  [ackArms.abandon]: "abandon_ack",
};

/** The reason why an item was rejected. */
export interface AckFailure {
  /** The error code, or "" if the server sends none. */
  readonly code: string;
  readonly message: string;
  /** The leader's location, if the code is `not_leader`. */
  readonly leader: LeaderHint | undefined;
}

/** A `create_ack` (count 1) or `create_ack_batch`. */
export interface CreateAcks {
  readonly kind: "create_ack" | "create_ack_batch";
  readonly count: number;
  /** Sequence numbers. Values above 2^53 are rounded. */
  readonly seqs: Float64Array;
  readonly taskIds: readonly string[];
  /** Per task, 1 if it already existed. */
  readonly duplicates: Uint8Array;
  /** The outcome of each unique task. It is empty if there is none. */
  readonly outcomes: readonly (UniqueOutcome | undefined)[];
  /** Per task, the failure, or undefined if the ack is ok. */
  readonly failures: readonly (AckFailure | undefined)[];
}

/** A `result_ack`, `nack_ack`, `heartbeat_ack`, `abandon_ack` (count 1) or `result_ack_batch`. */
export interface SettleAcks {
  readonly kind: "result_ack" | "result_ack_batch" | "nack_ack" | "heartbeat_ack" | "abandon_ack";
  readonly count: number;
  readonly taskIds: readonly string[];
  /** Lease tokens of the acknowledged claims; 0 where the server sent none. */
  readonly leaseTokens: readonly number[];
  readonly failures: readonly (AckFailure | undefined)[];
  /**
   * For `nack_ack`, the delay in ms until the task is ready; for `heartbeat_ack`, the new lease
   * expiry as Unix time in ms. Otherwise 0.
   */
  readonly timeMs: number;
  /** For `nack_ack`, whether the task had no attempts left and has failed. */
  readonly isFailed: boolean;
}

/** @throws DecodeError if the event is malformed */
export function decodeCreateAcks(buffer: Buffer, arm: Arm): CreateAcks {
  const isBatch = arm.field === ackArms.createBatch;
  const count = isBatch ? countItems(buffer, arm.from, arm.to) : 1;
  const seqs = new Float64Array(count);
  const duplicates = new Uint8Array(count);
  const taskIds: string[] = [];
  const outcomes: UniqueOutcome[] = [];
  const failures: (AckFailure | undefined)[] = [];
  forEachItem(buffer, arm, { isBatch, idField: 3 }, (item) => {
    const i = taskIds.length;
    readAck(item, (tag) => {
      if (tag === seqTag) seqs[i] = item.reader.varint();
      else if (tag === duplicateTag) duplicates[i] = item.reader.bool() ? 1 : 0;
      else if (tag === outcomeTag) outcomes[i] = item.reader.text() as UniqueOutcome;
      else item.reader.skip(tag);
    });
    taskIds.push(item.id);
    failures.push(failureOf(item));
  });
  const kind = isBatch ? "create_ack_batch" : "create_ack";
  return { kind, count, seqs, taskIds, duplicates, outcomes, failures };
}

/** @throws DecodeError if the event is malformed */
export function decodeSettleAcks(buffer: Buffer, arm: Arm): SettleAcks {
  const kind = kindsByArm[arm.field] ?? "result_ack_batch";
  const taskIds: string[] = [];
  const leaseTokens: number[] = [];
  const failures: (AckFailure | undefined)[] = [];
  let timeMs = 0;
  let seconds = 0;
  let isFailed = false;
  forEachItem(buffer, arm, { isBatch: kind === "result_ack_batch", idField: 1 }, (item) => {
    let leaseToken = 0;
    readAck(item, (tag) => {
      if (kind === "nack_ack" && tag === delaySecondsTag) seconds = item.reader.int32();
      else if (kind === "nack_ack" && tag === dlqTag) isFailed = item.reader.bool();
      else if (tag === timeMsTag) timeMs = item.reader.varint();
      else if (tag === leaseTokenTag) leaseToken = item.reader.varint();
      else item.reader.skip(tag);
    });
    taskIds.push(item.id);
    leaseTokens.push(leaseToken);
    failures.push(failureOf(item));
  });
  if (timeMs === 0) timeMs = seconds * 1000;
  return { kind, count: taskIds.length, taskIds, leaseTokens, failures, timeMs, isFailed };
}

/** The fields that all acks share. One object is reused for all items of a frame. */
interface AckItem {
  readonly reader: WireReader;
  readonly idTag: number;
  readonly textTag: number;
  id: string;
  ok: boolean;
  message: string;
  code: string;
  leader: LeaderHint | undefined;
}

function forEachItem(
  buffer: Buffer,
  arm: Arm,
  shape: { readonly isBatch: boolean; readonly idField: number },
  visit: (item: AckItem) => void,
): void {
  const reader = new WireReader(buffer, arm.from, arm.to);
  const item: AckItem = {
    reader,
    idTag: sizedTag(shape.idField),
    textTag: sizedTag(shape.idField === 3 ? 4 : 3),
    id: "",
    ok: false,
    message: "",
    code: "",
    leader: undefined,
  };
  if (!shape.isBatch) {
    visit(item);
    return;
  }
  while (reader.at < arm.to) {
    reader.end = arm.to;
    const tag = reader.varint();
    if (tag !== acksTag) {
      reader.skip(tag);
      continue;
    }
    const to = reader.span();
    // Reset the field count for each ack: 256 acks with leader hints would exceed the limit for one
    // message.
    reader.move(reader.at, to);
    visit(item);
  }
}

function readAck(item: AckItem, other: (tag: number) => void): void {
  const { reader } = item;
  item.id = "";
  item.ok = false;
  item.message = "";
  item.code = "";
  item.leader = undefined;
  while (reader.at < reader.end) {
    const tag = reader.varint();
    if (tag === item.idTag) item.id = reader.text();
    else if (tag === okTag) item.ok = reader.bool();
    else if (tag === item.textTag) item.message = reader.text();
    else if (tag === codeTag) item.code = reader.text();
    else if (tag === notLeaderTag) item.leader = readNotLeader(reader);
    else other(tag);
  }
}

function failureOf(item: AckItem): AckFailure | undefined {
  return item.ok ? undefined : { code: item.code, message: item.message, leader: item.leader };
}

/** Events that a client reads. */
export type ProducerServerEvent =
  | Events.ProducerHelloAck
  | CreateAcks
  | Events.ServerErrorEvent
  | Events.ClusterEvent
  | Events.UnsetEvent;
export type WorkerServerEvent =
  | Events.WorkerHelloAck
  | Events.TasksEvent
  | SettleAcks
  | Events.ServerErrorEvent
  | Events.ClusterEvent
  | Events.CancelEvent
  | Events.PausedEvent
  | Events.UnsetEvent;
