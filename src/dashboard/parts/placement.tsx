/** The placement of shards on nodes: a grid, the moves and the plan. */
import { hasRole, send } from "../api.ts";
import { usePath } from "../polling.ts";
import { bytes, plural } from "../pure/format.ts";
import type { PlacementJson } from "../pure/types.ts";
import { Button, Panel, RelativeTime } from "./basic.tsx";
import { openDialog } from "./dialog.tsx";
import { type Column, Table } from "./table.tsx";

const roles = ["leader", "voter", "learner", "joining", "leaving", "planned"] as const;

/** The number of labels above the grid. More would overlap. */
const shardLabelsMax = 16;

/** Returns what each node is to each shard. Only these cells are rendered, not the empty ones. */
function cellsOf({ shards, moves, plan }: PlacementJson) {
  const cells = new Map<string, Map<number, (typeof roles)[number]>>();
  const mark = (ids: readonly string[], shard: number, role: (typeof roles)[number]) => {
    for (const id of ids) cells.set(id, (cells.get(id) ?? new Map()).set(shard, role));
  };
  for (const { shard, add } of plan) mark(add, shard, "planned");
  for (const { shard, leader, voters, learners } of shards) {
    mark(voters, shard, "voter");
    mark(learners, shard, "learner");
    mark([leader], shard, "leader");
  }
  for (const { shard, add, remove } of moves) {
    mark(add, shard, "joining");
    mark(remove, shard, "leaving");
  }
  return cells;
}

function Grid({ of: placement }: { readonly of: PlacementJson }) {
  const { nodes, shards } = placement;
  const cells = cellsOf(placement);
  const step = 2 ** Math.max(0, Math.ceil(Math.log2(shards.length / shardLabelsMax)));
  const labeled = shards.filter(({ shard }) => shard % step === 0);
  return (
    <div class="placement" style={{ "--shards": shards.length }}>
      <span class="soft">Shard</span>
      <div class="cells soft" aria-hidden="true">
        {labeled.map(({ shard }) => (
          <span key={shard} style={{ gridColumn: shard + 1 }}>
            {shard}
          </span>
        ))}
      </div>
      {nodes.map(({ id, zone, state, isConnected, isDead, isDiskFull, replicas, leaders }) => {
        const contact = isDead ? "dead" : !isConnected && "unreachable";
        const marks = [state !== "active" && state, contact, isDiskFull && "disk full"];
        const label = `${id}: ${plural(replicas, "replica")}, leads ${plural(leaders, "shard")}`;
        return [
          <span key="name" title={label}>
            <span class="strong">{id}</span>{" "}
            <span class="soft">{zone ? `${zone} · ${replicas}` : replicas}</span>{" "}
            {marks.some(Boolean) && <span class="mark">{marks.filter(Boolean).join(", ")}</span>}
          </span>,
          <div key="cells" class="cells" role="img" aria-label={label}>
            {[...(cells.get(id) ?? [])].map(([shard, role]) => {
              const title = `Shard ${shard} on ${id}: ${role}`;
              return (
                <i key={shard} data-role={role} title={title} style={{ gridColumn: shard + 1 }} />
              );
            })}
          </div>,
        ];
      })}
    </div>
  );
}

type Move = PlacementJson["moves"][number] & { readonly reason?: string };

const moveColumns: readonly Column<Move>[] = [
  { title: "Shard", cell: ({ shard }) => shard },
  { title: "To", cell: ({ add }) => add.join(", ") || "–" },
  { title: "From", cell: ({ remove }) => remove.join(", ") || "–" },
  {
    title: "Copied",
    cell: ({ sentBytes = 0, totalBytes }) =>
      totalBytes === undefined ? "–" : `${bytes(sentBytes)} of ${bytes(totalBytes)}`,
  },
  {
    title: "Started",
    cell: ({ startedAt }) => (startedAt ? <RelativeTime at={startedAt} /> : "–"),
  },
  {
    title: "Move",
    cell: ({ reason, blockedBy }) =>
      reason ? `Planned: ${reason}` : blockedBy ? `Blocked: ${blockedBy}` : "Running",
  },
];

function marginText({ margin, intendedMargin, nodes }: PlacementJson): string {
  if (margin.nodes < 0) return "Some shards are unavailable";
  const of = (count: number, intended: number, unit: string) =>
    `${plural(count, unit)} (intended: ${intended})`;
  const hasZones = nodes.some(({ zone }) => zone !== "");
  const zones = hasZones ? ` or ${of(margin.zones, intendedMargin.zones, "zone")}` : "";
  return `Every shard survives the loss of ${of(margin.nodes, intendedMargin.nodes, "node")}${zones}`;
}

export function PlacementPanel() {
  const { data, reload } = usePath<PlacementJson>("admin/placement");
  if (data === null || data.version === 0) return null;
  const { replicas, paused, moves, plan, problems } = data;
  const action = paused ? "Resume" : "Pause";
  const toggle = () =>
    openDialog({
      title: `${action} moves of shards?`,
      text: "A pause also holds back repairs and drains. Moves in progress finish.",
      action,
      run: async () => {
        await send("admin/placement", { paused: !paused });
        reload();
        return paused ? "Shards move again" : "Moves are paused";
      },
    });
  const side = hasRole("operator") && <Button onClick={toggle}>{`${action} moves`}</Button>;
  const rows: readonly Move[] = [...moves, ...plan];
  return (
    <Panel title="Placement" side={side} class="placement-panel">
      <p class="with-marks">
        {`Replicas per shard: ${replicas} · moves: ${moves.length} running, ${plan.length} planned`}
        {paused && <span class="mark">paused</span>}
      </p>
      <p class="with-marks">
        <span class="dot" data-kind={data.isSafe ? "well" : "problem"} />
        {marginText(data)}
      </p>
      {problems.map(({ text }) => (
        <p key={text} class="mark reason">
          {text}
        </p>
      ))}
      <Grid of={data} />
      <p class="with-marks soft placement-legend">
        {roles.map((role) => (
          <span key={role}>
            <i data-role={role} /> {role}
          </span>
        ))}
      </p>
      {rows.length > 0 && (
        <Table
          label="Moves"
          columns={moveColumns}
          rows={rows}
          keyOf={(m) => m.shard + (m.reason ?? "")}
        />
      )}
    </Panel>
  );
}
