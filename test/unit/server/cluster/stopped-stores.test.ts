/** A store begins an incarnation safely, wherever a crash or a full disk interrupts it. */
import assert from "node:assert/strict";
import { before, test } from "node:test";
import { present } from "../../../../src/common/base/assert.ts";
import { toShardId } from "../../../../src/common/base/brand.ts";
import { inspectGroup } from "../../../../src/engine/shard/rebuild/force-group.ts";
import { emptyLogStart } from "../../../../src/engine/shard/recovery.ts";
import type { StorageEngine } from "../../../../src/engine/storage/engine.ts";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { readReplicaRecord } from "../../../../src/engine/storage/replica-file.ts";
import { listDiverged, openDataDirectory } from "../../../../src/engine/storage/store-directory.ts";
import { createVoteFile } from "../../../../src/engine/storage/vote-file.ts";
import type { Incarnation } from "../../../../src/server/cluster/placement/table.ts";
import { StoppedStores } from "../../../../src/server/cluster/recovery/stopped-stores.ts";
import { moduleRegistry as registry } from "../../../../src/server/node/features.ts";
import { quiet } from "../../../sim/cluster/process-parts.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { NodeCluster } from "../../../sim/nodes/node-cluster.ts";
import { copyTree } from "../../../sim/nodes/recovery-checks.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const root = "/data";
const shard = toShardId(0);
const id = 7;
const nowMs = 1.8e12;
/** The disk of a stopped voter of three. */
let original: VirtualDisk;

before(() =>
  NodeCluster.run({ nodes: 3, settings: { "storage.numShards": 1 } }, async (cluster) => {
    const node = cluster.node("n3");
    await node.call("POST /v1/tasks", { queue: "q", payload: 1 });
    await cluster.sleep(500);
    await node.stop();
    original = node.disk;
  }),
);

function copyDisk(): VirtualDisk {
  const random = createSeededRandom(1);
  const disk = new VirtualDisk({ unit: () => random.unit(), schedule: queueMicrotask });
  copyTree(original, disk, root);
  return disk;
}

/** Starts a process. @param step - called by `stores` before each operation on the disk */
async function start(disk: VirtualDisk, step: (operation: string) => void = () => undefined) {
  disk.crash("kill");
  const files = createMemoryFiles(disk);
  const open: StorageEngine["open"] = (path, options) => createMemoryKv(disk, path, options);
  const expect = { nodeId: "n3", shardCount: 1, clusterNodes: [] };
  const { identity } = await openDataDirectory(
    { files, random: createSeededRandom(1), openStore: open },
    { root, expect, standalone: false, create: false, allowUnsafeFilesystem: false },
  );
  const stepped = new Proxy(files, {
    get:
      (target, name) =>
      (...args: unknown[]) => {
        if (!/^(exists|size|read)Sync$/u.test(String(name))) step(String(name));
        return Reflect.get(target, name).apply(target, args);
      },
  });
  const engine = { open } as StorageEngine;
  const reported: unknown[] = [];
  const tokens = { report: (one?: number) => void reported.push(one) };
  const deps = { files: stepped, engine, registry, logger: quiet, root, identity, tokens };
  const stores = new StoppedStores(deps);
  const groupOf = async () => {
    const { path, kvPath } = present(stores.directories.find(shard), "a replica");
    const kv = await open(kvPath, { createIfMissing: false });
    const vote = createVoteFile(files, path).load();
    const { membership, last } = await inspectGroup(kv, vote, emptyLogStart, registry);
    await kv.close();
    return { voters: membership.voters, promised: { term: vote.term, vote: vote.vote, last } };
  };
  const recordOf = () => readReplicaRecord(files, root, identity, shard);
  return { stores, files, identity, groupOf, recordOf, reported };
}

async function prepare(source: Incarnation["source"]) {
  const disk = copyDisk();
  const { identity, groupOf, stores } = await start(disk);
  const former = await groupOf();
  if (source === "backup") {
    const { kvPath } = present(stores.directories.find(shard), "a replica");
    stores.stage(shard, kvPath);
    copyTree(original, disk, kvPath);
  }
  // The replica has writes that a backup or an empty store lacks.
  const last = source === "replica" ? former.promised.last : { index: 0, term: 0 };
  const incarnation: Incarnation = {
    id,
    shard,
    source,
    firstVoter: identity.storeId,
    nodeId: "n3",
    follows: 0,
    lastIndex: last.index,
    lastTerm: last.term,
    lastWriteMs: 0,
    completeMs: 0,
    beganMs: nowMs,
    minToken: 0,
  };
  return { disk, former, incarnation };
}

/** Interrupts `continueAlone` at each step in turn, and passes what is left to `check`. */
async function interruptEverywhere(
  source: Incarnation["source"],
  fault: "crash" | "full disk",
  check: (
    process: Awaited<ReturnType<typeof start>>,
    prepared: Awaited<ReturnType<typeof prepare>>,
  ) => Promise<void>,
): Promise<void> {
  for (let steps = 0; ; steps++) {
    const prepared = await prepare(source);
    let left = steps;
    const process = await start(prepared.disk, (operation) => {
      const needsSpace = operation === "writeSync" || operation === "makeDirectorySync";
      if ((fault === "crash" || needsSpace) && left-- <= 0) throw new StorageError("io", fault);
    });
    const error = await process.stores.continueAlone(prepared.incarnation, null, nowMs).then(
      () => null,
      (thrown: unknown) => thrown,
    );
    if (error === null) return assert.ok(steps > 0);
    assert.match(String(error), new RegExp(fault, "u"));
    left = Number.POSITIVE_INFINITY;
    await check(fault === "crash" ? await start(prepared.disk) : process, prepared);
  }
}

for (const source of ["replica", "backup", "empty"] as const) {
  test(`a store that a crash leaves in its former group is unchanged, with source ${source}`, () =>
    interruptEverywhere(source, "crash", async ({ stores, groupOf, recordOf }, { former }) => {
      const { isHeld, incarnation = 0 } = recordOf();
      if (isHeld && incarnation === 0) return assert.deepEqual(await groupOf(), former);
      // The recovery loses, and the store returns to its group.
      await stores.discard(shard, []);
      assert.deepEqual((await stores.directories.create(shard)).tombstone, former.promised);
    }));

  for (const fault of ["crash", "full disk"] as const) {
    test(`a recovery finishes after a ${fault} at any step, with source ${source}`, () =>
      interruptEverywhere(source, fault, async (process, { former, incarnation }) => {
        const { stores, files, groupOf, recordOf } = process;
        // A recovery of shard 0 reads the settings of the others meanwhile.
        if (recordOf().isUnfinished) assert.ok(await stores.read(shard, id));
        await stores.continueAlone(incarnation, null, nowMs);
        const { voters, promised } = await groupOf();
        assert.deepEqual(voters, [incarnation.firstVoter]);
        assert.equal(promised.last.index, source === "empty" ? 1 : former.promised.last.index);
        const { isUnfinished, others } = recordOf();
        assert.deepEqual([isUnfinished, others], [false, { 0: former.promised }]);
        const setAside = listDiverged(files, root).map(({ path }) => path);
        assert.deepEqual(setAside, source === "replica" ? [] : ["/data/diverged-1"]);
        assert.ok(!files.existsSync("/data/staged-0"));
      }));
  }
}

test("a first voter reports the tokens of the replica that it sets aside", async () => {
  const { disk, incarnation } = await prepare("empty");
  const { stores, reported } = await start(disk);
  await stores.continueAlone(incarnation, null, nowMs);
  assert.deepEqual(reported, [shard]);
});

test("a shard does not continue empty if its source has vanished since the inspection", async () => {
  const { disk, incarnation } = await prepare("replica");
  const { stores } = await start(disk);
  const refuses = (source: Incarnation["source"]) =>
    assert.rejects(stores.continueAlone({ ...incarnation, source }, null, nowMs), /is gone: stop/u);
  await refuses("backup");
  await stores.discard(shard, []);
  await refuses("replica");
  await stores.directories.create(shard, id - 1);
  await refuses("replica");
});
