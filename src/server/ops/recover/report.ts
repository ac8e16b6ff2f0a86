/** Formats the findings and the plan of `quorumq recover`. */
import type { StoreId } from "../../../common/base/brand.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import type { GroupState } from "../../../engine/shard/rebuild/force-group.ts";
import type { RebuildReport } from "../../../engine/shard/rebuild/rebuild.ts";
import { lossesOf, type RebuiltShard, type ShardRecovery } from "./recover-shard.ts";

export interface RecoverOptions {
  /** Keep the intact part of a damaged store. */
  readonly acceptLoss: boolean;
  /** Make this node a new single-node cluster. */
  readonly forceNewCluster: boolean;
  /** Apply the changes. Otherwise, only print the plan. */
  readonly yes: boolean;
}

export interface RecoverPlan {
  readonly root: string;
  readonly nodeId: string;
  readonly choice: RecoverOptions;
  /** Problems outside the shards, one line each. */
  readonly damages: readonly string[];
  readonly shards: readonly ShardRecovery[];
}

/** @param asidePath - the directory for quarantined data */
export function describePlan(plan: RecoverPlan, asidePath: string): readonly string[] {
  const { root, nodeId, choice, shards } = plan;
  const lines = [`data directory ${root} of node ${nodeId}`];
  for (const damage of plan.damages) lines.push(`damaged: ${damage}`);
  for (const shard of shards) lines.push(...describeShard(shard, choice));
  lines.push("");
  const isRebuilt = shards.some(({ rebuilt }) => rebuilt !== null);
  if (isRebuilt) {
    lines.push(
      "A damaged shard keeps its intact data. The data listed above as lost is gone even if it was",
      "acknowledged: tasks, results, or state changes of tasks, which may then be delivered again.",
      `The damaged stores and the discarded records are moved to ${asidePath}.`,
    );
  }
  if (choice.forceNewCluster) {
    lines.push(
      "This node becomes a new single-node cluster. Writes that the others acknowledged after its last",
      "entry are lost. Never restart the other nodes with their old data: empty their directories and",
      "add them as new members.",
    );
  }
  lines.push(
    "Leases stay valid, and new lease tokens are higher than all earlier ones.",
    "Election holders are deposed, and owned resources are granted again.",
  );
  const done = "Nothing was changed. Repeat the command with --yes to apply this plan.";
  return choice.yes ? lines : [...lines, "", done];
}

function describeShard(shard: ShardRecovery, choice: RecoverOptions): readonly string[] {
  const name = `shard ${shard.shard}`;
  const lines: string[] = [];
  for (const damage of shard.damages) lines.push(`${name}: damaged: ${damage}`);
  if (shard.rebuilt) lines.push(...describeRebuilt(name, shard.rebuilt));
  else if (shard.group) lines.push(`${name}: intact, ${endOf(shard.group)}`);
  const group = shard.group ?? shard.rebuilt?.start ?? null;
  if (choice.forceNewCluster && group) lines.push(describeGroup(name, shard.storeId, group));
  return lines;
}

function endOf({ last, wallMs }: Pick<GroupState, "last" | "wallMs">): string {
  const time = wallMs > 0 ? `, written at ${formatTime(wallMs)}` : "";
  return `its log ends at entry ${last.index} of term ${last.term}${time}`;
}

function describeRebuilt(name: string, { report, discarded }: RebuiltShard): readonly string[] {
  const lines = [`${name}: kept: ${report.tasks} tasks in ${report.queues} queues`];
  const lost = [...lossesOf(report), ...lostEntries(report), ...lostInGaps(report)];
  // A row that is missing from the middle of a log file leaves no trace that could be counted.
  const rest = "possibly other data in the damaged parts";
  lines.push(`${name}: lost: ${[...lost, rest].join("; ")}`);
  if (report.missingRows + report.strayRows > 0) {
    lines.push(`${name}: index rows rebuilt: ${report.missingRows}, dropped: ${report.strayRows}`);
  }
  if (discarded.length > 0) lines.push(`${name}: ${discarded.length} records are discarded`);
  lines.push(`${name}: ${endOf(report)}`);
  return lines;
}

function lostEntries({ isPointLost, last, lastKnown }: RebuildReport): readonly string[] {
  if (isPointLost) return ["writes acknowledged in the last 250 ms"];
  // The last entry is the one that recovery added to raise the lease tokens.
  const kept = last.index - 1;
  if (lastKnown <= kept) return [];
  return [`entries ${kept + 1} to ${lastKnown} of the log, and any later ones`];
}

function lostInGaps({ gaps }: RebuildReport): readonly string[] {
  const [first] = gaps;
  const last = gaps.at(-1);
  if (!first || !last) return [];
  const many = gaps.length > 1 ? `, ${gaps.length} gaps` : "";
  return [`the effects of entries ${first.from} to ${last.to} of the log${many}`];
}

function describeGroup(
  name: string,
  self: StoreId,
  { membership, members }: Pick<GroupState, "membership" | "members">,
): string {
  const nameOf = (id: StoreId) =>
    members.find(({ storeId }) => storeId === id)?.nodeId ?? String(id);
  const named = (ids: readonly StoreId[]) => ids.map(nameOf).sort().join(", ");
  const isVoter = membership.voters.includes(self);
  const hint = isVoter ? "" : "; this node was not one of them and may be far behind";
  return `${name}: its voters were ${named(membership.voters)}${hint}`;
}
