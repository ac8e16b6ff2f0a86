/** The format version and feature level of a data directory, checked before anything is opened. */
import { firstFeatureLevel, newestFeatureLevel } from "../../common/base/feature-level.ts";
import { newerReleaseHint } from "../../common/base/unsupported-format.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

/**
 * The version of the files that identify a directory and its replicas. Compatible changes add a
 * feature level instead (common/base/feature-level.ts).
 */
export const formatVersion = 2;

/**
 * Refuses a directory of another format or a later feature level. It only reads, whereas opening
 * LevelDB rewrites files. Damaged files are left to the checks that follow.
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
    const level = recordedLevel(files, `${root}/${name}`);
    if (level > newestFeatureLevel) {
      const text = `${root}/${name}: feature level ${level}: ${newerReleaseHint}`;
      throw new StorageError("unsupported_format", text);
    }
  }
}

/**
 * Durably records the feature level of the store in a shard's directory, if it has risen. The store
 * has its level too, so a lost record only delays the refusal until the store is open.
 * @throws StorageError io
 */
export function recordFeatureLevel(files: Files, directory: string, level: number): void {
  if (level <= recordedLevel(files, directory)) return;
  writeSealedFile(files, directory, "level", formatVersion, level);
}

function recordedLevel(files: Files, directory: string): number {
  if (!files.existsSync(`${directory}/level`)) return firstFeatureLevel;
  const level = ignoringDamage(() => readSealedFile(files, directory, "level", formatVersion));
  return typeof level === "number" ? level : firstFeatureLevel;
}

function ignoringDamage<T>(read: () => T): T | null {
  try {
    return read();
  } catch (error) {
    if (error instanceof StorageError && error.code !== "unsupported_format") return null;
    throw error;
  }
}
