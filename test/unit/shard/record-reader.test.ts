import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { MiB } from "../../../src/base/constants/index.ts";
import type { TaskBlock } from "../../../src/queue/state/block.ts";
import type { State } from "../../../src/queue/state/state.ts";
import { RecordReader } from "../../../src/shard/record-reader.ts";
import type { Kv } from "../../../src/storage/kv.ts";

test("large reads take turns, whatever their size, and small ones do not wait for them", async () => {
  const started: (() => void)[] = [];
  const get = () => new Promise((resolve) => started.push(() => resolve(undefined)));
  const reader = new RecordReader({} as State, { get } as unknown as Kv, 2 * MiB);
  const reads = [MiB, MiB, 8 * MiB, MiB, 100].map((recordBytes, i) =>
    reader.read({ payloadKey: `block ${i}`, recordBytes } as TaskBlock),
  );
  for (const concurrent of [3, 1, 1]) {
    await nextIteration();
    assert.equal(started.length, concurrent);
    for (const finish of started.splice(0)) finish();
  }
  await Promise.all(reads);
});
