/**
 * What a shard remembers of a session: how far its last request has come, and the results so far. It is
 * a value of the queue under a reserved key, which expires after `constants.sessionMs`.
 *
 * A request that `follows` another was sent before that one's response arrived. It starts only if that
 * one is complete, and keeps its results too, because the client may still repeat it.
 */

import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { field, listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { taskAddressCodec } from "./operations.ts";
import type { QueueName } from "./single-shard.ts";
import { putValue, readValue } from "./values.ts";

/** A request of the same session. Its calls are its transactions and its claim. */
export interface EarlierRequest {
  readonly sequence: number;
  readonly calls: number;
}

/** A command that belongs to a request. */
export interface RequestPart extends QueueName {
  /** "" = none. */
  readonly session: string;
  readonly sequence: number;
  readonly follows: EarlierRequest | null;
  /** The number of the request's transactions that precede the command. */
  readonly position: number;
}

export const requestPartFields = {
  tenant: field.latin1,
  queue: field.latin1,
  session: field.utf8,
  sequence: field.varint,
  follows: nullable(recordOf<EarlierRequest>({ sequence: field.varint, calls: field.varint })),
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

interface StoredProgress {
  readonly sequence: number;
  /** The number of transactions that have their result. */
  readonly count: number;
  readonly outcomes: readonly TransactionOutcome[];
  readonly claim: StoredClaim | null;
}

export interface RequestProgress extends StoredProgress {
  /** The encoded progress of the request that this one follows; empty if there is none. */
  readonly earlier: Buffer;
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

const progressCodec = recordOf<StoredProgress>({
  sequence: field.varint,
  count: field.varint,
  outcomes: outcomesCodec,
  claim: storedClaimCodec,
});

const noBytes = Buffer.alloc(0);

function progressOf(stored: StoredProgress, earlier: Buffer): RequestProgress {
  const { sequence, count, outcomes, claim } = stored;
  return { sequence, count, outcomes, claim, earlier };
}

/**
 * Returns how far the command's request has come, or why the command must not run:
 * - `early`: the request that it follows is not complete.
 * - `outOfOrder`: the session has a later request, or this one has not reached the command's position.
 * @param isRepeated - whether the command has nothing to add to this progress
 */
export function readRequestProgress(
  state: State,
  queue: Queue,
  part: RequestPart,
  isRepeated: (progress: StoredProgress) => boolean,
): RequestProgress | "early" | "outOfOrder" {
  const { session, sequence, follows, position } = part;
  const fresh = { sequence, count: position, outcomes: [], claim: null };
  if (session === "") return progressOf(fresh, noBytes);
  const input = new ByteReader(readValue(state, queue, { reserved: session })?.value ?? noBytes);
  const last = input.left > 0 ? progressCodec.read(input) : null;
  if (last?.sequence === sequence)
    return last.count >= position ? progressOf(last, input.bytes(input.left)) : "outOfOrder";
  if (last !== null && last.sequence > sequence) {
    const earlier = input.left > 0 ? progressCodec.read(input) : null;
    const isKept = earlier?.sequence === sequence && isRepeated(earlier);
    return isKept ? progressOf(earlier, noBytes) : "outOfOrder";
  }
  if (position > 0) return "outOfOrder";
  if (follows === null) return progressOf(fresh, noBytes);
  const isComplete =
    last?.sequence === follows.sequence && last.count + (last.claim ? 1 : 0) === follows.calls;
  return isComplete ? progressOf(fresh, input.buffer.subarray(0, input.at)) : "early";
}

export function saveRequestProgress(
  state: State,
  queue: Queue,
  part: RequestPart,
  progress: RequestProgress,
): void {
  if (part.session === "") return;
  const out = new ByteWriter();
  progressCodec.write(out, progress);
  out.bytes(progress.earlier);
  const expiresAtMs = state.counters.timeMs + constants.sessionMs;
  putValue(state, queue, { reserved: part.session }, out.finish(), expiresAtMs);
}
