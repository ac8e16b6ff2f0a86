/** The backup format: archives round-trip, and anything else is rejected. */
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { describe, test } from "node:test";
import { gzipSync } from "node:zlib";
import { pack } from "tar-stream";
import type { StoreCopy } from "../../../../src/engine/storage/store-copy.ts";
import { readArchive, writeArchive } from "../../../../src/server/ops/backup/archive.ts";

const head = { release: "1.2.3", nodeId: "n1", createdAtMs: 5, shardCount: 2, shards: [0, 1] };
const large = Buffer.alloc(700_000, "0123456789");
const stores = [
  { "000005.log": large, CURRENT: Buffer.from("x") },
  { "000007.ldb": Buffer.alloc(0) },
];

/** Copies in memory, and how many are closed. */
function copies() {
  const state = { closed: 0 };
  const all = stores.map((files): StoreCopy => {
    const bytesOf = new Map<string, Buffer>(Object.entries(files));
    return {
      files: [...bytesOf].map(([name, { length }]) => ({ name, bytes: length })),
      read: async ({ name }, at, size) =>
        (bytesOf.get(name) ?? Buffer.alloc(0)).subarray(at, at + size),
      close: () => {
        state.closed++;
      },
    };
  });
  return { all, state };
}

async function readAll(bytes: Buffer) {
  const archive = await readArchive(Readable.from([bytes]), "a backup");
  const files: [number, string, Buffer][] = [];
  for await (const { shard, file, chunks } of archive.files) {
    const parts: Buffer[] = [];
    for await (const chunk of chunks) parts.push(chunk);
    files.push([shard, file.name, Buffer.concat(parts)]);
  }
  return { head: archive.manifest, files };
}

const isCorrupt = { name: "StorageError", code: "corrupt" };

describe("a backup's archive", () => {
  test("round-trips with and without compression, and closes the copies", async () => {
    const { all, state } = copies();
    const bytes = await buffer(writeArchive(head, all));
    assert.equal(state.closed, 2);
    for (const form of [bytes, gzipSync(bytes)]) {
      const { files, ...rest } = await readAll(form);
      assert.deepEqual(rest.head, head);
      assert.deepEqual(
        files.map(([shard, name]) => `${shard}/${name}`),
        ["0/000005.log", "0/CURRENT", "1/000007.ldb"],
      );
      assert.ok(files[0]?.[2].equals(large));
    }
  });

  test("closes the copies when it is aborted", async () => {
    const { all, state } = copies();
    const archive = writeArchive(head, all);
    await new Promise((resolve) => archive.once("readable", resolve));
    const closed = new Promise((resolve) => archive.once("close", resolve));
    archive.destroy();
    await closed;
    assert.equal(state.closed, 2);
  });

  test("is rejected if it is truncated at any offset or is not a backup", async () => {
    const bytes = await buffer(writeArchive(head, copies().all));
    const zipped = gzipSync(bytes);
    for (const length of [0, 100, 600, 2000, 300_000, bytes.length - 2048]) {
      await assert.rejects(readAll(bytes.subarray(0, length)), isCorrupt, `${length} bytes`);
      const part = zipped.subarray(0, Math.floor((zipped.length * length) / bytes.length));
      await assert.rejects(readAll(part), isCorrupt, `${part.length} bytes of gzip`);
    }
    await assert.rejects(readAll(Buffer.from("no archive at all")), isCorrupt);
  });

  test("of another format names the version that can read it", async () => {
    for (const format of [1, 3]) {
      const other = pack();
      other.entry({ name: "backup.json" }, JSON.stringify({ format, release: "9.9.9" }));
      other.finalize();
      const bytes = await buffer(other);
      await assert.rejects(readAll(bytes), {
        code: "unsupported_format",
        message: /version 9\.9\.9/u,
      });
    }
  });

  test("has no files outside of its shards", async () => {
    const other = pack();
    other.entry({ name: "backup.json" }, JSON.stringify({ format: 2, ...head }));
    other.entry({ name: "shard-0/../../x" }, "x");
    other.finalize();
    await assert.rejects(readAll(await buffer(other)), isCorrupt);
  });
});
