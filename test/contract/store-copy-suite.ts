/** The contract of `StoreCopier`. Runs against the real and the simulated implementation. */

import { deepEqual, equal } from "node:assert/strict";
import { describe, it } from "node:test";
import { GroupCommit } from "../../src/engine/storage/group-commit.ts";
import type { Kv } from "../../src/engine/storage/kv.ts";
import type { StoreCopier, StoreCopy } from "../../src/engine/storage/store-copy.ts";

export interface StoreCopyHarness {
  readonly copier: StoreCopier;
  /** Paths of the live store and of the copy. */
  readonly live: string;
  readonly made: string;
  openStore(path: string, createIfMissing: boolean): Promise<Kv>;
  exists(path: string): boolean;
  cleanUp(): Promise<void>;
}

const silent = { observe: () => undefined };
const chunkBytes = 10_000;

export function storeCopySuite(name: string, createHarness: () => Promise<StoreCopyHarness>): void {
  describe(`store copies: ${name}`, () => {
    async function withHarness(use: (harness: StoreCopyHarness) => Promise<void>): Promise<void> {
      const harness = await createHarness();
      try {
        await use(harness);
      } finally {
        await harness.cleanUp();
      }
    }

    it("hold the store's content between two batches, while writes continue", () =>
      withHarness(async (harness) => {
        const kv = await harness.openStore(harness.live, true);
        const commit = new GroupCommit({
          kv,
          clock: { monotonicMs: () => 0, wallMs: () => 0 },
          metrics: { batchOps: silent, batchBytes: silent, syncSeconds: silent },
          onFatal: (error) => {
            throw error;
          },
        });
        let durable = 0;
        const write = (batchNumber: number) =>
          commit.add(
            (batch) => {
              for (let i = 0; i < 50; i++) batch.put(rowKey(i), textOf(batchNumber));
              batch.del(rowKey(100 + batchNumber - 1));
              batch.put(rowKey(100 + batchNumber), textOf(batchNumber));
            },
            () => {
              durable = batchNumber;
            },
          );
        const copies: { readonly copy: StoreCopy; readonly durable: number }[] = [];
        for (let round = 1; round <= 400; round++) {
          write(round);
          if (round % 100 === 0) {
            commit.betweenWrites(() => {
              const copy = harness.copier.copy(harness.live);
              copies.push({ copy, durable });
              return copy.captured;
            });
          }
          if (round % 7 === 0) await commit.drain();
        }
        await commit.drain();
        equal(copies.length, 4);
        for (const { copy, durable: at } of copies) {
          const rows = await rowsOf(harness, copy);
          const expected = at === 0 ? [] : [...Array(50).keys(), 100 + at];
          deepEqual(
            rows.map(([key, value]) => `${key}=${value}`),
            expected.map((i) => `${rowKey(i)}=${textOf(at)}`),
          );
          copy.close();
        }
        await kv.close();
      }));

    it("leave nothing behind when they are canceled", () =>
      withHarness(async (harness) => {
        const kv = await harness.openStore(harness.live, true);
        const install = harness.copier.install(harness.made);
        install.discard();
        equal(harness.exists(harness.made), false);
        await kv.close();
      }));
  });
}

async function rowsOf(harness: StoreCopyHarness, copy: StoreCopy): Promise<[string, string][]> {
  const install = harness.copier.install(harness.made);
  for (const file of copy.files) {
    for (let at = 0; at < file.bytes; at += chunkBytes) {
      await install.write(file, await copy.read(file, at, chunkBytes));
    }
  }
  await install.finish();
  const made = await harness.openStore(harness.made, false);
  const rows = await made.range({
    gte: Buffer.alloc(0),
    lt: Buffer.alloc(8, 0xff),
    limit: 1000,
  });
  await made.close();
  return rows.map(({ key, value }) => [key.toString(), value.toString()]);
}

function rowKey(i: number): Buffer {
  return Buffer.from(`key-${String(i).padStart(6, "0")}`);
}

function textOf(batch: number): Buffer {
  return Buffer.from(`value-${batch}-`.repeat(60));
}
