/**
 * Installs the packages of the given folders, unless they already match their lock files. They are
 * kept out of the root package so that `npm ci && npm test` does not download them.
 *
 *   node .ci/install-packages.mjs bench .ci/libraries .ci/tools
 */
import { execFileSync } from "node:child_process";
import { copyFileSync, existsSync, readFileSync } from "node:fs";
import { join } from "node:path";

for (const cwd of process.argv.slice(2)) {
  const lockFile = join(cwd, "package-lock.json");
  const installed = join(cwd, "node_modules/.installed-lock.json");
  if (existsSync(installed) && readFileSync(installed).equals(readFileSync(lockFile))) continue;
  execFileSync("npm", ["ci", "--ignore-scripts"], { cwd, stdio: "inherit" });
  copyFileSync(lockFile, installed);
}
