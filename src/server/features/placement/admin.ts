/** The operator's view of the placement table, and the changes that an operator makes to it. */
import type { Static } from "typebox";
import { toStoreId } from "../../../common/base/brand.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { blankAnnouncement } from "../../cluster/placement/cluster-map.ts";
import * as edits from "../../cluster/placement/edits.ts";
import type { Announcements } from "../../cluster/placement/layout.ts";
import { initialTable } from "../../cluster/placement/planner.ts";
import type { PlacementTable } from "../../cluster/placement/table.ts";
import type { FeatureContext } from "../feature.ts";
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

  /** Describes this node's table, which needs no leader. Returns null until the node has joined. */
  report(): PlacementReport | null {
    const { placement, self, shards, admin } = this.context;
    const table = placement
      ? placement.map.table
      : initialTable([{ ...placeholder, nodeId: self.id }], shards.ids.length, 1, "");
    if (!table) return null;
    if (placement && table.version > 0) return describePlacement(table, placement.map);
    // A standalone node makes no announcements.
    const reachable = admin.clusterNodes().nodes.filter((node) => node.reachable);
    const report = describePlacement(table, {
      announcementOf(id) {
        const name = table.nodes.find(({ storeId }) => storeId === id)?.nodeId;
        const shardsLed = reachable.find((node) => node.id === name)?.shardsLed;
        const led = shardsLed?.map((shard) => ({ shard, term: 0, reachedVersion: 0 }));
        return led ? { ...blankAnnouncement, led } : null;
      },
    });
    return placement ? report : { ...report, problems: [] };
  }

  /** @throws QueueError invalid_argument, not_found, no_leader, unknown_outcome */
  async update(change: PlacementChange): Promise<PlacementReport> {
    const { map, store } = this.cluster();
    const table = await edits.editTable(store, map, (current) => applyChange(current, change, map));
    return describePlacement(table, map);
  }

  /** Describes the table as it would be after a change. @throws QueueError as `update` does */
  async preview(change: PlacementChange): Promise<PlacementReport> {
    const { map, store } = this.cluster();
    const peers: Announcements = {
      announcementOf: (id) =>
        id === placeholder.storeId ? blankAnnouncement : map.announcementOf(id),
    };
    const current = await edits.editTable(store, map, (table) => table);
    return describePlacement(applyChange(current, change, peers), peers);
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
  if (add !== undefined) table = edits.addNode(table, { ...placeholder, nodeId: add, zone });
  if (undrain !== undefined) table = edits.undrainNode(table, undrain);
  if (drain !== undefined) table = edits.drainNode(table, drain);
  if (remove !== undefined) table = edits.removeNode(table, remove, peers);
  return table;
}
