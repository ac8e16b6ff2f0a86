/**
 * Proposes all membership changes of one shard, and enforces rules that the Raft core leaves to its
 * caller:
 * - No change before the leader has committed an entry of its term (the thesis errata, B35).
 * - One change at a time (B36).
 *
 * A change is *final* once no restart can undo it; see `confirmationIndex`.
 */
import { QueueError } from "../../../common/base/errors.ts";
import { decodeConfChange } from "../../raft/conf-change-codec.ts";
import type { RaftNode } from "../../raft/raft.ts";
import type { ConfChange, ConfState, Entry, MemberChange } from "../../raft/types.ts";
import { decodeMembers, encodeMembers, type GroupMembers, mergeMembers } from "./members.ts";

export interface MembershipDeps {
  readonly raft: RaftNode;
  readonly members: () => GroupMembers;
  /** Whether this replica is the leader and has committed an entry of its term. */
  readonly isServing: () => boolean;
  /** Called after each proposal. */
  readonly proposed: () => void;
}

const noData = Buffer.alloc(0);

interface PendingChange {
  readonly term: number;
  readonly resolve: () => void;
  readonly reject: (error: QueueError) => void;
}

export class MembershipProposer {
  private readonly deps: MembershipDeps;
  private readonly waiting = new Map<number, PendingChange>();
  /** Callers whose changes are applied but not yet final. */
  private unconfirmed: PendingChange[] = [];
  /**
   * The index of an empty entry proposed under the current membership; null if none is proposed
   * yet. Once it is committed, a quorum has persisted a commit index that covers the membership
   * change (log-store.ts), so the change is final. A removed node must keep running until then.
   */
  private confirmationIndex: number | null = null;
  private hasChanged = false;
  /** Leader only: the last final membership, while a newer one is not final yet. */
  private lastFinal: ConfState | null = null;

  constructor(deps: MembershipDeps) {
    this.deps = deps;
  }

  /**
   * Proposes the confirmation entry and resolves final changes. Call after applying and on ticks.
   */
  confirm(): void {
    const { raft, isServing, proposed } = this.deps;
    if (!isServing()) return;
    // A single voter read its membership from its own store, so it is already final.
    if (raft.membership.voters.length === 1 && !this.hasChanged) this.confirmationIndex = 0;
    if (this.confirmationIndex === null) {
      const outcome = raft.propose(noData);
      if (outcome.kind !== "accepted") return;
      this.confirmationIndex = outcome.index;
      proposed();
    }
    if (!this.isFinal) return;
    for (const { resolve } of this.unconfirmed.splice(0)) resolve();
  }

  /**
   * The membership to report to operators. An operator may remove a node as soon as its replacement
   * is listed, so the leader lists a new member only when the change is final.
   */
  get reported(): ConfState {
    const { raft } = this.deps;
    return this.isFinal || this.lastFinal === null ? raft.membership : this.lastFinal;
  }

  private get isFinal(): boolean {
    return this.confirmationIndex !== null && this.deps.raft.commitIndex >= this.confirmationIndex;
  }

  /** Returns whether a change is not final yet or the configuration is joint. */
  isBusy(): boolean {
    const isJoint = this.deps.raft.membership.votersOutgoing.length > 0;
    return this.waiting.size > 0 || isJoint || !this.isFinal;
  }

  /**
   * Proposes changes, and resolves when they are final.
   * @throws QueueError no_leader, invalid_argument; overloaded if another change is in progress
   */
  propose(changes: readonly MemberChange[], addresses: GroupMembers): Promise<void> {
    const { raft, isServing, proposed } = this.deps;
    if (!isServing())
      return Promise.reject(new QueueError("no_leader", "this replica does not lead"));
    if (this.isBusy()) return Promise.reject(changeInProgressError());
    const context = encodeMembers(addresses);
    const outcome = raft.proposeConfChange({ kind: "v2", transition: "auto", changes, context });
    const done = new Promise<void>((resolve, reject) => {
      if (outcome.kind === "accepted") {
        this.waiting.set(outcome.index, { term: outcome.term, resolve, reject });
      } else if (outcome.kind === "rejected") {
        reject(new QueueError("invalid_argument", outcome.reason));
      } else reject(changeInProgressError());
    });
    proposed();
    return done;
  }

  /** Applies a committed change and returns the new member list. */
  apply(entry: Entry): GroupMembers {
    const { raft, members } = this.deps;
    const change = decodeConfChange(entry.data);
    if (this.isFinal) this.lastFinal = raft.membership;
    this.confirmationIndex = null;
    this.hasChanged = true;
    const { voters, votersOutgoing, learners } = raft.applyConfChange(change);
    const ids = new Set([...voters, ...votersOutgoing, ...learners]);
    const all = mergeMembers(members(), membersIn(change));
    return all.filter(({ storeId }) => ids.has(storeId));
  }

  /** Call after the entry's change has been applied and recorded in the log store. */
  applied(entry: Entry): void {
    const waiting = this.waiting.get(entry.index);
    if (!waiting) return;
    this.waiting.delete(entry.index);
    if (waiting.term === entry.term) this.unconfirmed.push(waiting);
    else waiting.reject(leadershipLostError());
  }

  /** Fails all waiting callers with `unknown_outcome` after leadership is lost. */
  failAll(): void {
    for (const { reject } of [...this.waiting.values(), ...this.unconfirmed])
      reject(leadershipLostError());
    this.waiting.clear();
    this.unconfirmed = [];
    this.confirmationIndex = null;
    this.lastFinal = null;
  }
}

function membersIn(change: ConfChange): GroupMembers {
  return change.context.length === 0 ? [] : decodeMembers(change.context);
}

function changeInProgressError(): QueueError {
  return new QueueError("overloaded", "another membership change is in progress", {
    retryAfterSeconds: 1,
  });
}

function leadershipLostError(): QueueError {
  return new QueueError("unknown_outcome", "leadership was lost");
}
