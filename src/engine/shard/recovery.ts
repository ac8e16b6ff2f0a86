/**
 * Start-up recovery of a shard: loads the last checkpoint and the log after it, and verifies that
 * no durable entry is missing.
 */
import type { StoreId } from "../../common/base/brand.ts";
import type { ModuleRegistry } from "../queue/registry.ts";
import { keyBytes, prefixes } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import { emptyMembership } from "../raft/conf-change.ts";
import { type FenceFile, reachesFence } from "../storage/fence-file.ts";
import { type Kv, type KvBatch, StorageError } from "../storage/kv.ts";
import type { VoteFile } from "../storage/vote-file.ts";
import { type AppliedPoint, putStateRow, readState } from "./checkpoint.ts";
import {
  encodeLogStart,
  type LogStart,
  LogStore,
  logStartKey,
  readLogStart,
} from "./replication/log-store.ts";
import type { GroupMembers } from "./replication/members.ts";
import type { ShardOptions } from "./shard-port.ts";

export interface RecoveredShard {
  readonly state: State;
  readonly applied: AppliedPoint;
  readonly log: LogStore;
  /**
   * Whether the last process crashed after an election. With `interval` the log tail may be lost.
   */
  readonly wasUnclean: boolean;
}

/** The key of the clean-shutdown marker. */
export const cleanKey = keyBytes(`${prefixes.meta}clean`);

/**
 * Reads the store and durably removes the clean-shutdown marker.
 * @throws StorageError io; corrupt if the log has a gap or ends before the fence
 */
export async function recoverShard(
  kv: Kv,
  vote: VoteFile,
  fence: FenceFile,
  registry: ModuleRegistry,
  options: Pick<ShardOptions, "storeId" | "bootstrap" | "shard" | "shardCount">,
): Promise<RecoveredShard> {
  const { storeId, bootstrap, shard, shardCount } = options;
  const first = bootstrap ?? bootstrapLogStart([storeId], []);
  const home = { shard, shards: shardCount };
  const { state, applied } = await readState(kv, first, registry, home);
  if (first.compactedIndex > 0 && !(await readLogStart(kv)))
    await writeInitialState(kv, state, first);
  const log = await LogStore.open(kv, vote.load(), applied.index, first);
  const last = log.lastIndex();
  const synced = fence.load();
  if (!reachesFence(synced, log.term(last), last)) {
    throw new StorageError("corrupt", `the log ends at ${last}, synced was ${synced.index}`);
  }
  // The whole log may have been lost, but the vote file shows whether there was ever a leader.
  const wasUnclean = !(await takeCleanMark(kv)) && vote.load().term > 0;
  return { state, applied, log, wasUnclean };
}

/**
 * Stores the initial state of a group: a replica that joins before the first checkpoint needs it.
 */
async function writeInitialState(kv: Kv, state: State, first: LogStart): Promise<void> {
  const batch = kv.batch();
  batch.put(logStartKey, encodeLogStart(first));
  putStateRow(batch, state, { index: first.compactedIndex, term: first.compactedTerm });
  await batch.write();
}

/**
 * Returns the initial log state of a new group. Index 1 of term 1 represents the bootstrap, so a
 * replica that joins later with an empty log gets a snapshot, which includes the membership.
 */
export function bootstrapLogStart(voters: readonly StoreId[], members: GroupMembers): LogStart {
  const membership = { ...emptyMembership, voters: [...voters].sort((a, b) => a - b) };
  return { compactedIndex: 1, compactedTerm: 1, membership, members };
}

/** The initial log state of a replica that waits to be added to a group. */
export const emptyLogStart: LogStart = {
  compactedIndex: 0,
  compactedTerm: 0,
  membership: emptyMembership,
  members: [],
};

async function takeCleanMark(kv: Kv): Promise<boolean> {
  if (!(await kv.get(cleanKey))) return false;
  const batch = kv.batch();
  dropCleanMark(batch);
  await batch.write();
  return true;
}

/** Adds the clean-shutdown marker. Nothing may be written after it. */
export function putCleanMark(batch: KvBatch): void {
  batch.put(cleanKey, Buffer.from([1]));
}

/** Removes the clean-shutdown marker when a store is reopened. */
export function dropCleanMark(batch: KvBatch): void {
  batch.del(cleanKey);
}
