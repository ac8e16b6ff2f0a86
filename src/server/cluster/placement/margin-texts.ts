/** Draws the conclusions that operators need from the margins (margin.ts), each with its next step. */
import type { StoreId } from "../../../common/base/brand.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Announcements } from "./layout.ts";
import { type Margin, type Margins, projectMargins, shardsWhere } from "./margin.ts";
import { formerVotersOf, type PlacementTable } from "./table.ts";

export interface MarginProblem {
  readonly kind: "starting" | "removed" | "no_quorum" | "under_replicated" | "zone_majority";
  readonly text: string;
}

const listedShardsMax = 8;

export function shardsText(shards: readonly number[]): string {
  const more =
    shards.length > listedShardsMax ? ` and ${shards.length - listedShardsMax} more` : "";
  return `shard${shards.length === 1 ? "" : "s"} ${shards.slice(0, listedShardsMax).join(", ")}${more}`;
}

const have = (shards: readonly number[]) =>
  `${shardsText(shards)} ${shards.length === 1 ? "has" : "have"}`;

const outdatedText = "this node does not have the newest placement table yet";

export const removedText =
  "this node was removed from the cluster, and does not know its state: stop it, and use a member";

/** Describes each group of shards that have the same numbers, the weakest first. */
function describeVoters(
  margins: Margins,
  shards: readonly number[],
  intendedVoters: number,
  describe: (shards: readonly number[], voters: string, nodes: number) => string,
): string {
  const all = shards.map((shard) => {
    const { voters = 0, nodes = 0, missing = [] } = margins.shards[shard] ?? {};
    const total = Math.max(intendedVoters, voters + missing.length);
    return { shard, voters, nodes, text: `${voters} of ${total} voters` };
  });
  const groups = new Map<string, { shards: number[]; text: string; nodes: number }>();
  for (const { shard, nodes, text } of all.sort((a, b) => a.voters - b.voters)) {
    const group = groups.get(`${text} ${nodes}`) ?? { shards: [], text, nodes };
    groups.set(`${text} ${nodes}`, group);
    group.shards.push(shard);
  }
  return [...groups.values()].map((one) => describe(one.shards, one.text, one.nodes)).join("; ");
}

/** Returns why the shards lack the intended margins; nothing if they have them. */
export function marginProblems(table: PlacementTable, margins: Margins): MarginProblem[] {
  if (margins.isRemoved) return [{ kind: "removed", text: removedText }];
  const { intended } = margins;
  const problems: MarginProblem[] = [];
  if (margins.isOutdated) problems.push({ kind: "starting", text: outdatedText });
  const lost = shardsWhere(margins, ({ nodes }) => nodes < 0);
  if (lost.length > 0) problems.push({ kind: "no_quorum", text: lostText(table, margins, lost) });
  const few = shardsWhere(margins, ({ nodes }) => nodes >= 0 && nodes < intended.nodes);
  if (few.length > 0) {
    const fact = describeVoters(
      margins,
      few,
      intended.voters,
      (shards, voters, nodes) =>
        `${have(shards)} ${voters} up to date, and can lose ${nodes} more nodes instead of ${intended.nodes}`,
    );
    problems.push({ kind: "under_replicated", text: `${fact}: ${remedyOf(table, margins, few)}` });
  }
  const crowded = shardsWhere(
    margins,
    ({ nodes, zones }) => nodes >= intended.nodes && zones < intended.zones,
  );
  if (crowded.length > 0) {
    const text = `the loss of one zone would stop ${shardsText(crowded)}: wait for the moves that quorumq placement lists, or provide active nodes with free space in three zones`;
    problems.push({ kind: "zone_majority", text });
  }
  return problems;
}

/** Returns the lowest values of some shards, by default of all. */
export function lowestOf({ shards }: Margins, numbers = [...shards.keys()]): Margin {
  const lowest = (key: keyof Margin) => Math.min(...numbers.map((n) => shards[n]?.[key] ?? 0));
  return { voters: lowest("voters"), nodes: lowest("nodes"), zones: lowest("zones") };
}

/** Names the voters of some shards that do not count, by whether they have responded. */
function missingOf({ nodes }: PlacementTable, margins: Margins, shards: readonly number[]) {
  const ids = new Set(shards.flatMap((shard) => margins.shards[shard]?.missing ?? []));
  const missing = nodes.filter(({ storeId }) => ids.has(storeId));
  const isUp = (id: StoreId) => margins.responding.has(id);
  // The former store of a node that runs with a new one cannot be started.
  const running = nodes.filter(({ storeId }) => isUp(storeId)).map(({ nodeId }) => nodeId);
  return {
    down: missing.map(({ nodeId }) => nodeId).filter((name) => !running.includes(name)),
    behind: missing.filter(({ storeId }) => isUp(storeId)).map(({ nodeId }) => nodeId),
  };
}

function lostText(table: PlacementTable, margins: Margins, shards: readonly number[]): string {
  const { down, behind } = missingOf(table, margins, shards);
  const rule = "more than half of a shard's voters must run and reach each other";
  const start =
    down.length > 0
      ? `; start ${down.join(", ")}, or after a permanent loss run quorumq placement recover`
      : "";
  const check =
    down.length === 0 && behind.length > 0
      ? `; check the disks and the network of ${behind.join(", ")}`
      : "";
  const isAlone = margins.responding.size === 1 && table.nodes.length > 1;
  const doubt = isAlone ? "; no other node responds to this one, so ask them first" : "";
  return `${have(shards)} no leader with a majority: ${rule}${doubt}${start}${check}`;
}

function remedyOf(table: PlacementTable, margins: Margins, shards: readonly number[]): string {
  const { down, behind } = missingOf(table, margins, shards);
  const { voters } = margins.intended;
  const active = table.nodes.filter(({ state }) => state === "active");
  const absent = active.filter(({ storeId }) => !margins.responding.has(storeId));
  const isNeeded = active.length - absent.length < voters;
  const silent = new Set([...down, ...(isNeeded ? absent.map(({ nodeId }) => nodeId) : [])]);
  const remedies = [
    silent.size > 0 && `start or replace ${[...silent].join(", ")} (no response)`,
    behind.length > 0 &&
      `wait for ${behind.join(", ")} to catch up, and check the disks and the network if that takes long`,
    active.length < voters &&
      `the cluster has ${active.length} of ${voters} active nodes, so add a node, or run quorumq placement set --replicas`,
  ];
  return remedies.filter(Boolean).join("; ") || "wait for the moves that quorumq placement lists";
}

/**
 * Returns why a node must not stop now; nothing if it may. While any shard's state is unknown, no
 * node may, because the table alone does not say who its voters are.
 * @throws QueueError not_found
 */
export function stopObstacles(table: PlacementTable, margins: Margins, nodeId: string): string[] {
  if (margins.isRemoved) return [removedText];
  const stores = table.nodes.filter((node) => node.nodeId === nodeId);
  if (stores.length === 0) throw new QueueError("not_found", `no member ${nodeId}`);
  const obstacles = margins.isOutdated ? [outdatedText] : [];
  const lost = shardsWhere(margins, ({ nodes }) => nodes < 0);
  if (lost.length > 0) obstacles.push(lostText(table, margins, lost));
  const held = shardsWhere(margins, ({ needed }) =>
    stores.some(({ storeId }) => needed.includes(storeId)),
  );
  if (held.length === 0) return obstacles;
  const remedy =
    margins.intended.nodes > 0
      ? remedyOf(table, margins, held)
      : "drain the node first, or give the shards three replicas";
  return [...obstacles, `${have(held)} no majority without ${nodeId}: ${remedy}`];
}

/** Describes what the shards would lose of their intended margins by a change; "" if nothing. */
export function marginLossText(
  current: PlacementTable,
  next: PlacementTable,
  peers: Announcements,
): string {
  const [before, after] = [projectMargins(current, peers), projectMargins(next, peers)];
  const { replicas } = next;
  // With `all`, the intent follows the number of nodes, but three are the fewest that survive one.
  const intended = {
    voters: Math.max(after.intended.voters, replicas === "all" ? 3 : 1),
    nodes: Math.max(after.intended.nodes, replicas === "all" ? 1 : 0),
    zones: replicas === 1 ? 0 : before.intended.zones,
  };
  const lowered = (key: keyof Margin) =>
    after.shards.flatMap((margin, shard) =>
      margin[key] < Math.min(intended[key], before.shards[shard]?.[key] ?? 0) ? shard : [],
    );
  const few = [...new Set([...lowered("voters"), ...lowered("nodes")])];
  if (few.length > 0) {
    return describeVoters(
      after,
      few,
      intended.voters,
      (shards, voters, nodes) =>
        `${shardsText(shards)} would have ${voters} running, and could lose ${Math.max(0, nodes)} more nodes instead of ${intended.nodes}`,
    );
  }
  const crowded = lowered("zones");
  return crowded.length > 0
    ? `${shardsText(crowded)} would no longer survive the loss of a zone`
    : "";
}

/**
 * Returns why a removal needs force, or "": it takes a shard further below its intended margin, or the
 * node has the last reachable copy of a shard that cannot move for lack of a majority.
 */
export function removalObstacle(
  before: PlacementTable,
  after: PlacementTable,
  peers: Announcements,
): string {
  const staying = (table: PlacementTable) =>
    table.nodes.filter(({ state }) => state !== "removing");
  const removed = staying(before).find(({ storeId }) =>
    staying(after).every((node) => node.storeId !== storeId),
  );
  const stranded = before.shards.flatMap((assignment, shard) => {
    const voters = formerVotersOf(assignment);
    const up = voters.filter((id) => peers.announcementOf(id));
    return voters.length > 1 && up.length === 1 && up[0] === removed?.storeId ? shard : [];
  });
  if (stranded.length > 0)
    return `${removed?.nodeId} has the last reachable copy of ${shardsText(stranded)}, which cannot move without a majority: start the other voters or run quorumq placement recover first`;
  const loss = marginLossText(before, after, peers);
  return loss && `after this removal, ${loss}: add a node or lower replicas first`;
}

/** @throws QueueError invalid_argument for a `removalObstacle` */
export function checkRemoval(before: PlacementTable, after: PlacementTable, peers: Announcements) {
  const obstacle = removalObstacle(before, after, peers);
  if (obstacle === "") return;
  const text = `id: ${obstacle}, or accept that with force (--force)`;
  throw new QueueError("invalid_argument", text, { field: "id" });
}
