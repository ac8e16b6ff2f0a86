/**
 * Compiles the load generator into dist/bench-load. Under tsx, which wraps every function to
 * preserve its name, it used 2.5 µs of CPU per cycle instead of 1.9 (batches of 128). That lowered
 * the throughput of a node on the same two cores by 7 to 11 %.
 */
import { execFileSync } from "node:child_process";
import { rmSync, symlinkSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { packageFolder } from "./paths.ts";

/** Path of the compiled load/main.ts. */
export const loadEntry = fileURLToPath(
  new URL("dist/bench-load/bench/load/main.js", packageFolder),
);

/**
 * Compiles the load generator, which takes about a second. Call it once per benchmark run.
 * @throws Error if compilation fails
 */
export function buildLoad(): void {
  const compiler = createRequire(import.meta.url).resolve("typescript/package.json");
  const program = join(compiler, "../bin/tsc");
  const project = fileURLToPath(new URL("bench/load/tsconfig.json", packageFolder));
  execFileSync(process.execPath, [program, "-p", project], { stdio: "inherit" });
  // Lets the compiled code resolve the other queues' clients, if they are installed.
  const link = new URL("dist/bench-load/node_modules", packageFolder);
  rmSync(link, { force: true });
  symlinkSync("../../bench/node_modules", link);
}
