/**
 * Builds dist/client/web.js, the SDK for runtimes without Node's modules. A file in src/clients/typescript/web/
 * replaces the SDK's file of the same name. An import of a Node module fails the build.
 */
import { readdirSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { build } from "esbuild";
import { entries, root } from "./layout.mjs";

/** @param shared - the options of all builds */
export function buildWebClient(shared) {
  const client = join(root, dirname(entries.sdk));
  const web = join(root, dirname(entries.webSdk));
  const replaced = new Set(readdirSync(web).filter((name) => name !== "index.ts"));
  const webFiles = {
    name: "web-files",
    setup({ onResolve, onLoad }) {
      onResolve({ filter: /^\.+\// }, ({ path, resolveDir }) => {
        const isReplaced =
          resolve(resolveDir, path).startsWith(client) && replaced.has(basename(path));
        return isReplaced ? { path: join(web, basename(path)) } : undefined;
      });
      // The validation that the SDK shares with the server uses this one function of Buffer.
      onResolve({ filter: /^web-globals$/ }, ({ path }) => ({ path, namespace: "globals" }));
      onLoad({ filter: /.*/, namespace: "globals" }, () => ({
        contents: 'export { utf8Length as "Buffer.byteLength" } from "./host.ts";',
        resolveDir: web,
      }));
    },
  };
  return build({
    ...shared,
    platform: "browser",
    target: "es2022",
    format: "esm",
    sourcemap: false,
    entryPoints: [entries.webSdk],
    outfile: "dist/client/web.js",
    inject: ["web-globals"],
    plugins: [webFiles],
  });
}
