/**
 * Writes the declarations of both packages: dist/client/types/ and dist/testing/types/. They
 * describe CommonJS packages, which programs of both module kinds can import with every
 * `moduleResolution`.
 */
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, relative, resolve } from "node:path";
import { entries, root } from "./layout.mjs";

const all = join(root, "dist/declarations");
const declarationOf = (source) => join(all, relative("src", source).replace(/\.ts$/, ".d.ts"));

export function buildTypes() {
  const compiler = dirname(createRequire(import.meta.url).resolve("typescript/package.json"));
  const options = ["--emitDeclarationOnly", "--sourceMap", "false", "--outDir", all];
  const args = [join(compiler, "bin/tsc"), "-p", "src", ...options];
  execFileSync(process.execPath, args, { cwd: root, stdio: "inherit" });
  writeTypes("dist/client/types", { index: entries.sdk, bullmq: entries.bullmq });
  // A copy of the SDK's classes and branded types would be incompatible with the application's.
  const packages = new Map([[declarationOf(entries.sdk), "quorumq"]]);
  writeTypes("dist/testing/types", { index: entries.testKit }, packages);
  rmSync(all, { recursive: true });
}

/**
 * Writes a file for each entry point, and below src/ the declarations that these refer to.
 *
 * @param sources - the source file of each entry point, by its name
 * @param packages - declarations that are imported from another package, and its name
 */
function writeTypes(folder, sources, packages = new Map()) {
  const write = (path, text) => {
    const target = join(root, folder, path);
    mkdirSync(dirname(target), { recursive: true });
    writeFileSync(target, text);
  };
  write("package.json", '{ "type": "commonjs" }\n');
  for (const [name, source] of Object.entries(sources)) {
    write(`${name}.d.ts`, `export * from "./${source.replace(/\.ts$/, ".js")}";\n`);
  }
  const files = new Set(Object.values(sources).map(declarationOf));
  for (const file of files) {
    const text = readFileSync(file, "utf8")
      .replace(/(["'])(\.\.?\/[^"']+)\.ts\1/g, (_, __, path) => {
        const imported = resolve(dirname(file), `${path}.d.ts`);
        if (packages.has(imported)) return `"${packages.get(imported)}"`;
        files.add(imported);
        return `"${path}.js"`;
      })
      // Before TypeScript 5.7, arrays of bytes had no type parameter.
      .replace(/\b(\w+Array|Buffer)<ArrayBuffer(Like)?>/g, "$1");
    write(join("src", relative(all, file)), text);
  }
}
