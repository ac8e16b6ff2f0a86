/**
 * Runs build.mjs, and records a hash of its inputs and one of its outputs.
 *
 *   node deploy/build/main.mjs                builds
 *   node deploy/build/main.mjs --if-changed   builds unless both hashes still match
 */
import { createHash } from "node:crypto";
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { root, stampFile } from "./layout.mjs";

const inputs = [
  "src",
  "proto",
  "deploy/build",
  "tsconfig.json",
  "package.json",
  "package-lock.json",
  // What npm has installed, which can lag behind the lock file.
  "node_modules/.package-lock.json",
];

const ignored = new Set([
  // The build reads nothing here.
  "src/docs",
  "src/clients/python",
  "src/examples/nestjs",
  "src/examples/service",
  // It derives this folder from the other inputs.
  "src/common/api/generated",
  // Later steps write these.
  "dist/bench-load",
  "dist/client/API.md",
  "dist/packages",
  stampFile,
]);

/** Hashes the names and contents of the files in or below these paths. */
function hashOf(paths) {
  const hash = createHash("sha256");
  const add = (path) => {
    const file = join(root, path);
    if (ignored.has(path) || !existsSync(file)) return;
    if (statSync(file).isDirectory()) {
      for (const name of readdirSync(file).sort()) add(`${path}/${name}`);
      return;
    }
    const bytes = readFileSync(file);
    hash.update(`${path}\0${bytes.length}\0`).update(bytes);
  };
  for (const path of paths) add(path);
  return hash.digest("hex");
}

const { values } = parseArgs({ options: { "if-changed": { type: "boolean" } } });
// Taken first, so that a file which is edited during the build causes another one. The test kit
// contains code that this version of V8 has compiled.
const source = `${hashOf(inputs)} ${process.version} ${process.platform} ${process.arch}`;
const stamp = () => `${source}\n${hashOf(["dist"])}\n`;
const path = join(root, stampFile);
if (!(values["if-changed"] && existsSync(path) && readFileSync(path, "utf8") === stamp())) {
  if (values["if-changed"]) console.error("Building QuorumQ...");
  await import("./build.mjs");
  writeFileSync(path, stamp());
}
