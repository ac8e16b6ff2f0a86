/**
 * One Raft group as the simulation sees it: its running replicas, its ticks, and the checks of its
 * committed history. A group is ticked only after something has happened to it, and until it has
 * settled. That is what makes 256 groups cheap.
 */
import type { StoreId } from "../../../src/common/base/brand.ts";
import type { ConfState, Entry, LogReader } from "../../../src/engine/raft/types.ts";
import type { LogStart } from "../../../src/engine/shard/replication/log-store.ts";
import { holdersOf } from "../../../src/server/cluster/placement/table.ts";
import { must } from "../violation.ts";
import type { SimReplica, SimShard } from "./replica.ts";
import type { PlacementWorld } from "./world.ts";

export const tickMs = 200;
export const electionTicks = 5;
/** The ticks after which a group that cannot settle rests until the next event. */
const wakeTicks = 6 * electionTicks;

export class SimGroup {
  readonly id: number;
  readonly start: LogStart;
  readonly replicas = new Map<StoreId, SimReplica>();
  /** The newest committed membership. */
  membership: ConfState;
  private readonly world: PlacementWorld;
  /** The terms of the committed entries, by index. */
  private readonly terms = [0, 1];
  private readonly leaders = new Map<number, StoreId>();
  private ticksLeft = 0;

  constructor(world: PlacementWorld, id: number, start: LogStart) {
    this.world = world;
    this.id = id;
    this.start = start;
    this.membership = start.membership;
  }

  get leader(): SimShard | null {
    let newest: SimShard | null = null;
    for (const { shard } of this.replicas.values()) {
      if (shard.leads && shard.term > (newest?.term ?? 0)) newest = shard;
    }
    return newest;
  }

  get commitIndex(): number {
    return this.terms.length - 1;
  }

  get voters(): readonly StoreId[] {
    return [...this.membership.voters, ...this.membership.votersOutgoing];
  }

  wake(): void {
    if (this.ticksLeft === 0) this.world.time.after(tickMs * 1000, () => this.tick());
    this.ticksLeft = wakeTicks;
  }

  private tick(): void {
    for (const { shard } of this.replicas.values()) shard.tick();
    this.ticksLeft = this.isSettled() ? 0 : this.ticksLeft - 1;
    if (this.ticksLeft > 0) this.world.time.after(tickMs * 1000, () => this.tick());
  }

  /** Returns whether there is one leader with a quorum, and every member that it reaches is current. */
  isSettled(): boolean {
    const { leader } = this;
    if (!leader || leader.isChanging() || leader.raft.transferee !== 0) return false;
    const { voters, learners } = leader.raft.membership;
    let reached = 0;
    for (const [id, { shard, isReceiving }] of this.replicas) {
      if (shard !== leader && shard.raft.role === "leader") return false;
      if (leader.isInactive(id) || isReceiving) continue;
      if (voters.includes(id)) reached++;
      else if (!learners.includes(id)) continue;
      const isCurrent = shard.applied === leader.raft.lastIndex;
      if (!isCurrent || shard.raft.leaderId !== leader.selfId) return false;
    }
    return 2 * reached > voters.length && voters.includes(leader.selfId);
  }

  elected({ selfId, term }: SimShard, log: LogReader): void {
    const { id, commitIndex, terms } = this;
    const known = this.leaders.get(term) ?? selfId;
    must(known === selfId, "one leader per term", `shard ${id}`, term, known, selfId);
    this.leaders.set(term, selfId);
    this.world.figures.leaders++;
    this.world.note(`shard ${id}: ${selfId} leads in term ${term}`);
    // A delayed vote can elect a leader whose term is already over.
    if (term < (terms[commitIndex] as number)) return;
    const index = commitIndex as Entry["index"];
    const hasAll = log.lastIndex() >= index && log.term(index) === terms[index];
    must(hasAll, "a leader has every acknowledged write", `shard ${id}`, selfId, index);
  }

  applied(shard: SimShard, { index, term, type }: Entry): void {
    const { id, terms, world } = this;
    if (index < terms.length) {
      must(terms[index] === term, "no committed entry is replaced", `shard ${id}`, index, term);
      return;
    }
    terms.push(term);
    if (shard.table && shard.table !== world.table) world.committed(shard.table);
    if (type === "normal") return;
    this.membership = shard.raft.membership;
    const { voters, votersOutgoing, learners } = this.membership;
    world.figures.memberChanges++;
    world.note(`shard ${id}: voters ${voters} outgoing ${votersOutgoing} learners ${learners}`);
    this.checkListed();
  }

  /** A node that the table does not list may delete its replica at any time. */
  checkListed(): void {
    const assignment = this.world.table.shards[this.id];
    const holders = assignment ? holdersOf(assignment) : [];
    for (const member of [...this.voters, ...this.membership.learners]) {
      must(holders.includes(member), "the table lists every member", `shard ${this.id}`, member);
    }
  }

  /** A node with an old table may delete a replica that has just been added again as a learner. */
  dropped(storeId: StoreId): void {
    this.world.note(`shard ${this.id}: ${storeId} drops its replica`);
    must(
      !this.voters.includes(storeId),
      "no voter deletes its replica",
      `shard ${this.id}`,
      storeId,
    );
    this.replicas.delete(storeId);
    this.wake();
  }
}
