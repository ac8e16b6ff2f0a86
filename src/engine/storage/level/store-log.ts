/**
 * Scans LevelDB's informational LOG. LevelDB opens a store with a damaged write-ahead log, skips
 * the damaged entries, and reports that only there. Such a store has lost durable data.
 */
import type { Files } from "../files.ts";
import { StorageError } from "../kv.ts";

const chunkBytes = 64 * 1024;
/** Chunks overlap by more than the length of a match. */
const overlapBytes = 64;
/** Each open starts a new LOG and keeps the previous one, of any size, as LOG.old. */
const names = ["LOG", "LOG.old"] as const;
const damage = /\(ignoring error\)|dropping \d+ bytes/;

/**
 * Checks for reports of lost data. Call it after opening the store, since recovery writes them.
 * @throws StorageError io; corrupt, quoting the line
 */
export function checkStoreLog(files: Files, path: string): void {
  for (const name of names) {
    const file = `${path}/${name}`;
    if (files.existsSync(file)) scan(files, file);
  }
}

function scan(files: Files, path: string): void {
  for (let at = 0; ; at += chunkBytes) {
    const chunk = files.readSync(path, at, chunkBytes + overlapBytes);
    const text = chunk.toString("latin1");
    const match = damage.exec(text);
    if (match !== null) {
      throw new StorageError("corrupt", `${path} says: ${lineAround(text, match.index)}`);
    }
    if (chunk.length < chunkBytes + overlapBytes) return;
  }
}

function lineAround(text: string, at: number): string {
  const from = text.lastIndexOf("\n", at) + 1;
  const end = text.indexOf("\n", at);
  return text.slice(from, end < 0 ? text.length : end);
}
