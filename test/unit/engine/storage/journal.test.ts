/** A store with a journal on the virtual disk: crashes, failing syncs and damage. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { InvariantError } from "../../../../src/common/base/assert.ts";
import { replayJournal } from "../../../../src/engine/storage/journal.ts";
import { journalOverhead } from "../../../../src/engine/storage/journal-format.ts";
import { JournaledKv } from "../../../../src/engine/storage/journaled-kv.ts";
import type { Kv, KvBatch } from "../../../../src/engine/storage/kv.ts";
import { code } from "../../../contract/kv-suite.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const path = "/db";
const file = "/db/JOURNAL";
const keys = ["L1", "L2", "L3", "L4", "M1", "R1"];
const kinds = [
  "putTransient",
  "putTransient",
  "putTransient",
  "putTransient",
  "putTransient",
  "put",
  "del",
] as const;
type Op = readonly [kind: (typeof kinds)[number], key: string, value: string];
type Rows = readonly (string | undefined)[];

function machine(seed = 1) {
  const random = createSeededRandom(seed);
  // Writes of the journal and of the store complete in any order.
  const schedule = (callback: () => void): unknown =>
    setImmediate(() => (random.unit() < 0.5 ? callback() : schedule(callback)));
  const disk = new VirtualDisk({ unit: () => random.unit(), schedule });
  const files = createMemoryFiles(disk);
  files.makeDirectorySync(path);
  const open = async (bytes = 256, onDamage?: (text: string) => void) => {
    const store = await createMemoryKv(disk, path, { createIfMissing: true });
    await replayJournal(files, path, store, onDamage);
    return new JournaledKv(files, path, store, { bytes, random, inline: null });
  };
  return { random, disk, files, open };
}

function fill(batch: KvBatch, ops: readonly Op[]): KvBatch {
  for (const [kind, key, value] of ops) {
    const [name, bytes] = [Buffer.from(key), Buffer.from(value)];
    if (kind !== "putTransient") batch[kind](name, bytes);
    else batch.putTransient?.(name, [bytes.subarray(0, 1), bytes.subarray(1)]);
  }
  return batch;
}

const write = (kv: Kv, ...ops: readonly Op[]) => fill(kv.batch(), ops).write();

const rowsOf = (kv: Kv): Rows => keys.map((key) => kv.getSync(Buffer.from(key))?.toString());

function changed(rows: Rows, ops: readonly Op[]): Rows {
  const next = [...rows];
  for (const [kind, key, value] of ops)
    next[keys.indexOf(key)] = kind === "del" ? undefined : value;
  return next;
}

/** L1 is written with the first mark and so goes to the store. L2 to L4 are the journal's three records. */
async function filled() {
  const made = machine();
  const kv = await made.open();
  for (const key of keys.slice(0, 4)) await write(kv, ["putTransient", key, "v"]);
  return { ...made, kv };
}
const recordBytes = journalOverhead.record + journalOverhead.row + 3;

test("acknowledged batches survive every crash, and the in-flight batch is complete or absent", async () => {
  for (let seed = 1; seed <= 200; seed++) {
    const { random, disk, open } = machine(seed);
    const pick = <T>(all: readonly T[]) => all[Math.floor(random.unit() * all.length)] as T;
    let kv = await open();
    let rows = rowsOf(kv);
    for (let step = 0; step < 80; step++) {
      const op = (i: number): Op => [
        pick(kinds),
        pick(keys),
        `${step}.${i}`.repeat(pick([0, 1, 1, 20])),
      ];
      const ops = Array.from({ length: pick([1, 1, 2, 4]) }, (_, i) => op(i));
      const written = write(kv, ...ops);
      assert.deepEqual(rowsOf(kv), rows, "nothing is read before it is durable");
      const allowed = [changed(rows, ops)];
      if (disk.chance(0.1)) {
        disk.crash(pick(["kill", "power"] as const));
        kv = await open(pick([256, 256, 512]));
        allowed.push(rows);
      } else await written;
      rows = rowsOf(kv);
      const texts = allowed.map((one) => JSON.stringify(one));
      assert.ok(texts.includes(JSON.stringify(rows)), `seed ${seed}, step ${step}`);
    }
  }
});

test("a background batch is complete or absent after a crash, and the batches beside it survive", async () => {
  let overtaken = 0;
  for (let seed = 1; seed <= 200; seed++) {
    const { random, disk, open } = machine(seed);
    const pick = <T>(all: readonly T[]) => all[Math.floor(random.unit() * all.length)] as T;
    let kv = await open();
    let rows = rowsOf(kv);
    for (let step = 0; step < 30; step++) {
      const key = pick(keys);
      const checkpoint: Op[] = [
        [pick(["put", "del"] as const), key, `${step}`],
        ["put", "R1", `${step}`],
      ];
      let isDone = false;
      const saved = fill(kv.backgroundBatch(), checkpoint).write();
      void saved.then(() => (isDone = true)).catch(() => undefined);
      const others = keys.slice(0, 4).filter((other) => other !== key);
      let allowed: Rows[] | null = null;
      for (let left = pick([0, 1, 2, 6]); left > 0 && !allowed; left--) {
        const ops: Op[] = [["putTransient", pick(others), `${step}.${left}`.repeat(pick([1, 9]))]];
        const written = write(kv, ...ops);
        if (disk.chance(0.1)) allowed = [rows, changed(rows, ops)];
        else await written;
        if (!allowed && !isDone) overtaken++;
        rows = changed(rows, ops);
      }
      if (disk.chance(0.2)) allowed ??= [rows];
      if (allowed) {
        const lost = isDone ? [] : allowed;
        disk.crash(pick(["kill", "power"] as const));
        kv = await open();
        allowed = [...lost, ...allowed.map((one) => changed(one, checkpoint))];
      } else await saved;
      const texts = (allowed ?? [changed(rows, checkpoint)]).map((one) => JSON.stringify(one));
      rows = rowsOf(kv);
      assert.ok(texts.includes(JSON.stringify(rows)), `seed ${seed}, step ${step}`);
    }
  }
  assert.ok(overtaken > 100);
});

test("a background batch leaves the newest rows in the journal, and the next one moves them", async () => {
  const { disk, kv } = await filled();
  const stored = () => keys.filter((key) => disk.store(path).rows.get(key));
  await fill(kv.backgroundBatch(), [["del", "L3", ""]]).write();
  assert.deepEqual([stored(), rowsOf(kv).join()], [["L1", "L2"], "v,v,,v,,"]);
  await fill(kv.backgroundBatch(), [["put", "R1", "v"]]).write();
  assert.deepEqual(stored(), ["L1", "L2", "L4", "R1"]);
});

test("erasing the journal removes the deleted rows from its file, and keeps the others", async () => {
  const { disk, kv, open } = await filled();
  await fill(kv.backgroundBatch(), [["del", "L3", ""]]).write();
  const inFile = () => keys.filter((key) => Buffer.from(disk.file(file).data).includes(`${key}v`));
  assert.deepEqual(inFile(), ["L2", "L3", "L4"]);
  await Promise.all([kv.eraseJournal(), write(kv, ["putTransient", "M1", "v"])]);
  assert.deepEqual(inFile(), ["L4", "M1"]);
  disk.crash("power");
  assert.equal(rowsOf(await open()).join(), "v,v,,v,v,");
});

test("a lost write of the store is detected if later records depend on it", async () => {
  const { disk, kv, open } = await filled();
  disk.store(path).flush();
  await write(kv, ["put", "R1", "v"]);
  await write(kv, ["putTransient", "L1", "later"]);
  disk.crash("kill");
  disk.store(path).loseTail();
  await assert.rejects(open(), code("corrupt"));
});

test("transient rows reach the store with the next regular batch, unless it deletes them", async () => {
  const { disk, kv } = await filled();
  const stored = () => keys.filter((key) => disk.store(path).rows.get(key));
  assert.deepEqual(stored(), ["L1"]);
  assert.equal(String(await kv.get(Buffer.from("L2"))), "v");
  assert.equal(String(await kv.getMany(keys.map((key) => Buffer.from(key)))), "v,v,v,v,,");
  const range = { gte: Buffer.from("L"), lt: Buffer.from("M"), limit: 9 };
  await assert.rejects(kv.range(range), InvariantError);
  await write(kv, ["del", "L3", ""]);
  assert.deepEqual(stored(), ["L1", "L2", "L4"]);
});

test("after a failed sync of the journal or of the store, nothing more is written", async () => {
  for (const kind of ["putTransient", "put"] as const) {
    const { disk, kv } = await filled();
    const next = fill(kv.batch(), [["putTransient", "L1", "late"]]);
    disk.failingSyncs = 1;
    await assert.rejects(write(kv, [kind, "M1", "v"]), code("io"));
    await assert.rejects(next.write(), code("io"));
  }
});

test("any flipped bit before the last record is detected, and the intact records can be salvaged", async () => {
  for (let bit = 0; bit < 2 * recordBytes * 8; bit++) {
    const { disk, open } = await filled();
    const { data } = disk.file(file);
    data[bit >> 3] = (data[bit >> 3] as number) ^ (1 << (bit & 7));
    disk.crash("kill");
    await assert.rejects(open(), code("corrupt"), `bit ${bit}`);
    disk.crash("kill");
    const saved = rowsOf(await open(256, () => undefined)).join();
    assert.equal(saved, bit < recordBytes * 8 ? "v,,v,v,," : "v,v,,v,,");
  }
});

const losses: Record<string, (made: ReturnType<typeof machine>) => unknown> = {
  "a journal that was deleted": ({ files }) => files.removeSync(file),
  "a journal that was cut short": ({ files }) =>
    files.writeSync(file, files.readSync(file, 0, recordBytes)),
  "a store that is older than its journal": ({ disk }) => disk.store(path).loseTail(),
};
for (const [what, lose] of Object.entries(losses)) {
  test(`${what} is rejected`, async () => {
    const made = await filled();
    made.disk.crash("kill");
    lose(made);
    await assert.rejects(made.open(), code("corrupt"));
  });
}
