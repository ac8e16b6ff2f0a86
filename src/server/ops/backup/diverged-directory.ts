/**
 * A directory of diverged replicas, as the source of `restore --to`.
 *
 * Its file `restored` lists the tasks and schedules that have reached the server, one per line, from
 * which follows whether the directory is still needed. A run sees the cluster's record (restore-ledger.ts)
 * only for its own tenant and queues.
 */
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { explainError } from "../../../common/base/system-errors.ts";
import {
  type Divergence,
  readDivergence,
  unknownDivergence,
} from "../../../engine/storage/divergence-file.ts";
import type { Files } from "../../../engine/storage/files.ts";
import { ConfigError } from "../../config/config.ts";

/** The number of examples that the report gives of each kind. */
const examplesMax = 3;

export class DivergedDirectory {
  private readonly path: string;
  private readonly divergences: ReadonlyMap<number, Divergence | null>;
  private readonly restored: Set<string>;
  /** What the server lacks, by its description. */
  private readonly remaining = new Map<string, { count: number; examples: string[] }>();

  private constructor(path: string, divergences: DivergedDirectory["divergences"]) {
    this.path = path;
    this.divergences = divergences;
    const { listPath } = this;
    this.restored = new Set(existsSync(listPath) ? readFileSync(listPath, "utf8").split("\n") : []);
  }

  /** Returns null for any other source. @throws StorageError */
  static open(files: Files, path: string, shards: readonly number[]): DivergedDirectory | null {
    const found = new Map(shards.map((n) => [n, readDivergence(files, `${path}/shard-${n}`)]));
    return [...found.values()].some(Boolean) ? new DivergedDirectory(path, found) : null;
  }

  private get listPath(): string {
    return `${this.path}/restored`;
  }

  get isNeeded(): boolean {
    return this.remaining.size > 0;
  }

  divergenceOf(shard: number): Divergence {
    return this.divergences.get(shard) ?? unknownDivergence;
  }

  isRestored(name: string): boolean {
    return this.restored.has(name);
  }

  /** @throws ConfigError */
  markRestored(names: readonly string[]): void {
    try {
      // The leading newline ends a line that a crash has cut short.
      appendFileSync(this.listPath, names.map((name) => `\n${name}`).join(""));
    } catch (error) {
      throw new ConfigError([`${this.listPath}: ${explainError(error)}`]);
    }
    for (const name of names) this.restored.add(name);
  }

  addRemaining(kind: string, name: string): void {
    const entry = this.remaining.get(kind) ?? { count: 0, examples: [] };
    if (++entry.count <= examplesMax) entry.examples.push(name);
    this.remaining.set(kind, entry);
  }

  /** Returns the lines that say whether the directory can be deleted. */
  describe(): string[] {
    const lines = [...this.remaining].map(([kind, { count, examples }]) => {
      return `  ${kind}: ${count} (${examples.join(", ")}${count > examples.length ? ", ..." : ""})`;
    });
    const notes = [
      `what ${this.listPath} lists counts as being on the server: delete that file to restore to another cluster`,
      "a restored task runs again if it has finished in writes that no running node has set aside, or was sent again and the server has removed that copy",
      "not compared: settings, limits, batches and other objects, changes to schedules, and updates of tasks that have finished here or that the server has removed",
    ];
    if (!this.isNeeded)
      return [...notes, `no task or schedule is only in ${this.path}: it can be deleted`];
    return [
      ...notes,
      `${this.path} is STILL NEEDED, because it may have the last copy of:`,
      ...lines,
      "add --queue and --tenant for the queues that were not named; to read the rest, restore the directory as a separate node",
    ];
  }
}
