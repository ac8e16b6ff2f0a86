/** `recover` and `--rejoin` on the data directory of a node that holds only some of the shards. */
import assert from "node:assert/strict";
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { toLogIndex, toShardId, toStoreId, toTerm } from "../../../../src/common/base/brand.ts";
import { createClock, createRandom } from "../../../../src/common/platform/system.ts";
import { stateKey } from "../../../../src/engine/shard/checkpoint.ts";
import { noopEntry } from "../../../../src/engine/shard/rebuild/rebuild.ts";
import { encodeLogEntry, entryKey } from "../../../../src/engine/shard/replication/log-store.ts";
import { writeClusterFile } from "../../../../src/engine/storage/cluster-file.ts";
import { createStorageEngine } from "../../../../src/engine/storage/default-engine.ts";
import { createNodeFiles } from "../../../../src/engine/storage/node-files.ts";
import {
  openDataDirectory,
  replicaDirectories,
} from "../../../../src/engine/storage/store-directory.ts";
import { expectedIdentityOf } from "../../../../src/server/cluster/hash-layout.ts";
import {
  readTableFile,
  writeTableFile,
} from "../../../../src/server/cluster/placement/peer-map.ts";
import { initialTable } from "../../../../src/server/cluster/placement/planner.ts";
import { encodeTable } from "../../../../src/server/cluster/placement/table-codec.ts";
import { moveDamagedStoreAside } from "../../../../src/server/cluster/rejoin.ts";
import { parseConfig } from "../../../../src/server/config/config.ts";
import { createSystemFiles } from "../../../../src/server/config/system-files.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { recoverDirectory } from "../../../../src/server/ops/recover/recover.ts";
import { makeDirectory } from "../../../integration/process.ts";
import { quiet } from "../../../sim/cluster/process-parts.ts";

const scratch = makeDirectory();
after(() => scratch.remove());

const files = createNodeFiles();
const engine = createStorageEngine(files);
const deps = {
  files,
  engine,
  openStore: engine.open,
  registry: moduleRegistry,
  random: createRandom(),
  clock: createClock(),
  print: () => undefined,
};
const peers = "n1=127.0.0.1:1,n2=127.0.0.1:2";
const raft = {
  RAFT_ENABLED: "true",
  RAFT_SELF_ID: "n1",
  RAFT_BIND_ADDR: "127.0.0.1:1",
  RAFT_PEERS: peers,
  QUORUMQ_STORAGE_NUM_SHARDS: "2",
};
const hashed = { CLUSTER_ENABLED: "true", CLUSTER_SELF_ID: "n1", CLUSTER_NODES: peers };

/**
 * The place of n1 in a shard, beside n2.
 * - alone, standby: it is the only voter, without or with n2 as a learner
 * - shared: both vote
 * - empty, absent: only n2 votes, and n1 has an empty replica or none
 */
type Role = "alone" | "standby" | "shared" | "empty" | "absent";

let count = 0;

/** Creates the data directory of n1, an initial member of its cluster. */
async function createNode(roles: readonly [Role, Role], mode: object = raft) {
  const root = `${scratch.path}/${count++}`;
  const env = { ...mode, QUORUMQ_DEV: "true", QUORUMQ_STORAGE_PATH: root };
  const { config } = parseConfig({ argv: [], env, files: createSystemFiles() });
  const expect = expectedIdentityOf(config);
  const options = { root, expect, standalone: false, create: true, allowUnsafeFilesystem: true };
  const { identity, release } = await openDataDirectory(deps, options);
  const [self, other] = [identity.storeId, toStoreId(2)];
  const initialMembers = [self, other].map((storeId, i) => {
    return { storeId, nodeId: `n${i + 1}`, raft: `127.0.0.1:${i + 1}`, http: "", grpc: "" };
  });
  const clusterId = "c".repeat(32);
  const shards = roles.map((role) => {
    const isOwn = role === "alone" || role === "standby";
    const voters = isOwn ? [self] : role === "shared" ? [other, self] : [other];
    const learners = role === "standby" ? [other] : [];
    const leader = isOwn ? self : other;
    return { version: 0, voters, learners, leaving: [], isMoving: false, leader };
  });
  const table = { ...initialTable(initialMembers, 2, 1, clusterId), shards };
  writeClusterFile(files, root, {
    clusterId,
    initialMembers,
    table: encodeTable(table).toString(),
  });
  writeTableFile(files, root, { ...table, version: 1 });
  for (const [shard, role] of roles.entries()) {
    if (role === "absent") continue;
    const { kvPath } = await replicaDirectories(deps, root, identity).create(toShardId(shard));
    if (role === "empty") continue;
    const kv = await engine.open(kvPath, { createIfMissing: false });
    const batch = kv.batch();
    const entry = { ...noopEntry, index: toLogIndex(2), term: toTerm(1) };
    batch.put(entryKey(entry.index), encodeLogEntry(entry));
    await batch.write();
    await kv.close();
  }
  await release();
  return {
    root,
    damage: (name: string) => writeFileSync(`${root}/${name}`, "damaged"),
    recover: (forceNewCluster = false) =>
      recoverDirectory(deps, config, { acceptLoss: true, forceNewCluster, yes: true }),
    async isMovedAside() {
      await moveDamagedStoreAside(deps, config, quiet);
      return !existsSync(`${root}/cluster`);
    },
    async checkpointOf(shard: number) {
      const kv = await engine.open(`${root}/shard-${shard}/db-1`, { createIfMissing: false });
      const row = await kv.get(stateKey);
      await kv.close();
      return row;
    },
  };
}

test("a hash-routed directory does not become a new cluster, whose id the others would share", async () => {
  const node = await createNode(["shared", "shared"], hashed);
  await assert.rejects(node.recover(true), /is hash-routed.*\n.*quorumq restore/);
});

test("a replica that waits for its snapshot is no shard of a new cluster", async () => {
  await assert.rejects((await createNode(["shared", "empty"])).recover(true), /only 1 of 2 shards/);
  assert.equal(await (await createNode(["shared", "shared"])).recover(true), "done");
});

test("a damaged cluster file does not make a new cluster of some of the shards", async () => {
  const node = await createNode(["alone", "absent"]);
  node.damage("cluster");
  await assert.rejects(node.recover(), /only 1 of 2 shards/);
});

test("the only copy of a shard is salvaged, and a replica beside it stays as it is", async () => {
  const node = await createNode(["alone", "shared"]);
  node.damage("shard-0/header");
  const before = await node.checkpointOf(1);
  assert.equal(await node.isMovedAside(), false);
  assert.equal(await node.recover(), "done");
  assert.deepEqual(await node.checkpointOf(1), before);
});

test("a damaged replica is not salvaged while the table names other holders", async () => {
  for (const role of ["shared", "standby", "empty"] as const) {
    const node = await createNode([role, "alone"]);
    node.damage("shard-0/header");
    await assert.rejects(node.recover(), /1 other nodes have replicas/, role);
  }
});

test("a damaged store is moved aside only if each of its shards has another voter", async () => {
  for (const role of ["shared", "standby"] as const) {
    const node = await createNode([role, "absent"]);
    node.damage("shard-0/header");
    assert.equal(await node.isMovedAside(), role === "shared");
  }
});

test("a corrupt placement file counts as none, and the store stays", async () => {
  const node = await createNode(["alone", "shared"]);
  node.damage("placement");
  assert.equal(readTableFile(files, node.root), null);
  assert.equal(await node.isMovedAside(), false);
});

test("a crash before a new replica is renamed is no damage", async () => {
  const node = await createNode(["shared", "empty"]);
  const interrupt = () => renameSync(`${node.root}/shard-1`, `${node.root}/shard-1.new`);
  interrupt();
  assert.equal(await node.isMovedAside(), false);
  interrupt();
  assert.equal(await node.recover(), "nothing");
});
