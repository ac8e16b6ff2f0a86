/** Paths of the bench's files. */
import { readFileSync } from "node:fs";
import { fileURLToPath, pathToFileURL } from "node:url";

export const packageFolder = new URL("../", import.meta.url);

/** Folder for results and their chart. */
export const resultsFolder = fileURLToPath(new URL("bench/results/", packageFolder));

/** The measured build; QUORUMQ_BENCH_DIST selects another one, to compare two. */
export const distFolder =
  process.env["QUORUMQ_BENCH_DIST"] === undefined
    ? new URL("dist/", packageFolder)
    : pathToFileURL(`${process.env["QUORUMQ_BENCH_DIST"]}/`);

/** Flags of Node with which `npm start` starts a node of this build. */
export function flagsOfStart(dist = distFolder): readonly string[] {
  const text = readFileSync(new URL("../package.json", dist), "utf8");
  const { start } = (JSON.parse(text) as { scripts: { start: string } }).scripts;
  return start.split(" ").filter((word) => word.startsWith("--"));
}
