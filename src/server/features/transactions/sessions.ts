/**
 * What a shard remembers of a session: how far its last request has come, and the results so far. It is
 * a value of the queue under a reserved key, which expires after `constants.sessionMs`.
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { taskAddressCodec } from "./operations.ts";
import type { QueueName } from "./single-shard.ts";
import { putValue, readValue } from "./values.ts";

/** A command that belongs to a request. */
export interface RequestPart extends QueueName {
  /** "" = none. */
  readonly session: string;
  readonly sequence: number;
  /** The number of the request's transactions that precede the command. */
  readonly position: number;
}

export const requestPartFields = {
  tenant: field.latin1,
  queue: field.latin1,
  session: field.utf8,
  sequence: field.varint,
  position: field.varint,
};

/** The result of a transaction, unless it is `{}`. */
export interface TransactionOutcome {
  /** The transaction's position in its request. */
  readonly index: number;
  readonly json: string;
}

export interface StoredClaim {
  readonly tasks: readonly TaskAddress[];
  readonly leaseToken: number;
  /** The JSON object with the result's other members. */
  readonly json: string;
}

export interface RequestProgress {
  readonly sequence: number;
  /** The number of transactions that have their result. */
  readonly count: number;
  readonly outcomes: readonly TransactionOutcome[];
  readonly claim: StoredClaim | null;
}

export const outcomesCodec = listOf(
  recordOf<TransactionOutcome>({ index: field.varint, json: field.utf8 }),
);

export const storedClaimCodec = nullable(
  recordOf<StoredClaim>({
    tasks: listOf(taskAddressCodec),
    leaseToken: field.varint,
    json: field.utf8,
  }),
);

const progressCodec = recordOf<RequestProgress>({
  sequence: field.varint,
  count: field.varint,
  outcomes: outcomesCodec,
  claim: storedClaimCodec,
});

/**
 * Returns how far the command's request has come. Returns null if the command is out of order: the
 * session has a later request, or this one has not reached the command's position.
 */
export function readRequestProgress(
  state: State,
  queue: Queue,
  part: RequestPart,
): RequestProgress | null {
  const { session, sequence, position } = part;
  if (session === "") return { sequence, count: position, outcomes: [], claim: null };
  const row = readValue(state, queue, { reserved: session });
  const last = row && progressCodec.read(new ByteReader(row.value));
  if (last !== null && last.sequence >= sequence) {
    return last.sequence === sequence && last.count >= position ? last : null;
  }
  return position === 0 ? { sequence, count: 0, outcomes: [], claim: null } : null;
}

export function saveRequestProgress(
  state: State,
  queue: Queue,
  part: RequestPart,
  progress: RequestProgress,
): void {
  if (part.session === "") return;
  const expiresAtMs = state.counters.timeMs + constants.sessionMs;
  putValue(
    state,
    queue,
    { reserved: part.session },
    encodeRow(progressCodec, progress),
    expiresAtMs,
  );
}
