/** The file `divergence` of a replica that is set aside. It says what its shard has lost. */
import { formatVersion } from "./directory-format.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

export interface Divergence {
  /** The shard has never had the replica's tasks that were created after this time, Unix ms. */
  readonly lostAfterMs: number;
  /** Whether it has had all earlier ones. */
  readonly isExact: boolean;
}

interface DivergenceFile extends Divergence {
  /** No fencing token that the replica knows of is higher; 0 if its store is corrupt. */
  readonly lastToken: number;
}

/** Any task may or may not have been lost. */
export const unknownDivergence: Divergence = {
  lostAfterMs: Number.MAX_SAFE_INTEGER,
  isExact: false,
};

const name = "divergence";

export function writeDivergence(files: Files, directory: string, divergence: DivergenceFile): void {
  writeSealedFile(files, directory, name, formatVersion, divergence);
}

/** Returns null unless the replica has diverged. @throws StorageError */
export function readDivergence(files: Files, directory: string): DivergenceFile | null {
  if (!files.existsSync(`${directory}/${name}`)) return null;
  const content = readSealedFile(files, directory, name, formatVersion);
  const { lostAfterMs, isExact, lastToken } = (content ?? {}) as Partial<DivergenceFile>;
  if (
    typeof lostAfterMs === "number" &&
    typeof isExact === "boolean" &&
    typeof lastToken === "number"
  )
    return { lostAfterMs, isExact, lastToken };
  throw new StorageError("corrupt", `${directory}/${name}: a field is missing or malformed`);
}
