/** Bugs in rolling upgrades: a cluster of two releases writes the wrong format. */
import type { Planted } from "./planted.ts";

export const upgradeBugs: readonly Planted[] = [
  {
    id: "U1",
    what: "the feature level is raised while a member is down and may return with the previous release",
    file: "src/engine/shard/feature-level-manager.ts",
    find: "levels?.allows ?? 0",
    put: "levels?.allows ?? Number.POSITIVE_INFINITY",
  },
  {
    id: "U2",
    what: "the feature level is raised without checking the learners",
    file: "src/engine/shard/feature-level-manager.ts",
    find: "[...new Set([...voters, ...votersOutgoing, ...learners])]",
    put: "[...new Set([...voters, ...votersOutgoing, ...learners.slice(0, 0)])]",
    also: [
      {
        file: "src/server/cluster/feature-levels.ts",
        find: "[self, ...cluster.members()]",
        put: "[self, ...cluster.members().filter(({ storeId }) => ids.includes(storeId))]",
      },
    ],
  },
  {
    id: "U3",
    what: "a command is logged that members with the previous release cannot read",
    file: "src/engine/shard/feature-level-manager.ts",
    find: "if (source === undefined || level <= featureLevel) return null;",
    put: "if (source === undefined || level <= source.own.reads) return null;",
  },
  {
    id: "U4",
    what: "a checkpoint does not keep the feature level",
    file: "src/engine/shard/checkpoint.ts",
    find: "out.varint(state.counters.featureLevel);",
    put: "out.varint(1);",
  },
];
