/**
 * A replica with the real Raft core, membership proposer and read barrier, over a log in memory. Its
 * state machine holds only the placement table. As in a node, a snapshot is the leader's last
 * checkpoint, from which the receiver restarts.
 */
import { type LogIndex, type StoreId, toLogIndex, toTerm } from "../../../src/common/base/brand.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { RaftNode } from "../../../src/engine/raft/raft.ts";
import {
  type Entry,
  type MemberChange,
  NO_ONE,
  type RaftMessage,
  type SnapshotMeta,
} from "../../../src/engine/raft/types.ts";
import { mostUpToDateVoter } from "../../../src/engine/shard/replication/disk-stall.ts";
import type { LogStart } from "../../../src/engine/shard/replication/log-store.ts";
import type { GroupMembers } from "../../../src/engine/shard/replication/members.ts";
import { MembershipProposer } from "../../../src/engine/shard/replication/membership.ts";
import { ReadBarrier } from "../../../src/engine/shard/replication/read-barrier.ts";
import type { Tombstone } from "../../../src/engine/storage/replica-file.ts";
import type { PlacementTable } from "../../../src/server/cluster/placement/table.ts";
import { MemoryLog } from "../../unit/engine/raft/memory-log.ts";
import { electionTicks, type SimGroup, tickMs } from "./group.ts";
import type { SimProcess } from "./node.ts";

const checkpointEntries = 6;

interface Checkpoint extends SnapshotMeta {
  readonly members: GroupMembers;
  readonly table: PlacementTable | null;
}

/** What survives a crash. */
export class ReplicaDisk {
  readonly log = new MemoryLog();
  readonly tombstone: Tombstone | null;
  checkpoint: Checkpoint;

  constructor(start: LogStart, tombstone: Tombstone | null) {
    const { membership, members } = start;
    const [index, term] = [toLogIndex(start.compactedIndex), toTerm(start.compactedTerm)];
    this.tombstone = tombstone;
    this.checkpoint = { index, term, membership, members, table: null };
    this.log.applySnapshot(this.checkpoint);
    const vote = (tombstone?.vote ?? NO_ONE) as StoreId;
    this.log.hardState = { term: toTerm(tombstone?.term ?? term), vote, commit: index };
  }
}

/** The parts of `Replica` that the replica host uses. */
export class SimReplica {
  readonly id: number;
  readonly process: SimProcess;
  readonly group: SimGroup;
  readonly disk: ReplicaDisk;
  readonly changed: () => void;
  shard: SimShard;
  isReceiving = false;

  constructor(process: SimProcess, group: SimGroup, disk: ReplicaDisk, changed: () => void) {
    this.id = group.id;
    this.process = process;
    this.group = group;
    this.disk = disk;
    this.changed = changed;
    this.shard = new SimShard(this);
  }

  start(): void {
    this.group.replicas.set(this.process.storeId, this);
    this.shard.start();
  }

  install(checkpoint: Checkpoint): void {
    const { log } = this.disk;
    const { index, term } = checkpoint;
    if (index <= this.shard.raft.commitIndex) return;
    if (index <= log.lastIndex() && log.term(index) === term) return;
    this.shard.stop();
    this.disk.checkpoint = checkpoint;
    log.applySnapshot(checkpoint);
    this.process.world.figures.snapshots++;
    this.shard = new SimShard(this);
    this.changed();
    this.shard.start();
  }

  async abandon(): Promise<Tombstone> {
    const { log, tombstone } = this.disk;
    this.group.dropped(this.process.storeId);
    this.shard.stop();
    const own = { index: log.lastIndex(), term: log.term(log.lastIndex()) };
    const inherited = tombstone?.last ?? own;
    const isBehind = (inherited.term - own.term || inherited.index - own.index) > 0;
    return { term: log.hardState.term, vote: log.hardState.vote, last: isBehind ? inherited : own };
  }

  async close(): Promise<void> {
    this.shard.stop();
  }
}

/** The parts of `Shard` and `ShardGroup` that placement uses, until the next restart. */
export class SimShard {
  readonly id: number;
  readonly shardCount: number;
  readonly selfId: StoreId;
  readonly group = this;
  readonly reads = { barrier: () => this.barrier() };
  readonly raft: RaftNode;
  leads = false;
  members: GroupMembers;
  table: PlacementTable | null;
  applied: number;
  private readonly replica: SimReplica;
  private readonly proposer: MembershipProposer;
  private readonly barriers: ReadBarrier;
  private readonly proposals = new Map<number, (isSet: boolean) => void>();
  private isPumping = false;
  private isStopped = false;

  constructor(replica: SimReplica) {
    const { process, disk } = replica;
    const { log, checkpoint } = disk;
    const { random } = process.world;
    this.replica = replica;
    this.id = replica.id;
    this.shardCount = process.world.groups.length;
    this.selfId = process.storeId;
    ({ members: this.members, table: this.table, index: this.applied } = checkpoint);
    const commit = Math.max(checkpoint.index, Math.min(log.hardState.commit, log.lastIndex()));
    log.hardState = { ...log.hardState, commit: commit as LogIndex };
    log.membership = checkpoint.membership;
    this.raft = new RaftNode({
      id: this.selfId,
      log,
      appliedIndex: checkpoint.index,
      inherited: disk.tombstone?.last,
      electionTicks,
      heartbeatTicks: 1,
      random: (n) => random.between(0, n - 1),
      asyncStorageWrites: false,
      preVote: true,
      checkQuorum: true,
      maxSizePerMsg: constants.appendBytes,
      maxCommittedSizePerReady: constants.entryBytes,
      maxUncommittedSize: constants.uncommittedBytes,
      maxInflightMsgs: constants.inflightAppends,
      maxInflightBytes: constants.proposerBytes,
      readOnly: "safe",
      disableProposalForwarding: true,
    });
    this.proposer = new MembershipProposer({
      raft: this.raft,
      members: () => this.members,
      isServing: () => this.leads,
      proposed: () => this.act(),
    });
    this.barriers = new ReadBarrier({
      timers: process.time,
      random: random.source,
      requestReadIndex: (requestId) => {
        const isAccepted = this.raft.readIndex(requestId);
        this.act();
        return isAccepted;
      },
      appliedIndex: () => this.applied,
      retryMs: tickMs * electionTicks,
      tries: constants.readIndexAttempts,
    });
  }

  start(): void {
    const { voters } = this.raft.membership;
    if (voters.length === 1 && voters[0] === this.selfId) this.raft.campaign();
    this.act();
  }

  stop(): void {
    this.isStopped = true;
    this.stopServing();
    this.barriers.stop();
  }

  get term(): number {
    return this.raft.term;
  }

  status() {
    return this.raft.status();
  }

  isChanging(): boolean {
    return this.proposer.isBusy();
  }

  isInactive(id: StoreId): boolean {
    return !this.replica.process.reaches(id);
  }

  changeMembers(changes: readonly MemberChange[], addresses: GroupMembers): Promise<void> {
    return this.proposer.propose(changes, addresses);
  }

  transferLeadership(target: StoreId): void {
    this.raft.transferLeadership(target);
    this.act();
  }

  fail(error: unknown): never {
    throw error;
  }

  /** Proposes a write. `done` is called only if this leader applies it. */
  propose(data: Buffer, done: (isSet: boolean) => void): void {
    const outcome = this.raft.propose(data);
    if (outcome.kind === "accepted") this.proposals.set(outcome.index, done);
    this.act();
  }

  private barrier(): Promise<void> {
    const { voters, votersOutgoing } = this.raft.membership;
    const isSingleVoter = voters.length === 1 && votersOutgoing.length === 0;
    return isSingleVoter && this.leads ? Promise.resolve() : this.barriers.wait();
  }

  tick(): void {
    const { raft } = this;
    const { voters, votersOutgoing } = raft.membership;
    if (raft.role === "leader" && ![...voters, ...votersOutgoing].includes(raft.id)) {
      const target = mostUpToDateVoter(raft.status());
      if (target !== null) raft.transferLeadership(target);
    }
    raft.tick();
    this.pump();
    this.proposer.confirm();
  }

  receive(message: RaftMessage): void {
    this.raft.step(message);
    this.pump();
  }

  private act(): void {
    this.replica.group.wake();
    this.pump();
  }

  private pump(): void {
    const { raft, replica } = this;
    const { log } = replica.disk;
    if (this.isPumping || this.isStopped) return;
    this.isPumping = true;
    while (raft.hasReady()) {
      const ready = raft.ready();
      if (ready.softState?.role === "leader") replica.group.elected(this, log);
      else if (ready.softState) this.stopServing();
      // The commit index is stored only together with entries.
      const commit = ready.entries.length > 0 ? raft.commitIndex : log.hardState.commit;
      log.hardState = { ...(ready.hardState ?? log.hardState), commit };
      log.append(ready.entries);
      for (const message of ready.messages) this.send(message);
      for (const entry of ready.committedEntries) this.apply(entry);
      raft.advance();
      for (const read of ready.readStates) this.barriers.onReadState(read);
      if (ready.committedEntries.length === 0) continue;
      this.barriers.applied();
      this.proposer.confirm();
      this.checkpoint();
    }
    this.isPumping = false;
  }

  private stopServing(): void {
    if (!this.leads) return;
    this.leads = false;
    this.proposer.failAll();
    this.proposals.clear();
    this.replica.process.announce();
  }

  private apply(entry: Entry): void {
    const { group, process, changed } = this.replica;
    let isSet = false;
    this.applied = entry.index;
    if (entry.type !== "normal") {
      this.members = this.proposer.apply(entry);
      this.proposer.applied(entry);
      changed();
    } else if (entry.data.length === 4) {
      const write = process.world.tableWrites[entry.data.readUInt32BE()];
      isSet = write?.storedVersion === (this.table?.version ?? 0);
      if (write && isSet) this.table = write.table;
    }
    group.applied(this, entry);
    this.proposals.get(entry.index)?.(isSet);
    this.proposals.delete(entry.index);
    if (!this.leads && this.raft.role === "leader" && entry.term === this.term) {
      this.leads = true;
      process.announce();
    }
  }

  private checkpoint(): void {
    const { disk } = this.replica;
    const { members, table } = this;
    const { log, checkpoint: previous } = disk;
    const index = this.applied as LogIndex;
    if (index - previous.index < checkpointEntries) return;
    const { membership } = this.raft;
    disk.checkpoint = { index, term: log.term(index), membership, members, table };
    log.newest = disk.checkpoint;
    log.compact(previous.index);
  }

  private send(message: RaftMessage): void {
    const { process, group } = this.replica;
    const { world } = process;
    if (message.kind === "snapshot") this.sendSnapshot(message.to);
    else if (process.reaches(message.to)) {
      world.time.after(world.random.between(200, 20_000), () => {
        const receiver = group.replicas.get(message.to);
        if (receiver?.process.reaches(message.from)) receiver.shard.receive(message);
      });
    } else if (message.kind === "append") {
      process.time.soon(() => this.raft.reportUnreachable(message.to));
    }
  }

  private sendSnapshot(to: StoreId): void {
    const { process, group, disk } = this.replica;
    const { world } = process;
    const { checkpoint } = disk;
    const receiver = group.replicas.get(to);
    const isAccepted =
      receiver?.shard.raft.leaderId === this.selfId &&
      !receiver.isReceiving &&
      !receiver.process.node.isDiskFull;
    if (isAccepted) receiver.isReceiving = true;
    world.time.after(1000 * (isAccepted ? world.random.around(world.snapshotMs) : 1000), () => {
      const isSent = isAccepted && !this.isStopped && process.reaches(to);
      const isInstalled = isSent && group.replicas.get(to) === receiver;
      if (isAccepted) receiver.isReceiving = false;
      if (isInstalled) receiver.install(checkpoint);
      if (this.isStopped || !process.time.alive) return;
      this.raft.reportSnapshot(to, isInstalled);
      this.act();
    });
  }
}
