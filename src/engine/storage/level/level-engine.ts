/** LevelDB as a storage engine. */
import type { OpenOptions, StorageEngine } from "../engine.ts";
import type { Files } from "../files.ts";
import { FilteredKv } from "../filtered-kv.ts";
import { replayJournal } from "../journal.ts";
import { JournaledKv } from "../journaled-kv.ts";
import type { Kv } from "../kv.ts";
import { createLevelKv } from "./level-kv.ts";
import { createLevelStoreCopier } from "./level-store-copy.ts";
import { salvageStore } from "./salvage.ts";
import { StoreCompactor } from "./store-compactor.ts";
import { checkStoreLog } from "./store-log.ts";
import { checkTable, tableParts } from "./table-check.ts";
import { truncateTornWrites } from "./torn-write.ts";

export function createLevelEngine(files: Files): StorageEngine {
  return {
    ...createLevelStoreCopier(files),
    open: (path, options) => openStore(files, path, options),
    parts: (path) => tableParts(files, path),
    check: (part) => checkTable(files, part.path),
    salvage: (path, copyPath) => salvageStore(files, path, copyPath),
  };
}

async function openStore(files: Files, path: string, options: OpenOptions): Promise<Kv> {
  const { compaction, filter, journal, ...rest } = options;
  if (!options.createIfMissing) truncateTornWrites(files, path);
  const kv = await createLevelKv(path, rest);
  try {
    if (!options.createIfMissing) checkStoreLog(files, path);
    await replayJournal(files, path, kv);
  } catch (error) {
    await kv.close();
    throw error;
  }
  const filtered = filter ? new FilteredKv(kv, filter) : kv;
  const journaled = journal && new JournaledKv(files, path, filtered, journal);
  const eraseJournal = async () => journaled?.eraseJournal();
  if (compaction) kv.compaction = new StoreCompactor({ kv, eraseJournal, ...compaction });
  return journaled ?? filtered;
}
