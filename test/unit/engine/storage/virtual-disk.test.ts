/** The simulated disk has the faults that were observed on real disks, and no others. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import { checkStoreLog } from "../../../../src/engine/storage/level/store-log.ts";
import { code, rejectsAllCalls } from "../../../contract/kv-suite.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const all = { gte: Buffer.alloc(0), lt: Buffer.alloc(8, 255), limit: 100_000 };

interface Fixture {
  readonly disk: VirtualDisk;
  readonly pending: (() => void)[];
}

function createFixture(seed: number): Fixture {
  const pending: (() => void)[] = [];
  const random = createSeededRandom(seed);
  const schedule = (callback: () => void): void => void pending.push(callback);
  return { disk: new VirtualDisk({ unit: () => random.unit(), schedule }), pending };
}

async function open({ disk }: Fixture, createIfMissing = false): Promise<Kv> {
  const kv = await createMemoryKv(disk, "/db", { createIfMissing });
  createMemoryFiles(disk).syncDirectorySync("/");
  return kv;
}

/** Runs the disk's pending work, then returns the outcome. */
async function finish<T>({ pending }: Fixture, outcome: Promise<T>): Promise<T> {
  while (pending.length > 0) pending.shift()?.();
  return outcome;
}

function begin(kv: Kv, keys: readonly string[]): Promise<void> {
  const batch = kv.batch();
  for (const key of keys) batch.put(Buffer.from(key), Buffer.from(`value of ${key}`));
  return batch.write();
}

async function putMany(fixture: Fixture, kv: Kv, from: number, to: number): Promise<void> {
  for (let i = from; i < to; i++) {
    await finish(fixture, begin(kv, [String(i).padStart(4, "0")]));
  }
}

async function keys(fixture: Fixture, kv: Kv): Promise<string[]> {
  return (await finish(fixture, kv.range(all))).map((row) => row.key.toString());
}

describe("virtual disk", () => {
  for (const kind of ["kill", "power"] as const) {
    it(`keeps acknowledged writes, and all or nothing of the batch in flight (${kind})`, async () => {
      const outcomes = new Set<string>();
      for (let seed = 0; seed < 40; seed++) {
        const fixture = createFixture(seed);
        const kv = await open(fixture, true);
        await finish(fixture, begin(kv, ["a", "b"]));
        let told = false;
        void begin(kv, ["c", "d"]).then(() => {
          told = true;
        });
        fixture.disk.crash(kind);
        await rejectsAllCalls(kv, "closed");
        const again = await open(fixture);
        outcomes.add((await keys(fixture, again)).join(""));
        assert.equal(told, false, "a dead process gets no answer");
      }
      assert.deepEqual([...outcomes].sort(), ["ab", "abcd"]);
    });
  }

  it("fails a sync: the handle is unusable, and the batch is there or not after a restart", async () => {
    const outcomes = new Set<string>();
    for (let seed = 0; seed < 40; seed++) {
      const fixture = createFixture(seed);
      const kv = await open(fixture, true);
      await finish(fixture, begin(kv, ["a"]));
      fixture.disk.failingSyncs = 1;
      const writing = begin(kv, ["b"]);
      await finish(fixture, assert.rejects(writing, code("io")));
      await rejectsAllCalls(kv, "io");
      fixture.disk.crash("kill");
      outcomes.add((await keys(fixture, await open(fixture))).join(""));
    }
    assert.deepEqual([...outcomes].sort(), ["a", "ab"]);
  });

  it("fails a write when it is full: the batch is lost and the handle unusable", async () => {
    const fixture = createFixture(1);
    const kv = await open(fixture, true);
    await finish(fixture, begin(kv, ["a"]));
    fixture.disk.full = true;
    await finish(fixture, assert.rejects(begin(kv, ["b"]), code("io")));
    fixture.disk.full = false;
    await rejectsAllCalls(kv, "io");
    fixture.disk.crash("kill");
    assert.deepEqual(await keys(fixture, await open(fixture)), ["a"]);
  });

  it("damages the log: batches are missing from the middle, and only LOG reports that", async () => {
    let gaps = 0;
    for (let seed = 0; seed < 20; seed++) {
      const fixture = createFixture(seed);
      const kv = await open(fixture, true);
      await putMany(fixture, kv, 0, 40);
      await kv.close();
      checkStoreLog(createMemoryFiles(fixture.disk), "/db");
      assert.equal(fixture.disk.store("/db").rotLog(), true);
      const again = await open(fixture);
      const left = await keys(fixture, again);
      assert.ok(left.length < 40 && left.length >= 32);
      if (left.at(-1) === "0039") gaps++;
      assert.throws(() => checkStoreLog(createMemoryFiles(fixture.disk), "/db"), code("corrupt"));
    }
    assert.ok(gaps > 0, "some loss is in the middle");
  });

  it("damages a table: no read returns a wrong value or a row that was never written", async () => {
    for (let seed = 0; seed < 200; seed++) {
      const fixture = createFixture(seed);
      const kv = await open(fixture, true);
      await putMany(fixture, kv, 0, 5);
      fixture.disk.store("/db").flush();
      assert.equal(fixture.disk.store("/db").rotTable(), true);
      const reading = kv.range(all);
      await finish(fixture, assert.rejects(reading, code("corrupt"), `seed ${seed}`));
    }
  });

  it("loses its tail without a trace: the store returns to its last flush", async () => {
    const fixture = createFixture(1);
    const kv = await open(fixture, true);
    await putMany(fixture, kv, 0, 100);
    const { logBatches, tableRows } = fixture.disk.store("/db");
    assert.deepEqual([logBatches, tableRows], [36, 64]);
    await kv.close();
    assert.equal(fixture.disk.store("/db").loseTail(), true);
    const again = await open(fixture);
    assert.equal((await keys(fixture, again)).length, 64);
    checkStoreLog(createMemoryFiles(fixture.disk), "/db");
  });

  it("a power failure may lose names that were not synced", () => {
    const outcomes = new Set<string>();
    for (let seed = 0; seed < 20; seed++) {
      const { disk } = createFixture(seed);
      const files = createMemoryFiles(disk);
      files.makeDirectorySync("/d");
      files.writeSync("/d/old", Buffer.from("x"));
      files.syncDirectorySync("/d");
      files.renameSync("/d/old", "/d/new");
      disk.crash("power");
      outcomes.add(files.listSync("/d").join());
    }
    assert.deepEqual([...outcomes].sort(), ["new", "old"]);
  });

  it("keeps synced names, and all names when only the process ends", () => {
    for (let seed = 0; seed < 20; seed++) {
      const { disk } = createFixture(seed);
      const files = createMemoryFiles(disk);
      files.makeDirectorySync("/d");
      files.writeSync("/d/a", Buffer.from("x"));
      disk.crash("kill");
      assert.deepEqual(files.listSync("/d"), ["a"]);
      files.syncDirectorySync("/d");
      disk.crash("power");
      assert.deepEqual(files.listSync("/d"), ["a"]);
    }
  });

  it("replays the same history from the same seed", async () => {
    const history = async (seed: number): Promise<string> => {
      const fixture = createFixture(seed);
      const lines: string[] = [];
      for (let round = 0; round < 12; round++) {
        const kv = await open(fixture, true);
        await putMany(fixture, kv, round * 10, round * 10 + 5);
        void begin(kv, [`in flight ${round}`]);
        fixture.disk.crash(round % 2 === 0 ? "kill" : "power");
        fixture.disk.store("/db").rotLog();
        lines.push((await keys(fixture, await open(fixture))).join());
        fixture.disk.crash("kill");
      }
      return lines.join("\n");
    };
    assert.equal(await history(3), await history(3));
    assert.notEqual(await history(3), await history(4));
  });
});
