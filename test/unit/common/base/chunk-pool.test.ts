import assert from "node:assert/strict";
import { test } from "node:test";
import { ChunkPool } from "../../../../src/common/base/chunk-pool.ts";

test("a buffer is reused once, and only after its chunk was recycled", () => {
  const pool = new ChunkPool(8);
  const next = () => {
    const block = pool.take();
    const chunk = block.subarray(0, 4);
    pool.track(block, chunk);
    return chunk;
  };
  const first = next();
  pool.recycle(first.subarray(0, 2));
  assert.notEqual(next().buffer, first.buffer);
  pool.recycle(first);
  pool.recycle(first);
  assert.equal(next().buffer, first.buffer);
  assert.notEqual(next().buffer, first.buffer);
});
