/** Bugs by which a cluster reports itself safe when it is not, or the reverse. */
import type { Planted } from "./planted.ts";

const file = "src/server/cluster/placement/margin.ts";

export const marginBugs: readonly Planted[] = [
  {
    id: "MG1",
    what: "a node with a new disk is ready with its first replica",
    world: "margin",
    file: "src/server/cluster/placement/margin-monitor.ts",
    find: "if (shards.length === 0) cluster.recordRebuilt();",
    put: "if (shards.length >= 0) cluster.recordRebuilt();",
  },
  {
    id: "MG2",
    what: "a voter that the table lists counts as soon as its node runs, with or without the replica",
    world: "margin",
    file,
    find: "  const up = without(synced, stopped);\n",
    put: "  const listed = [...synced, ...without(holdersOf(assignment), leader.node.unreachable)];\n  const up = without(listed, stopped);\n",
  },
  {
    id: "MG3",
    what: "the placement has settled when nothing can be planned, however few copies there are",
    world: "margin",
    file: "src/server/features/placement/report.ts",
    find: "const isSettled = isSafe && ",
    put: "const isSettled = ",
  },
  {
    id: "MG4",
    what: "two followers that cannot reach each other both count",
    world: "margin",
    file,
    find: "if (!kept.some((one) => isCut(one, replica))) kept",
    put: "if (!kept.slice(0, 1).some((one) => isCut(one, replica))) kept",
  },
  {
    id: "MG5",
    what: "an election makes the surviving nodes unready",
    world: "margin",
    file: "src/server/router/router-health.ts",
    find: "return isRecent && caughtUp.had(shard);",
    put: "return false;",
  },
  {
    id: "MG6",
    what: "a move keeps transferring leadership to a voter whose disk has stalled",
    test: "test/sim/nodes/moves.test.ts",
    testName: "does not hand a shard",
    file: "src/server/cluster/placement/reconciler.ts",
    find: "last.stalledMs + constants.reconcileMs",
    put: "0",
  },
  {
    id: "MG7",
    what: "a node that was only silent is avoided as long as one that has wasted copies",
    test: "test/sim/nodes/moves.test.ts",
    testName: "gets its copy soon",
    file: "src/server/cluster/placement/refusals.ts",
    find: "(isCostly ? holdFactor : 1)",
    put: "holdFactor",
  },
  {
    id: "MG8",
    what: "a stop is decided once, and reserved even if another reservation came first",
    world: "margin",
    file: "src/server/features/placement/admin.ts",
    find: "      if (!check.mayStop) return table;\n",
    put: "      check = { mayStop: true, reasons: [] };\n",
  },
  {
    id: "MG9",
    what: "a move puts a shard's majority on nodes whose stops are reserved",
    test: "test/sim/nodes/health.test.ts",
    testName: "need the reserved nodes",
    file: "src/server/cluster/placement/planner.ts",
    find: "isUp(id) && !reserved.includes(id)",
    put: "isUp(id)",
  },
];
