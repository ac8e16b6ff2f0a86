/** Describes the placement table for operators: by node name, with the plan and what blocks it. */
import type { StoreId } from "../../../common/base/brand.ts";
import { leadersOf } from "../../cluster/placement/cluster-map.ts";
import { shardsAwaiting } from "../../cluster/placement/edits.ts";
import type { Announcements } from "../../cluster/placement/layout.ts";
import {
  hasIntendedMargins,
  type Margins,
  projectMargins,
  shardsWhere,
} from "../../cluster/placement/margin.ts";
import { lowestOf, marginProblems, shardsText } from "../../cluster/placement/margin-texts.ts";
import { planMoves } from "../../cluster/placement/planner.ts";
import { holdersOf, type PlacementTable } from "../../cluster/placement/table.ts";
import type { ResponseOf } from "../../edge/http/route.ts";
import { describeMoves } from "./moves.ts";
import type { placementSchema } from "./schema.ts";

export type PlacementReport = ResponseOf<typeof placementSchema>;
type Overview = Omit<PlacementReport, "problems">;

/** @param margins - by default those that the shards will have once all moves have finished */
export function describePlacement(
  table: PlacementTable,
  peers: Announcements,
  margins: Margins = projectMargins(table, peers),
): PlacementReport {
  const nameOf = new Map(table.nodes.map(({ storeId, nodeId }) => [storeId, nodeId]));
  const names = (ids: readonly StoreId[]) => ids.map((id) => nameOf.get(id) ?? `${id}`).sort();
  const leaders = leadersOf(table, peers);
  const holders = table.shards.flatMap(holdersOf);
  const nodes = table.nodes.map((node) => {
    const { storeId, nodeId: id, zone, state, isDead } = node;
    const announced = peers.announcementOf(storeId);
    const [isConnected, isDiskFull] = [announced !== null, announced?.isDiskFull === true];
    const replicas = holders.filter((holder) => holder === storeId).length;
    const led = [...leaders.values()].filter((leader) => leader.storeId === storeId).length;
    const awaitedBy = shardsAwaiting(table, node, peers);
    const placed = { id, zone, state, isConnected, isDead, isDiskFull, replicas, leaders: led };
    return { ...placed, ...(awaitedBy.length > 0 && { awaitedBy }) };
  });
  // The first `localeCompare` would block the event loop while it loads the collation data.
  const padded = (id: string) => id.replace(/\d+/gu, (digits) => digits.padStart(20, "0"));
  nodes.sort((a, b) => Number(padded(a.id) > padded(b.id)) - Number(padded(a.id) < padded(b.id)));
  const shards = table.shards.map(({ voters, learners }, shard) => {
    const leader = nameOf.get(leaders.get(shard)?.storeId as StoreId) ?? "";
    const margin = lowestOf(margins, [shard]);
    return { shard, leader, voters: names(voters), learners: names(learners), margin };
  });
  const { moves, problems: blocked } = describeMoves(table, peers);
  // Version 0 may be incomplete, and nothing moves before it is stored.
  const plan = (table.version === 0 ? [] : planMoves(table, peers)).map((move) => {
    const promoted = move.voters.filter((id) => table.shards[move.shard]?.learners.includes(id));
    const { shard, reason, add, remove } = move;
    return { shard, add: names([...add, ...promoted]), remove: names(remove), reason };
  });
  const isEmptying = nodes.some(({ state, replicas }) => state !== "active" && replicas > 0);
  const isSafe = hasIntendedMargins(margins);
  const isSettled = isSafe && moves.length + plan.length === 0 && !isEmptying;
  const { version, replicas, isPaused: paused } = table;
  const safety = { isSafe, margin: lowestOf(margins), intendedMargin: margins.intended };
  const overview = { version, replicas, paused, isSettled, ...safety, nodes, shards, moves, plan };
  const others = margins.isRemoved ? [] : [...findProblems(overview, margins), ...blocked];
  const problems = [...marginProblems(table, margins), ...others];
  const rate = table.bytesPerSecond !== undefined && { bytesPerSecond: table.bytesPerSecond };
  return { ...overview, ...rate, problems };
}

function findProblems(overview: Overview, margins: Margins): PlacementReport["problems"] {
  const { nodes, plan } = overview;
  const problems: PlacementReport["problems"][number][] = [];
  const add = (kind: (typeof problems)[number]["kind"], applies: boolean, text: string) =>
    applies && problems.push({ kind, text });
  const idsOf = (test: (node: (typeof nodes)[number]) => boolean) =>
    nodes.filter(test).map(({ id }) => id);

  const starting = "nothing moves until the leader of shard 0 has stored the first table";
  add("starting", overview.version === 0, starting);
  const paused = `moves are paused, and ${plan.length} are planned: run quorumq placement resume`;
  add("paused", overview.paused && plan.length > 0, paused);
  const dead = idsOf((node) => node.isDead && node.state !== "removing");
  const deadText =
    "unreachable for longer than placement.repairSeconds: start it, or run quorumq member remove";
  add("dead_node", dead.length > 0, `node ${dead.join(", ")}: ${deadText}`);
  // With too few zones, surviving one is not part of the intent, but the operator may expect it.
  const { intended } = margins;
  const hasZones = new Set(nodes.map(({ zone }) => zone).filter(Boolean)).size > 1;
  const crowded = shardsWhere(margins, (margin) => margin.nodes > 0 && margin.zones === 0);
  const zones = `one zone holds a majority of ${shardsText(crowded)}: add nodes with free space in other zones; surviving the loss of any zone requires three`;
  add("zone_majority", hasZones && intended.zones === 0 && crowded.length > 0, zones);
  return problems;
}
