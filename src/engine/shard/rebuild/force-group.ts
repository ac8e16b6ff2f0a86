/**
 * Forces a replica to become the only member of its group. Used by `recover --force-new-cluster`
 * after a permanent loss of quorum, and for stores restored from a backup. All entries in its log
 * become committed; later entries on other replicas are lost, so resume.ts must follow.
 */
import { type StoreId, toLogIndex } from "../../../common/base/brand.ts";
import { EntryReader } from "../../queue/command-codec.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import { emptyMembership } from "../../raft/conf-change.ts";
import type { ConfState, Entry } from "../../raft/types.ts";
import type { Kv } from "../../storage/kv.ts";
import { type AppliedPoint, readState } from "../checkpoint.ts";
import { dropCleanMark } from "../recovery.ts";
import {
  encodeLogEntry,
  encodeLogStart,
  entryKey,
  type LogStart,
  LogStore,
  logStartKey,
} from "../replication/log-store.ts";
import type { GroupMembers } from "../replication/members.ts";
import { noopEntry } from "./rebuild.ts";

type Vote = Parameters<typeof LogStore.open>[1];

/** The state of a group according to one replica's log. */
export interface GroupState {
  readonly applied: AppliedPoint;
  readonly last: AppliedPoint;
  /** The last entry that may have changed the state. Elections and membership changes do not. */
  readonly lastWrite: AppliedPoint;
  readonly membership: ConfState;
  readonly members: GroupMembers;
  /** The wall time of the last entry that has one, by the last checkpoint's offset; 0 if none does. */
  readonly wallMs: number;
}

/** @throws StorageError corrupt: the log has a gap; io */
export async function inspectGroup(
  kv: Kv,
  vote: Vote,
  first: LogStart,
  registry: ModuleRegistry,
): Promise<GroupState> {
  const { group } = await open(kv, vote, first, registry);
  return group;
}

async function open(
  kv: Kv,
  vote: Vote,
  first: LogStart,
  registry: ModuleRegistry,
): Promise<{ readonly log: LogStore; readonly group: GroupState }> {
  const { state, applied } = await readState(kv, first, registry);
  const log = await LogStore.open(kv, vote, applied.index, first);
  const lastIndex = log.lastIndex();
  let timeMs = state.counters.timeMs;
  let lastWrite = applied;
  for (const { type, data, index, term } of entriesAfter(log, applied.index)) {
    if (type !== "normal" || data.length === 0) continue;
    timeMs = Math.max(timeMs, new EntryReader(registry, data).timeMs);
    lastWrite = { index, term };
  }
  const last = { index: lastIndex, term: log.term(lastIndex) };
  const { membership } = log.initialState();
  const wallMs = state.wall.of(timeMs);
  return { log, group: { applied, last, lastWrite, membership, members: log.members, wallMs } };
}

export function entriesAfter(log: LogStore, index: number): readonly Entry[] {
  const from = toLogIndex(index + 1);
  const to = toLogIndex(log.lastIndex() + 1);
  return from < to ? log.entries(from, to, Number.POSITIVE_INFINITY) : [];
}

/** Rewrites the group durably. Safe to repeat. @throws StorageError corrupt, io */
export async function forceGroup(
  kv: Kv,
  vote: Vote,
  first: LogStart,
  self: StoreId,
  registry: ModuleRegistry,
): Promise<GroupState> {
  const { log, group } = await open(kv, vote, first, registry);
  const batch = kv.batch();
  for (const entry of entriesAfter(log, group.applied.index)) {
    // Replaying a membership change would bring the old members back.
    if (entry.type !== "normal") {
      batch.put(entryKey(entry.index), encodeLogEntry({ ...entry, ...noopEntry }));
    }
  }
  const compactedIndex = log.firstIndex() - 1;
  const start = {
    compactedIndex,
    compactedTerm: log.term(toLogIndex(compactedIndex)),
    ...groupOfOne(self, group.members),
  };
  batch.put(logStartKey, encodeLogStart(start));
  dropCleanMark(batch);
  await batch.write();
  return group;
}

/** Returns a group that consists of this replica only, with its existing addresses. */
export function groupOfOne(
  self: StoreId,
  members: GroupMembers,
): Pick<LogStart, "membership" | "members"> {
  const membership = { ...emptyMembership, voters: [self] };
  return { membership, members: members.filter(({ storeId }) => storeId === self) };
}
