/**
 * Finds planted bugs whose replacement uses a name that no longer exists. Such a bug would still
 * run, for example with `undefined` in place of a renamed property, but it would be another bug.
 */
import { spawnSync } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { changesOf, type Planted, root } from "./planted.ts";

/**
 * Compiler errors for bad syntax, unknown names, properties and modules, and wrong argument counts.
 * Other errors, such as unused variables or constant conditions, are normal in a planted bug.
 */
const staleError =
  /^(.+?)\((\d+),\d+\): error TS(?:1\d{3}|230[457]|2339|2353|255[124]|2561|266[23]|2724|18004): (?!.*'never')(.*)$/gm;

/** Returns the compiler's message for each stale bug, by id. */
export function findStaleBugs(bugs: readonly Planted[]): Map<string, string> {
  const stale = new Map<string, string>();
  const copy = mkdtempSync(join(tmpdir(), "quorumq-planted-"));
  try {
    for (const name of ["node_modules", "package.json", "tsconfig.json"]) {
      symlinkSync(join(root, name), join(copy, name));
    }
    // One compiler run checks all bugs that do not overlap. The others wait for the next round.
    for (let pending = bugs; pending.length > 0;) {
      cpSync(join(root, "src"), join(copy, "src"), { recursive: true });
      const round = pending.filter((bug) => tryPlant(copy, bug));
      if (round.length === 0) {
        for (const { id } of pending) stale.set(id, "its text does not occur exactly once");
        break;
      }
      for (const [, file = "", line, message] of compile(copy).matchAll(staleError)) {
        stale.set(bugNear(copy, file, Number(line)), `${file}: ${message}`);
      }
      pending = pending.filter((bug) => !round.includes(bug));
    }
    return stale;
  } finally {
    rmSync(copy, { recursive: true, force: true });
  }
}

/** Plants the bug behind a marker comment. Returns false if another bug has changed its text. */
function tryPlant(copy: string, bug: Planted): boolean {
  const changes = changesOf(bug).filter(({ file }) => file.startsWith("src/"));
  const read = (file: string) => readFileSync(join(copy, file), "utf8");
  if (changes.some(({ file, find }) => read(file).split(find).length !== 2)) return false;
  for (const { file, find, put } of changes) {
    const text = read(file);
    const lineStart = text.lastIndexOf("\n", text.indexOf(find)) + 1;
    const rest = text.slice(lineStart).replace(find, () => put);
    writeFileSync(join(copy, file), `${text.slice(0, lineStart)}/* planted ${bug.id} */${rest}`);
  }
  return true;
}

function compile(copy: string): string {
  const args = [join(root, "node_modules/typescript/bin/tsc"), "-p", "src", "--noEmit"];
  const options = ["--declaration", "false", "--pretty", "false"];
  const { status, stdout, stderr } = spawnSync(process.execPath, [...args, ...options], {
    cwd: copy,
    encoding: "utf8",
  });
  if (status !== 0 && !/^src\/.*\.ts\(/m.test(stdout)) throw new Error(`tsc: ${stdout}${stderr}`);
  return stdout;
}

/** Returns the id of the last bug at or before the line, or the position if there is none. */
function bugNear(copy: string, file: string, line: number): string {
  const before = readFileSync(join(copy, file), "utf8").split("\n", line).join("\n");
  return [...before.matchAll(/\/\* planted (\S+) \*\//g)].at(-1)?.[1] ?? `${file}:${line}`;
}
