/**
 * Log replication (Raft paper 5.3, thesis 3.5 and 10.2): what a leader sends and how a follower
 * handles it. The leader's handling of responses is in leader.ts.
 */
import { assert, present } from "../../common/base/assert.ts";
import type { LogIndex, StoreId, Term } from "../../common/base/brand.ts";
import type { RaftCore } from "./core.ts";
import { payloadsSize } from "./log.ts";
import type { Progress } from "./progress.ts";
import { jointCommittedIndex } from "./quorum.ts";
import type { AppendMessage, Entry, EntryType, HeartbeatMessage } from "./types.ts";

export interface NewEntry {
  readonly type: EntryType;
  readonly data: Buffer;
}

/**
 * Leader: assigns indexes to the entries and appends them.
 * @returns false, without appending, if too much is uncommitted
 */
export function appendNew(core: RaftCore, proposed: readonly NewEntry[]): boolean {
  let index = core.log.lastIndex();
  const entries: Entry[] = [];
  for (const { type, data } of proposed) {
    index = (index + 1) as LogIndex;
    entries.push({ index, term: core.term, type, data });
  }
  if (!reserveUncommitted(core, payloadsSize(entries))) return false;
  core.log.append(entries);
  // The leader counts in the majority like every voter: once the entries are on its disk (B19).
  core.acknowledge(core.id, index);
  return true;
}

/** Reserves uncommitted quota. The first proposal and empty entries always fit. */
function reserveUncommitted(core: RaftCore, bytes: number): boolean {
  const sum = core.uncommittedBytes + bytes;
  if (core.uncommittedBytes > 0 && bytes > 0 && sum > core.config.maxUncommittedSize) return false;
  core.uncommittedBytes = sum;
  return true;
}

/** Releases the quota of applied entries. Entries of earlier terms were never counted. */
export function releaseUncommitted(core: RaftCore, bytes: number): void {
  core.uncommittedBytes = Math.max(0, core.uncommittedBytes - bytes);
}

/** Leader: advances the commit index to what a quorum has. Returns whether it advanced. */
export function maybeCommit(core: RaftCore): boolean {
  const { voters, votersOutgoing } = core.membership;
  const index = jointCommittedIndex(voters, votersOutgoing, core.matchOf);
  // No voters at all: an impossible configuration commits nothing.
  if (!Number.isFinite(index)) return false;
  return core.log.maybeCommit(index as LogIndex, core.term);
}

/** Leader: sends each member the entries it lacks, or at least the commit index. */
export function broadcastAppend(core: RaftCore): void {
  for (const id of core.memberIds) if (id !== core.id) sendAppend(core, id, true);
}

/**
 * Leader: sends the next entries, or a snapshot if they are compacted.
 * @param evenIfEmpty - whether to send an empty append, which carries the commit index
 * @returns whether a message was sent; if so, there may be more to send
 */
export function sendAppend(core: RaftCore, to: StoreId, evenIfEmpty: boolean): boolean {
  const progress = present(core.progress.get(to), "progress of a member");
  if (progress.isPaused()) return false;
  const prevIndex = (progress.next - 1) as LogIndex;
  const prevTerm = core.log.term(prevIndex);
  if (prevTerm === undefined) return sendSnapshot(core, to, progress);
  // With a full window only an empty append is sent. If the whole window was lost, its response
  // reveals that and replication resumes. Repeated probes are empty too, because resending their
  // entries after each heartbeat would saturate a slow link for minutes.
  let entries: readonly Entry[] | undefined = [];
  const isFull = progress.state === "replicate" ? progress.inflights.isFull() : progress.isProbed();
  if (!isFull) {
    entries = core.log.entriesFrom(progress.next as LogIndex, core.config.maxSizePerMsg);
  }
  if (entries === undefined) return sendSnapshot(core, to, progress);
  if (entries.length === 0 && !evenIfEmpty) return false;
  const commit = core.log.committed;
  const { id: from, term } = core;
  core.send({ kind: "append", from, to, term, prevIndex, prevTerm, entries, commit });
  progress.sentEntries(entries.length, payloadsSize(entries));
  progress.recordSentCommit(commit);
  return true;
}

function sendSnapshot(core: RaftCore, to: StoreId, progress: Progress): boolean {
  // An inactive follower would lose the snapshot and be stuck in the snapshot state.
  if (!progress.recentActive) return false;
  const snapshot = core.log.snapshot();
  if (snapshot === null) return false;
  assert(snapshot.index > 0, "a snapshot to send is not empty", snapshot.index);
  core.trace(`sends snapshot ${snapshot.index} to ${to}: it needs ${progress.next}`);
  progress.becomeSnapshot(snapshot.index);
  core.send({ kind: "snapshot", from: core.id, to, term: core.term, snapshot });
  return true;
}

/** Leader: sends heartbeats, whose responses confirm reads up to `readRound`. */
export function broadcastHeartbeat(core: RaftCore, readRound: number): void {
  for (const to of core.memberIds) {
    if (to === core.id) continue;
    const progress = present(core.progress.get(to), "progress of a member");
    // Only entries that the follower has acknowledged are known to equal the leader's (B15).
    const commit = Math.min(progress.match, core.log.committed) as LogIndex;
    core.send({ kind: "heartbeat", from: core.id, to, term: core.term, commit, readRound });
    progress.recordSentCommit(commit);
  }
}

/**
 * Follower: appends if its log has `prevIndex` with `prevTerm`, and otherwise rejects with a hint
 * where the logs may match (Raft paper 5.3).
 */
export function handleAppend(core: RaftCore, message: AppendMessage): void {
  const { from, prevIndex, prevTerm } = message;
  if (prevIndex < core.log.committed) {
    // The message is late or duplicated. All entries up to the commit index match but may be
    // compacted, so comparing terms could report a false conflict (B14, B17).
    core.acknowledge(from, core.log.committed);
    return;
  }
  const last = core.log.maybeAppend(prevIndex, prevTerm, message.entries, message.commit);
  if (last !== undefined) {
    core.acknowledge(from, last);
    return;
  }
  // The leader has no entry with a term above `prevTerm` at or before `prevIndex`. So all such
  // local entries conflict, and one response skips them all (B22).
  const start = Math.min(prevIndex, core.log.lastIndex()) as LogIndex;
  const hint = core.log.findConflictByTerm(start, prevTerm);
  core.send({
    kind: "appendResponse",
    from: core.id,
    to: from,
    term: core.term,
    index: prevIndex,
    reject: true,
    hintIndex: hint.index,
    hintTerm: hint.term,
  });
}

export function handleHeartbeat(core: RaftCore, message: HeartbeatMessage): void {
  if (core.config.inherited && message.commit > core.log.lastIndex()) {
    // The leader still counts what the deleted replica acknowledged. No append is ever rejected at
    // index 0, so this response asks it to start over.
    const [index, hintIndex, hintTerm] = [0 as LogIndex, 0 as LogIndex, 0 as Term];
    const header = { from: core.id, to: message.from, term: core.term };
    core.send({ kind: "appendResponse", ...header, index, reject: true, hintIndex, hintTerm });
    return;
  }
  core.log.commitTo(message.commit);
  core.send({
    kind: "heartbeatResponse",
    from: core.id,
    to: message.from,
    term: core.term,
    readRound: message.readRound,
  });
}
