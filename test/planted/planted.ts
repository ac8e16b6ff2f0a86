/** Planted bugs: small source changes that the simulator or a test must detect. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { WorldName } from "../sim/play.ts";

export const root = fileURLToPath(new URL("../..", import.meta.url));

export interface Change {
  readonly file: string;
  /** Text that occurs exactly once in the file. */
  readonly find: string;
  /** The replacement for `find`. */
  readonly put: string;
}

export interface Planted extends Change {
  readonly id: string;
  /** A description of the faulty behavior. */
  readonly what: string;
  /** Further changes, where a second safeguard would mask the bug. */
  readonly also?: readonly Change[];
  /** The test file that detects the bug, if the simulator does not. */
  readonly test?: string;
  /** A pattern that selects tests of that file by name. Default: all. */
  readonly testName?: string;
  /** The simulated environment that detects the bug, the specification or the programs. Default: `cluster`. */
  readonly world?: WorldName | "spec" | "programs";
}

export function changesOf(bug: Planted): readonly Change[] {
  return [bug, ...(bug.also ?? [])];
}

/** Returns the source of each file that the bug changes, by absolute path. */
export function plantedSources(bug: Planted): Map<string, string> {
  const sources = new Map<string, string>();
  for (const { file, find, put } of changesOf(bug)) {
    const path = join(root, file);
    const parts = (sources.get(path) ?? readFileSync(path, "utf8")).split(find);
    if (parts.length !== 2) {
      throw new Error(`${bug.id}: the text occurs ${parts.length - 1} times in ${file}`);
    }
    sources.set(path, parts.join(put));
  }
  return sources;
}

/** Returns the first error in `output` that indicates broken code and not a detected bug, or null. */
export function staleCodeError(output: string): string | null {
  const pattern =
    /\b(ReferenceError|TypeError|SyntaxError)\b.*|.*\bis not (defined|a function)\b.*/;
  return pattern.exec(output)?.[0] ?? null;
}
