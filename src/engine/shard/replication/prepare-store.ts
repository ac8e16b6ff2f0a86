/** Prepares a received snapshot for use as this replica's store. */
import { toLogIndex } from "../../../common/base/brand.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import { endOfPrefix, keyBytes, prefixes } from "../../queue/state/keys.ts";
import { type Kv, StorageError } from "../../storage/kv.ts";
import { type AppliedPoint, readState } from "../checkpoint.ts";
import { dropCleanMark } from "../recovery.ts";
import { commitKey, encodeLogStart, logStartKey, readLogStart } from "./log-store.ts";

const readRows = 1000;

/**
 * Verifies the checksum of every record and resets the log to start at the snapshot's index. Later
 * entries may be uncommitted, and the leader sends them anyway.
 * @throws StorageError corrupt if a checksum or the applied index is wrong
 * @throws the signal's reason, between two reads
 */
export async function prepareStore(
  kv: Kv,
  point: AppliedPoint,
  registry: ModuleRegistry,
  signal: AbortSignal,
): Promise<void> {
  await readAll(kv, signal);
  const start = await readLogStart(kv);
  const { applied } = await readState(kv, { compactedIndex: 0, compactedTerm: 0 }, registry);
  if (!start || applied.index !== point.index || applied.term !== point.term) {
    throw new StorageError("corrupt", `rows of index ${applied.index}, not ${point.index}`);
  }
  await dropLog(kv, signal);
  const batch = kv.batch();
  const compacted = { compactedIndex: toLogIndex(point.index), compactedTerm: point.term };
  batch.put(logStartKey, encodeLogStart({ ...start, ...compacted }));
  batch.del(commitKey);
  dropCleanMark(batch);
  await batch.write();
}

async function readAll(kv: Kv, signal: AbortSignal): Promise<void> {
  const lt = Buffer.alloc(64, 0xff);
  let gte = Buffer.alloc(0);
  for (;;) {
    signal.throwIfAborted();
    const rows = await kv.range({ gte, lt, limit: readRows });
    const last = rows[rows.length - 1];
    if (!last) return;
    gte = Buffer.concat([last.key, Buffer.alloc(1)]);
  }
}

async function dropLog(kv: Kv, signal: AbortSignal): Promise<void> {
  const gte = keyBytes(prefixes.log);
  const lt = keyBytes(endOfPrefix(prefixes.log));
  for (;;) {
    signal.throwIfAborted();
    const rows = await kv.range({ gte, lt, limit: readRows });
    if (rows.length === 0) return;
    const batch = kv.batch();
    for (const { key } of rows) batch.del(key);
    await batch.write();
  }
}
