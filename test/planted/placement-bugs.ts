/** Bugs in moving shards between nodes. */
import type { Planted } from "./planted.ts";

export const placementBugs: readonly Planted[] = [
  {
    id: "PL1",
    what: "a move is finished by a report about an earlier assignment",
    world: "placement",
    file: "src/server/cluster/placement/planner.ts",
    find: "current.version !== reachedVersion",
    put: "reachedVersion === 0",
  },
  {
    id: "PL2",
    what: "a node deletes its replica when a move starts, and not when it has finished",
    world: "placement",
    file: "src/server/cluster/placement/replica-host.ts",
    find: "holdersOf(assignment).includes(storeId)",
    put: "holdersOf({ ...assignment, leaving: [] }).includes(storeId)",
  },
  {
    id: "PL3",
    what: "a new leader changes the membership by an outdated table",
    world: "placement",
    file: "src/server/cluster/placement/reconciler.ts",
    find: "fenceVersion: Infinity",
    put: "fenceVersion: 0",
  },
  {
    id: "PL4",
    what: "a move that is redirected forgets the nodes that were already leaving",
    world: "placement",
    file: "src/server/cluster/placement/planner.ts",
    find: "without(holdersOf(current), members)",
    put: "without([...current.voters, ...current.learners], members)",
  },
  {
    id: "PL5",
    what: "balancing ignores the zones, and undoes the moves that they call for",
    world: "placement",
    file: "src/server/cluster/placement/layout.ts",
    find: "excessOf(shard, from, to) <= excessOf(shard, from, from)",
    put: "excessOf(shard, from, to) <= excessOf(shard, from, from) + 1",
  },
];
