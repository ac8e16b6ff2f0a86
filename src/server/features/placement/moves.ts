/** Describes the moves in progress, and what keeps a move from finishing or from starting. */
import type { StoreId } from "../../../common/base/brand.ts";
import { formatBytes } from "../../../common/base/byte-size.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { noSpaceReason } from "../../../engine/shard/replication/snapshot-frames.ts";
import { type LedShard, leadersOf } from "../../cluster/placement/cluster-map.ts";
import {
  type Announcements,
  type LayoutShard,
  ShardLayout,
} from "../../cluster/placement/layout.ts";
import type { PlacementTable, ShardAssignment } from "../../cluster/placement/table.ts";
import type { ResponseOf } from "../../edge/http/route.ts";
import type { placementSchema } from "./schema.ts";

type MovesReport = Pick<ResponseOf<typeof placementSchema>, "moves" | "problems">;
type ShardMove = MovesReport["moves"][number];

/** The number of shards whose obstacles a problem names. */
const listedMax = 3;

const reducedText = " gets three voters instead of five, so two failures can stop all repairs";

export function describeMoves(table: PlacementTable, peers: Announcements): MovesReport {
  const nameOf = (id: StoreId) => table.nodes.find((n) => n.storeId === id)?.nodeId ?? `${id}`;
  const leaders = leadersOf(table, peers);
  const full = table.nodes.filter(
    ({ storeId, state }) => state === "active" && peers.announcementOf(storeId)?.isDiskFull,
  );
  /** The nodes that lack the space for some shard. */
  const small = new Set(full.map(({ nodeId }) => nodeId));
  const refusalText = (id: StoreId, reason: string) => {
    if (reason === noSpaceReason) small.add(nameOf(id));
    return `${nameOf(id)} does not take its copy (${reason})`;
  };
  const faultsOf = ({ refusals = [], obstacle }: Partial<LedShard> = {}) => [
    ...refusals.map(({ storeId, reason }) => refusalText(storeId, reason)),
    ...(obstacle ? [obstacle] : []),
  ];
  const passedOver = ({ unfit, bytes, avoided }: LayoutShard) =>
    unfit.map(({ storeId, spareBytes, isDiskFull }) => {
      const reason = avoided.get(storeId);
      if (reason !== undefined) return refusalText(storeId, reason);
      small.add(nameOf(storeId));
      if (isDiskFull) return `the disk of ${nameOf(storeId)} is full`;
      const spare = formatBytes(Math.max(0, spareBytes));
      return `${nameOf(storeId)} has disk space for ${spare} of its ${formatBytes(bytes)}`;
    });

  function describe(assignment: ShardAssignment, shard: number): ShardMove {
    const { joining = [], leaving, startedAtMs } = assignment;
    const led = leaders.get(shard);
    const away = joining.filter((id) => !peers.announcementOf(id));
    const blockers = led
      ? [...away.map((id) => `${nameOf(id)} cannot be reached`), ...faultsOf(led)]
      : ["the shard has no leader"];
    return {
      shard,
      add: joining.map(nameOf).sort(),
      remove: leaving.map(nameOf).sort(),
      ...(startedAtMs !== undefined && { startedAt: formatTime(startedAtMs) }),
      ...led?.transfer,
      ...(blockers.length > 0 && { blockedBy: blockers.join("; ") }),
    };
  }

  // Version 0 may be incomplete, and nothing moves before it is stored.
  const goals = table.version === 0 ? [] : new ShardLayout(table, peers).shards;
  const blocked = goals.flatMap((goal) => {
    const reasons = new Set([...faultsOf(leaders.get(goal.id)), ...passedOver(goal)]);
    const risk = goal.isReduced ? reducedText : "";
    return reasons.size > 0 ? `shard ${goal.id}${risk}: ${[...reasons].join(", ")}` : [];
  });
  const moves = table.shards.flatMap((one, shard) => (one.isMoving ? describe(one, shard) : []));
  const problems: MovesReport["problems"][number][] = [];
  if (small.size > 0) {
    const text = `a disk that is too full gets no new replicas: free space on ${[...small].sort().join(", ")}`;
    problems.push({ kind: "no_space", text });
  }
  if (blocked.length > 0) {
    const more = blocked.length > listedMax ? `; and ${blocked.length - listedMax} more` : "";
    const text = `replicas cannot be placed: ${blocked.slice(0, listedMax).join("; ")}${more}: fix these nodes, or add one`;
    problems.push({ kind: "stuck_move", text });
  }
  return { moves, problems };
}
