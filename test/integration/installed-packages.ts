/** Gives a project both packages, without an npm registry. */
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("../..", import.meta.url));

/** Returns the folder and the pinned version of a library of the root package or of .ci/libraries. */
export function findLibrary(name: string): { folder: string; version: string } {
  for (const owner of [root, join(root, ".ci/libraries")]) {
    const { devDependencies } = JSON.parse(readFileSync(join(owner, "package.json"), "utf8"));
    const version = devDependencies[name];
    if (version !== undefined) return { folder: join(owner, "node_modules", name), version };
  }
  throw new Error(`${name} is neither in package.json nor in .ci/libraries/package.json`);
}

/**
 * Copies `quorumq` and `quorumq-server` into a project's node_modules, as they are packed. The
 * server's dependencies are links into this repository.
 */
export function installPackages(project: string): void {
  const modules = join(project, "node_modules");
  execFileSync(process.execPath, [join(root, "deploy/build/packages.mjs"), "--unpacked", modules]);
  for (const name of ["quorumq", "quorumq-server"]) {
    const { dependencies } = JSON.parse(readFileSync(join(modules, name, "package.json"), "utf8"));
    for (const dependency of Object.keys(dependencies)) {
      const link = join(modules, name, "node_modules", dependency);
      mkdirSync(dirname(link), { recursive: true });
      symlinkSync(join(root, "node_modules", dependency), link);
    }
  }
}
