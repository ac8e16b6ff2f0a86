import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { ClassicLevel } from "classic-level";
import { StorageError } from "../../../../src/engine/storage/kv.ts";
import { createLevelEngine } from "../../../../src/engine/storage/level/level-engine.ts";
import { createLevelKv } from "../../../../src/engine/storage/level/level-kv.ts";
import { storeFiles } from "../../../../src/engine/storage/level/manifest.ts";
import { createNodeFiles } from "../../../../src/engine/storage/node-files.ts";
import { checkAtStart, Scrub } from "../../../../src/engine/storage/scrub.ts";

const MiB = 1024 * 1024;

describe("tables of a store", () => {
  const directory = mkdtempSync(join(tmpdir(), "quorumq-scrub-"));
  const path = join(directory, "db");
  const files = createNodeFiles();
  const engine = createLevelEngine(files);
  let turns = 0;
  const turn = (): Promise<void> => {
    turns++;
    return Promise.resolve();
  };

  before(async () => {
    // A small write buffer and overwritten keys cause flushes and compactions, so that tables are
    // created and removed.
    const kv = await createLevelKv(path, { createIfMissing: true, writeBufferBytes: 1 * MiB });
    const value = Buffer.alloc(2000, "v");
    for (let round = 0; round < 40; round++) {
      const batch = kv.batch();
      for (let i = 0; i < 200; i++)
        batch.put(Buffer.from(`key-${(i * 7) % 1000}-${round % 10}`), value);
      await batch.write();
    }
    await kv.close();
    // Recovery turns the log into a table, and removes unneeded files.
    const again = await createLevelKv(path, { createIfMissing: false, writeBufferBytes: 1 * MiB });
    await again.close();
  });

  after(() => rmSync(directory, { recursive: true, force: true }));

  test("the MANIFEST lists the same tables as LevelDB", async () => {
    const level = new ClassicLevel(path);
    await level.open({ compression: false });
    // Compacts, so that no background work is left.
    await level.compactRange("", "~");
    // One line per table: " <number>:<size>[…]".
    const listed = level.getProperty("leveldb.sstables").matchAll(/^ (\d+):\d+\[/gm);
    const numbers = [...listed].map((match) => Number(match[1])).sort((x, y) => x - y);
    assert.ok(numbers.length > 0);
    assert.deepEqual(storeFiles(files, path).tables, numbers);
    await level.close();
  });

  test("a table that was being written at a crash is not part of the store", async () => {
    const torn = join(path, "999999.ldb");
    writeFileSync(torn, "half a table");
    await checkAtStart(engine, path, 512 * MiB, turn);
    rmSync(torn);
  });

  test("a flipped bit in a table makes the store unusable", async () => {
    const table = engine.parts(path).at(-1)?.path ?? "";
    const whole = readFileSync(table);
    const broken = Buffer.from(whole);
    broken[100] = (broken[100] as number) ^ 4;
    writeFileSync(table, broken);
    await assert.rejects(
      checkAtStart(engine, path, 512 * MiB, turn),
      (error) => error instanceof StorageError && error.code === "corrupt",
    );
    writeFileSync(table, whole);
    turns = 0;
    await checkAtStart(engine, path, 512 * MiB, turn);
    const stepsOf = ({ bytes }: { bytes: number }) => Math.ceil(bytes / (257 * 1024));
    const steps = engine.parts(path).reduce((sum, part) => sum + stepsOf(part), 0);
    assert.ok(turns >= steps, "the event loop turns after each table, and within a large one");
  });

  test("the MANIFEST's end may be torn, but not its middle", () => {
    const manifest = join(path, readFileSync(join(path, "CURRENT"), "utf8").trim());
    const whole = readFileSync(manifest);
    const live = storeFiles(files, path).tables;
    writeFileSync(manifest, Buffer.concat([whole, Buffer.from([1, 2, 3, 4, 200, 0, 1, 9])]));
    assert.deepEqual(storeFiles(files, path).tables, live);
    const broken = Buffer.from(whole);
    broken[7] = 99; // the first edit's first tag
    writeFileSync(manifest, broken);
    assert.throws(() => storeFiles(files, path).tables, StorageError);
    writeFileSync(manifest, whole);
  });

  test("the scrub repeatedly reads every table at a limited rate and reports damage", () => {
    const timers: { readonly delayMs: number; readonly run: () => void }[] = [];
    let now = 0;
    const found: unknown[] = [];
    const scrub = new Scrub(
      {
        engine,
        clock: { monotonicMs: () => now, wallMs: () => now },
        timers: {
          after: (delayMs, run) => {
            timers.push({ delayMs, run });
            return { cancel: () => undefined };
          },
          soon: () => undefined,
        },
        onCorrupt: (error) => found.push(error),
      },
      () => [path],
    );
    const round = () => {
      const rounds = scrub.rounds;
      for (let i = 0; i < 10_000 && scrub.rounds === rounds && found.length === 0; i++) {
        const timer = timers.shift();
        if (!timer) return;
        now += timer.delayMs;
        timer.run();
      }
    };
    round();
    const total = engine.parts(path).reduce((sum, part) => sum + files.sizeSync(part.path), 0);
    assert.equal(scrub.bytes, total);
    assert.equal(scrub.rounds, 1);
    const table = engine.parts(path)[0]?.path ?? "";
    const whole = readFileSync(table);
    const broken = Buffer.from(whole);
    broken[50] = (broken[50] as number) ^ 1;
    writeFileSync(table, broken);
    round();
    assert.equal(found.length, 1);
    writeFileSync(table, whole);
  });
});
