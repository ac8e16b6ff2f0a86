import assert from "node:assert/strict";
import { test } from "node:test";
import { Slab } from "../../../../src/common/base/slab.ts";

test("short copies share a buffer, long ones have their own, and none changes later", () => {
  const kept = new Slab();
  const lengths = Array.from({ length: 600 }, (_, i) => (i % 100 === 99 ? 5_000 : i % 60));
  const copies = lengths.map((length, i) => {
    const bytes = Buffer.alloc(length, i % 256);
    const copy = kept.copy(bytes);
    // Allocate short-lived buffers from Node's pool between the copies.
    Buffer.allocUnsafe(500);
    bytes.fill(255);
    return copy;
  });
  for (const [i, copy] of copies.entries()) {
    assert.deepEqual(copy, Buffer.alloc(lengths[i] ?? 0, i % 256));
  }
  const blocks = new Set(copies.map(({ buffer }) => buffer));
  const bytes = [...blocks].reduce((sum, { byteLength }) => sum + byteLength, 0);
  const wanted = lengths.reduce((sum, length) => sum + length, 0);
  assert.ok(bytes < wanted * 1.1 + 16_384, `${bytes} bytes are kept for ${wanted}`);
});
