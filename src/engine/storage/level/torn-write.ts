/**
 * Truncates torn writes before LevelDB reads its logs. After a power failure, a log may have the
 * full length of its last write but zeros where data had not reached the disk (seen on ext4).
 * LevelDB correctly skips such a write, but logs the same message as for damaged durable data,
 * which would make us reject the store.
 *
 * Only the last write of a log can be torn, since each is synced before the next. A bad write
 * followed by a valid record is damage and is rejected here, because LevelDB silently takes a wrong
 * length in the last block for the end of the log. The fence (fence-file.ts) detects the loss of a
 * synced last write.
 */
import { crc32c } from "../../../common/base/crc32c.ts";
import { type Files, replaceFileSync } from "../files.ts";
import { StorageError } from "../kv.ts";
import { manifestName } from "./manifest.ts";
import { maskCrc } from "./table-check.ts";

const blockBytes = 32 * 1024;
/** crc u32 LE, length u16 LE, type u8. */
const headerBytes = 7;
const types = { whole: 1, first: 2, middle: 3, last: 4 } as const;

/** The first incomplete or damaged write of a log. */
export interface LogFault {
  /** Where the write begins. */
  readonly at: number;
  /** Whether no valid write follows. */
  readonly isTorn: boolean;
}

/**
 * Call before opening an existing store.
 * @throws StorageError io; corrupt if a log is damaged before its last write, in which case nothing
 *   is truncated
 */
export function truncateTornWrites(files: Files, path: string): void {
  const faults = storeFaults(files, path);
  const [damage] = damagesAmong(path, faults);
  if (damage !== undefined) throw new StorageError("corrupt", damage);
  for (const [name, { at }] of faults) {
    replaceFileSync(files, path, name, files.readSync(`${path}/${name}`, 0, at));
  }
}

/** Describes each log that is damaged before its last write. @throws StorageError io */
export function logDamages(files: Files, path: string): readonly string[] {
  return damagesAmong(path, storeFaults(files, path));
}

function damagesAmong(path: string, faults: ReadonlyMap<string, LogFault>): readonly string[] {
  return [...faults]
    .filter(([, { isTorn }]) => !isTorn)
    .map(([name, { at }]) => `${path}/${name}: the write at byte ${at} is damaged`);
}

/** Returns the faults by file name. The MANIFEST has the log format too. */
function storeFaults(files: Files, path: string): ReadonlyMap<string, LogFault> {
  const names = files.existsSync(path) ? files.listSync(path) : [];
  // On a full disk a compaction may start a new log after a torn write. That log stays empty.
  const logs = names.filter(
    (name) => /^\d+\.log$/.test(name) && files.sizeSync(`${path}/${name}`) > 0,
  );
  const newest = logs.sort((a, b) => Number.parseInt(b, 10) - Number.parseInt(a, 10))[0];
  const manifest = names.includes("CURRENT") ? manifestName(files, path) : "";
  const faults = new Map<string, LogFault>();
  for (const name of names.includes(manifest) ? [...logs, manifest] : logs) {
    const file = `${path}/${name}`;
    const fault = logFault(files.readSync(file, 0, files.sizeSync(file)));
    // An older log was synced to its end before the next log got a write.
    const mayBeTorn = name === newest || name === manifest;
    if (fault) faults.set(name, { at: fault.at, isTorn: fault.isTorn && mayBeTorn });
  }
  return faults;
}

interface Fragment {
  readonly at: number;
  readonly end: number;
  readonly type: number;
}

/** Returns the first fault, or null if all writes are intact. */
export function logFault(log: Buffer): LogFault | null {
  let writeAt = 0;
  let at = 0;
  while (at < log.length) {
    const fragment = fragmentAt(log, at);
    if (fragment === "padding") {
      at += blockBytes - (at % blockBytes);
      continue;
    }
    // Trust a length only if the checksum matches: a wrong one could skip valid writes.
    if (fragment === null || !hasChecksum(log, fragment)) break;
    at = fragment.end;
    if (fragment.type === types.whole || fragment.type === types.last) writeAt = at;
  }
  // LevelDB itself ignores zeros after the last write.
  return isZero(log, writeAt) ? null : { at: writeAt, isTorn: !hasWriteAfter(log, at) };
}

function fragmentAt(log: Buffer, at: number): Fragment | "padding" | null {
  const left = blockBytes - (at % blockBytes);
  if (left < headerBytes) return "padding";
  if (at + headerBytes > log.length) return null;
  const type = log[at + 6] as number;
  const end = at + headerBytes + log.readUInt16LE(at + 4);
  const fits = end <= Math.min(at + left, log.length);
  return fits && type >= types.whole && type <= types.last ? { at, end, type } : null;
}

function hasChecksum(log: Buffer, { at, end }: Fragment): boolean {
  return log.readUInt32LE(at) === maskCrc(crc32c(log, at + 6, end));
}

function isZero(log: Buffer, from: number): boolean {
  for (let i = from; i < log.length; i++) if (log[i] !== 0) return false;
  return true;
}

/**
 * Returns whether a valid write starts after `from`: anywhere in its block, or in a later block.
 */
function hasWriteAfter(log: Buffer, from: number): boolean {
  const begins = (fragment: Fragment | "padding" | null): boolean =>
    fragment !== null &&
    fragment !== "padding" &&
    (fragment.type === types.whole || fragment.type === types.first) &&
    hasChecksum(log, fragment);
  const next = from + blockBytes - (from % blockBytes);
  for (let at = from + 1; at < Math.min(next, log.length); at++) {
    if (begins(fragmentAt(log, at))) return true;
  }
  for (let block = next; block < log.length; block += blockBytes) {
    let fragment = fragmentAt(log, block);
    while (fragment !== null && fragment !== "padding") {
      if (begins(fragment)) return true;
      if (fragment.end >= block + blockBytes) break;
      fragment = fragmentAt(log, fragment.end);
    }
  }
  return false;
}
