/**
 * Entries that this node proposed and that are not applied yet, with the sinks of their commands.
 * An entry of another term at an index means that leadership was lost in between.
 */
import { QueueError } from "../base/errors.ts";
import type { Entry } from "../raft/types.ts";
import type { CommandSink, ProposedEntry } from "./proposer.ts";

interface Proposal {
  readonly term: number;
  readonly sinks: readonly CommandSink[];
  readonly weight: number;
}

/** Where an entry stands in the log. */
export interface EntryPlace {
  readonly index: number;
  readonly term: number;
}

export class Proposals {
  private readonly byIndex = new Map<number, Proposal>();
  private term = 0;
  /**
   * Of all entries of the newest term: what older ones hold up says nothing of this leader's pace.
   */
  weight = 0;

  get size(): number {
    return this.byIndex.size;
  }

  add({ index, term }: EntryPlace, { sinks, weight }: ProposedEntry): void {
    const replaced = this.byIndex.get(index);
    this.byIndex.set(index, { term, sinks, weight });
    if (term !== this.term) this.weight = 0;
    this.term = term;
    this.weight += weight;
    // The proposal is of an earlier term and not in the log with which this node leads again, so
    // its callers would wait for ever.
    if (replaced) this.failReplaced(replaced);
  }

  /** The sinks of an entry that is about to be applied, if it is the one proposed here. */
  take(entry: Entry): readonly CommandSink[] | null {
    const proposal = this.byIndex.get(entry.index);
    if (!proposal) return null;
    this.forget(entry.index, proposal);
    if (proposal.term === entry.term) return proposal.sinks;
    this.failReplaced(proposal);
    return null;
  }

  private forget(index: number, { term, weight }: Proposal): void {
    this.byIndex.delete(index);
    if (term === this.term) this.weight -= weight;
  }

  /** Another entry stands in its place: it has not happened, for certain. */
  private failReplaced({ sinks }: Proposal): void {
    const error = new QueueError("no_leader", "leadership was lost", { retryAfterSeconds: 1 });
    for (const sink of sinks) sink.failed(error);
  }

  /**
   * An entry of this term was applied. Terms in a log only grow, so no open proposal of an earlier term will be
   * committed. `take` alone would miss some:
   * 1. Node A is elected and proposes a higher feature level, before it serves.
   * 2. Node B is elected. Its empty first entry replaces the proposal, and `take` sees no empty entries.
   * 3. A is elected again. A would wait for the old proposal for ever, and lead without serving.
   */
  failBefore(term: number): void {
    for (const [index, proposal] of this.byIndex) {
      if (proposal.term >= term) continue;
      this.forget(index, proposal);
      this.failReplaced(proposal);
    }
  }

  /** Gives up waiting for entries of these terms. */
  failUpTo(term: number, text: string): void {
    for (const [index, proposal] of this.byIndex) {
      if (proposal.term > term) continue;
      this.forget(index, proposal);
      failSinks(proposal.sinks, text);
    }
  }

  /** Fails all open proposals. Their outcome stays unknown. */
  failAll(text: string): void {
    for (const { sinks } of this.byIndex.values()) failSinks(sinks, text);
    this.byIndex.clear();
    this.weight = 0;
  }
}

/** Tells callers that the outcome of their commands is unknown. */
export function failSinks(sinks: readonly CommandSink[], text: string): void {
  const error = new QueueError("unknown_outcome", text);
  for (const sink of sinks) sink.failed(error);
}
