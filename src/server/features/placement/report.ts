/** Describes the placement table for operators: by node name, with the plan and what blocks it. */
import type { StoreId } from "../../../common/base/brand.ts";
import { shardsAwaiting } from "../../cluster/placement/edits.ts";
import type { Announcements } from "../../cluster/placement/layout.ts";
import { planMoves } from "../../cluster/placement/planner.ts";
import { holdersOf, type PlacementTable } from "../../cluster/placement/table.ts";
import type { ResponseOf } from "../../edge/http/route.ts";
import type { placementSchema } from "./schema.ts";

export type PlacementReport = ResponseOf<typeof placementSchema>;
type Overview = Omit<PlacementReport, "problems">;

export function describePlacement(table: PlacementTable, peers: Announcements): PlacementReport {
  const nameOf = new Map(table.nodes.map(({ storeId, nodeId }) => [storeId, nodeId]));
  const names = (ids: readonly StoreId[]) => ids.map((id) => nameOf.get(id) ?? `${id}`).sort();
  // A deposed leader may not have withdrawn its announcement yet, so the highest term wins.
  const leaders = new Map(
    table.nodes
      .flatMap(({ storeId }) =>
        (peers.announcementOf(storeId)?.led ?? []).map((led) => ({ ...led, storeId })),
      )
      .sort((a, b) => a.term - b.term)
      .map(({ shard, storeId }) => [shard, storeId]),
  );
  const holders = table.shards.flatMap(holdersOf);
  const nodes = table.nodes.map((node) => {
    const { storeId, nodeId: id, zone, state, isDead } = node;
    const announced = peers.announcementOf(storeId);
    const [isConnected, isDiskFull] = [announced !== null, announced?.isDiskFull === true];
    const replicas = holders.filter((holder) => holder === storeId).length;
    const led = [...leaders.values()].filter((leader) => leader === storeId).length;
    const awaitedBy = shardsAwaiting(table, node, peers);
    const placed = { id, zone, state, isConnected, isDead, isDiskFull, replicas, leaders: led };
    return { ...placed, ...(awaitedBy.length > 0 && { awaitedBy }) };
  });
  nodes.sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
  const shards = table.shards.map(({ voters, learners }, shard) => {
    const leader = nameOf.get(leaders.get(shard) as StoreId) ?? "";
    return { shard, leader, voters: names(voters), learners: names(learners) };
  });
  const moves = table.shards.flatMap(({ isMoving, joining = [], leaving }, shard) =>
    isMoving ? [{ shard, add: names(joining), remove: names(leaving) }] : [],
  );
  // Version 0 may be incomplete, and nothing moves before it is stored.
  const plan = (table.version === 0 ? [] : planMoves(table, peers)).map((move) => {
    const promoted = move.voters.filter((id) => table.shards[move.shard]?.learners.includes(id));
    const { shard, reason, add, remove } = move;
    return { shard, add: names([...add, ...promoted]), remove: names(remove), reason };
  });
  const isEmptying = nodes.some(({ state, replicas }) => state !== "active" && replicas > 0);
  const isSettled = moves.length + plan.length === 0 && !isEmptying;
  const { version, replicas, isPaused: paused } = table;
  const overview = { version, replicas, paused, isSettled, nodes, shards, moves, plan };
  return { ...overview, problems: findProblems(overview) };
}

/** Returns the shards that have fewer connected voters than they should, not counting new ones. */
export function underReplicatedShards({ replicas, nodes, shards, moves }: Overview): number[] {
  const up = new Set(nodes.flatMap(({ id, isConnected }) => (isConnected ? [id] : [])));
  const moveOf = new Map(moves.map((move) => [move.shard, move]));
  return shards.flatMap(({ shard, voters }) => {
    const { add = [], remove = [] } = moveOf.get(shard) ?? {};
    const complete = [...voters.filter((id) => !add.includes(id)), ...remove];
    const wanted = replicas === "all" ? voters.length - add.length : replicas;
    return complete.filter((id) => up.has(id)).length < wanted ? [shard] : [];
  });
}

/** Returns the shards that would lose their majority with one zone, if there are several zones. */
export function zoneMajorityShards({ nodes, shards }: Overview): number[] {
  const zoneOf = new Map(nodes.map(({ id, zone }) => [id, zone]));
  if (zoneCountOf(nodes) < 2) return [];
  return shards.flatMap(({ shard, voters }) => {
    const zones = voters.map((id) => zoneOf.get(id));
    const isMajority = (zone?: string) =>
      zone !== "" && 2 * zones.filter((other) => other === zone).length > voters.length;
    return voters.length > 1 && zones.some(isMajority) ? [shard] : [];
  });
}

export function zoneCountOf(nodes: Overview["nodes"]): number {
  return new Set(nodes.flatMap(({ zone, state }) => (zone && state === "active" ? [zone] : [])))
    .size;
}

function findProblems(overview: Overview): PlacementReport["problems"] {
  const { replicas, nodes, shards, plan } = overview;
  const problems: PlacementReport["problems"][number][] = [];
  const add = (kind: (typeof problems)[number]["kind"], applies: boolean, text: string) =>
    applies && problems.push({ kind, text });
  const idsOf = (test: (node: (typeof nodes)[number]) => boolean) =>
    nodes.filter(test).map(({ id }) => id);
  const unplanned = (ids: number[]) => ids.filter((id) => !plan.some(({ shard }) => shard === id));

  const starting = "nothing moves until the leader of shard 0 has stored the first table";
  add("starting", overview.version === 0, starting);
  const paused = `moves are paused, and ${plan.length} are planned: run quorumq placement resume`;
  add("paused", overview.paused && plan.length > 0, paused);
  const up = idsOf((node) => node.isConnected);
  const stalled = shards
    .filter(({ leader, voters }) => leader === "" && voters.some((id) => !up.includes(id)))
    .map(({ shard }) => shard);
  const quorum = `${shardsText(stalled)} cannot serve or move without a majority: start ${idsOf((node) => !node.isConnected).join(", ")}`;
  add("no_quorum", stalled.length > 0, quorum);
  const dead = idsOf((node) => node.isDead && node.state !== "removing");
  const deadText =
    "unreachable for longer than placement.repairSeconds: start it, or run quorumq member remove";
  add("dead_node", dead.length > 0, `node ${dead.join(", ")}: ${deadText}`);
  const usable = idsOf((node) => node.state === "active" && !node.isDead).length;
  const few = `${replicas} replicas per shard need ${replicas} active nodes, but the cluster has ${usable}: add a node, or run quorumq placement set --replicas`;
  add("under_replicated", replicas !== "all" && usable < replicas, few);
  const full = idsOf((node) => node.isDiskFull && node.state === "active");
  add(
    "no_space",
    full.length > 0,
    `a full disk gets no new replicas: free space on ${full.join(", ")}`,
  );
  const concentrated = unplanned(zoneMajorityShards(overview));
  const zones = `one zone holds a majority of ${shardsText(concentrated)}: add nodes with free space in other zones; surviving the loss of any zone requires three`;
  add("zone_majority", concentrated.length > 0, zones);
  return problems;
}

const listedShardsMax = 8;

export function shardsText(shards: readonly number[]): string {
  const more =
    shards.length > listedShardsMax ? ` and ${shards.length - listedShardsMax} more` : "";
  return `shard${shards.length === 1 ? "" : "s"} ${shards.slice(0, listedShardsMax).join(", ")}${more}`;
}
