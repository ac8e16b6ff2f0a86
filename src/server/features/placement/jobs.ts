/** The metrics and health warnings of placement. Every node reports its view of the whole cluster. */
import { formatAge } from "../../../common/base/age.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import { type Margin, shardsWhere } from "../../cluster/placement/margin.ts";
import { lowestOf, marginProblems, shardsText } from "../../cluster/placement/margin-texts.ts";
import type { Job } from "../../router/periodic-job.ts";
import type { FeatureContext } from "../feature.ts";
import { describePlacement, type PlacementReport } from "./report.ts";

type ShardMove = PlacementReport["moves"][number];

/** The time after which a move is reported. At the default rate, it copies over 100 GiB. */
const stuckMoveMs = 1_800_000;

export function startPlacementMonitor(context: FeatureContext): Job {
  const { clock, metrics, placement } = context;
  // Planning is not free in a large cluster, so a report is kept until its input changes.
  let cached: PlacementReport | null = null;
  const unsubscribe = placement?.map.onChange(() => {
    cached = null;
  });
  const report = () => {
    const table = placement?.map.table;
    if (table && !cached) cached = describePlacement(table, placement.map);
    return cached;
  };
  metrics.gaugeFrom("quorumq_placement_moves", "Moves of shards", () => {
    const { moves = [], plan = [] } = report() ?? {};
    const blocked = moves.filter(({ blockedBy }) => blockedBy).length;
    return samplesOf("state", { running: moves.length - blocked, blocked, planned: plan.length });
  });
  registerMarginMetrics(context);

  const ageMsOf = ({ shard }: ShardMove) => {
    const nowMs = clock.wallMs();
    return Math.max(0, nowMs - (placement?.map.table?.shards[shard]?.startedAtMs ?? nowMs));
  };
  metrics.gaugeFrom("quorumq_placement_move_bytes", "Bytes of the copies in progress", () => {
    const sumOf = (key: "sentBytes" | "totalBytes") =>
      (report()?.moves ?? []).reduce((sum, move) => sum + (move[key] ?? 0), 0);
    return samplesOf("part", { sent: sumOf("sentBytes"), total: sumOf("totalBytes") });
  });
  metrics.gaugeFrom("quorumq_placement_move_age_seconds", "Age of the oldest move", () => [
    { value: Math.max(0, ...(report()?.moves ?? []).map(ageMsOf)) / 1000, labels: {} },
  ]);

  function checkHealth(): HealthWarning[] {
    if (!placement?.map.table?.version) return [];
    const { moves = [], problems = [] } = report() ?? {};
    const stuck = moves.filter((move) => ageMsOf(move) >= stuckMoveMs);
    const warnings = problems.flatMap(({ kind, text }): HealthWarning[] =>
      kind === "dead_node" || kind === "stuck_move" ? [{ kind, about: "placement", text }] : [],
    );
    if (stuck.length === 0 || warnings.some(({ kind }) => kind === "stuck_move")) return warnings;
    const text = `the move of ${shardsText(stuck.map(({ shard }) => shard))} has not finished within ${formatAge(stuckMoveMs)}: see quorumq placement, and raise its rate with quorumq placement set --bytes-per-second`;
    return [...warnings, { kind: "stuck_move", about: "placement", text }];
  }
  return { stop: () => unsubscribe?.(), checkHealth };
}

function samplesOf(label: string, values: Readonly<Record<string, number>>) {
  return Object.entries(values).map(([key, value]) => ({ value, labels: { [label]: key } }));
}

function registerMarginMetrics({ metrics, placement }: FeatureContext): void {
  const last = () => placement?.margins.last?.margins;
  const ofMargin = ({ nodes, zones }: Margin = { voters: 1, nodes: 0, zones: 0 }) =>
    samplesOf("failures", { nodes, zones });
  // A member without a measurement reports nothing. A standalone node survives no failure.
  const gauge = (name: string, help: string, read: () => ReturnType<typeof samplesOf>) =>
    metrics.gaugeFrom(name, help, () => (placement && !last() ? [] : read()));
  gauge("quorumq_placement_margin", "Further failures that every shard survives", () => {
    const margins = last();
    return ofMargin(margins && lowestOf(margins));
  });
  gauge("quorumq_placement_intended_margin", "Failures that every shard should survive", () =>
    ofMargin(last()?.intended),
  );
  gauge("quorumq_placement_shards_at_risk", "Shards that lack their intended margin", () => {
    const margins = last();
    const countOf = (key: keyof Margin) =>
      margins ? shardsWhere(margins, (margin) => margin[key] < margins.intended[key]).length : 0;
    return samplesOf("reason", {
      under_replicated: countOf("nodes"),
      zone_majority: countOf("zones"),
    });
  });
}

/** Reports what the shards lacked of their margins at the last survey. */
export function findMarginWarnings({ placement }: FeatureContext): HealthWarning[] {
  const last = placement?.margins.last;
  // The members of a new cluster start at different times.
  if (!last?.table.version) return [];
  return marginProblems(last.table, last.margins).flatMap(({ kind, text }) =>
    kind === "starting" || kind === "removed" ? [] : { kind, about: "placement", text },
  );
}
