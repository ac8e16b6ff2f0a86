/**
 * The types of the Raft core: entries, messages, its output (`Ready`) and its storage interface
 * (`LogReader`). Terms follow the Raft paper (Ongaro and Ousterhout 2014) and Ongaro's thesis.
 */
import { type LogIndex, type StoreId, type Term, toStoreId } from "../../common/base/brand.ts";

export const NO_ONE: StoreId = toStoreId(0);
/** Receiver of storage writes. The two highest ids are never given to a replica. */
export const LOCAL_APPEND: StoreId = toStoreId(Number.MAX_SAFE_INTEGER);
/** Receiver of committed entries. */
export const LOCAL_APPLY: StoreId = toStoreId(Number.MAX_SAFE_INTEGER - 1);

export function isLocalTarget(id: StoreId): boolean {
  return id === LOCAL_APPEND || id === LOCAL_APPLY;
}

export type EntryType = "normal" | "confChange" | "confChangeV2";

export interface Entry {
  readonly index: LogIndex;
  readonly term: Term;
  readonly type: EntryType;
  /** Opaque to the core, except for membership changes. May share memory with a frame. */
  readonly data: Buffer;
}

/** The state that must survive a restart. All zeros if nothing was ever written. */
export interface HardState {
  readonly term: Term;
  /** The candidate that got this replica's vote in `term`; 0 = none. */
  readonly vote: StoreId;
  /** Need not be synced: a follower learns it again from its leader. */
  readonly commit: LogIndex;
}

export type RaftRole = "follower" | "pre-candidate" | "candidate" | "leader";

/** The state that need not survive a restart. */
export interface SoftState {
  readonly leaderId: StoreId;
  readonly role: RaftRole;
}

/**
 * The replicas of a group. Arrays are sorted by id and hold no id twice.
 * Invariant: an id is a voter or a learner, not both; learnersNext is part of votersOutgoing;
 * outside a joint change votersOutgoing and learnersNext are empty and autoLeave is false.
 */
export interface ConfState {
  readonly voters: readonly StoreId[];
  /** The old voters during a joint change: a majority of them must agree as well. */
  readonly votersOutgoing: readonly StoreId[];
  readonly learners: readonly StoreId[];
  /** Outgoing voters that become learners when the joint change ends. */
  readonly learnersNext: readonly StoreId[];
  /** The leader ends the joint change automatically. */
  readonly autoLeave: boolean;
}

export type MemberChangeType = "addVoter" | "addLearner" | "remove" | "update";

export interface MemberChange {
  readonly type: MemberChangeType;
  /** 0: the change was revoked by the layer above and does nothing. */
  readonly id: StoreId;
}

/**
 * A logged membership change. v1 changes one member; v2 several, by joint consensus where needed.
 * v2 without changes and with transition "auto" leaves a joint configuration.
 */
export type ConfChange =
  | { readonly kind: "v1"; readonly change: MemberChange; readonly context: Buffer }
  | {
      readonly kind: "v2";
      /** auto: joint only if more than one change, and left automatically. */
      readonly transition: "auto" | "jointImplicit" | "jointExplicit";
      readonly changes: readonly MemberChange[];
      readonly context: Buffer;
    };

/** Describes a snapshot. The driver transfers its contents, which never pass through the core. */
export interface SnapshotMeta {
  readonly index: LogIndex;
  readonly term: Term;
  readonly membership: ConfState;
}

interface Envelope {
  readonly from: StoreId;
  readonly to: StoreId;
  /** The sender's term. A pre-vote and its grant carry the requested term. */
  readonly term: Term;
}

export interface AppendMessage extends Envelope {
  readonly kind: "append";
  readonly prevIndex: LogIndex;
  readonly prevTerm: Term;
  /** Consecutive, from prevIndex + 1 on. */
  readonly entries: readonly Entry[];
  readonly commit: LogIndex;
}

export interface AppendResponse extends Envelope {
  readonly kind: "appendResponse";
  /** If accepted, the highest matching index. If rejected, the prevIndex that did not match. */
  readonly index: LogIndex;
  readonly reject: boolean;
  /** If rejected, an estimate of the highest matching (index, term); see `findConflictByTerm`. */
  readonly hintIndex: LogIndex;
  readonly hintTerm: Term;
}

export interface VoteRequest extends Envelope {
  readonly kind: "vote" | "preVote";
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
  /** Set when the leader asked for this election: leader stickiness does not apply. */
  readonly transfer: boolean;
}

export interface VoteResponse extends Envelope {
  readonly kind: "voteResponse" | "preVoteResponse";
  readonly reject: boolean;
}

export interface HeartbeatMessage extends Envelope {
  readonly kind: "heartbeat";
  /** At most what the receiver is known to have (thesis 10.2.1; B15). */
  readonly commit: LogIndex;
  /** Number of the leader's newest read round; 0 = none. Comes back in the response. */
  readonly readRound: number;
}

export interface HeartbeatResponse extends Envelope {
  readonly kind: "heartbeatResponse";
  readonly readRound: number;
}

export interface SnapshotMessage extends Envelope {
  readonly kind: "snapshot";
  readonly snapshot: SnapshotMeta;
}

/** Tells the target of a leadership transfer to start an election immediately (thesis 3.10). */
export interface TimeoutNowMessage extends Envelope {
  readonly kind: "timeoutNow";
}

/** A follower's request that its leader transfer leadership to `target`. */
export interface TransferLeaderMessage extends Envelope {
  readonly kind: "transferLeader";
  readonly target: StoreId;
}

/** A proposal that a follower forwards to its leader. Its term is 0. */
export interface ProposeMessage extends Envelope {
  readonly kind: "propose";
  readonly entries: readonly { readonly type: EntryType; readonly data: Buffer }[];
}

/** A follower asks its leader for a read index. Term 0. */
export interface ReadIndexMessage extends Envelope {
  readonly kind: "readIndex";
  readonly requestId: number;
}

export interface ReadIndexResponse extends Envelope {
  readonly kind: "readIndexResponse";
  readonly index: LogIndex;
  readonly requestId: number;
}

/**
 * To the driver: write these, in the order of the messages, and deliver `responses` when they are
 * durable (sync needed only if mustSync, or with a snapshot).
 */
export interface StorageAppendMessage extends Envelope {
  readonly kind: "storageAppend";
  readonly entries: readonly Entry[];
  readonly hardState: HardState | null;
  readonly snapshot: SnapshotMeta | null;
  readonly mustSync: boolean;
  readonly responses: readonly RaftMessage[];
}

/**
 * To the core: the log up to (index, logTerm) is durable. The index is 0 if there were no entries.
 */
export interface StorageAppendResponse extends Envelope {
  readonly kind: "storageAppendResponse";
  readonly index: LogIndex;
  readonly logTerm: Term;
  readonly snapshot: SnapshotMeta | null;
}

/**
 * To the driver: apply these, in order, and deliver `responses` when that is done. Entries at or
 * below a snapshot that was installed meanwhile are skipped.
 */
export interface StorageApplyMessage extends Envelope {
  readonly kind: "storageApply";
  readonly entries: readonly Entry[];
  readonly responses: readonly RaftMessage[];
}

export interface StorageApplyResponse extends Envelope {
  readonly kind: "storageApplyResponse";
  readonly entries: readonly Entry[];
}

/** The messages between replicas (message-codec.ts). */
export type NetworkMessage =
  | AppendMessage
  | AppendResponse
  | VoteRequest
  | VoteResponse
  | HeartbeatMessage
  | HeartbeatResponse
  | SnapshotMessage
  | TimeoutNowMessage
  | TransferLeaderMessage
  | ProposeMessage
  | ReadIndexMessage
  | ReadIndexResponse;

/** The messages between a core and its own driver. */
export type StorageMessage =
  StorageAppendMessage | StorageAppendResponse | StorageApplyMessage | StorageApplyResponse;

export type RaftMessage = NetworkMessage | StorageMessage;

/** A linearizable read: once `index` is applied here, the request may be served. */
export interface ReadState {
  readonly requestId: number;
  readonly index: LogIndex;
}

/**
 * Work for the driver.
 *
 * Without `asyncStorageWrites`: write `hardState`, `entries` and `snapshot` (syncing if `mustSync`
 * is set or there is a snapshot), send `messages`, apply `committedEntries`, and call `advance`.
 *
 * With `asyncStorageWrites`: process only `messages`, whose storage messages repeat the other
 * fields.
 */
export interface Ready {
  /** Null if unchanged. */
  readonly softState: SoftState | null;
  readonly hardState: HardState | null;
  readonly readStates: readonly ReadState[];
  readonly entries: readonly Entry[];
  readonly snapshot: SnapshotMeta | null;
  readonly committedEntries: readonly Entry[];
  readonly messages: readonly RaftMessage[];
  readonly mustSync: boolean;
}

/**
 * Synchronous read access to the stable log. The core stays within its bounds: first - 1 ≤ i ≤ last
 * for terms, and first ≤ lo < hi ≤ last + 1 for entries. The entries of a `storageAppend` must be
 * readable by the time its responses are stepped.
 */
export interface LogReader {
  /** Called once, when the core is created. */
  initialState(): { readonly hardState: HardState; readonly membership: ConfState };
  /** Returns the entries lo..hi-1, limited to `maxBytes` of `entrySize`, but at least one. */
  entries(lo: LogIndex, hi: LogIndex, maxBytes: number): readonly Entry[];
  /** Returns the term of an entry, including the compacted one at firstIndex - 1. */
  term(index: LogIndex): Term;
  /** First entry present; 1 for a new log. */
  firstIndex(): LogIndex;
  /** Last entry present; firstIndex - 1 if there is none. */
  lastIndex(): LogIndex;
  /** Returns the newest snapshot, at firstIndex - 1 or later; null if none is available. */
  snapshotMeta(): SnapshotMeta | null;
}

export interface RaftConfig {
  readonly id: StoreId;
  readonly log: LogReader;
  /** Applied by the driver before this start; 0 = nothing. */
  readonly appliedIndex: LogIndex;
  /**
   * The minimum election timeout, ticks. The actual one is random, from this to just under twice
   * this.
   */
  readonly electionTicks: number;
  /** The election timeout grows up to this on lossy networks (adaptive-timeout.ts). Default: electionTicks. */
  readonly electionTicksMax?: number;
  /** The largest factor by which repeated failed elections lengthen the timeout. Default: 1. */
  readonly electionBackoffMax?: number;
  /** Ticks between heartbeats, < electionTicks. */
  readonly heartbeatTicks: number;
  /** Uniform integer 0..n-1. */
  readonly random: (n: number) => number;
  readonly asyncStorageWrites: boolean;
  readonly preVote: boolean;
  /** Whether a leader steps down without a quorum, and followers ignore votes while it is alive. */
  readonly checkQuorum: boolean;
  /** Bytes of entries in one append, unless one entry is larger. */
  readonly maxSizePerMsg: number;
  /** The maximum size of the entries passed to the driver and not yet applied, bytes. */
  readonly maxCommittedSizePerReady: number;
  /** Bytes of payload proposed and not yet applied here; more is dropped. */
  readonly maxUncommittedSize: number;
  /** The maximum number of in-flight appends per follower. */
  readonly maxInflightMsgs: number;
  readonly maxInflightBytes: number;
  /** `lease` requires `checkQuorum`, bounded clock drift and a fixed election timeout. */
  readonly readOnly: "safe" | "lease";
  /** Whether followers drop proposals instead of forwarding them. Default: false. */
  readonly disableProposalForwarding?: boolean;
  /** Whether to log membership changes without validating them. Default: false. */
  readonly disableConfChangeValidation?: boolean;
  /**
   * Whether a leader steps down when its removal or demotion is applied. By default it keeps
   * leading, without voting or accepting proposals, until `transferLeadership`. That is safer:
   * followers that do not know of the change yet may need the old leader, whose log may be longer.
   */
  readonly stepDownOnRemoval?: boolean;
  /**
   * The last entry of a deleted replica that had the same id. That replica may have acknowledged it,
   * so this one votes as if it had the entry, and does not campaign until its log is as up to date.
   */
  readonly inherited?: { readonly index: number; readonly term: number } | undefined;
  /** Receives debug messages about rare events. */
  readonly logger?: (text: string) => void;
}

export type ProposeOutcome =
  | { readonly kind: "accepted"; readonly index: LogIndex; readonly term: Term }
  | { readonly kind: "forwarded"; readonly to: StoreId }
  /**
   * Not appended: no known leader, a transfer in progress, too much uncommitted, or not a member.
   */
  | { readonly kind: "dropped"; readonly reason: string }
  /** An invalid membership change. An empty entry was appended instead. */
  | { readonly kind: "rejected"; readonly reason: string };

/**
 * - peerNotFound: a response from a non-member
 * - dropped: a forwarded proposal or read was not accepted
 * - invalid: a message that no replica may send; the state is unchanged
 */
export type StepOutcome = "ok" | "peerNotFound" | "dropped" | "invalid";

export interface RaftNodeStatus {
  readonly id: StoreId;
  readonly role: RaftRole;
  readonly term: Term;
  readonly vote: StoreId;
  readonly leaderId: StoreId;
  readonly commitIndex: LogIndex;
  readonly appliedIndex: LogIndex;
  readonly lastIndex: LogIndex;
  readonly membership: ConfState;
  /** The target of the current leadership transfer; 0 if there is none. */
  readonly transferee: StoreId;
  /** Sorted by id; empty unless this replica leads. */
  readonly progress: readonly ProgressStatus[];
}

export type ProgressState = "probe" | "replicate" | "snapshot";

/** A leader's view of one member. */
export interface ProgressStatus {
  readonly id: StoreId;
  readonly state: ProgressState;
  readonly match: LogIndex;
  readonly next: LogIndex;
  readonly isLearner: boolean;
  readonly isPaused: boolean;
  readonly recentActive: boolean;
  /** The index of the in-flight snapshot; 0 if there is none. */
  readonly pendingSnapshot: LogIndex;
  readonly inflightMsgs: number;
  readonly inflightFull: boolean;
}
