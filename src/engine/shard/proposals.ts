/**
 * Entries that this node has proposed but not applied yet, with their commands' callbacks. If the
 * entry applied at an index has a different term, leadership was lost in between.
 */
import { QueueError } from "../../common/base/errors.ts";
import type { Entry } from "../raft/types.ts";
import type { CommandCallback, ProposedEntry } from "./proposer.ts";

interface Proposal {
  readonly term: number;
  readonly callbacks: readonly CommandCallback[];
  readonly weight: number;
}

/** The position of an entry in the log. */
export interface EntryPosition {
  readonly index: number;
  readonly term: number;
}

export class Proposals {
  private readonly byIndex = new Map<number, Proposal>();
  private term = 0;
  /**
   * The total weight of the newest term's proposals. Older ones do not reflect this leader's load.
   */
  weight = 0;

  get size(): number {
    return this.byIndex.size;
  }

  add({ index, term }: EntryPosition, { callbacks, weight }: ProposedEntry): void {
    const replaced = this.byIndex.get(index);
    this.byIndex.set(index, { term, callbacks, weight });
    if (term !== this.term) this.weight = 0;
    this.term = term;
    this.weight += weight;
    // The replaced proposal is from an earlier term and is no longer in this log, so its callers
    // would wait forever. A later leader that still has it may yet commit it.
    if (replaced) failWithUnknownOutcome(replaced.callbacks, "leadership was lost");
  }

  /** Removes and returns the callbacks for an entry, if it is the one that this node proposed. */
  take(entry: Entry): readonly CommandCallback[] | null {
    const proposal = this.byIndex.get(entry.index);
    if (!proposal) return null;
    this.remove(entry.index, proposal);
    if (proposal.term === entry.term) return proposal.callbacks;
    this.failReplaced(proposal);
    return null;
  }

  private remove(index: number, { term, weight }: Proposal): void {
    this.byIndex.delete(index);
    if (term === this.term) this.weight -= weight;
  }

  /** Fails a proposal that another entry has replaced, and that was thus definitely not applied. */
  private failReplaced({ callbacks }: Proposal): void {
    const error = new QueueError("no_leader", "leadership was lost", { retryAfterSeconds: 1 });
    for (const callback of callbacks) callback.failed(error);
  }

  /**
   * Fails the proposals from before `term` once an entry of that term is applied. Terms in a log
   * never decrease, so they cannot commit any more. `take` alone would miss some:
   * 1. Node A is elected and proposes a higher feature level before it starts serving.
   * 2. Node B is elected. Its empty first entry replaces the proposal, but `take` is not called for
   *    empty entries.
   * 3. A is elected again. It would wait for the old proposal forever and never start serving.
   */
  failBefore(term: number): void {
    for (const [index, proposal] of this.byIndex) {
      if (proposal.term >= term) continue;
      this.remove(index, proposal);
      this.failReplaced(proposal);
    }
  }

  /** Fails the proposals up to `term` with an unknown outcome. */
  failUpTo(term: number, message: string): void {
    for (const [index, proposal] of this.byIndex) {
      if (proposal.term > term) continue;
      this.remove(index, proposal);
      failWithUnknownOutcome(proposal.callbacks, message);
    }
  }

  /** Fails all proposals with an unknown outcome. */
  failAll(message: string): void {
    for (const { callbacks } of this.byIndex.values()) failWithUnknownOutcome(callbacks, message);
    this.byIndex.clear();
    this.weight = 0;
  }
}

export function failWithUnknownOutcome(
  callbacks: readonly CommandCallback[],
  message: string,
): void {
  const error = new QueueError("unknown_outcome", message);
  for (const callback of callbacks) callback.failed(error);
}
