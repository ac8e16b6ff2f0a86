/**
 * Divides the replicas of a cluster member among its processes. Placement may give a node any set
 * of shards, such as only even ones, so no fixed rule would spread them. Moving a replica between
 * processes restarts it, so it stays where it is unless a process would be left without any: a
 * router reads the queue settings from a local replica.
 *
 * Until the cluster has stored a table, the primary runs all replicas. It derives version 0 from
 * them, and its peers may run a release that cannot address processes.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { holdersOf, type PlacementTable } from "../placement/table.ts";

/** The process of each shard of which the node holds a replica, by shard number. */
export type ProcessAssignment = ReadonlyMap<number, number>;

/** @param previous - the result for the previous table; empty at startup */
export function assignProcesses(
  previous: ProcessAssignment,
  table: PlacementTable | null,
  self: StoreId,
  count: number,
): ProcessAssignment {
  const result = new Map<number, number>();
  if (table === null || table.version === 0) return result;
  // By process, the replicas that are not leaving, and how many of them the node should lead.
  const staying = Array.from({ length: count }, () => ({ led: 0, all: [] as number[] }));
  const place = (shard: number, process: number) => {
    const { leader, leaving } = table.shards[shard] ?? {};
    result.set(shard, process);
    const load = staying[process];
    if (!load || leaving?.includes(self)) return;
    load.all.push(shard);
    if (leader === self) load.led++;
  };
  const leads = (shard: number) => Number(table.shards[shard]?.leader === self);
  const held = table.shards
    .flatMap((assignment, shard) => (holdersOf(assignment).includes(self) ? shard : []))
    .sort((a, b) => leads(b) - leads(a));
  for (const shard of held) if (previous.has(shard)) place(shard, previous.get(shard) ?? 0);
  for (const shard of held.filter((one) => !previous.has(one))) {
    const loads = staying.map(({ led, all }) => leads(shard) * led * held.length + all.length);
    place(shard, loads.indexOf(Math.min(...loads)));
  }
  for (const [process, { all }] of staying.entries()) {
    if (all.length > 0) continue;
    // The primary serves HTTP, so it takes even the last replica of another process.
    const [donor] = staying.toSorted((a, b) => b.all.length - a.all.length);
    const shard = donor && donor.all.length > Math.min(process, 1) ? donor.all.pop() : undefined;
    if (shard !== undefined) place(shard, process);
  }
  return result;
}
