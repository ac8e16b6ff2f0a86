import assert from "node:assert/strict";
import { test } from "node:test";
import { FilteredKv, type FilterOptions } from "../../../../src/engine/storage/filtered-kv.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { tinyFilter } from "../../../sim/tiny-filter.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const value = Buffer.from("v");
const small = { bytesMax: 1e6, scanMisses: 8, scanKeys: 400, chunkKeys: 100, idleLookups: 1e6 };

/** A filtered store whose reads and writes complete in a random order, when the test says so. */
async function open(options: Omit<FilterOptions, "metrics">, seed = 1) {
  const random = createSeededRandom(seed);
  const pending: (() => void)[] = [];
  const disk = new VirtualDisk({ unit: () => 0.5, schedule: (work) => void pending.push(work) });
  const seen = { spared: 0, missed: 0, bytes: 0 };
  const metrics = {
    spared: {
      add: (count: number) => {
        seen.spared += count;
      },
    },
    missed: {
      add: (count: number) => {
        seen.missed += count;
      },
    },
    bytes: {
      set: (bytes: number) => {
        seen.bytes = bytes;
      },
    },
  };
  const store = await createMemoryKv(disk, "/db", { createIfMissing: true });
  const below = (count: number) => Math.floor(random.unit() * count);
  const lab = {
    store,
    seen,
    below,
    kv: new FilteredKv(store, { ...options, metrics }),
    /** Replaces the filter with an empty one. */
    restart() {
      lab.kv = new FilteredKv(store, { ...options, metrics });
    },
    randomKey(prefix = "R") {
      const key = Buffer.alloc(17, prefix);
      random.fill(key.subarray(1));
      return key;
    },
    async completeOne() {
      pending.splice(below(pending.length), 1)[0]?.();
      for (let i = 0; i < 20; i++) await null;
    },
    /** Reads new keys and writes them, as creates do. Returns the share of reads that missed. */
    async create(count: number, nextKey: () => Buffer, remove?: () => Buffer | undefined) {
      const before = seen.missed;
      for (let done = 0; done < count; done += 50) {
        const batch = lab.kv.batch();
        for (let i = 0; i < 50; i++) {
          const key = nextKey();
          assert.equal(lab.kv.getSync(key), undefined);
          batch.put(key, value);
          const removed = remove?.();
          if (removed) batch.del(removed);
        }
        const writing = batch.write();
        while (pending.length > 0) await lab.completeOne();
        await writing;
      }
      return (seen.missed - before) / count;
    },
    assertFindsAll() {
      const { rows } = disk.store("/db");
      const end = rows.lowerBound("\xff\xff");
      for (let i = 0; i < end; i++) assert.ok(lab.kv.getSync(Buffer.from(rows.keyAt(i), "latin1")));
    },
  };
  return lab;
}

function timeOrderedKeys(): () => Buffer {
  let time = 0;
  return () => Buffer.from(`R${String(time++).padStart(9, "0")}`);
}

test("spares nearly all reads of random keys while the store grows, and after a restart", async () => {
  const lab = await open(small);
  assert.ok((await lab.create(8_000, lab.randomKey)) < 0.1);
  assert.ok(lab.seen.bytes < 4 * 8_000, `${lab.seen.bytes} bytes`);
  lab.assertFindsAll();
  lab.restart();
  await lab.create(2_000, lab.randomKey);
  assert.ok((await lab.create(1_000, lab.randomKey)) < 0.05);
  lab.assertFindsAll();
});

test("covers only the newest of time-ordered keys", async () => {
  const lab = await open(small);
  assert.ok((await lab.create(8_000, timeOrderedKeys())) < 0.1);
  assert.ok(lab.seen.bytes < 4_000, `${lab.seen.bytes} bytes`);
  lab.assertFindsAll();
});

test("does not grow while keys are deleted as fast as they are added", async () => {
  const lab = await open(small);
  const keys: Buffer[] = [];
  const add = () => keys[keys.push(lab.randomKey()) - 1] as Buffer;
  const remove = () => (keys.length > 500 ? keys.shift() : undefined);
  assert.ok((await lab.create(8_000, add, remove)) < 0.1);
  assert.ok(lab.seen.bytes < 2_500, `${lab.seen.bytes} bytes`);
});

test("stays within its bound, and reuses the memory of unused filters", async () => {
  const lab = await open({ ...small, bytesMax: 4_000, idleLookups: 2_000 });
  const missed = await lab.create(6_000, lab.randomKey);
  assert.ok(missed > 0.2 && missed < 0.9, `${missed} missed`);
  assert.ok(lab.seen.bytes <= 4_000, `${lab.seen.bytes} bytes`);
  await lab.create(2_200, () => lab.randomKey("u"));
  const spared = lab.seen.spared;
  await lab.create(500, () => lab.randomKey("u"));
  assert.ok(lab.seen.spared - spared > 100);
  lab.assertFindsAll();
});

test("agrees with the store in any order of scans, reads and writes", async () => {
  let spared = 0;
  for (let seed = 1; seed <= 25; seed++) {
    const lab = await open(tinyFilter, seed);
    const { kv, store, below } = lab;
    // Keys of different lengths, many of which are prefixes of others.
    const bytes = [0, 1, 82, 254, 255];
    const key = () => Buffer.from(Array.from({ length: below(5) }, () => bytes[below(5)] ?? 0));
    let batch = kv.batch();
    let writing: Promise<void> | null = null;
    for (let step = 0; step < 400; step++) {
      if (below(4) === 0) batch.del(key());
      else batch.put(key(), value);
      if (writing === null && below(3) === 0) {
        writing = batch.write().then(() => {
          writing = null;
        });
        batch = kv.batch();
      }
      if (below(2) === 0) await lab.completeOne();
      for (const probe of [key(), key(), key()]) {
        assert.deepEqual(kv.getSync(probe), store.getSync(probe), `seed ${seed}, step ${step}`);
      }
    }
    lab.assertFindsAll();
    spared += lab.seen.spared;
  }
  assert.ok(spared > 1_000, `${spared} reads spared`);
});

test("returns the values of several keys in order, if only some of them are read", async () => {
  const lab = await open(small);
  await lab.create(500, timeOrderedKeys());
  const { spared } = lab.seen;
  const reading = lab.kv.getMany(
    ["R9", "R000000499", "R8", "R000000000"].map((k) => Buffer.from(k)),
  );
  await lab.completeOne();
  assert.deepEqual(await reading, [undefined, value, undefined, value]);
  assert.ok(lab.seen.spared > spared);
  await lab.kv.close();
  assert.throws(() => lab.kv.getSync(Buffer.from("R9")), { code: "closed" });
});
