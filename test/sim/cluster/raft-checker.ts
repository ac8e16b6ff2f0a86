/**
 * Checks the guarantees of consensus (Raft paper, figure 3; thesis 3 and 4) after every event, over
 * all replicas of a group and all their processes.
 */
import type { LogIndex, ShardId, StoreId } from "../../../src/common/base/brand.ts";
import type { RaftCore } from "../../../src/engine/raft/core.ts";
import type { RaftLog } from "../../../src/engine/raft/log.ts";
import type { RaftNode } from "../../../src/engine/raft/raft.ts";
import type { ConfState, Entry, NetworkMessage, RaftRole } from "../../../src/engine/raft/types.ts";
import {
  decodeReplicaMessage,
  shardFrames,
} from "../../../src/engine/shard/replication/replica-frames.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { must } from "../violation.ts";
import { isStored, storedVote } from "./on-disk.ts";
import type { SimNode } from "./sim-node.ts";

/** Terms stay small here, so index and term fit into one number. */
const termsMax = 1_000_000;
/** The bootstrap configuration occupies the first index. */
const bootstrapIndex = 1;
/** Offset of a Raft message's kind in its frame, after the header and a version. */
const kindAt = 15;
const responseKinds = { append: 1, vote: 3 } as const;

interface Known {
  readonly entry: Entry;
  readonly prevTerm: number | undefined;
}

interface Committed {
  /** undefined if the entry was committed and compacted within one event. */
  readonly term: number | undefined;
  /** Term of the replica that knew of the commit first; at least the term of the commit. */
  readonly byTerm: number;
}

/** A replica's state after the previous event. */
interface Observed {
  term: number;
  role: RaftRole;
  commit: number;
  lastIndex: number;
  lastTerm: number;
  /** Last index that the core believes to be durable. */
  stableIndex: number;
  /** Terms of the entries firstIndex .. lastIndex. */
  terms: number[];
  firstIndex: number;
  membership: ConfState;
}

/** Returns the `RaftCore` that implements a `RaftNode`. */
export function coreOf(node: RaftNode): RaftCore {
  return (node as unknown as { core: RaftCore }).core;
}

export class RaftChecker {
  private readonly groups: readonly Group[];
  private readonly nodes: readonly SimNode[];

  constructor(nodes: readonly SimNode[], shards: readonly ShardId[]) {
    this.nodes = nodes;
    this.groups = shards.map((shard) => new Group(shard, nodes));
  }

  /** Checks the nodes that may have changed. Call after every event. */
  check(changed: readonly SimNode[]): void {
    for (const node of changed) {
      for (const shard of node.shards) if (shard) this.groups[shard.id]?.check(node, shard);
    }
  }

  /** Checks a frame that is sent to another node. */
  sent(from: StoreId, group: number, type: number, body: Buffer): void {
    if (type !== shardFrames.raft) return;
    const kind = body[kindAt];
    if (kind !== responseKinds.append && kind !== responseKinds.vote) return;
    const node = this.nodes.find(({ storeId }) => storeId === from);
    if (node) this.groups[group]?.sent(node, decodeReplicaMessage(body).message);
  }

  hasLeader(shard: ShardId): boolean {
    return (this.groups[shard]?.leaders.size ?? 0) > 0;
  }

  get leaders(): number {
    return this.groups.reduce((sum, { leaders }) => sum + leaders.size, 0);
  }
}

class Group {
  /** Leader of each term. */
  readonly leaders = new Map<number, string>();
  private readonly shard: ShardId;
  private readonly nodes: readonly SimNode[];
  /** Vote of each (term, voter). */
  private readonly votes = new Map<string, StoreId>();
  private readonly observed = new WeakMap<LiveShard, Observed>();
  private readonly entries = new Map<number, Known>();
  /** Per store: the newest entry that was acknowledged, and the term of that acknowledgement. */
  private readonly acknowledged = new Map<
    StoreId,
    { readonly term: number; readonly index: number }
  >();
  /** Per store: the commit index recovered at its last startup. */
  private readonly starts = new Map<StoreId, number>();
  /** Committed entries, starting at the bootstrap index. */
  private readonly committed: Committed[] = [{ term: 1, byTerm: 1 }];

  constructor(shard: ShardId, nodes: readonly SimNode[]) {
    this.shard = shard;
    this.nodes = nodes;
  }

  check(node: SimNode, shard: LiveShard): void {
    const core = coreOf(shard.consensus.raft);
    const { log, term, role } = core;
    const lastIndex = log.lastIndex();
    const lastTerm = log.lastTerm();
    const stableIndex = log.unstable.offset - 1;
    let observed = this.observed.get(shard);
    if (!observed) {
      this.checkStartup(node, core);
      observed = initialObservation(log.firstIndex(), core.membership);
      this.observed.set(shard, observed);
    } else if (
      observed.commit === log.committed &&
      observed.lastIndex === lastIndex &&
      observed.lastTerm === lastTerm &&
      observed.stableIndex === stableIndex &&
      observed.term === term &&
      observed.role === role
    ) {
      return;
    }
    must(term >= observed.term, "a replica's term never decreases", node.name, observed.term, term);
    this.checkLog(node, core, observed);
    if (stableIndex !== observed.stableIndex) this.checkDisk(node, core, stableIndex);
    if (role === "leader") this.checkLeader(node, core);
    if (log.committed !== observed.commit) this.checkCommit(node, core, observed);
    observed.membership = core.membership;
    Object.assign(observed, {
      term,
      role,
      commit: log.committed,
      lastIndex,
      lastTerm,
      stableIndex,
    });
  }

  /** Checks a replica that restarted after a crash or from a snapshot. */
  private checkStartup(node: SimNode, { id, log }: RaftCore): void {
    const name = `${node.name}/${this.shard}`;
    const before = this.starts.get(id) ?? 0;
    must(
      log.committed >= before,
      "the recovered commit index never decreases",
      name,
      log.committed,
    );
    this.starts.set(id, log.committed);
  }

  /** Checks that the entries that the core considers stable are on disk. */
  private checkDisk(node: SimNode, { log }: RaftCore, index: number): void {
    if (index <= bootstrapIndex) return;
    const holds = isStored(node, this.shard, index, log.term(index));
    must(holds, "stable entries are on disk", `${node.name}/${this.shard}`, index);
  }

  /** Checks log matching, and that a leader only appends. */
  private checkLog(node: SimNode, { id, log, term, role }: RaftCore, observed: Observed): void {
    const known = this.acknowledged.get(id);
    const keeps = known?.term !== term || known.index <= log.lastIndex();
    must(
      keeps,
      "acknowledged entries stay for the rest of the term",
      node.name,
      known?.index,
      term,
    );
    let same = Math.min(observed.lastIndex, log.lastIndex());
    while (
      same >= observed.firstIndex &&
      observed.terms[same - observed.firstIndex] !== log.term(same)
    )
      same--;
    const isStillLeader = role === "leader" && observed.role === "leader" && observed.term === term;
    must(!isStillLeader || same >= observed.lastIndex, "a leader only appends", node.name, same);
    must(
      same >= observed.commit || observed.commit === 0,
      "committed entries stay",
      node.name,
      same,
    );
    const from = Math.max(same + 1, log.firstIndex());
    observed.terms.length = Math.max(0, same + 1 - observed.firstIndex);
    if (from > log.lastIndex()) return;
    // Entries that were compacted before this check cannot be compared.
    if (observed.firstIndex + observed.terms.length !== from) {
      observed.firstIndex = from;
      observed.terms = [];
    }
    for (const entry of this.entriesOf(log, from, log.lastIndex())) {
      this.compare(node, entry, log.term(entry.index - 1));
      observed.terms.push(entry.term);
    }
  }

  private compare(node: SimNode, entry: Entry, prevTerm: number | undefined): void {
    const name = entry.index * termsMax + entry.term;
    const known = this.entries.get(name);
    if (!known) {
      this.entries.set(name, { entry, prevTerm });
      return;
    }
    const isSame = known.entry.type === entry.type && known.entry.data.equals(entry.data);
    const follows = (known.prevTerm ?? prevTerm) === (prevTerm ?? known.prevTerm);
    must(isSame && follows, "logs match", `${node.name}/${this.shard}`, entry.index, entry.term);
  }

  /**
   * Election safety and leader completeness: one leader per term, which has all entries committed
   * in earlier terms.
   */
  private checkLeader(node: SimNode, { term, log }: RaftCore): void {
    const known = this.leaders.get(term);
    const name = `${this.shard}/${term}`;
    must(known === undefined || known === node.name, "one leader per term", name, known, node.name);
    if (known !== undefined) return;
    this.leaders.set(term, node.name);
    let at = this.committed.length - 1;
    while (at > 0 && (this.committed[at] as Committed).byTerm >= term) at--;
    const index = bootstrapIndex + at;
    const found = log.term(index);
    const expected = this.committed[at]?.term;
    must(
      index < log.firstIndex() || expected === undefined || found === expected,
      "a leader has all entries committed before its term",
      `${name} ${node.name}`,
      index,
      found,
    );
  }

  /**
   * State machine safety: each committed index has one entry, which is on the disks of a majority.
   */
  private checkCommit(node: SimNode, core: RaftCore, observed: Observed): void {
    const { log, term, role } = core;
    const name = `${node.name}/${this.shard}`;
    must(log.committed >= observed.commit, "the commit index never decreases", name, log.committed);
    const next = bootstrapIndex + this.committed.length;
    if (log.committed < next) {
      const expected = this.committed[log.committed - bootstrapIndex]?.term;
      const found = log.term(log.committed);
      const isSame = found === undefined || expected === undefined || found === expected;
      must(isSame || log.committed === 0, "one entry is committed at an index", name, found);
      return;
    }
    for (let index = next; index <= log.committed; index++) {
      this.committed.push({ term: log.term(index), byTerm: term });
    }
    const isStillLeader = role === "leader" && observed.role === "leader" && observed.term === term;
    const last = log.term(log.committed);
    must(
      !isStillLeader || last === term,
      "a leader commits only entries of its term",
      name,
      last,
      term,
    );
    // A membership change that was committed together with the entry may already be in effect.
    const isSafe = [core.membership, observed.membership].some((one) => this.isOnDisks(one, log));
    must(isSafe, "committed entries are on the disks of a majority", name, log.committed, last);
  }

  private isOnDisks({ voters, votersOutgoing }: ConfState, log: RaftLog): boolean {
    const holds = (id: StoreId) => {
      const node = this.nodes.find(({ storeId }) => storeId === id);
      // A store that is lost or damaged, or whose process is down, may have had the entry.
      if (!node || node.isCorrupt) return true;
      return isStored(node, this.shard, log.committed, log.term(log.committed));
    };
    return [voters, votersOutgoing].every(
      (half) => half.length === 0 || half.filter(holds).length > half.length / 2,
    );
  }

  /**
   * Checks that a replica votes once per term, and persists votes and entries before acknowledging
   * them.
   */
  sent(node: SimNode, message: NetworkMessage): void {
    const { kind, term, from, to } = message;
    const name = `${node.name}/${this.shard}`;
    if (kind === "voteResponse" && !message.reject) {
      const known = this.votes.get(`${term} ${from}`) ?? to;
      must(known === to, "one vote per term", name, term, known, to);
      this.votes.set(`${term} ${from}`, to);
      const stored = storedVote(node, this.shard);
      const isDurable = stored.term > term || (stored.term === term && stored.vote === to);
      must(isDurable, "a vote is durable before it is sent", name, term, stored.term);
    }
    // A write may complete after a newer term has replaced its entries. Its acknowledgement then
    // goes to a former leader and is harmless: the newer leader's voters have left the old term, or
    // had no entries that it lacks.
    const isCurrentTerm = term >= (node.shards[this.shard]?.consensus.raft.term ?? 0);
    const isAck = kind === "appendResponse" && !message.reject && isCurrentTerm;
    if (isAck && message.index > bootstrapIndex) {
      const holds = isStored(node, this.shard, message.index);
      must(holds, "entries are durable before they are acknowledged", name, message.index);
      const known = this.acknowledged.get(from);
      const isNewer = !known || term > known.term || message.index > known.index;
      if (isNewer) this.acknowledged.set(from, { term, index: message.index });
    }
  }

  private entriesOf(log: RaftLog, from: number, to: number): readonly Entry[] {
    const entries = log.slice(from as LogIndex, (to + 1) as LogIndex, Number.POSITIVE_INFINITY);
    must(entries !== undefined && entries.length === to + 1 - from, "a log has no gap", from, to);
    return entries;
  }
}

function initialObservation(firstIndex: number, membership: ConfState): Observed {
  return {
    term: 0,
    role: "follower",
    commit: 0,
    lastIndex: firstIndex - 1,
    lastTerm: 0,
    stableIndex: 0,
    terms: [],
    firstIndex,
    membership,
  };
}
