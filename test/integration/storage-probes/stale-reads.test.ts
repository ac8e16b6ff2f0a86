/**
 * LevelDB 1.20 returns stale values if snapshots are held while keys are overwritten. The store
 * interface cannot hold a snapshot, and range reads close their iterator before they return.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { afterEach, it } from "node:test";
import { createLevelKv } from "../../../src/engine/storage/level/level-kv.ts";
import { Cleanup, makeDirectory } from "./machine.ts";

const cleanup = new Cleanup();

afterEach(() => cleanup.run());

it("the store interface has no snapshot, no iterator and no unsynced write", async () => {
  const path = join(makeDirectory(cleanup), "db");
  const kv = await createLevelKv(path, { createIfMissing: true });
  const batch = kv.batch();
  for (const name of [
    "snapshot",
    "iterator",
    "keys",
    "values",
    "clear",
    "put",
    "del",
    "compactRange",
  ]) {
    assert.equal(name in kv, false, name);
  }
  assert.equal(batch.write.length, 0, "write takes no options");
  const ofCompactor = ["compaction", "writtenBytes", "deleted"];
  assert.deepEqual(Object.keys(kv), ofCompactor, "the LevelDB handle is not accessible");
  await batch.discard();
  await kv.close();
});

it("reads return no old value while keys are overwritten during ranges", async () => {
  const path = join(makeDirectory(cleanup), "db");
  const kv = await createLevelKv(path, { createIfMissing: true, writeBufferBytes: 1024 * 1024 });
  const newest = new Map<string, number>();
  const range = { gte: Buffer.from("a"), lt: Buffer.from("b"), limit: 1000 };
  for (let step = 0; step < 150; step++) {
    const batch = kv.batch();
    for (let n = 0; n < 40; n++) {
      const key = `a${(step * 7919 + n * 104729) % 500}`;
      batch.put(Buffer.from(key), Buffer.alloc(1024, `${step} `));
      newest.set(key, step);
    }
    const reading = kv.range(range);
    await batch.write();
    await reading;
  }
  for (const { key, value } of await kv.range(range)) {
    const wanted = `${newest.get(key.toString())} `;
    assert.equal(value.toString("latin1", 0, wanted.length), wanted, key.toString());
  }
  await kv.close();
});
