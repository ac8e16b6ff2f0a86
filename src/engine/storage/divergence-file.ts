/** The file `divergence` of a replica that is set aside. It says what its shard has lost. */
import { formatTime } from "../../common/base/rfc3339.ts";
import { formatVersion } from "./directory-format.ts";
import type { Files } from "./files.ts";
import { StorageError } from "./kv.ts";
import { readSealedFile, writeSealedFile } from "./sealed-file.ts";

export interface LastWrite {
  readonly term: number;
  readonly index: number;
}

export interface Divergence {
  /** The shard has never had the replica's tasks that were created after this time, Unix ms. */
  readonly lostAfterMs: number;
  /** Whether it has had all earlier ones. */
  readonly isExact: boolean;
  /** Orders the replicas of one shard that have the same `lostAfterMs`. Absent unless `isExact`. */
  readonly lastWrite?: LastWrite | undefined;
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

/** Names the lost writes of a shard, of which each of its diverged replicas has a prefix. */
export function lostHistoryOf(shard: number, { lostAfterMs }: Divergence): string {
  return `shard ${shard} from ${formatTime(lostAfterMs)}`;
}

/** Says how far a replica got. The health warning carries this text to `restore` on other nodes. */
export function formatExtent(history: string, { term, index }: LastWrite): string {
  return `${history} to entry ${index} of term ${term}`;
}

/** Returns the last writes of the extents of a history that occur in a text. */
export function parseExtents(history: string, text: string): LastWrite[] {
  return [...text.matchAll(/(shard \d+ from \S+) to entry (\d+) of term (\d+)/gu)]
    .filter((match) => match[1] === history)
    .map((match) => ({ index: Number(match[2]), term: Number(match[3]) }));
}

const name = "divergence";

export function writeDivergence(files: Files, directory: string, divergence: DivergenceFile): void {
  writeSealedFile(files, directory, name, formatVersion, divergence);
}

/** Returns null unless the replica has diverged. @throws StorageError */
export function readDivergence(files: Files, directory: string): DivergenceFile | null {
  if (!files.existsSync(`${directory}/${name}`)) return null;
  const content = readSealedFile(files, directory, name, formatVersion);
  const { lostAfterMs, isExact, lastToken, lastWrite } = (content ?? {}) as Partial<DivergenceFile>;
  if (
    typeof lostAfterMs === "number" &&
    typeof isExact === "boolean" &&
    typeof lastToken === "number"
  )
    return { lostAfterMs, isExact, lastToken, lastWrite };
  throw new StorageError("corrupt", `${directory}/${name}: a field is missing or malformed`);
}
