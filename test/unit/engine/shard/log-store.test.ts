/** The state of a log when it is opened. */
import { deepEqual } from "node:assert/strict";
import { describe, it } from "node:test";
import { toLogIndex, toStoreId, toTerm } from "../../../../src/common/base/brand.ts";
import { bootstrapLogStart } from "../../../../src/engine/shard/recovery.ts";
import { LogStore } from "../../../../src/engine/shard/replication/log-store.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

const first = bootstrapLogStart([toStoreId(7)], []);
const disk = { unit: () => 0, schedule: (callback: () => void) => setImmediate(callback) };

function open(kv: Kv, term: number, vote: number): Promise<LogStore> {
  const voted = { term: toTerm(term), vote: toStoreId(vote) };
  return LogStore.open(kv, voted, first.compactedIndex, first);
}

async function storeWithEntryOf(term: number): Promise<Kv> {
  const kv = await createMemoryKv(new VirtualDisk(disk), "/s", { createIfMissing: true });
  const log = await open(kv, 1, 0);
  const batch = kv.batch();
  const data = Buffer.alloc(0);
  const entry = { index: toLogIndex(2), term: toTerm(term), type: "normal", data } as const;
  log.append(batch, [entry], toLogIndex(1));
  await batch.write();
  return kv;
}

describe("log store", () => {
  it("compacts a log retained for a follower incrementally, faster than it grows", async () => {
    const log = await open(await storeWithEntryOf(1), 1, 0);
    let deleted = 0;
    const batch = { put: () => undefined, del: () => deleted++ };
    const checkpoint = (entries: number, neededFrom: number): number => {
      for (let i = 0; i < entries; i++) {
        const index = toLogIndex(log.lastIndex() + 1);
        log.append(
          batch,
          [{ index, term: toTerm(1), type: "normal", data: Buffer.alloc(1) }],
          index,
        );
      }
      deleted = 0;
      log.compact(batch, log.lastIndex(), neededFrom, 1e9);
      log.checkpointSaved();
      return deleted;
    };
    deepEqual(checkpoint(2500, 2), 0);
    deepEqual(
      [10, 2000, 10, 10].map((entries) => checkpoint(entries, 1e9)),
      [1010, 3000, 511, 10],
    );
  });

  it("adopts, without a vote, the term of an entry that became durable before its term", async () => {
    const { hardState } = (await open(await storeWithEntryOf(10), 8, 5)).initialState();
    deepEqual(hardState, { term: 10, vote: 0, commit: 1 });
  });

  it("keeps the term and the vote that were saved, if no entry is newer", async () => {
    const { hardState } = (await open(await storeWithEntryOf(8), 8, 5)).initialState();
    deepEqual(hardState, { term: 8, vote: 5, commit: 1 });
  });
});
