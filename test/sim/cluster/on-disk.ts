/** Reads a node's disk directly, bypassing its process. */
import type { ShardId } from "../../../src/common/base/brand.ts";
import {
  decodeLogEntry,
  decodeLogStart,
  entryKey,
  logStartKey,
} from "../../../src/engine/shard/replication/log-store.ts";
import { decodeMark, journalName, markKey } from "../../../src/engine/storage/journal-format.ts";
import { readRecord } from "../../../src/engine/storage/record.ts";
import { createVoteFile, type Vote } from "../../../src/engine/storage/vote-file.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { journaledValue } from "./journal-lookup.ts";
import { root, type SimNode } from "./sim-node.ts";

/**
 * Returns whether the store contains an entry, or has compacted it.
 * @param term - the entry's term; any term if omitted
 */
export function isStored(node: SimNode, shard: ShardId, index: number, term?: number): boolean {
  // A founder may not have created its replica yet when the others commit their first entry.
  if (!node.disk.find(`${root}/shard-${shard}/current`)) return false;
  const path = node.storePath(shard);
  const { rows } = node.disk.store(path);
  const stored = (key: Buffer) => {
    const record = rows.get(key.toString("latin1"));
    return record && readRecord(key, record);
  };
  const journal = node.disk.directory(path).entries.get(journalName);
  const mark = decodeMark(stored(markKey));
  const key = entryKey(index);
  const entry =
    (journal?.kind === "file" ? journaledValue(journal.data, mark, key) : undefined) ?? stored(key);
  if (entry) return term === undefined || term === decodeLogEntry(index, entry).term;
  const start = stored(logStartKey);
  return !!start && decodeLogStart(start).compactedIndex >= index;
}

export function storedVote(node: SimNode, shard: ShardId): Vote {
  const file = createVoteFile(createMemoryFiles(node.disk), `${root}/shard-${shard}`);
  const vote = file.load();
  file.closeSync();
  return vote;
}
