/**
 * The file `current`, which names a shard's active store generation, `db-<generation>`. A received
 * snapshot becomes a new generation next to the old one, and replacing this file switches to it.
 */
import { assert } from "../../common/base/assert.ts";
import { formatVersion } from "./directory-format.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

const generationMax = 1_000_000_000;

/** @param generation - 1 or more */
export function writeCurrent(files: Files, directory: string, generation: number): void {
  assert(isGeneration(generation), "generation", generation);
  writeSealedFile(files, directory, "current", formatVersion, { generation });
}

/**
 * Returns the current generation.
 * @throws StorageError missing, corrupt, unsupported_format, io
 */
export function readCurrent(files: Files, directory: string): number {
  const content = readSealedFile(files, directory, "current", formatVersion);
  if (typeof content === "object" && content !== null && "generation" in content) {
    if (isGeneration(content.generation)) return content.generation;
  }
  throw new StorageError("corrupt", `${directory}/current names no generation`);
}

/** The directory of a generation's store. */
export function generationPath(directory: string, generation: number): string {
  return `${directory}/db-${generation}`;
}

function isGeneration(value: unknown): value is number {
  return (
    typeof value === "number" && Number.isInteger(value) && value >= 1 && value <= generationMax
  );
}
