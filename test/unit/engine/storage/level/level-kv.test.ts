import assert from "node:assert/strict";
import { mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { ClassicLevel } from "classic-level";
import type { StorageEngine } from "../../../../../src/engine/storage/engine.ts";
import { createLevelEngine } from "../../../../../src/engine/storage/level/level-engine.ts";
import { createLevelKv } from "../../../../../src/engine/storage/level/level-kv.ts";
import { createNodeFiles } from "../../../../../src/engine/storage/node-files.ts";
import { type KvHarness, runKvSuite } from "../../../../contract/kv-suite.ts";
import { createSeededRandom } from "../../../../sim/seeded-random.ts";
import { tinyFilter } from "../../../../sim/tiny-filter.ts";

async function createHarness(open: StorageEngine["open"]): Promise<KvHarness> {
  const directory = await mkdtemp(join(tmpdir(), "quorumq-kv-"));
  const path = join(directory, "db");

  async function raw<T>(use: (level: ClassicLevel<Buffer, Buffer>) => Promise<T>): Promise<T> {
    const level = new ClassicLevel<Buffer, Buffer>(path, {
      keyEncoding: "buffer",
      valueEncoding: "buffer",
    });
    await level.open();
    try {
      return await use(level);
    } finally {
      await level.close();
    }
  }

  return {
    open: (options) => open(path, options ?? { createIfMissing: true }),
    putRaw: (key, record) => raw((level) => level.put(key, record)),
    getRaw: (key) => raw(async (level) => (await level.get(key)) as Buffer),
    end: () => rm(directory, { recursive: true, force: true }),
  };
}

const engine = createLevelEngine(createNodeFiles());
const journal = { bytes: 4096, random: createSeededRandom(1), inline: null };

runKvSuite("LevelDB", () => createHarness(createLevelKv));
runKvSuite("LevelDB with a filter and a journal", () =>
  createHarness((path, options) => engine.open(path, { ...options, filter: tinyFilter, journal })),
);

test("a compaction keeps every row, also during writes", async () => {
  const directory = await mkdtemp(join(tmpdir(), "quorumq-kv-"));
  const kv = await createLevelKv(join(directory, "db"), { createIfMissing: true });
  const put = async (rows: Readonly<Record<string, string>>) => {
    const batch = kv.batch();
    for (const [key, value] of Object.entries(rows))
      batch.put(Buffer.from(key), Buffer.from(value));
    await batch.write();
  };
  for (let round = 0; round < 5; round++) {
    await put({ a: `1-${round}`, b: "2", c: "3" });
    const compacting = kv.compact(Buffer.from("A"), Buffer.from("z"));
    await put({ d: `4-${round}` });
    await compacting;
  }
  const rows = await kv.range({ gte: Buffer.from("a"), lt: Buffer.from("z"), limit: 10 });
  assert.deepEqual(
    rows.map(({ value }) => value.toString()),
    ["1-4", "2", "3", "4-4"],
  );
  assert.ok(kv.writtenBytes > 50, `${kv.writtenBytes}`);
  assert.ok((await kv.diskBytes()) > 0);
  assert.equal(typeof (await kv.sizeOf(Buffer.from("a"), Buffer.from("z"))), "number");
  await kv.close();
  await rm(directory, { recursive: true, force: true });
});

test("a scan fails if it had to skip a table, and a store closes during one", async () => {
  const directory = await mkdtemp(join(tmpdir(), "quorumq-kv-"));
  const all = { gte: Buffer.from("a"), lt: Buffer.from("z"), limit: 2 };
  for (const keys of ["a", "bcd"]) {
    const kv = await createLevelKv(directory, { createIfMissing: true });
    const batch = kv.batch();
    for (const key of keys) batch.put(Buffer.from(key), Buffer.alloc(0));
    await batch.write();
    const scans = Promise.all([kv.rangeKeys(all), kv.rangeKeys({ ...all, reverse: true })]);
    const [found] = await Promise.all([scans, kv.close()]);
    assert.equal(found.join(" "), keys === "a" ? "a a" : "a,b d,c");
  }
  const tables = (await readdir(directory)).filter((name) => name.endsWith(".ldb"));
  assert.equal(tables.length, 1);
  await writeFile(join(directory, tables[0] as string), Buffer.alloc(4096));
  for (const method of ["rangeKeys", "range"] as const) {
    const kv = await createLevelKv(directory, { createIfMissing: false });
    await assert.rejects(kv[method](all), { code: "corrupt" });
    await kv.close();
  }
  await rm(directory, { recursive: true, force: true });
});
