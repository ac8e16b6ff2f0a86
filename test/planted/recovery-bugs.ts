/** Bugs that show after a restore, a recovery or a change of addresses. Tests of whole nodes detect them. */
import type { Planted } from "./planted.ts";

const test = "test/integration/cluster/restore.test.ts";
const simulated = "test/sim/nodes/recovery.test.ts";

export const recoveryBugs: readonly Planted[] = [
  {
    id: "RS1",
    what: "a restored node serves beside the cluster that it came from",
    file: "src/server/cluster/split-brain.ts",
    find: 'soleBootstrap && this.isOnlyVoter() ? this.checkPeers(soleBootstrap) : "";',
    put: '"" as string;',
    test,
    testName: "restored nodes do not serve",
  },
  {
    id: "RS2",
    what: "after a restore, the third node is refused once the second has joined",
    file: "src/server/cluster/cluster.ts",
    find: "isAlone ? this.options.peers : this.splitBrain.awaited()",
    put: "isAlone ? this.options.peers : []",
    test,
    testName: "restored nodes do not serve",
  },
  {
    id: "RS3",
    what: "a resource that was released after the backup stays owned",
    file: "src/server/features/ownership/commands.ts",
    find: "  historyLost: revokeAll,\n",
    put: "",
    test,
    testName: "a resource that was released after the backup",
  },
  {
    id: "RS4",
    what: "a second restore of one backup gives the same tokens as the first",
    file: "src/engine/shard/rebuild/token-floor.ts",
    find: "Math.max(byClock, last.position + margin, named);",
    put: "Math.max(last.position + marginEntries, named);",
    test,
    testName: "each restore of one backup",
  },
  {
    id: "AD1",
    what: "a member that has moved is not dialed at its configured address",
    file: "src/server/cluster/cluster.ts",
    find: "const sources = [...members, ...this.options.peers];",
    put: "const sources = members;",
    test: "test/integration/cluster/addresses.test.ts",
    testName: "all nodes move",
  },
  {
    id: "RC1",
    what: "the former majority of a recovered shard keeps its replicas, and returns as a second group",
    file: "src/server/cluster/placement/replica-host.ts",
    find: "return isListed(table, storeId) || !isSoleHolder(table, shard, former.nodeId);",
    put: "return incarnationOf(table, shard)?.firstVoter === storeId;",
    test: simulated,
    testName: "former majority",
  },
  {
    id: "RC2",
    what: "a restarted majority serves before it has asked its peers for the table",
    file: "src/server/cluster/network.ts",
    find: "this.splitBrain.suspension() || this.startupCheck.suspension()",
    put: "this.splitBrain.suspension()",
    test: simulated,
    testName: "former majority",
  },
  {
    id: "RC3",
    what: "a majority that was removed after the recovery never learns of it",
    file: "src/server/cluster/cluster.ts",
    find: "      ...this.uninformed(),\n",
    put: "      ...this.uninformed().slice(0, 0),\n",
    test: simulated,
    testName: "former majority",
  },
  {
    id: "RC4",
    what: "a recovered shard keeps the settings of its source",
    file: "src/engine/shard/rebuild/settings-copy.ts",
    find: "  align(registry, source, state, at);\n",
    put: "  align(registry, state, state, at);\n",
    test: simulated,
    testName: "from a backup",
  },
];
