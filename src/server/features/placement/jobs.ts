/** The metrics and health warnings of placement. Every node reports its view of the whole cluster. */
import { formatAge } from "../../../common/base/age.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { Job } from "../../router/periodic-job.ts";
import type { FeatureContext } from "../feature.ts";
import { PlacementAdmin } from "./admin.ts";
import {
  type PlacementReport,
  shardsText,
  underReplicatedShards,
  zoneCountOf,
  zoneMajorityShards,
} from "./report.ts";

/** The time after which a move is reported. At the default rate, it copies over 100 GiB. */
const stuckMoveMs = 1_800_000;

export function startPlacementMonitor(context: FeatureContext): Job {
  const { clock, metrics, placement } = context;
  const admin = new PlacementAdmin(context);
  // Planning is not free in a large cluster, so a report is kept until its input changes.
  let cached: PlacementReport | null = null;
  const unsubscribe = placement?.map.onChange(() => {
    cached = null;
  });
  const report = () => {
    if (!cached?.version) cached = admin.report();
    return cached;
  };
  const gauge = (name: string, help: string, label: string, read: Counter) =>
    metrics.gaugeFrom(name, help, () => {
      const current = report();
      const counts = Object.entries(current ? read(current) : {});
      return counts.map(([key, { length }]) => ({ value: length, labels: { [label]: key } }));
    });
  gauge("quorumq_placement_moves", "Moves of shards", "state", ({ moves, plan }) => ({
    running: moves,
    planned: plan,
  }));
  gauge(
    "quorumq_placement_shards_at_risk",
    "Shards with reduced fault tolerance",
    "reason",
    (now) => ({
      under_replicated: underReplicatedShards(now),
      zone_majority: zoneMajorityShards(now),
    }),
  );

  /** When this node first saw each move, by its description. */
  let movingSince = new Map<string, number>();
  function checkHealth(): HealthWarning[] {
    if (!placement?.map.table?.version) return [];
    const { moves = [], problems = [], nodes = [] } = report() ?? {};
    const nowMs = clock.monotonicMs();
    const keys = moves.map((move) => JSON.stringify(move));
    movingSince = new Map(keys.map((key) => [key, movingSince.get(key) ?? nowMs]));
    const sinceMs = [...movingSince.values()];
    const stuck = moves.filter((_, i) => nowMs - (sinceMs[i] ?? nowMs) >= stuckMoveMs);
    const warnings = problems.flatMap(({ kind, text }): HealthWarning[] => {
      // With two zones, one of them always holds a majority.
      const isAvoidable = kind === "zone_majority" && zoneCountOf(nodes) > 2;
      const isWarning = kind === "dead_node" || kind === "under_replicated" || isAvoidable;
      return isWarning ? [{ kind, about: "placement", text }] : [];
    });
    if (stuck.length === 0) return warnings;
    const text = `the move of ${shardsText(stuck.map(({ shard }) => shard))} has not finished within ${formatAge(stuckMoveMs)}: check the nodes that quorumq placement names, and placement.bytesPerSecond`;
    return [...warnings, { kind: "stuck_move", about: "placement", text }];
  }
  return { stop: () => unsubscribe?.(), checkHealth };
}

type Counter = (report: PlacementReport) => Record<string, readonly unknown[]>;
