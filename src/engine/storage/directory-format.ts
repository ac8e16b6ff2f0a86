/** The format version of a data directory, which is checked before anything in it is opened. */
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile } from "./sealed-file.ts";

/**
 * The version of the files that identify a directory and its replicas. Compatible changes add a
 * feature level instead (common/base/feature-level.ts).
 */
export const formatVersion = 2;

/**
 * Refuses a directory of another format. It only reads, whereas opening LevelDB rewrites files.
 * Damaged files are left to the checks that follow.
 * @throws StorageError unsupported_format
 */
export function checkDirectoryFormat(files: Files, root: string): void {
  const check = (directory: string, name: string) =>
    ignoringDamage(() => readSealedFile(files, directory, name, formatVersion));
  for (const name of ignoringDamage(() => files.listSync(root)) ?? []) {
    if (/^(node|replica-\d+)$/.test(name)) check(root, name);
    if (!/^shard-\d+$/.test(name)) continue;
    check(`${root}/${name}`, "header");
    check(`${root}/${name}`, "current");
  }
}

function ignoringDamage<T>(read: () => T): T | null {
  try {
    return read();
  } catch (error) {
    if (error instanceof StorageError && error.code !== "unsupported_format") return null;
    throw error;
  }
}
