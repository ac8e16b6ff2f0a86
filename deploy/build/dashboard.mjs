/**
 * Builds dist/dashboard/ from src/dashboard/: the static files that a node serves, precompressed.
 * `node deploy/build/dashboard.mjs` builds only these. A node reads them at its next start.
 */
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { brotliCompressSync, gzipSync } from "node:zlib";
import { build } from "esbuild";
import { root } from "./layout.mjs";

/** Builds the dashboard. File names contain a content hash, so browsers can cache them forever. */
export async function buildDashboard() {
  const result = await build({
    absWorkingDir: root,
    bundle: true,
    metafile: true,
    logLevel: "warning",
    entryPoints: ["early.ts", "main.tsx", "main.css", "icon.svg"].map(
      (name) => `src/dashboard/${name}`,
    ),
    outdir: "dist/dashboard",
    entryNames: "[name]-[hash]",
    chunkNames: "[name]-[hash]",
    splitting: true,
    platform: "browser",
    // The first versions that support light-dark(), which the style sheets use.
    target: ["chrome123", "firefox120", "safari17.5"],
    format: "esm",
    jsx: "automatic",
    jsxImportSource: "preact",
    tsconfig: "src/dashboard/tsconfig.json",
    loader: { ".svg": "copy" },
    minify: true,
  });
  const names = Object.keys(result.metafile.outputs).map((path) => path.split("/").at(-1));
  const page = names.reduce(
    (text, name) => {
      const [, first, ending] = /^([a-z]+)-[^.]+(\.[a-z]+)$/.exec(name);
      return text.replace(`dashboard/${first}${ending}`, `dashboard/${name}`);
    },
    readFileSync(join(root, "src/dashboard/index.html"), "utf8"),
  );
  const parts = staticImportsOfMain(result.metafile.outputs);
  const links = parts.map((name) => `<link rel="modulepreload" href="dashboard/${name}" />`);
  const folder = join(root, "dist/dashboard");
  writeFileSync(join(folder, "index.html"), page.replace("</head>", `${links.join("")}</head>`));
  for (const name of [...names, "index.html"]) {
    const bytes = readFileSync(join(folder, name));
    writeFileSync(join(folder, `${name}.gz`), gzipSync(bytes, { level: 9 }));
    writeFileSync(join(folder, `${name}.br`), brotliCompressSync(bytes));
  }
  return result;
}

/** Returns the chunks that the main script imports statically, so that they can be preloaded. */
function staticImportsOfMain(outputs) {
  const paths = Object.keys(outputs).filter((path) => /\/main-[^.]+\.js$/.test(path));
  for (const path of paths) {
    const imported = outputs[path].imports.filter(({ kind }) => kind === "import-statement");
    for (const { path: part } of imported) if (!paths.includes(part)) paths.push(part);
  }
  return paths.slice(1).map((path) => path.split("/").at(-1));
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  rmSync(join(root, "dist/dashboard"), { recursive: true, force: true });
  await buildDashboard();
}
