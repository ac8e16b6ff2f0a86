/** LevelDB 1.20 does not report a flipped bit on disk, so our own checks must. */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { finishSlices } from "../../../src/common/base/fair-scheduler.ts";
import { StorageError } from "../../../src/engine/storage/kv.ts";
import { createLevelKv } from "../../../src/engine/storage/level/level-kv.ts";
import { checkStoreLog } from "../../../src/engine/storage/level/store-log.ts";
import { checkTable, tableParts } from "../../../src/engine/storage/level/table-check.ts";
import { createNodeFiles } from "../../../src/engine/storage/node-files.ts";
import { code } from "../../contract/kv-suite.ts";
import { Cleanup, makeDirectory } from "./machine.ts";
import { all, checkRows, compact, storeFiles, writeRows } from "./rows.ts";

const cleanup = new Cleanup();
const files = createNodeFiles();
const rows = { from: 0, to: 2000, bytes: 128 };

afterEach(() => cleanup.run());

async function writeStore(): Promise<string> {
  const path = join(makeDirectory(cleanup), "db");
  const kv = await createLevelKv(path, { createIfMissing: true });
  await writeRows(kv, rows, 10);
  await kv.close();
  return path;
}

describe("bit rot", () => {
  it("in a log file: the store opens, rows are missing from the middle, and LOG reports it", async () => {
    const path = await writeStore();
    const [log, ...others] = storeFiles(path, ".log");
    assert.ok(log !== undefined && others.length === 0);
    const bytes = readFileSync(log);
    flip(bytes, bytes.length * 4);
    writeFileSync(log, bytes);
    const kv = await createLevelKv(path, { createIfMissing: false });
    const found = checkRows(await kv.range(all), rows.bytes);
    await kv.close();
    assert.ok(found.size < 2000 && found.has(0) && found.has(1999), `${found.size} of 2000`);
    assert.throws(() => checkStoreLog(files, path), code("corrupt"));
  });

  it("in a table: 200 flips give no wrong value, and the check of tables finds every one", async () => {
    const path = await writeStore();
    await compact(path);
    const [table, ...others] = storeFiles(path, ".ldb");
    assert.ok(table !== undefined && others.length === 0);
    assert.deepEqual(
      tableParts(files, path).map((part) => part.path),
      [table],
    );
    finishSlices(checkTable(files, table));
    const whole = readFileSync(table);
    const flips = 200;
    let noticed = 0;
    for (let n = 0; n < flips; n++) {
      const bytes = Buffer.from(whole);
      flip(bytes, Math.floor(((n + 0.5) / flips) * whole.length * 8));
      writeFileSync(table, bytes);
      assert.throws(() => finishSlices(checkTable(files, table)), code("corrupt"), `flip ${n}`);
      if ((await readAll(path)) === undefined) noticed++;
    }
    assert.ok(noticed >= flips * 0.8, `reads noticed ${noticed} of ${flips}`);
  });

  it("in the footer, the index or the end of a table: found by the check", async () => {
    const path = await writeStore();
    await compact(path);
    const table = tableParts(files, path)[0]?.path ?? "";
    const whole = readFileSync(table);
    for (let bit = (whole.length - 400) * 8; bit < whole.length * 8; bit++) {
      const bytes = Buffer.from(whole);
      flip(bytes, bit);
      writeFileSync(table, bytes);
      assert.throws(() => finishSlices(checkTable(files, table)), code("corrupt"), `bit ${bit}`);
    }
    for (const size of [0, 47, 4096, whole.length - 1]) {
      writeFileSync(table, whole.subarray(0, size));
      assert.throws(() => finishSlices(checkTable(files, table)), code("corrupt"), `${size} bytes`);
    }
  });
});

/** Numbers of all rows, or undefined if the damage was noticed. */
async function readAll(path: string): Promise<Set<number> | undefined> {
  const kv = await createLevelKv(path, { createIfMissing: false });
  try {
    return checkRows(await kv.range(all), rows.bytes);
  } catch (error) {
    if (!(error instanceof StorageError)) throw error;
    return undefined;
  } finally {
    await kv.close();
  }
}

function flip(bytes: Buffer, bit: number): void {
  bytes[bit >> 3] = (bytes[bit >> 3] as number) ^ (1 << (bit & 7));
}
