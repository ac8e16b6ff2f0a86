/**
 * Generates src/common/api/generated/ from the OpenAPI document. The SDK, the CLI and the dashboard know
 * the HTTP API only through these files:
 *
 *   types.ts        a `Record` interface per response object, a `Request` interface per operation
 *   operations.ts   the method, path and field names of each operation, for the SDK
 *   fields.ts       the type, range and description of each request field, for the CLI's flags
 *
 * The files are not committed. The build, the checks and the tests run this script first.
 */
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { build } from "esbuild";
import { root } from "./layout.mjs";
import { renderApi } from "./render-api.mjs";

const folder = join(root, "src/common/api/generated");

/** Bundles the routes, because loading their files one by one takes several times as long. */
async function loadDocument() {
  const contents = `
    import { createOpenApi } from "./src/server/edge/http/openapi.ts";
    import { allRoutes } from "./src/server/edge/http/routes/index.ts";
    import { features } from "./src/server/node/features.ts";
    export const text = createOpenApi(allRoutes(features), "");`;
  const { outputFiles } = await build({
    stdin: { contents, resolveDir: root },
    bundle: true,
    platform: "node",
    external: ["@node-rs/crc32", "classic-level"],
    define: { "import.meta.url": JSON.stringify(import.meta.url) },
    write: false,
  });
  const module = {};
  new Function("module", "require", outputFiles[0].text)(module, createRequire(import.meta.url));
  return JSON.parse(module.exports.text);
}

mkdirSync(folder, { recursive: true });
for (const [name, text] of Object.entries(renderApi(await loadDocument()))) {
  const path = join(folder, name);
  if (existsSync(path) && readFileSync(path, "utf8") === text) continue;
  // The rename is atomic, so a concurrent build or test never reads a partial file.
  writeFileSync(`${path}.${process.pid}`, text);
  renameSync(`${path}.${process.pid}`, path);
}
