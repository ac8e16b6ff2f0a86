/**
 * Executes Raft's storage writes and delivers their responses in order, each once its entries and
 * vote are durable. With durability `interval`, entries are buffered and written together, and Raft
 * gets their responses immediately. That is safe only in a group of one, because other members would
 * keep entries that the leader has lost. So it ends with the first membership change.
 */
import type { LogIndex } from "../../../common/base/brand.ts";
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";
import type { Entry, RaftMessage, StorageAppendMessage } from "../../raft/types.ts";
import type { GroupCommit } from "../../storage/group-commit.ts";
import type { KvBatch } from "../../storage/kv.ts";
import type { VoteFile } from "../../storage/vote-file.ts";
import type { LogStore } from "./log-store.ts";

export type Durability =
  { readonly kind: "always" } | { readonly kind: "interval"; readonly ms: number };

export interface AppendWriterDeps {
  readonly log: LogStore;
  readonly commit: GroupCommit;
  readonly vote: VoteFile;
  readonly timers: Timers;
  readonly durability: Durability;
  /** Returns whether new entries wait for the checkpoint that is being written. */
  readonly awaitsCheckpoint: () => boolean;
  /** Receives the responses of durable writes in order; `last` is their last synced entry. */
  readonly deliver: (responses: readonly RaftMessage[], last: Entry | null) => void;
  /** Called after deliveries, so waiting work can resume. */
  readonly delivered: () => void;
  readonly fatal: (error: unknown) => void;
}

interface PendingWrite {
  entriesDone: boolean;
  voteDone: boolean;
  readonly responses: readonly RaftMessage[];
  readonly last: Entry | null;
  isBuffered?: boolean;
}

export class AppendWriter {
  private readonly deps: AppendWriterDeps;
  private readonly pending: PendingWrite[] = [];
  private readonly buffered = new BufferedOps();
  private flushTimer: TimerHandle | null = null;
  private commit: LogIndex;
  private durability: Durability;
  /** The end of the log when the last checkpoint began. */
  private checkpointIndex: LogIndex | null = null;
  /** Settles when the last vote write has succeeded or failed. */
  private votes: Promise<void> = Promise.resolve();

  constructor(deps: AppendWriterDeps) {
    this.deps = deps;
    this.durability = deps.durability;
    this.commit = deps.log.initialState().hardState.commit;
  }

  get isWriting(): boolean {
    return this.pending.length > 0;
  }

  /** The last index before the oldest write for which clients wait; null if there is none. */
  get oldestIndex(): LogIndex | null {
    const index = this.pending.find(({ last }) => last !== null)?.last?.index;
    return index ?? (this.deps.awaitsCheckpoint() ? this.checkpointIndex : null);
  }

  persist(message: StorageAppendMessage): void {
    const { entries, hardState, responses } = message;
    if (hardState) this.commit = hardState.commit;
    const saved = this.deps.vote.load();
    const votes = hardState && (hardState.term !== saved.term || hardState.vote !== saved.vote);
    const last = entries.at(-1) ?? null;
    const pending: PendingWrite = { entriesDone: !last, voteDone: !votes, responses, last };
    this.pending.push(pending);
    if (votes) {
      this.votes = this.deps.vote.save(hardState.term, hardState.vote).then(() => {
        pending.voteDone = true;
        this.deliver();
      });
      this.votes.catch((error: unknown) => this.deps.fatal(error));
    }
    if (last) this.write(entries, pending);
    else if (!votes) this.deliver();
  }

  private write(entries: readonly Entry[], pending: PendingWrite): void {
    if (this.durability.kind === "interval" && entries.some(({ type }) => type !== "normal")) {
      this.flushBuffered();
      this.durability = { kind: "always" };
    }
    const { durability } = this;
    const { timers, log } = this.deps;
    if (durability.kind === "interval") {
      // The entries are readable immediately and reach the disk later in one batch.
      log.append(this.buffered, entries, this.commit);
      pending.isBuffered = true;
      this.flushTimer ??= timers.after(durability.ms, () => this.flushBuffered());
      timers.soon(() => {
        pending.entriesDone = true;
        this.deliver();
      });
      return;
    }
    this.deps.commit.add(
      (batch) => log.append(batch, entries, this.commit),
      () => {
        pending.entriesDone = true;
        this.deliver();
      },
    );
  }

  /** Writes a checkpoint after all entries so far. Later entries do not wait for it. */
  writeCheckpoint(fill: (batch: KvBatch) => void, done: () => void): void {
    this.flushBuffered();
    this.checkpointIndex = this.deps.log.lastIndex();
    this.deps.commit.addInBackground(fill, done);
  }

  /** Flushes the buffered entries. Resolves when all writes are durable. */
  drain(): Promise<void> {
    this.flushBuffered();
    return this.deps.commit.drain();
  }

  private flushBuffered(): void {
    this.flushTimer?.cancel();
    this.flushTimer = null;
    if (this.buffered.isEmpty) return;
    this.deps.commit.add(
      (batch) => this.buffered.moveTo(batch),
      () => undefined,
    );
  }

  private deliver(): void {
    let first = this.pending[0];
    if (!first?.entriesDone || !first.voteDone) return;
    while (first?.entriesDone && first.voteDone) {
      this.pending.shift();
      this.deps.deliver(first.responses, first.isBuffered ? null : first.last);
      first = this.pending[0];
    }
    this.deps.delivered();
  }

  /** Moves the buffered entries into the final batch of a clean shutdown. */
  putBuffered(batch: KvBatch): void {
    this.buffered.moveTo(batch);
  }

  /** Resolves when no vote write is in flight. @throws StorageError io if one failed */
  votesSaved(): Promise<void> {
    return this.votes;
  }

  stop(): void {
    this.flushTimer?.cancel();
    this.flushTimer = null;
  }
}

/** Buffered operations, in order. */
class BufferedOps {
  private readonly ops: { readonly key: Uint8Array; readonly value: Uint8Array | null }[] = [];

  get isEmpty(): boolean {
    return this.ops.length === 0;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.ops.push({ key, value });
  }

  del(key: Uint8Array): void {
    this.ops.push({ key, value: null });
  }

  moveTo(batch: KvBatch): void {
    for (const { key, value } of this.ops) {
      if (value === null) batch.del(key);
      else batch.put(key, value);
    }
    this.ops.length = 0;
  }
}
