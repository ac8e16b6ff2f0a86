import { FilteredKv } from "../../../../src/engine/storage/filtered-kv.ts";
import type { Kv, ScannableKv } from "../../../../src/engine/storage/kv.ts";
import { type KvHarness, runKvSuite } from "../../../contract/kv-suite.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { tinyFilter } from "../../../sim/tiny-filter.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

async function createHarness(wrap: (kv: ScannableKv) => Kv): Promise<KvHarness> {
  const disk = new VirtualDisk({ unit: () => 0.5, schedule: (callback) => setImmediate(callback) });
  const key = (bytes: Buffer): string => bytes.toString("latin1");
  return {
    open: (options) => openIn(disk, options ?? { createIfMissing: true }).then(wrap),
    putRaw: async (at, record) => disk.store("/db").append([{ key: key(at), record }]),
    getRaw: async (at) => Buffer.from(disk.store("/db").rows.get(key(at)) as Buffer),
    end: async () => undefined,
  };
}

function openIn(disk: VirtualDisk, options: { readonly createIfMissing: boolean }) {
  return createMemoryKv(disk, "/db", options);
}

runKvSuite("memory", () => createHarness((kv) => kv));
runKvSuite("memory with a filter", () => createHarness((kv) => new FilteredKv(kv, tinyFilter)));
