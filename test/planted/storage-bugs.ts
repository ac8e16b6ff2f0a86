/** Bugs in storage, recovery and snapshot transfer. */
import type { Planted } from "./planted.ts";

export const storageBugs: readonly Planted[] = [
  {
    id: "B11",
    what: "a replica does not notice that the end of its log is lost",
    file: "src/engine/shard/recovery.ts",
    find: "  if (!reachesFence(synced, log.term(last), last)) {\n",
    put: "  if (!reachesFence(synced, log.term(last), last) && last < 0) {\n",
    world: "node",
  },
  {
    id: "J1",
    what: "the journal is reset although the store lacks its rows",
    file: "src/engine/storage/journaled-kv.ts",
    find: "batch.mergedWith(moved)",
    put: "batch.mergedWith([])",
  },
  {
    id: "J2",
    what: "a write to the journal is acknowledged before its sync",
    file: "src/engine/storage/journaled-kv.ts",
    find: "      if (this.#lastAppend) await this.#lastAppend;\n",
    put: "      this.#lastAppend?.catch(() => undefined);\n",
  },
  {
    id: "J3",
    what: "recovery replays all but the newest row of the journal",
    file: "src/engine/storage/journal.ts",
    find: "of rows) batch.put(key, value);",
    put: "of rows.slice(0, -1)) batch.put(key, value);",
  },
  {
    id: "J4",
    what: "the journal reuses the space of records while their checkpoint is still being written",
    file: "src/engine/storage/journaled-kv.ts",
    find: "    this.#leftRecords = records.length - count;\n",
    put: "    this.#leftRecords = records.length - count;\n    if (!isAwaited) journal?.release(count);\n",
    also: [
      {
        file: "src/engine/storage/journaled-kv.ts",
        find: "      journal?.release(count);\n      for",
        put: "      if (isAwaited) journal?.release(count);\n      for",
      },
    ],
  },
  {
    id: "J5",
    what: "a checkpoint's mark skips the records that it leaves in the journal",
    file: "src/engine/storage/journal.ts",
    find: "this.records[count]?.number ?? this.#nextNumber;",
    put: "this.#nextNumber;",
  },
  {
    id: "J6",
    what: "recovery replays the journal's records in the order of the file",
    file: "src/engine/storage/journal-format.ts",
    find: "records.sort((a, b) => numberAt(a, 0) - numberAt(b, 0))",
    put: "records",
  },
  {
    id: "B27",
    what: "a canceled transfer still installs its snapshot",
    file: "src/engine/shard/replication/snapshot-receiver.ts",
    find: "    if (this.transfer !== transfer || this.stopped) return;\n    this.transfer = null;\n",
    put: "    if (this.stopped) return;\n    this.transfer = null;\n",
    also: [
      {
        file: "src/engine/shard/replication/snapshot-receiver.ts",
        find: "    transfer.verification.abort();\n",
        put: "",
      },
    ],
  },
  {
    id: "B29",
    what: "a received snapshot keeps the start of the sender's log",
    file: "src/engine/shard/replication/prepare-store.ts",
    find: "encodeLogStart({ ...start, ...compacted })",
    put: "encodeLogStart({ ...compacted, ...start })",
  },
  {
    id: "B30",
    what: "a received snapshot is used before it is complete",
    file: "src/engine/shard/replication/snapshot-receiver.ts",
    find: "    await deps.prepare(path, offer.point, verification.signal);\n",
    put: "    void deps.prepare(path, offer.point, verification.signal).catch(() => undefined);\n",
  },
  {
    id: "B34",
    what: "records that LevelDB skips in a damaged log go unnoticed",
    file: "src/engine/storage/level/store-log.ts",
    find: "    if (match !== null) {\n",
    put: "    if (match !== null && match.index < 0) {\n",
    world: "node",
  },
  {
    id: "B34b",
    what: "a record with a wrong checksum is accepted",
    file: "src/engine/storage/record.ts",
    find: "  if (record.readUInt32BE(end) !== crc32c(record, 0, end, crc32c(key))) {\n",
    put: "  if (record.readUInt32BE(end) < 0) {\n",
    world: "node",
  },
];
