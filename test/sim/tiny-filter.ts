import type { FilterOptions } from "../../src/engine/storage/filtered-kv.ts";

const ignore = () => undefined;

/** A filter whose ranges are scanned, split and dropped all the time, and which reaches its bound. */
export const tinyFilter: FilterOptions = {
  bytesMax: 512,
  scanMisses: 2,
  scanKeys: 4,
  chunkKeys: 2,
  idleLookups: 200,
  metrics: { spared: { add: ignore }, missed: { add: ignore }, bytes: { set: ignore } },
};
