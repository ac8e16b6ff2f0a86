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
const canceledTag = varintTag(24);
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
  /**
   * For `nack_ack`, the state in which the task has finished; null if it will run again. For `heartbeat_ack`,
   * `canceled` if the task gets that state unless its attempt succeeds.
   */
  readonly finishedAs: "failed" | "canceled" | null;
}

/** @throws DecodeError if the event is malformed */
export function decodeCreateAcks(buffer: Buffer, arm: Arm): CreateAcks {
  const isBatch = arm.field === ackArms.createBatch;
  const count = isBatch ? countItems(buffer, arm.from, arm.to) : 1;
  const seqs = new Float64Array(count);
  const duplicates = new Uint8Array(count);
  const outcomes: UniqueOutcome[] = [];
  const { taskIds, failures } = readAcks(buffer, arm, { isBatch, idField: 3 }, (reader, tag, i) => {
    if (tag === seqTag) seqs[i] = reader.varint();
    else if (tag === duplicateTag) duplicates[i] = reader.bool() ? 1 : 0;
    else if (tag === outcomeTag) outcomes[i] = reader.text() as UniqueOutcome;
    else reader.skip(tag);
  });
  const kind = isBatch ? "create_ack_batch" : "create_ack";
  return { kind, count, seqs, taskIds, duplicates, outcomes, failures };
}

/** @throws DecodeError if the event is malformed */
export function decodeSettleAcks(buffer: Buffer, arm: Arm): SettleAcks {
  const kind = kindsByArm[arm.field] ?? "result_ack_batch";
  const isBatch = kind === "result_ack_batch";
  const tokens: number[] = [];
  let timeMs = 0;
  let seconds = 0;
  let finishedAs: SettleAcks["finishedAs"] = null;
  const { taskIds, failures } = readAcks(buffer, arm, { isBatch, idField: 1 }, (reader, tag, i) => {
    if (kind === "nack_ack" && tag === delaySecondsTag) seconds = reader.int32();
    else if (kind === "nack_ack" && tag === dlqTag)
      finishedAs = reader.bool() ? "failed" : finishedAs;
    else if (tag === canceledTag) finishedAs = reader.bool() ? "canceled" : finishedAs;
    else if (tag === timeMsTag) timeMs = reader.varint();
    else if (tag === leaseTokenTag) tokens[i] = reader.varint();
    else reader.skip(tag);
  });
  const leaseTokens = taskIds.map((_, i) => tokens[i] ?? 0);
  if (timeMs === 0) timeMs = seconds * 1000;
  return { kind, count: taskIds.length, taskIds, leaseTokens, failures, timeMs, finishedAs };
}

/**
 * Reads the fields that all acks share.
 * @param readOther - reads or skips any other field of the ack `i`
 */
function readAcks(
  buffer: Buffer,
  arm: Arm,
  { isBatch, idField }: { readonly isBatch: boolean; readonly idField: number },
  readOther: (reader: WireReader, tag: number, i: number) => void,
) {
  const reader = new WireReader(buffer, arm.from, arm.to);
  const [idTag, textTag] = [sizedTag(idField), sizedTag(idField === 3 ? 4 : 3)];
  const taskIds: string[] = [];
  const failures: (AckFailure | undefined)[] = [];
  const readAck = (): void => {
    let id = "";
    let isOk = false;
    let message = "";
    let code = "";
    let leader: LeaderHint | undefined;
    while (reader.at < reader.end) {
      const tag = reader.varint();
      if (tag === idTag) id = reader.text();
      else if (tag === okTag) isOk = reader.bool();
      else if (tag === textTag) message = reader.text();
      else if (tag === codeTag) code = reader.text();
      else if (tag === notLeaderTag) leader = readNotLeader(reader);
      else readOther(reader, tag, taskIds.length);
    }
    taskIds.push(id);
    failures.push(isOk ? undefined : { code, message, leader });
  };
  if (!isBatch) readAck();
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
    readAck();
  }
  return { taskIds, failures };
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
  | Events.RecallEvent
  | Events.StartEvent
  | Events.UnsetEvent;
