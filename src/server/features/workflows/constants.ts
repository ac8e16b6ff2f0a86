/** The size limits and timeouts of workflows. */
import { constants, KiB, MiB } from "../../../common/base/constants/index.ts";

export const workflowConstants = {
  /**
   * Tasks per workflow, including added ones. One step may release or cancel all, at 1 ms per
   * 1,000.
   */
  workflowTasks: constants.itemListItems + 1,
  /** Dependencies per workflow: an average of 10 per task. */
  workflowEdges: 20_000,
  /**
   * Total payload bytes in one call, unless `limits.payloadBytes` is higher. The call becomes a single
   * log command, which must fit in a peer frame together with the fields and dependencies of its tasks.
   */
  workflowBytes: 4 * MiB,
  /** Bytes of dependency results delivered with a claimed task. */
  workflowResultBytes: 256 * KiB,
  /** Encoded size of a dependency result without its name, result and error. */
  workflowResultOverheadBytes: 96,
  /** Workflow tasks that a shard caches in memory, at about 200 bytes each. */
  workflowCachedTasks: 50_000,
} as const;

/** The states that a workflow can be forced into, whatever its unfinished tasks would do. */
export const workflowEndings = ["failed", "canceled", "expired"] as const;
