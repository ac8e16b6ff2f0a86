/** A placement service that reports a cluster of one node, whatever the change. */
import { toStoreId } from "../../../../../../src/common/base/brand.ts";
import { initialTable } from "../../../../../../src/server/cluster/placement/planner.ts";
import { describePlacement } from "../../../../../../src/server/features/placement/report.ts";

const node = { storeId: toStoreId(1), nodeId: "n1", raft: "", http: "", grpc: "" };
const report = () =>
  describePlacement(initialTable([node], 1, 1, ""), { announcementOf: () => null });

export const fakePlacement = {
  report: async () => report(),
  checkStop: async () => ({ mayStop: true, reasons: [] }),
  reserveStop: async () => ({ mayStop: true, reasons: [] }),
  releaseStop: async () => undefined,
  update: async () => report(),
  preview: async () => report(),
  recover: async () => ({ shards: [], earlier: [], unreachable: [] }),
};
