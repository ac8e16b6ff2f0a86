/** The operator's view of the placement table, and the changes that an operator makes to it. */
import type { Static } from "typebox";
import { present } from "../../../common/base/assert.ts";
import { toStoreId } from "../../../common/base/brand.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { minTokenMax } from "../../../engine/shard/rebuild/token-floor.ts";
import { blankAnnouncement } from "../../cluster/placement/cluster-map.ts";
import * as edits from "../../cluster/placement/edits.ts";
import type { Announcements } from "../../cluster/placement/layout.ts";
import { type Measurement, projectMargins } from "../../cluster/placement/margin.ts";
import {
  checkRemoval,
  marginLossText,
  removalObstacle,
} from "../../cluster/placement/margin-texts.ts";
import { initialTable } from "../../cluster/placement/planner.ts";
import {
  checkNoStopReserved,
  checkReservationHolder,
  reasonsAgainstStop,
  reservationsOf,
  reservationText,
  reserveStop,
} from "../../cluster/placement/stop-reservations.ts";
import type { PlacementTable } from "../../cluster/placement/table.ts";
import type { FeatureContext } from "../feature.ts";
import { describeRecovery, type RecoveryReport } from "./recovery-report.ts";
import type { recoverShardsBody } from "./recovery-schema.ts";
import { describePlacement, type PlacementReport } from "./report.ts";
import type { planPlacementBody, updatePlacementBody } from "./schema.ts";

type PlacementChange = Static<typeof updatePlacementBody> & Static<typeof planPlacementBody>;

/** Stands for a standalone node, or for the node that a preview adds. */
const placeholder = { storeId: toStoreId(1), raft: "", http: "", grpc: "" };

export class PlacementAdmin {
  private readonly context: FeatureContext;

  constructor(context: FeatureContext) {
    this.context = context;
  }

  /** Describes this node's table, which needs no leader. @throws QueueError no_leader */
  async report(): Promise<PlacementReport> {
    const measured = await this.measure();
    const { table, margins } = measured;
    const { placement, clock } = this.context;
    if (!placement) return { ...describePlacement(table, this.alone(), margins), problems: [] };
    const report = describePlacement(table, placement.map, margins);
    const nowMs = clock.wallMs();
    const reserved = (margins.isRemoved ? [] : reservationsOf(measured, nowMs)).map((one) => {
      return { kind: "stop_reserved", text: reservationText(one, nowMs) } as const;
    });
    return { ...report, problems: [...report.problems, ...reserved] };
  }

  /** @throws QueueError not_found, no_leader */
  async checkStop(nodeId: string, holder?: string) {
    return this.decideStop(await this.measure(), nodeId, holder);
  }

  /**
   * Like `checkStop`, and records a permission in the table. Each attempt surveys the nodes after it
   * has read the table, and commits only if that is unchanged. So a node that was permitted to stop
   * earlier is either still reserved, or surveyed as it is after its stop.
   * @throws QueueError as `update` does
   */
  async reserveStop(nodeId: string, ttlSeconds: number, holder?: string) {
    // A refusal needs no leader of shard 0, and a standalone node always refuses.
    let check = await this.checkStop(nodeId, holder);
    if (!check.mayStop) return check;
    const { map, store } = this.cluster();
    await edits.editTable(store, map, async (table) => {
      const measured = await this.measure();
      check = this.decideStop(measured, nodeId, holder);
      if (!check.mayStop) return table;
      const nowMs = this.context.clock.wallMs();
      return {
        ...table,
        stopReservations: reserveStop(measured, nodeId, nowMs, 1000 * ttlSeconds, holder),
      };
    });
    return check;
  }

  /** @throws QueueError as `update` does */
  async releaseStop(nodeId: string, holder: string | undefined, force: boolean): Promise<void> {
    const { placement, clock } = this.context;
    const release = async (table: PlacementTable) => {
      if (!force)
        checkReservationHolder(
          { ...(await this.measure()), table },
          nodeId,
          clock.wallMs(),
          holder,
        );
      return edits.releaseStop(table, nodeId);
    };
    if (placement) await edits.editTable(placement.store, placement.map, release);
    else await release((await this.measure()).table);
  }

  private decideStop(measured: Measurement, nodeId: string, holder?: string) {
    const reasons = reasonsAgainstStop(measured, nodeId, this.context.clock.wallMs(), holder);
    return { mayStop: reasons.length === 0, reasons };
  }

  private async measure(): Promise<Measurement> {
    const { placement, self, shards } = this.context;
    if (!placement) {
      const table = initialTable([{ ...placeholder, nodeId: self.id }], shards.ids.length, 1, "");
      return { table, survey: [], margins: projectMargins(table, this.alone()) };
    }
    const measured = await placement.margins.measure();
    if (measured) return measured;
    throw new QueueError("no_leader", "this node does not belong to the cluster yet");
  }

  /** Returns what a standalone node would announce. */
  private alone(): Announcements {
    const { shardsLed = [] } = this.context.admin.clusterNodes().nodes[0] ?? {};
    const led = shardsLed.map((shard) => ({ shard, term: 0, reachedVersion: 0 }));
    return { announcementOf: () => ({ ...blankAnnouncement, led }) };
  }

  /** @throws QueueError invalid_argument, not_found, no_leader, unknown_outcome */
  async update(change: PlacementChange): Promise<PlacementReport> {
    const { map, store } = this.cluster();
    const { remove, force, ...others } = change;
    await edits.editTable(store, map, async (current) => {
      const next = applyChange(current, change, map);
      if (remove === undefined || force) return next;
      checkRemoval(applyChange(current, others, map), next, map);
      await checkNoStopReserved(current, remove, () => this.measure(), this.context.clock);
      return next;
    });
    return this.report();
  }

  /** Describes the table as it would be after a change. @throws QueueError as `update` does */
  async preview(change: PlacementChange): Promise<PlacementReport> {
    const { map, store } = this.cluster();
    const peers: Announcements = {
      announcementOf: (id) =>
        id === placeholder.storeId ? blankAnnouncement : map.announcementOf(id),
    };
    const current = await edits.editTable(store, map, (table) => table);
    const next = applyChange(current, change, peers);
    const report = describePlacement(next, peers);
    const loss = marginLossText(current, next, peers);
    const { remove, ...others } = change;
    const obstacle = remove && removalObstacle(applyChange(current, others, peers), next, peers);
    const text = obstacle
      ? `the removal is refused without force (--force): ${obstacle}`
      : loss && `after this change, ${loss}`;
    if (text === "") return report;
    return { ...report, problems: [{ kind: "lower_margin", text }, ...report.problems] };
  }

  /** @throws QueueError as `RecoveryService.recover` does */
  async recover(request: Static<typeof recoverShardsBody>): Promise<RecoveryReport> {
    const { map } = this.cluster();
    const minToken = Number(request.minToken ?? 0);
    if (minToken > minTokenMax) {
      const text = `minToken: must be at most ${minTokenMax}`;
      throw new QueueError("invalid_argument", text, { field: "minToken" });
    }
    const recovery = present(this.context.recovery, "a member of a cluster can recover shards");
    const outcome = await recovery.recover({ ...request, minToken });
    return describeRecovery(outcome, map, !request.acceptLoss);
  }

  private cluster() {
    const { placement } = this.context;
    if (placement) return placement;
    throw new QueueError("invalid_argument", "raft.enabled is not set, so the placement is fixed");
  }
}

function applyChange(current: PlacementTable, change: PlacementChange, peers: Announcements) {
  const { replicas, paused, add, zone = "", undrain, drain, remove } = change;
  let table = current;
  if (replicas !== undefined) table = edits.setReplicas(table, replicas);
  if (paused !== undefined) table = edits.setPaused(table, paused);
  if (change.bytesPerSecond !== undefined) table = edits.setMoveRate(table, change.bytesPerSecond);
  if (add !== undefined) table = edits.addNode(table, { ...placeholder, nodeId: add, zone });
  if (undrain !== undefined) table = edits.undrainNode(table, undrain);
  if (drain !== undefined) table = edits.drainNode(table, drain);
  if (remove !== undefined) table = edits.removeNode(table, remove, peers);
  return table;
}
