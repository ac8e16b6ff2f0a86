/** Describes recoveries of shards for operators: what each keeps, and what it may lose. */
import { formatTime } from "../../../common/base/rfc3339.ts";
import type { Announcements } from "../../cluster/placement/layout.ts";
import { type Incarnation, isBeginning } from "../../cluster/placement/table.ts";
import type { RecoveryOutcome } from "../../cluster/recovery/service.ts";
import type { ResponseOf } from "../../edge/http/route.ts";
import type { recoverySchema } from "./recovery-schema.ts";

export type RecoveryReport = ResponseOf<typeof recoverySchema>;

export function describeRecovery(
  { table, begun }: RecoveryOutcome,
  peers: Announcements,
  isDryRun: boolean,
): RecoveryReport {
  const describe = (incarnation: Omit<Incarnation, "id">, isPlanned: boolean) => {
    const { shard, source, nodeId: node, lastIndex, completeMs, beganMs } = incarnation;
    const progress = isBeginning(table, shard) ? "recovering" : "recovered";
    return {
      shard,
      state: isPlanned ? "planned" : progress,
      source,
      node,
      lastIndex,
      ...(completeMs > 0 && { completeUntil: formatTime(completeMs) }),
      ...(!isPlanned && { recoveredAt: formatTime(beganMs) }),
    } as const;
  };
  const earlier = (table.incarnations ?? []).filter(
    ({ shard }) => isDryRun || !begun.some((one) => one.shard === shard),
  );
  const away = table.nodes.filter(({ storeId }) => !peers.announcementOf(storeId));
  return {
    shards: begun.map((one) => describe(one, isDryRun)),
    earlier: earlier.map((one) => describe(one, false)).sort((a, b) => a.shard - b.shard),
    unreachable: [...new Set(away.map(({ nodeId }) => nodeId))],
    ...(table.isPaused && { paused: true }),
  };
}
