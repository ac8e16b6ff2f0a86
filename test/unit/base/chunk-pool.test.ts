import assert from "node:assert/strict";
import { test } from "node:test";
import { ChunkPool } from "../../../src/base/chunk-pool.ts";

test("a chunk's memory is used again once, and only after the whole chunk came back", async () => {
  const pool = new ChunkPool(8);
  const next = () => pool.fill(async (block) => block.subarray(0, 4));
  const first = await next();
  pool.recycle(first.subarray(0, 2));
  assert.notEqual((await next()).buffer, first.buffer);
  pool.recycle(first);
  pool.recycle(first);
  assert.equal((await next()).buffer, first.buffer);
  assert.notEqual((await next()).buffer, first.buffer);
});
