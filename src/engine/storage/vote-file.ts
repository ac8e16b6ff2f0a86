/**
 * The term and vote of a replica. They are stored outside LevelDB, so that a vote costs one fsync
 * and cannot be lost or rolled back with the store. A response that depends on them is sent only
 * after `save` has resolved (Raft paper 5.1).
 */
import { assert } from "../../common/base/assert.ts";
import { type StoreId, type Term, toStoreId, toTerm } from "../../common/base/brand.ts";
import type { Files } from "./files.ts";
import { createSlotFile, openSlotFile, type SlotFile, type SlotFormat } from "./slot-file.ts";

const format: SlotFormat = { name: "vote", magic: 0x5156_4f54, fields: 2 };

export interface Vote {
  readonly term: Term;
  /** The replica that got this replica's vote in the term; 0 = none yet. */
  readonly vote: StoreId;
}

/**
 * Creates the vote file of a new shard directory. Sync the directory afterwards.
 * @param term - the last known term, when replacing the lost vote file of a sole voter or succeeding
 *   a dropped replica
 * @param vote - the dropped replica's vote in that term
 */
export function initVoteFile(files: Files, directory: string, term = 0, vote = 0): void {
  createSlotFile(files, votePath(directory), format, [term, vote]);
}

/**
 * Opens the vote file of a shard directory.
 * @throws StorageError missing, corrupt, unsupported_format, io
 */
export function createVoteFile(files: Files, directory: string): VoteFile {
  return new VoteFile(openSlotFile(files, votePath(directory), format));
}

export class VoteFile {
  readonly #slots: SlotFile;
  /** The latest values passed to `save`. The durable ones are in the slots. */
  #latest: Vote;
  #writing: Promise<void> | undefined;
  #next: Promise<void> | undefined;

  constructor(slots: SlotFile) {
    this.#slots = slots;
    this.#latest = this.load();
  }

  /** Returns the durable term and vote. */
  load(): Vote {
    const [term, vote] = this.#slots.values as readonly [number, number];
    return { term: toTerm(term), vote: toStoreId(vote) };
  }

  /**
   * Resolves when the term and vote are durable. Waiting calls are coalesced into one write of the
   * latest values. Invariant: the term never decreases, and a vote never changes within a term
   * (Raft paper 5.2).
   * @throws StorageError io: the outcome is unknown, and the node must exit
   */
  save(term: Term, vote: StoreId): Promise<void> {
    this.#setLatest(term, vote);
    // A caller may resume after one write and before the next has begun. That caller joins the next
    // write.
    if (this.#next !== undefined) return this.#next;
    if (this.#writing === undefined) return this.#write();
    this.#next = this.#writing.then(() => {
      this.#next = undefined;
      return this.#write();
    });
    return this.#next;
  }

  /** No `save` may be in progress. */
  closeSync(): void {
    const idle = this.#writing === undefined && this.#next === undefined;
    assert(idle, "no vote is being written", this.#latest.term);
    this.#slots.closeSync();
  }

  #setLatest(term: Term, vote: StoreId): void {
    const last = this.#latest;
    assert(term >= last.term, "the term never falls", last.term, term);
    const sameVote = term > last.term || last.vote === 0 || vote === last.vote;
    assert(sameVote, "one vote in a term", term, last.vote, vote);
    this.#latest = { term, vote };
  }

  #write(): Promise<void> {
    const { term, vote } = this.#latest;
    this.#writing = this.#slots.save([term, vote]).finally(() => {
      this.#writing = undefined;
    });
    return this.#writing;
  }
}

function votePath(directory: string): string {
  return `${directory}/vote`;
}
