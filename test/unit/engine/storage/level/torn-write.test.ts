/** Power failures that leave a log with its full length and zeros at its end, with LevelDB itself. */
import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { createLevelEngine } from "../../../../../src/engine/storage/level/level-engine.ts";
import { createLevelKv } from "../../../../../src/engine/storage/level/level-kv.ts";
import { logFault } from "../../../../../src/engine/storage/level/torn-write.ts";
import { createNodeFiles } from "../../../../../src/engine/storage/node-files.ts";
import { code } from "../../../../contract/kv-suite.ts";

const page = 4096;
const block = 32 * 1024;
let root: string;
let name: string;
/** The log after twenty small synced writes, and after a large one after them. */
let before20: Buffer;
let log: Buffer;

before(async () => {
  root = mkdtempSync(join(tmpdir(), "quorumq-torn-"));
  const kv = await createLevelKv(join(root, "db"), { createIfMissing: true });
  const put = async (key: string, bytes: number) => {
    const batch = kv.batch();
    batch.put(Buffer.from(key), Buffer.alloc(bytes, key));
    await batch.write();
  };
  for (let i = 10; i < 30; i++) await put(`a${i}`, 300);
  name = readdirSync(join(root, "db")).find((one) => one.endsWith(".log")) ?? "";
  before20 = readFileSync(join(root, "db", name));
  await put("b", 50_000);
  log = readFileSync(join(root, "db", name));
  cpSync(join(root, "db"), join(root, "cut"), { recursive: true });
  await kv.close();
});

after(() => rmSync(root, { recursive: true, force: true }));

/** Opens a copy of the store whose log is as a power failure left it. */
async function rowsAfter(change: (log: Buffer) => Buffer): Promise<string[]> {
  const path = mkdtempSync(join(root, "try-"));
  cpSync(join(root, "cut"), path, { recursive: true });
  writeFileSync(join(path, name), change(Buffer.from(log)));
  const kv = await createLevelEngine(createNodeFiles()).open(path, { createIfMissing: false });
  try {
    const range = { gte: Buffer.from("a"), lt: Buffer.from("z"), limit: 100 };
    return (await kv.range(range)).map(({ key }) => key.toString());
  } finally {
    await kv.close();
  }
}

const all = Array.from({ length: 20 }, (_, i) => `a${i + 10}`);

describe("the last write of a log was not synced", () => {
  const from = () => before20.length;
  const nextPage = () => Math.ceil((from() + 1) / page) * page;
  const cases: readonly (readonly [string, (log: Buffer) => Buffer])[] = [
    ["nothing of it came", (bytes) => bytes.fill(0, from())],
    ["its head came", (bytes) => bytes.fill(0, from() + 2_000)],
    ["its first pages came", (bytes) => bytes.fill(0, nextPage() + page)],
    ["its first block came", (bytes) => bytes.fill(0, block)],
    ["all but its end came", (bytes) => bytes.fill(0, bytes.length - 10)],
    ["all but its first page came", (bytes) => bytes.fill(0, from(), nextPage())],
    ["it is cut short", (bytes) => bytes.subarray(0, from() + 3_000)],
  ];
  for (const [what, change] of cases) {
    test(`${what}: the store opens with all that was synced`, async () => {
      assert.deepEqual(await rowsAfter(change), all);
    });
  }
});

test("an intact log is left unchanged", async () => {
  assert.equal(logFault(log), null);
  assert.deepEqual(await rowsAfter((bytes) => bytes), [...all, "b"]);
});

test("damage followed by valid writes is rejected", async () => {
  for (const at of [100, 2_000]) {
    const damaged = rowsAfter((bytes) => bytes.fill(0, at, at + 350));
    await assert.rejects(damaged, code("corrupt"));
  }
});

test("no flipped bit before the last write is mistaken for a torn write", () => {
  const writeBytes = before20.length / 20;
  for (let bit = 0; bit < 8 * writeBytes; bit++) {
    const damaged = Buffer.from(before20);
    const at = 17 * writeBytes + (bit >> 3);
    damaged[at] = (damaged[at] as number) ^ (1 << (bit & 7));
    assert.deepEqual(logFault(damaged), { at: 17 * writeBytes, isTorn: false }, `bit ${bit}`);
  }
});

test("a length that leads past the end of the log is rejected, and salvage names the log", async () => {
  const damaged = Buffer.from(before20);
  damaged.writeUInt16LE(20_000, before20.length / 2 + 4);
  const path = mkdtempSync(join(root, "try-"));
  cpSync(join(root, "cut"), path, { recursive: true });
  writeFileSync(join(path, name), damaged);
  const engine = createLevelEngine(createNodeFiles());
  await assert.rejects(engine.open(path, { createIfMissing: false }), code("corrupt"));
  const salvage = await engine.salvage(path, `${path}-copy`);
  await salvage.close();
  assert.match(salvage.damages.join(), /\.log: the write at byte \d+ is damaged/u);
});
