/**
 * Bugs that other implementations had (B numbers) or that this code could have, as changes of a line
 * or two. The simulator must find each one, with random seeds and without a checker made for it.
 */
import { blockBugs } from "./block-bugs.ts";
import { clockBugs } from "./clock-bugs.ts";
import { electionBugs } from "./election-bugs.ts";
import { limitBugs } from "./limit-bugs.ts";
import { longRunningBugs } from "./long-running-bugs.ts";
import { marginBugs } from "./margin-bugs.ts";
import { placementBugs } from "./placement-bugs.ts";
import type { Planted } from "./planted.ts";
import { programBugs } from "./program-bugs.ts";
import { queueBugs } from "./queue-bugs.ts";
import { recoveryBugs } from "./recovery-bugs.ts";
import { scheduleBugs } from "./schedule-bugs.ts";
import { specBugs } from "./spec-bugs.ts";
import { storageBugs } from "./storage-bugs.ts";
import { uniqueBugs } from "./unique-bugs.ts";
import { upgradeBugs } from "./upgrade-bugs.ts";
import { wakeupBugs } from "./wakeup-bugs.ts";
import { webhookBugs } from "./webhook-bugs.ts";
import { workflowBugs } from "./workflow-bugs.ts";

// Not planted, and why:
// B5, B6    cost elections and time but break no guarantee. The simulator cannot count elections,
//           because its own faults cause too many.
// B9        a candidate asks once per term, and only the first response counts.
// B23, B32, B33, B40, B62    concern memory, real time and real directories; integration tests cover them.
// B25, B26  a replica receives a snapshot into a new store and restarts from it, so its old log and
//           checkpoint are gone. A rejected snapshot is sent again.
// B37       a membership takes effect when it is applied, so no change is ever undone.
// B38, B39  each store and each group has an id that was never used before.
// B43, B47  the server does not read by lease.
// B50       has the same safeguard as B49.
// B54       nothing happens outside the log yet.

export const planted: readonly Planted[] = [
  {
    id: "B1",
    what: "term and vote are not written before the vote is sent",
    file: "src/engine/shard/replication/append-writer.ts",
    find: "const votes = hardState && (hardState.term !== saved.term || hardState.vote !== saved.vote);",
    put: "const votes = hardState && hardState.term < saved.term;",
  },
  {
    id: "B2",
    what: "a replica votes twice in one term",
    file: "src/engine/raft/election.ts",
    find: "    (core.vote === NO_ONE && core.leaderId === NO_ONE) ||",
    put: "    core.leaderId === NO_ONE ||",
  },
  {
    id: "B8",
    what: "a candidate with a shorter log gets a vote",
    file: "src/engine/raft/election.ts",
    find: "core.log.isUpToDate(lastIndex, lastTerm) &&",
    put: "lastTerm >= 0 &&",
  },
  {
    id: "B13",
    what: "an entry of an earlier term is committed by counting replicas",
    file: "src/engine/raft/log.ts",
    find: "if (index <= this.committed || term === 0 || !this.matchTerm(index, term)) return false;",
    put: "if (index <= this.committed || term === 0) return false;",
  },
  {
    id: "B14",
    what: "a late or repeated append truncates entries that match",
    file: "src/engine/raft/log.ts",
    find: "if (at >= 0) this.append(at === 0 ? entries : entries.slice(at));",
    put: "if (entries.length > 0 || at >= 0) this.append(entries);",
  },
  // There is no bug that lets a matching append commit further than its last entry, because that has
  // no effect here: a leader finds the exact place where the logs differ, so a matching append
  // leaves no stale entries after it.
  {
    id: "B15",
    what: "a rejected append raises the commit index",
    file: "src/engine/raft/log.ts",
    find: "if (!this.matchTerm(prevIndex, prevTerm)) return undefined;",
    put: "if (!this.matchTerm(prevIndex, prevTerm)) {\n      this.commitTo(Math.min(commit, this.lastIndex()) as LogIndex);\n      return undefined;\n    }",
  },
  {
    id: "B15b",
    what: "a heartbeat carries the leader's commit index, even if the follower lacks entries",
    file: "src/engine/raft/replication.ts",
    find: "const commit = Math.min(progress.match, core.log.committed) as LogIndex;",
    put: "const commit = core.log.committed;",
  },
  {
    id: "B16",
    what: "logs count as matching at prev, even if its terms differ",
    file: "src/engine/raft/log.ts",
    find: "if (!this.matchTerm(prevIndex, prevTerm)) return undefined;",
    put: "if (this.term(prevIndex) === undefined) return undefined;",
  },
  {
    id: "B18",
    what: "acknowledgements leave before the entries are on disk",
    file: "src/engine/shard/replication/append-writer.ts",
    find: "const pending: PendingWrite = { entriesDone: !last, voteDone: !votes, responses, last };",
    put: "const pending: PendingWrite = { entriesDone: true, voteDone: !votes, responses, last };\n    queueMicrotask(() => this.deliver());",
  },
  // A leader cannot send from a compacted log, because it no longer knows the term of the entry before.
  // A follower does not read a compacted log either: it compares with the commit index first, which is
  // never below the first kept entry.
  {
    id: "B17",
    what: "an append from before the commit index counts as a conflict and replaces all later entries",
    file: "src/engine/raft/replication.ts",
    find: "  if (prevIndex < core.log.committed) {\n",
    put: "  if (prevIndex < core.log.committed) {\n    core.log.append(message.entries.filter(({ index }) => index > core.log.committed));\n",
  },
  {
    id: "B21",
    what: "a write is acknowledged although its sync failed",
    file: "src/engine/storage/group-commit.ts",
    find: "    await batch.write();\n",
    put: "    await batch.write().catch(() => undefined);\n",
  },
  {
    id: "B24",
    what: "an older snapshot is installed over a newer log",
    file: "src/engine/shard/replication/consensus.ts",
    find: "if (index <= this.raft.commitIndex) return true;",
    put: "if (index <= this.raft.commitIndex) return false;",
  },
  {
    id: "B28",
    what: "a leader never resends a snapshot after a failed transfer",
    file: "src/engine/raft/leader.ts",
    find: 'if (progress?.state !== "snapshot") return;',
    put: 'if (progress?.state !== "snapshot" || !ok) return;',
  },
  {
    id: "B31",
    what: "the applied index on disk is one behind its rows: an entry is applied twice",
    file: "src/engine/shard/checkpoint.ts",
    find: "  out.u64(applied.index);\n  out.u64(applied.term);\n  out.u48",
    put: "  out.u64(Math.max(2, applied.index - 1));\n  out.u64(applied.term);\n  out.u48",
  },
  {
    id: "B31b",
    what: "the applied index on disk is one ahead of its rows: an entry is skipped",
    file: "src/engine/shard/checkpointer.ts",
    find: "    putCheckpoint(state, batch, applied, generation, this.scratch);",
    put: "    if (generation % 3 > 0) putCheckpoint(state, batch, applied, generation, this.scratch);\n    else state.dirtyBlocks = [];",
  },
  {
    id: "B44",
    what: "a replica serves reads without confirming leadership with a quorum",
    file: "src/engine/shard/replication/consensus.ts",
    find: "return isSingleVoter && this.deps.isServing() ? Promise.resolve() : this.reads.wait();",
    put: "return isSingleVoter || this.deps.isServing() || this.leaderId > 0 ? Promise.resolve() : this.reads.wait();",
  },
  {
    id: "B45",
    what: "a leader serves reads before it knows which entries earlier leaders committed",
    file: "src/engine/raft/read-index.ts",
    find: "  if (!core.hasCommittedInTerm()) {",
    put: "  if (core.log.committed === 0) {",
  },
  {
    id: "B42",
    what: "a failed leadership transfer never times out",
    file: "src/engine/raft/raft.ts",
    find: 'if (core.role === "leader") core.transferee = NO_ONE;',
    put: 'if (core.role !== "leader") core.transferee = NO_ONE;',
  },
  {
    id: "B41",
    what: "leadership moves to a replica that lacks entries, without an election",
    file: "src/engine/raft/election.ts",
    find: "  const result = jointVoteResult(voters, votersOutgoing, core.voteOf);\n",
    put: '  const result = core.role === "candidate" ? "won" : jointVoteResult(voters, votersOutgoing, core.voteOf);\n',
  },
  {
    id: "B49",
    what: "a settle with an old lease token is accepted",
    file: "src/engine/queue/commands/settle.ts",
    find: "if (token !== 0) return block.get(col.TOKEN, offset) === token ? 0 : leaseLost;",
    put: "if (token !== 0) return block.get(col.TOKEN, offset) >= token ? 0 : leaseLost;",
  },
  {
    id: "B51",
    what: "a claimed task can be claimed again by the next claim",
    world: "node",
    file: "src/engine/queue/commands/claim.ts",
    find: "  transition.commit();\n",
    put: "  transition.commit();\n  if (count > 3) for (const p of pick.offsets) block.set(col.STATE, p, taskState.ready);\n",
  },
  {
    id: "B55",
    what: "a claim is not counted as an attempt",
    world: "node",
    file: "src/engine/queue/transition.ts",
    find: "      block.set(col.ATTEMPTS, offset, block.get(col.ATTEMPTS, offset) + change);\n",
    put: "      if (change < 0 || this.count === 1) block.set(col.ATTEMPTS, offset, block.get(col.ATTEMPTS, offset) + change);\n",
  },
  {
    id: "B60",
    what: "a repeated create with a key is rejected, so its producer never learns of the task",
    file: "src/engine/queue/commands/create.ts",
    find: "? taskExists : code;",
    put: "? errorCodes.idempotency_conflict.number : code;",
  },
  {
    id: "B59",
    what: "a follower uses its own clock instead of the leader's time",
    file: "src/engine/shard/leader-clock.ts",
    find: "    this.time = this.monotonic + this.estimator.offset(timeMs, term, this.monotonic);",
    put: "    this.time = this.clock.wallMs();",
  },
  {
    id: "B61",
    what: "each replica draws its own random back-off",
    file: "src/engine/queue/backoff.ts",
    find: "  const exponential = Math.min(base * 2 ** Math.min(attempts - 1, 50), cap);",
    put: "  const exponential = Math.min(base * 2 ** Math.min(attempts - 1, 50), cap) + Math.floor(Math.random() * 50);",
  },
  {
    id: "Q1",
    what: "a quiescent leader ignores a follower that asks for heartbeats",
    file: "src/engine/shard/replication/peer-link.ts",
    find: "    if (rejected) this.sendGroups(from, nodeFrames.keepaliveRejected, rejected);\n",
    put: "",
    test: "test/unit/engine/shard/quiescence.test.ts",
  },
  {
    id: "Q2",
    what: "a quiescent leader never wakes up",
    file: "src/engine/shard/replication/consensus.ts",
    find: "    if (isFullTickDue) return false;\n",
    put: "    if (isFullTickDue && !this.isQuiescent) return false;\n",
    also: [
      {
        file: "src/engine/shard/replication/consensus.ts",
        find: "this.idleTicks = isIdle ? this.idleTicks + 1 : 0;",
        put: 'this.idleTicks = isIdle || (this.isQuiescent && raft.role === "leader") ? this.idleTicks + 1 : 0;',
      },
    ],
  },
  {
    id: "Q3",
    what: "a quiescent leader without a quorum does not step down",
    file: "src/engine/shard/replication/consensus.ts",
    find: "    raft.tick(true);\n",
    put: "",
    test: "test/unit/engine/shard/quiescence.test.ts",
  },
  {
    id: "B65",
    what: "all heartbeats in one frame count for the first group",
    file: "src/engine/shard/replication/peer-link.ts",
    find: "      const group = input.u32();\n      this.deliver(from, group, input.sized());",
    put: "      const group = input.u32() * 0;\n      this.deliver(from, group, input.sized());",
  },
  {
    id: "B20",
    what: "a completed write marks newer entries at the same indexes as durable",
    file: "src/engine/raft/unstable.ts",
    find: "if (index < this.offset || this.term(index) !== term) return;",
    put: "if (index < this.offset || this.term(index) === undefined) return;",
  },
  // Keeping the log with a received snapshot would do no harm, because the log's entries are the
  // leader's.
  {
    id: "P1",
    what: "a restart treats the whole log as committed",
    file: "src/engine/shard/replication/log-store.ts",
    find: "const commit = toLogIndex(Math.max(applied, Math.min(last, await readCommit(kv))));",
    put: "const commit = toLogIndex(Math.max(last, await readCommit(kv)));",
  },
  // Compacting entries that other replicas still need is no bug: those replicas get a
  // snapshot.
  {
    id: "P2",
    what: "the log is compacted one entry beyond the saved rows",
    file: "src/engine/shard/replication/log-store.ts",
    find: "const to = Math.min(\n      appliedIndex,",
    put: "const to = Math.min(\n      appliedIndex + 1,",
  },
  {
    id: "P3",
    what: "another leader's entry is mistaken for this node's own proposal",
    file: "src/engine/shard/proposals.ts",
    find: "if (proposal.term === entry.term) return proposal.callbacks;",
    put: "if (proposal.term <= entry.term) return proposal.callbacks;",
    // A new leader's first entry is empty. Applying it usually fails all older proposals.
    also: [
      {
        file: "src/engine/shard/shard.ts",
        find: "if (last) this.proposals.failBefore(last.term);",
        put: 'if (last && this.consensus.raft.role === "leader") this.proposals.failBefore(last.term);',
      },
    ],
  },
  {
    id: "P4",
    what: "a nack is acknowledged, but the lease stays",
    file: "src/engine/queue/commands/settle.ts",
    find: "        this.storeResult(offset, index, reader.errorTo > reader.errorFrom);\n",
    put: "        if (reader.ms >= 0) return;\n",
  },
  // Elections
  {
    id: "B3",
    what: "a restart keeps the term but loses the vote",
    file: "src/engine/shard/replication/log-store.ts",
    find: "const known = vote.term < lastTerm ? { term: lastTerm, vote: NO_ONE } : vote;",
    put: "const known = { term: vote.term < lastTerm ? lastTerm : vote.term, vote: NO_ONE };",
  },
  {
    id: "B4",
    what: "a granted pre-vote counts as the vote of the term",
    file: "src/engine/raft/election.ts",
    find: "  if (isGranted && !isPreVote) {\n",
    put: "  if (isGranted) {\n",
  },
  {
    id: "B7",
    what: "a leader without a quorum stays leader",
    file: "src/engine/raft/raft.ts",
    find: "    if (core.config.checkQuorum) checkQuorum(core);\n",
    put: "    if (!core.config.checkQuorum) checkQuorum(core);\n",
  },
  {
    id: "B10",
    what: "a learner stands for election",
    file: "src/engine/raft/core.ts",
    find: "own === undefined || own.isLearner || this.log.unstable.snapshot !== null",
    put: "own === undefined || this.log.unstable.snapshot !== null",
  },
  {
    id: "B10b",
    what: "learners count for a commit",
    file: "src/engine/raft/replication.ts",
    find: "  const index = jointCommittedIndex(voters, votersOutgoing, core.matchOf);\n",
    put: "  const all = [...voters, ...core.membership.learners];\n  const index = jointCommittedIndex(all, votersOutgoing, core.matchOf);\n",
  },
  {
    id: "B12",
    what: "a restarted leader still leads its old term",
    file: "src/engine/raft/core.ts",
    find: "    this.becomeFollower(this.term, NO_ONE);\n  }\n\n  hardState",
    put: '    this.becomeFollower(this.term, NO_ONE);\n    if (this.vote !== this.id) return;\n    this.role = "leader";\n    this.leaderId = this.id;\n  }\n\n  hardState',
  },
  // Replication
  {
    id: "B19",
    what: "a leader counts its own entry before it is durable",
    file: "src/engine/raft/replication.ts",
    find: "  core.acknowledge(core.id, index);\n",
    put: "  core.acknowledge(core.id, index);\n  core.ownProgress()?.maybeUpdate(index);\n",
  },
  {
    id: "B22",
    what: "an old rejection moves next below match",
    file: "src/engine/raft/progress.ts",
    find: "      if (rejected <= this.match || !this.inflights.hasEndAt(rejected)) return false;\n      // The pipelined appends after it are lost too, so restart from the last match.\n      this.next = this.match + 1;",
    put: "      this.next = Math.max(Math.min(rejected, matchHint + 1), 1);",
  },
  // Membership
  {
    id: "B35",
    what: "the membership changes before an entry of the leader's term is committed",
    file: "src/engine/shard/replication/membership.ts",
    find: "    return this.waiting.size > 0 || isJoint || !this.isFinal;\n",
    put: "    return this.waiting.size > 0 || isJoint;\n",
    also: [
      {
        file: "src/engine/shard/replication/consensus.ts",
        find: "      isServing: deps.isServing,\n",
        put: '      isServing: () => raft.role === "leader",\n',
      },
    ],
  },
  {
    id: "B36",
    what: "a second membership change is logged while one is pending",
    file: "src/engine/shard/replication/membership.ts",
    find: "    return this.waiting.size > 0 || isJoint || !this.isFinal;\n",
    put: "    return isJoint;\n",
    also: [
      {
        file: "src/engine/raft/membership.ts",
        find: "  if (core.pendingConfIndex > core.log.applied) {\n",
        put: "  if (core.pendingConfIndex < 0) {\n",
      },
    ],
  },
  // Reads
  {
    id: "B46",
    what: "every read index request has the same number",
    file: "src/engine/shard/replication/read-barrier.ts",
    find: "    this.deps.requestReadIndex(++this.requestId);\n",
    put: "    this.deps.requestReadIndex(this.requestId);\n",
  },
  {
    id: "B48",
    what: "a follower serves reads from its own state, without a read index",
    file: "src/server/router/task-reads.ts",
    find: 'consistency === "stale" ? routes.order.catchUp(shard)',
    put: 'consistency === "stale" || !shard.leads ? routes.order.catchUp(shard)',
  },
  ...storageBugs,
  ...queueBugs,
  ...blockBugs,
  ...upgradeBugs,
  ...workflowBugs,
  ...uniqueBugs,
  ...webhookBugs,
  ...electionBugs,
  ...scheduleBugs,
  ...clockBugs,
  ...limitBugs,
  ...wakeupBugs,
  ...recoveryBugs,
  ...placementBugs,
  ...marginBugs,
  ...specBugs,
  ...programBugs,
  ...longRunningBugs,
];
