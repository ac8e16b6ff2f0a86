/**
 * A shard's leader announces the members that do not take their copy, for as long as it tries. The
 * controller records them in the table, so that the planner avoids them for a while after it has
 * chosen other nodes.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { leadersOf } from "./cluster-map.ts";
import type { Announcements } from "./layout.ts";
import type { PlacementTable, ShardAssignment } from "./table.ts";

/**
 * A node is avoided for as long as the failed move took, so that every other one gets its turn. If
 * data was copied in vain, it is avoided for this many times as long, which bounds the waste.
 */
const holdFactor = 10;

/** Returns the table with new refusals and without expired ones, or its argument if it has neither. */
export function recordRefusals(
  table: PlacementTable,
  peers: Announcements,
  wallMs: number,
): PlacementTable {
  const { refusalMs, refusalMsMax } = constants;
  const leaders = leadersOf(table, peers);
  const shards = table.shards.map((assignment, shard): ShardAssignment => {
    const { refusals: recorded = [], startedAtMs = wallMs } = assignment;
    const announced = leaders.get(shard)?.refusals ?? [];
    const kept = recorded.filter(({ storeId, untilMs }) => {
      // A later end stems from a wrong clock.
      const isRunning = wallMs < untilMs && untilMs <= wallMs + 2 * refusalMsMax;
      return isRunning || announced.some((one) => one.storeId === storeId);
    });
    const added = announced.filter(({ storeId }) => !kept.some((one) => one.storeId === storeId));
    if (kept.length === recorded.length && added.length === 0) return assignment;
    const begun = added.map(({ storeId, reason, isCostly }) => {
      const holdMs = (isCostly ? holdFactor : 1) * (wallMs - startedAtMs);
      const untilMs = wallMs + Math.min(Math.max(refusalMs, holdMs), refusalMsMax);
      return { storeId, reason, untilMs };
    });
    return { ...assignment, refusals: [...kept, ...begun] };
  });
  return shards.every((shard, id) => shard === table.shards[id]) ? table : { ...table, shards };
}
