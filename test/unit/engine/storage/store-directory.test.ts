/** A data directory is created completely or not at all, and is never opened as another one. */

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { toShardId } from "../../../../src/common/base/brand.ts";
import { createFenceFile } from "../../../../src/engine/storage/fence-file.ts";
import { filesystemKind } from "../../../../src/engine/storage/filesystem-kind.ts";
import { readHeader, writeHeader } from "../../../../src/engine/storage/header-file.ts";
import { type Kv, StorageError } from "../../../../src/engine/storage/kv.ts";
import { noTombstone } from "../../../../src/engine/storage/replica-file.ts";
import {
  type DataDirectory,
  type DataDirectoryDeps,
  type DataDirectoryOptions,
  listDiverged,
  openDataDirectory,
  replicaDirectories,
} from "../../../../src/engine/storage/store-directory.ts";
import { createVoteFile } from "../../../../src/engine/storage/vote-file.ts";
import { code } from "../../../contract/kv-suite.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const expect = { nodeId: "n1", shardCount: 3, clusterNodes: [] };

const options: DataDirectoryOptions = {
  root: "/data",
  expect,
  create: true,
  allowUnsafeFilesystem: false,
};

function createDisk(seed = 1): VirtualDisk {
  const random = createSeededRandom(seed);
  return new VirtualDisk({ unit: () => random.unit(), schedule: (run) => setImmediate(run) });
}

interface Hooks {
  readonly seed?: number;
  /** Called before each operation that changes the disk. */
  readonly step?: () => void;
}

async function open(
  disk: VirtualDisk,
  change: Partial<DataDirectoryOptions> = {},
  hooks: Hooks = {},
): Promise<DataDirectory> {
  return openDataDirectory(depsOf(disk, hooks), { ...options, ...change });
}

function depsOf(disk: VirtualDisk, hooks: Hooks = {}): DataDirectoryDeps {
  const files = createMemoryFiles(disk);
  const step = hooks.step ?? (() => undefined);
  const stepped = new Proxy(files, {
    get(target, name) {
      const method = Reflect.get(target, name) as (...args: unknown[]) => unknown;
      return (...args: unknown[]) => {
        step();
        return method.apply(target, args);
      };
    },
  });
  return {
    files: stepped,
    random: createSeededRandom(hooks.seed ?? 7),
    openStore: (path: string, ask: { readonly createIfMissing: boolean }): Promise<Kv> => {
      step();
      return createMemoryKv(disk, path, ask);
    },
  };
}

async function made(disk: VirtualDisk): Promise<DataDirectory> {
  const directory = await open(disk);
  await directory.release();
  return directory;
}

describe("data directory", () => {
  it("keeps a diverged replica, wherever a power loss interrupts its removal", async () => {
    const shard = toShardId(1);
    for (let steps = 0, isDone = false; !isDone; steps++) {
      const disk = createDisk(steps + 1);
      const { identity } = await made(disk);
      let left = steps;
      const step = () => assert.ok(left-- > 0, "power loss");
      const directories = replicaDirectories(depsOf(disk, { step }), "/data", identity);
      try {
        await directories.remove(shard, noTombstone, { divergedBy: 7 });
        isDone = true;
      } catch (error) {
        assert.match(String(error), /power loss/u);
      }
      disk.crash("power");
      const isHeld = (await open(disk)).shards.some((one) => one.shard === shard);
      const expected: object[] =
        isHeld && !isDone ? [] : [{ path: "/data/diverged-1", shards: [1] }];
      assert.deepEqual(listDiverged(createMemoryFiles(disk), "/data").slice(0, 1), expected);
    }
  });

  it("sets the diverged replicas of each recovery aside in a directory of their own", async () => {
    const disk = createDisk();
    const { identity } = await made(disk);
    const directories = replicaDirectories(depsOf(disk), "/data", identity);
    for (const [shard, divergedBy] of [7, 9, 9].entries())
      await directories.remove(toShardId(shard), noTombstone, { divergedBy });
    assert.deepEqual(listDiverged(createMemoryFiles(disk), "/data"), [
      { path: "/data/diverged-1", shards: [0] },
      { path: "/data/diverged-2", shards: [1, 2] },
    ]);
  });

  it("is created with one identity in every shard, and found again", async () => {
    const disk = createDisk();
    const first = await open(disk);
    assert.equal(first.isNew, true);
    assert.match(first.identity.clusterId, /^[0-9a-f]{32}$/);
    assert.ok(Number.isSafeInteger(first.identity.storeId) && first.identity.storeId > 0);
    for (const { kvPath, path, shard } of first.shards) {
      assert.equal(path, `/data/shard-${shard}`);
      assert.equal(kvPath, `${path}/db-1`);
      assert.equal(readHeader(createMemoryFiles(disk), path).storeId, first.identity.storeId);
      await (await createMemoryKv(disk, kvPath, { createIfMissing: false })).close();
      assert.equal(createVoteFile(createMemoryFiles(disk), path).load().term, 0);
      assert.equal(createFenceFile(createMemoryFiles(disk), path).load().index, 0);
    }
    await first.release();
    disk.crash("power");
    const second = await open(disk, { create: false }, { seed: 8 });
    assert.deepEqual([second.isNew, second.identity], [false, first.identity]);
  });

  it("gives different store ids to different directories", async () => {
    const ids = new Set<number>();
    for (let seed = 0; seed < 20; seed++) {
      ids.add((await open(createDisk(), {}, { seed })).identity.storeId);
    }
    assert.equal(ids.size, 20);
  });

  it("5.4-12 belongs to one process at a time", async () => {
    const disk = createDisk();
    const first = await open(disk);
    await assert.rejects(open(disk), code("locked"));
    await first.release();
    await (await open(disk)).release();
  });

  it("is not created without permission", async () => {
    const disk = createDisk();
    await assert.rejects(open(disk, { create: false }), code("missing"));
    assert.equal(createMemoryFiles(disk).existsSync("/data"), false);
  });

  const others: readonly [string, Partial<DataDirectoryOptions>][] = [
    ["5.4-11 is refused as foreign under another node", { expect: { ...expect, nodeId: "n2" } }],
    [
      "5.4-11 is refused as foreign under another shard count",
      { expect: { ...expect, shardCount: 4 } },
    ],
    [
      "5.4-11 is refused as foreign under another list of nodes",
      { expect: { ...expect, clusterNodes: ["n1=a:1"] } },
    ],
  ];
  for (const [what, change] of others) {
    it(`${what}, before anything is written`, async () => {
      const disk = createDisk();
      await made(disk);
      const before = snapshot(disk);
      await assert.rejects(open(disk, change), code("foreign"));
      assert.equal(snapshot(disk), before);
    });
  }

  it("is rejected when one of its shards comes from another store", async () => {
    const [disk, other] = [createDisk(), createDisk()];
    await made(disk);
    await (await open(other, {}, { seed: 99 })).release();
    const files = createMemoryFiles(disk);
    const header = createMemoryFiles(other).readSync("/data/shard-1/header", 0, 9999);
    files.writeSync("/data/shard-1/header", header);
    await assert.rejects(open(disk), code("foreign"));
  });

  it("is rejected when a shard is in another shard's place", async () => {
    const disk = createDisk();
    await made(disk);
    const files = createMemoryFiles(disk);
    files.writeSync("/data/shard-1/header", files.readSync("/data/shard-2/header", 0, 9999));
    await assert.rejects(open(disk), code("foreign"));
  });

  it("never creates a shard in place of a lost one", async () => {
    const disk = createDisk();
    await made(disk);
    createMemoryFiles(disk).removeSync("/data/shard-1");
    await assert.rejects(open(disk), code("missing"));
  });

  it("starts over after an interrupted creation, and removes what it left", async () => {
    const disk = createDisk();
    const files = createMemoryFiles(disk);
    for (const path of ["/data", "/data/shard-1.new"]) files.makeDirectorySync(path);
    files.writeSync("/data/shard-1.new/junk", Buffer.from("x"));
    assert.equal((await open(disk)).isNew, true);
    assert.equal(files.existsSync("/data/shard-1/junk"), false);
  });

  it("never completes a creation with a shard of another store", async () => {
    const disk = createDisk();
    await made(disk);
    const files = createMemoryFiles(disk);
    files.renameSync("/data/shard-1", "/data/shard-1.new");
    const header = readHeader(files, "/data/shard-1.new");
    const other = { ...header, clusterId: "0".repeat(32) };
    writeHeader(files, "/data/shard-1.new", other);
    await assert.rejects(open(disk), code("foreign"));
    assert.equal(files.existsSync("/data/shard-1"), false);
    writeHeader(files, "/data/shard-1.new", header);
    assert.equal((await open(disk)).isNew, false);
  });

  for (const name of ["header", "current", "db-1"]) {
    it(`is rejected when ${name} of a shard is missing`, async () => {
      const disk = createDisk();
      await made(disk);
      createMemoryFiles(disk).removeSync(`/data/shard-2/${name}`);
      await assert.rejects(open(disk), code("missing"));
    });
  }

  for (const name of ["header", "current"]) {
    it(`finds every flipped bit in ${name}`, async () => {
      for (let seed = 0; seed < 60; seed++) {
        const disk = createDisk(seed);
        await made(disk);
        disk.rotFile(`/data/shard-0/${name}`);
        await assert.rejects(open(disk), code("corrupt"), `seed ${seed}`);
      }
    });
  }

  it("5.4-10 rejects memory and network filesystems, unless the configuration allows them", async () => {
    for (const type of [0x01021994, 0x6969]) {
      const disk = createDisk();
      disk.filesystemType = type;
      await assert.rejects(open(disk), code("unsuitable"));
      const directory = await open(disk, { allowUnsafeFilesystem: true });
      assert.equal(directory.isNew, true);
    }
    const odd = createDisk();
    odd.filesystemType = 0x794c7630;
    assert.equal((await open(odd)).isNew, true);
    assert.deepEqual(filesystemKind(odd.filesystemType), { kind: "unknown", name: "0x794c7630" });
  });

  it("is complete or absent after a crash at any step of its creation", async () => {
    class Crash extends Error {}
    let finished = false;
    let resumed = 0;
    for (let at = 1; !finished; at++) {
      for (const kind of ["kill", "power"] as const) {
        const disk = createDisk(at);
        let left = at;
        const step = (): void => {
          if (--left === 0) {
            disk.crash(kind);
            throw new Crash();
          }
        };
        const error = await open(disk, {}, { step }).then(
          () => undefined,
          (thrown: unknown) => thrown,
        );
        finished = error === undefined;
        if (finished) break;
        assert.ok(error instanceof Crash || error instanceof StorageError, String(error));
        const directory = await open(disk, {}, { seed: 1000 + at });
        assert.equal(directory.shards.length, 3, `${kind} at step ${at}`);
        if (!directory.isNew) resumed++;
      }
    }
    assert.ok(resumed > 0, "some crash came between the renames");
  });
});

describe("a data directory whose shards come and go", () => {
  const member = { standalone: false };
  const one = toShardId(1);
  const tombstone = { term: 7, vote: 42, last: { index: 90, term: 6 } };
  const replicasOf = (disk: VirtualDisk, { identity }: DataDirectory, hooks: Hooks = {}) =>
    replicaDirectories(depsOf(disk, hooks), "/data", identity);

  async function reopen(disk: VirtualDisk, change: Partial<DataDirectoryOptions> = member) {
    disk.crash("power");
    const directory = await open(disk, change, { seed: 99 });
    return { ...directory, numbers: directory.shards.map(({ shard }) => shard) };
  }

  it("keeps its identity without any shard, from the start or later", async () => {
    for (const change of [member, {}]) {
      const disk = createDisk();
      const first = await open(disk, change);
      for (const { shard } of first.shards) await replicasOf(disk, first).remove(shard, tombstone);
      const { identity, numbers, isNew } = await reopen(disk);
      assert.deepEqual([identity, numbers, isNew], [first.identity, [], false]);
    }
  });

  it("is refused as foreign under another node, even without any shard", async () => {
    const disk = createDisk();
    await open(disk, member);
    const other = { ...member, expect: { ...expect, nodeId: "n2" } };
    await assert.rejects(reopen(disk, other), code("foreign"));
  });

  it("detects the loss of a replica that was created later", async () => {
    const disk = createDisk();
    await replicasOf(disk, await open(disk, member)).create(one);
    const files = createMemoryFiles(disk);
    files.removeSync("/data/shard-1");
    files.syncDirectorySync("/data");
    await assert.rejects(reopen(disk), code("missing"));
  });

  it("passes the term, vote and log position of a dropped replica to the next one", async () => {
    const disk = createDisk();
    await replicasOf(disk, await open(disk)).remove(one, tombstone);
    await replicasOf(disk, await reopen(disk)).create(one);
    assert.deepEqual((await reopen(disk)).shards[1]?.tombstone, tombstone);
    const vote = createVoteFile(createMemoryFiles(disk), "/data/shard-1").load();
    assert.deepEqual(vote, { term: 7, vote: 42 });
  });

  it("keeps the tombstone of each incarnation for when that one returns", async () => {
    const disk = createDisk();
    const later = { term: 9, vote: 1, last: { index: 95, term: 9 } };
    const replace = async (dropped: typeof tombstone, incarnation: number) => {
      await replicasOf(disk, await reopen(disk, {})).remove(one, dropped);
      return (await replicasOf(disk, await reopen(disk, {})).create(one, incarnation)).tombstone;
    };
    assert.deepEqual(await replace(tombstone, 5), noTombstone);
    assert.deepEqual(await replace(later, 0), tombstone);
    assert.deepEqual(await replace(tombstone, 5), later);
  });

  it("finishes a removal that left a part of the replica", async () => {
    for (const gone of ["header", "db-1"]) {
      const disk = createDisk();
      const files = createMemoryFiles(disk);
      const { identity } = await open(disk);
      files.remove = async (path) => files.removeSync(`${path}/${gone}`);
      await replicaDirectories({ ...depsOf(disk), files }, "/data", identity).remove(
        one,
        tombstone,
      );
      files.syncDirectorySync("/data/shard-1");
      assert.deepEqual((await reopen(disk)).numbers, [0, 2]);
      assert.equal(files.existsSync("/data/shard-1"), false);
    }
  });

  it("has a whole replica or none after a crash at any step of a removal and a creation", async () => {
    const outcomes = new Set<string>();
    for (let at = 1, isFinished = false; !isFinished; at++) {
      for (const kind of ["kill", "power"] as const) {
        const disk = createDisk(at);
        let left = at;
        const step = () => {
          if (--left > 0) return;
          if (left === 0) disk.crash(kind);
          throw new Error("crashed");
        };
        const replicas = replicasOf(disk, await open(disk), { step });
        const done = replicas.remove(one, tombstone).then(() => replicas.create(one));
        isFinished = (await done.catch(() => null)) !== null;
        if (isFinished) break;
        const after = await open(disk);
        const hasTombstone = replicasOf(disk, after).tombstoneOf(one) !== null;
        outcomes.add(`${after.shards.length} shards, tombstone ${hasTombstone}`);
      }
    }
    const expected = [
      "2 shards, tombstone true",
      "3 shards, tombstone false",
      "3 shards, tombstone true",
    ];
    assert.deepEqual([...outcomes].sort(), expected);
  });

  it("of the hash-routed mode takes other shards, and opens as a member of a Raft cluster", async () => {
    const disk = createDisk();
    const hashed = { expect: { ...expect, clusterNodes: ["n0=a:1", "n00=b:1", "n1=c:1"] } };
    await replicasOf(disk, await open(disk, hashed)).create(one);
    assert.deepEqual((await reopen(disk, hashed)).numbers, [1, 2]);
    assert.deepEqual((await reopen(disk)).numbers, [1, 2]);
    await assert.rejects(reopen(disk, {}), code("foreign"));
  });
});

/** All names and contents of the tree, except the lock. */
function snapshot(disk: VirtualDisk): string {
  const lines: string[] = [];
  const walk = (path: string): void => {
    const node = disk.find(path);
    if (node?.kind === "file") lines.push(`${path} ${node.data.toString("hex")}`);
    else for (const name of node?.entries.keys() ?? []) walk(`${path}/${name}`);
  };
  walk("");
  return lines.sort().join("\n");
}
