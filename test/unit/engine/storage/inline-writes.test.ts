import assert from "node:assert/strict";
import { test } from "node:test";
import type { SlotFileHandle } from "../../../../src/engine/storage/files.ts";
import { InlineWrites } from "../../../../src/engine/storage/inline-writes.ts";

/**
 * Returns a function that does `count` writes of `diskMs`, each after `waitMs` of idle time, and
 * returns the method of the last one.
 */
function writer(maySync: boolean) {
  let nowMs = 0;
  let idleMs = 0;
  const clock = { monotonicMs: () => nowMs };
  const inline = new InlineWrites({ clock, idleMs: () => idleMs, maySync });
  return async (count: number, diskMs: number, waitMs = 1) => {
    let way = "";
    const by = (name: string) => async () => {
      way = name;
      nowMs += diskMs;
    };
    const file = { write: by("pool"), writeInline: by("sync in pool"), writeSync: by("loop") };
    for (let i = 0; i < count; i++) {
      idleMs += waitMs;
      await inline.write(file as unknown as SlotFileHandle, 0, Buffer.alloc(1));
    }
    return way;
  };
}

test("the event loop waits only for a disk that has been fast, and only while the loop is idle", async () => {
  const write = writer(true);
  assert.equal(await write(1, 0.2), "sync in pool");
  assert.equal(await write(20, 0.2), "loop");
  assert.equal(await write(1, 0.2, 0), "sync in pool");
  assert.equal(await write(20, 3), "sync in pool");
});

test("after a stall, writes use the thread pool until the disk has recovered", async () => {
  const write = writer(true);
  await write(20, 0.2);
  assert.equal(await write(2, 1000), "pool");
  assert.equal(await write(100, 0.2), "loop");
});

test("a cluster member never blocks on a sync", async () => {
  assert.equal(await writer(false)(100, 0.2), "sync in pool");
});
