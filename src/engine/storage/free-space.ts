/**
 * Free space on the data directory's filesystem, and which writes it still allows. After one failed
 * write, LevelDB acknowledges writes that it then loses, so the node sheds work in stages before
 * the disk is full.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { Files } from "./files.ts";

export type SpaceLevel =
  | "ok"
  | "no_creates" // below the reserve: creates are rejected with insufficient_storage
  | "drain_only" // below half of it: only operations that shrink the store
  | "last" // nearly full: only purges and settles without a result
  | "stop"; // no writes at all

export interface FreeSpace {
  readonly level: SpaceLevel;
  readonly freeBytes: number;
  readonly reserveBytes: number;
  readonly totalBytes: number;
}

/** Returns how many bytes to keep free on a filesystem of this size. */
export function reserveBytes(totalBytes: number): number {
  return Math.max(Math.floor(totalBytes * constants.freeReserveRatio), constants.freeReserveBytes);
}

export function spaceLevel(freeBytes: number, reserve: number): SpaceLevel {
  if (freeBytes < constants.freeStopBytes) return "stop";
  if (freeBytes < constants.freeCriticalBytes) return "last";
  if (freeBytes < reserve / 2) return "drain_only";
  return freeBytes < reserve ? "no_creates" : "ok";
}

/**
 * Samples the free space with one statfs call of a few µs. The node calls it once a second.
 * @throws StorageError io, missing
 */
export function sampleFreeSpace(files: Files, path: string): FreeSpace {
  const { totalBytes, freeBytes } = files.filesystemSync(path);
  const reserve = reserveBytes(totalBytes);
  return { level: spaceLevel(freeBytes, reserve), freeBytes, reserveBytes: reserve, totalBytes };
}
