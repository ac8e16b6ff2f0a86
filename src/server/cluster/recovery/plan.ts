/**
 * Decides whether a shard is lost and from which replica it continues, and writes a recovery into the
 * placement table. It is pure.
 */

import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { hasMajority } from "../../../common/base/majority.ts";
import type { AppliedPoint } from "../../../engine/shard/checkpoint.ts";
import { type Divergence, unknownDivergence } from "../../../engine/storage/divergence-file.ts";
import type { Announcements } from "../placement/layout.ts";
import {
  holdersOf,
  type Incarnation,
  incarnationOf,
  type PlacementTable,
  type ShardAssignment,
  without,
} from "../placement/table.ts";

/** Serialized as JSON. */
export interface ReplicaReport {
  /** See `Incarnation.id`. */
  readonly incarnation: number;
  /** Its last log entry; index 0 if it still waits for a snapshot. */
  readonly last: AppliedPoint;
  /** The wall time of the last entry that it knows to be committed; 0 if none has a time. */
  readonly wallMs: number;
  /** The wall time of the last write in its log, which a recovery would commit. */
  readonly lastWriteMs: number;
  /** The sets of which a leader needs a majority: two during a change of voters. */
  readonly quorums: readonly (readonly StoreId[])[];
}

/** What one node knows about a shard. Serialized as JSON. */
export interface ShardInspection {
  readonly replica: ReplicaReport | null;
  /** The nodes that it is connected to. */
  readonly connected: readonly StoreId[];
  readonly isLed: boolean;
  /** The highest table version that a recovery of shard 0 has reserved there. */
  readonly reserved: number;
}

export type Inspections = ReadonlyMap<StoreId, ShardInspection>;

/**
 * Returns the replica with the most advanced log, which has every committed entry of the others.
 * @param current - the id of the shard's incarnation. A higher one is of a recovery that has lost.
 */
export function bestReplicaOf(
  inspections: Inspections,
  current: number,
): (ReplicaReport & { storeId: StoreId }) | null {
  const replicas = [...inspections].flatMap(([storeId, { replica }]) =>
    replica && replica.last.index > 0 ? [{ ...replica, storeId }] : [],
  );
  replicas.sort(
    (a, b) =>
      Number(b.incarnation === current) - Number(a.incarnation === current) ||
      b.incarnation - a.incarnation ||
      b.last.term - a.last.term ||
      b.last.index - a.last.index,
  );
  return replicas[0] ?? null;
}

/** Returns why a shard needs no recovery, or "" if it is lost. */
export function whyNotLost(table: PlacementTable, shard: number, inspections: Inspections): string {
  const all = [...inspections.values()];
  if (all.some((inspection) => inspection.isLed)) return "has a leader";
  const current = incarnationOf(table, shard)?.id ?? 0;
  const holders = holdersOf(table.shards[shard] as ShardAssignment);
  const canVote = (id: StoreId) => {
    const inspection = inspections.get(id);
    if (inspection) return inspection.replica?.incarnation === current;
    return holders.includes(id) && all.some(({ connected }) => connected.includes(id));
  };
  const best = bestReplicaOf(inspections, current);
  const mayElect =
    best?.incarnation === current && best.quorums.every((voters) => hasMajority(voters, canVote));
  return mayElect ? "has a majority, and will elect a leader" : "";
}

/**
 * Makes each shard's first voter its only one. The other holders are leaving, so they keep their
 * stopped replicas until it serves.
 * @param version - that of the resulting table
 * @param peers - by which the unreachable holders are found
 */
export function beginIncarnations(
  table: PlacementTable,
  version: number,
  begun: readonly Omit<Incarnation, "id">[],
  peers: Announcements,
): PlacementTable {
  // Leaders must confirm the assignments after a loss of the table, and cannot announce version 0.
  const isTableLost = begun.some(({ shard }) => shard === 0);
  const shards = table.shards.map((one) =>
    isTableLost && one.version === 0 ? { ...one, version } : one,
  );
  const former = new Set<StoreId>();
  for (const { shard, firstVoter: leader } of begun) {
    const voters = [leader];
    const leaving = without(holdersOf(shards[shard] as ShardAssignment), voters);
    for (const id of leaving) if (!peers.announcementOf(id)) former.add(id);
    shards[shard] = { version, voters, learners: [], leaving, isMoving: true, leader };
  }
  const kept = (table.incarnations ?? []).filter(
    (old) => !begun.some((one) => one.shard === old.shard),
  );
  const incarnations = [...kept, ...begun.map((one) => ({ ...one, id: version }))];
  const added = table.nodes
    .filter(({ storeId }) => former.has(storeId))
    .map(({ storeId, nodeId, raft, http, grpc }) => ({ storeId, nodeId, raft, http, grpc }));
  const earlier = (table.fenced ?? []).filter(({ storeId }) => !former.has(storeId));
  const fenced = [...earlier, ...added].slice(-constants.peers);
  return { ...table, version, shards, incarnations, fenced };
}

/**
 * Returns whether an incarnation is certain to have every committed entry of a replaced replica.
 * @param current - absent if the shard continues with its original group
 */
export function isContainedIn(
  { incarnation, last, wallMs }: Pick<ReplicaReport, "incarnation" | "last" | "wallMs">,
  current: Incarnation | undefined,
): boolean {
  // Index 1 stands for the bootstrap.
  if (last.index <= 1) return true;
  if (current?.follows !== incarnation) return false;
  // A backup may be of another group, so that its log position alone proves nothing.
  if (current.source === "backup" && wallMs > current.completeMs) return false;
  return (last.term - current.lastTerm || last.index - current.lastIndex) <= 0;
}

/**
 * Returns which tasks of a diverged replica the shard has never had. If the replica is of another
 * incarnation than the source, their histories may have parted before the source's last write.
 */
export function divergenceOf(incarnation: number, current: Incarnation | undefined): Divergence {
  if (!current || (current.source === "replica" && current.lastIndex === 0))
    return unknownDivergence;
  return { lostAfterMs: current.lastWriteMs, isExact: current.follows === incarnation };
}

/** 2025-01-01. The terms and table versions of recoveries count time from here. */
export const recoveryEpochMs = 1_735_689_600_000;

/** More changes than a lost group of shard 0 can have made to the table. */
const lostVersionsMax = 1e7;
const versionsPerNode = 1e5;
/** A node is listed twice while it replaces its store. */
const versionsPerRound = 2 * constants.peers * versionsPerNode;
const roundMs = 10_000;
/** 95 years. It keeps versions below 2^53 whatever the clock says. */
const roundsByClockMax = 3e8;

/**
 * Returns the table version for a recovery of shard 0, which no log can order. Like a ballot in Paxos,
 * it exceeds every version that the nodes have seen or reserved, and no other node chooses it.
 *
 * It also rises with time, so that of two recoveries that know nothing of each other the later one wins:
 * its operator has given up the other side. A wrong clock changes only the winner.
 */
export function versionAfterLoss(
  table: PlacementTable,
  inspections: Inspections,
  self: StoreId,
  nowMs: number,
): number {
  const highest = Math.max(table.version, ...[...inspections.values()].map((one) => one.reserved));
  const next = Math.floor((highest + lostVersionsMax) / versionsPerRound) + 1;
  const byClock = Math.min(Math.floor((nowMs - recoveryEpochMs) / roundMs), roundsByClockMax);
  const index = table.nodes.findIndex(({ storeId }) => storeId === self);
  return Math.max(next, byClock) * versionsPerRound + index * versionsPerNode;
}
