/**
 * After a power cut a log may have the full length of its last write and zeros in the place of what the
 * disk had not taken yet (seen on ext4). LevelDB rightly skips such a write, but logs the same
 * message as for damaged durable data. A store with that message is refused. So the write is cut
 * off before LevelDB reads the log.
 *
 * Only the last write of a log can be torn, since each is synced before the next one begins. Whatever has a
 * valid record behind it is damage, and stays. So does the check of what was acknowledged (fence-file.ts):
 * it finds a last write that had been synced and is gone.
 */
import { crc32c } from "../../base/crc32c.ts";
import { type Files, replaceFileSync } from "../files.ts";
import { maskCrc } from "./table-check.ts";

const blockBytes = 32 * 1024;
/** crc u32 LE, length u16 LE, type u8. */
const headerBytes = 7;
const types = { whole: 1, first: 2, middle: 3, last: 4 } as const;

/**
 * To be called before a store is opened that must exist.
 * @returns names of the files that were cut
 * @throws StorageError io
 */
export function cutTornWrites(files: Files, path: string): readonly string[] {
  const names = files.listSync(path);
  const logs = names.filter((name) => /^\d+\.log$/.test(name));
  const newest = logs.sort((a, b) => Number.parseInt(b, 10) - Number.parseInt(a, 10))[0];
  const manifest = names.includes("CURRENT")
    ? files.readSync(`${path}/CURRENT`, 0, 64).toString("latin1").trimEnd()
    : "";
  const cut: string[] = [];
  for (const name of [newest, manifest]) {
    if (name === undefined || !names.includes(name)) continue;
    const bytes = files.readSync(`${path}/${name}`, 0, files.sizeSync(`${path}/${name}`));
    const end = tornFrom(bytes);
    if (end === null) continue;
    replaceFileSync(files, path, name, bytes.subarray(0, end));
    cut.push(name);
  }
  return cut;
}

interface Fragment {
  readonly at: number;
  readonly end: number;
  readonly type: number;
}

/**
 * Where the log's last write begins, if that write is torn; null = the write is whole, or valid
 * data follows.
 */
export function tornFrom(log: Buffer): number | null {
  let writeAt = 0;
  let fragments: Fragment[] = [];
  let lastWhole: readonly Fragment[] = [];
  let at = 0;
  while (at < log.length) {
    const fragment = fragmentAt(log, at);
    if (fragment === "padding") {
      at += blockBytes - (at % blockBytes);
      continue;
    }
    if (fragment === null) {
      // LevelDB itself passes over zeros between writes
      const isEnd = fragments.length === 0 && isZero(log, at);
      return isEnd || hasWriteBehind(log, at) ? null : writeAt;
    }
    fragments.push(fragment);
    at = fragment.end;
    if (fragment.type !== types.whole && fragment.type !== types.last) continue;
    lastWhole = fragments;
    fragments = [];
    writeAt = at;
  }
  if (fragments.length > 0) return writeAt;
  const isValid = lastWhole.every((fragment) => hasChecksum(log, fragment));
  return isValid ? null : (lastWhole[0]?.at ?? null);
}

function fragmentAt(log: Buffer, at: number): Fragment | "padding" | null {
  const left = blockBytes - (at % blockBytes);
  if (left < headerBytes) return "padding";
  if (at + headerBytes > log.length) return null;
  const type = log[at + 6] as number;
  const end = at + headerBytes + log.readUInt16LE(at + 4);
  const isWhole = end <= Math.min(at + left, log.length);
  return isWhole && type >= types.whole && type <= types.last ? { at, end, type } : null;
}

function hasChecksum(log: Buffer, { at, end }: Fragment): boolean {
  return log.readUInt32LE(at) === maskCrc(crc32c(log, at + 6, end));
}

function isZero(log: Buffer, from: number): boolean {
  for (let i = from; i < log.length; i++) if (log[i] !== 0) return false;
  return true;
}

/** Whether a valid write begins behind a place: anywhere in its block, then where fragments lead to. */
function hasWriteBehind(log: Buffer, from: number): boolean {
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
