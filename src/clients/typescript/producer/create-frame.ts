/** An in-flight frame of creates: its state, its validation and its retry conditions. */

import type { CreateAckFrame } from "../../../common/api/protobuf/client-ack-frame.ts";
import {
  type CreatePart,
  encodeCreateParts,
} from "../../../common/api/protobuf/client-create-frame.ts";
import type { CreateAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorOfAck, invalidArgument, isErrorCode, QuorumQError } from "../errors.ts";
import { decideRetry, isAmbiguous, isPermanent } from "../retry.ts";
import { type EncodedOptions, keyedGroup, uniqueGroup } from "./create-input.ts";

/** For each task of a frame, why it was rejected. */
export type Failures = CreateAcks["failures"];

export type FrameOutcome =
  | {
      /** Every task has its final ack, except for `open`. Unless `acks.areAllOk`, some were rejected. */
      readonly kind: "acked";
      readonly acks: Pick<CreateAckFrame, "count" | "areAllOk" | "decode">;
      /** The index of the frame's first ack. It is 0 unless the frame was sent within `combine`. */
      readonly first: number;
      /**
       * True if the frame was sent more than once; a duplicate may then be its own first attempt.
       */
      readonly isResent: boolean;
      /** Present if a shard has no leader or a quota is full, and only for parts with `refusals`. */
      readonly open?: OpenTasks | undefined;
    }
  /** The frame is too large to send, or its response was malformed. */
  | { readonly kind: "failed"; readonly error: QuorumQError }
  /** The server rejected this client: the token is invalid, or it is not a QuorumQ server. */
  | { readonly kind: "refused"; readonly error: QuorumQError };

/** The tasks of a frame that must be sent again. They no longer take a slot of the window. */
export interface OpenTasks {
  /** By position in the frame. */
  readonly isOpen: readonly boolean[];
  /**
   * If true, they may exist already. Only this frame can repeat them, so the stream keeps it and reports
   * it again. Otherwise the frame has ended, and they are returned to the caller.
   */
  readonly isKept: boolean;
}

/** Tasks of a frame that share their options. */
export interface StreamPart extends CreatePart {
  readonly options: EncodedOptions;
  /** True if the payloads are known to be JSON, because the SDK has encoded them. */
  readonly isJson?: boolean;
  /** How often the tasks were returned. Absent if the caller does not take tasks back. */
  readonly refusals?: number;
  /** The call that the tasks belong to, with its deadline in monotonic ms. */
  readonly call?: { readonly deadlineMs: number };
}

/** A handle to an in-flight frame. */
export interface SentFrame {
  /** Whether any of its tasks may have been created by now. */
  readonly mayHaveHappened: boolean;
  /** The error that the frame will be retried for, or null if it has no response yet. */
  readonly refusal: QuorumQError | null;
  /** When the frame was sent on the current stream, in monotonic ms; infinite if no ack is due. */
  readonly unansweredSinceMs: number;
  /** Abandons the frame: it is not sent again, and `done` is not called. */
  forget(): void;
}

/**
 * A frame and its state. It is either waiting (for a stream or a retry) or unacknowledged on the
 * open stream.
 */
export class OutboundFrame implements SentFrame {
  readonly seq: number;
  readonly count: number;
  readonly payloadBytes: number;
  readonly done: (outcome: FrameOutcome) => void;
  /** The random part of the run id. Null for keyed tasks, whose keys make them safe to resend. */
  readonly blockKey: Uint8Array | null;
  readonly isUnique: boolean;
  /** The highest `refusals` of its parts; undefined if it cannot be returned. */
  readonly refusals: number | undefined;
  /** When it was last sent while it certainly had had no effect, in monotonic ms. */
  certainUntilMs = 0;
  private readonly forgotten: (frame: OutboundFrame) => void;
  parts: readonly StreamPart[];
  /** Chosen on the first send, because the number of shards arrives with HelloAck. */
  runId: Uint8Array | null = null;
  /** Whether it joined the message of another frame, and so takes no window slot. */
  isPiggybacked = false;
  private buffer: Buffer | null = null;
  sends = 0;
  /** Consecutive retryable errors on the current stream. */
  failures = 0;
  refusal: QuorumQError | null = null;
  /** Whether an earlier attempt got no response or succeeded in part. */
  isUncertain = false;
  unansweredSinceMs = Number.POSITIVE_INFINITY;

  /** @param seq - sequence number of the first task */
  constructor(
    parts: readonly StreamPart[],
    seq: number,
    blockKey: Uint8Array | null,
    done: (outcome: FrameOutcome) => void,
    forgotten: (frame: OutboundFrame) => void,
  ) {
    this.forgotten = forgotten;
    this.parts = parts;
    this.seq = seq;
    this.blockKey = blockKey;
    this.done = done;
    this.isUnique = parts[0]?.options.group === uniqueGroup;
    this.refusals = refusalsOf(parts);
    this.count = countOf(parts);
    this.payloadBytes = payloadBytesOf(parts);
  }

  /** Returns the frame as a message of its own. */
  encode(): Buffer {
    if (this.buffer === null) {
      this.buffer = encodeCreateParts(this.parts, this.seq, this.runId);
      this.parts = [];
    }
    return this.buffer;
  }

  markSent(nowMs: number): void {
    this.sends++;
    this.refusal = null;
    this.unansweredSinceMs = nowMs;
    if (!this.isUncertain) this.certainUntilMs = nowMs;
  }

  /** Sets `refusal` if the frame must be resent. @param failures - undefined if all acks are ok */
  markAcked(failures: Failures | undefined): void {
    this.unansweredSinceMs = Number.POSITIVE_INFINITY;
    this.failures++;
    this.refusal = failures ? retryableError(failures, this.sends) : null;
    if (failures && this.refusal && mayHaveCreated(failures, this.refusal)) this.isUncertain = true;
  }

  /**
   * Returns the tasks to send again, if the frame has found a shard without a leader or a full quota. In a
   * whole frame, the tasks that exist would take the quota's room again and again.
   * @param servesOthers - whether other shards have leaders
   */
  openTasks(failures: Failures, servesOthers: boolean): OpenTasks | null {
    const isPartial = (one: Failures[number]) =>
      one?.code === "no_leader" ? servesOthers : one?.code === "rate_limited" && !this.blockKey;
    if (this.refusals === undefined || !failures.some(isPartial)) return null;
    const codes = failures.map((one) => one && (isErrorCode(one.code) ? one.code : "internal"));
    const isOpen = codes.map((code) => code !== undefined && !isPermanent({ code }));
    return { isOpen, isKept: this.isUncertain || codes.some((code) => code && isAmbiguous(code)) };
  }

  /** Whether it was rejected, and must be resent to another node. */
  get mustMove(): boolean {
    const { refusal, failures: attempts } = this;
    if (refusal === null) return false;
    return decideRetry({ code: refusal.code, attempts, isRepeatable: true }) === "elsewhere";
  }

  get mayHaveHappened(): boolean {
    return this.isUncertain || this.isUnacked;
  }

  get isUnacked(): boolean {
    return this.unansweredSinceMs < Number.POSITIVE_INFINITY;
  }

  forget(): void {
    this.forgotten(this);
  }
}

/**
 * Checks that the parts may share a frame.
 * @returns true if the tasks have one run id, false if each has an idempotency key
 * @throws QuorumQError invalid_argument if they may not
 */
export function checkFrameParts(parts: readonly StreamPart[]): boolean {
  const count = countOf(parts);
  if (count === 0 || count > constants.blockTasks) {
    throw invalidArgument(`tasks: ${count}, but a frame must have 1..${constants.blockTasks}`);
  }
  const [first] = parts;
  if (first === undefined || parts.some(({ options }) => options.group !== first.options.group)) {
    throw invalidArgument(
      "tasks: all must have idempotency keys, be unique, or share one queue and priority",
    );
  }
  return first.options.group !== keyedGroup;
}

/** Returns why the frame must not be sent now, or null. */
export function frameError(frame: OutboundFrame, nowMs: number): QuorumQError | null {
  if (!frame.isUnique) return null;
  // The server recognizes a retry by its task, whose retention may be about to end.
  if (!frame.isUncertain || nowMs - frame.certainUntilMs < constants.uniqueRetainedMs / 2)
    return null;
  return new QuorumQError(
    "unknown_outcome",
    "no response in time, the request may have taken effect",
  );
}

function countOf(parts: readonly StreamPart[]): number {
  let count = 0;
  for (const part of parts) count += part.count;
  return count;
}

function refusalsOf(parts: readonly StreamPart[]): number | undefined {
  let most = parts[0]?.refusals;
  for (const { refusals = 0 } of parts) if (most !== undefined && refusals > most) most = refusals;
  return most;
}

function payloadBytesOf(parts: readonly StreamPart[]): number {
  let bytes = 0;
  for (const { payloads, from, count } of parts) {
    for (let i = from; i < from + count; i++) bytes += (payloads[i] as Uint8Array).length;
  }
  return bytes;
}

/**
 * Returns the error for which the frame must be resent, or null if its acks are final. The whole
 * frame is resent; tasks that were already created get the same ack again.
 */
function retryableError(failures: Failures, sends: number): QuorumQError | null {
  for (const failure of failures) {
    if (failure === undefined) continue;
    const error = errorOfAck(failure);
    // The run id or the keys make a frame safe to resend.
    if (decideRetry({ code: error.code, attempts: sends, isRepeatable: true }) !== "give up")
      return error;
  }
  return null;
}

/** Returns whether any task of a rejected frame may exist nonetheless. */
function mayHaveCreated(failures: Failures, error: QuorumQError): boolean {
  return failures.some((failure) => failure === undefined) || isAmbiguous(error.code);
}
