/**
 * Builds dist/testing/. The test kit starts in every test file, so it loads as little as it can:
 *
 *   index.cjs, index.js   the API, which shares the SDK with the application
 *   node.js               the node, loaded by the first `createTestServer`
 *   node.js.cache         V8's compiled code for it (test-kit-cache.mjs)
 *   lib-*.js              libraries that few tests need, each loaded on first use
 *
 * The node and its libraries are evaluated outside the test runner's module system
 * (lazy-module.mjs). Jest would otherwise give them globals that differ from Node's own.
 */
import { execFileSync } from "node:child_process";
import { rmSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { entries, root } from "./layout.mjs";
import { quotedValidators } from "./validators.mjs";

const here = fileURLToPath(new URL(".", import.meta.url));
const zones = "moment-timezone/data/packed/latest.json";
const libraries = [
  "@fastify/ajv-compiler",
  "croner",
  "fastify",
  "jose",
  "oauth4webapi",
  "tar-stream",
  "yaml",
  zones,
];
const fileOf = (library) => `lib-${/\w[\w-]*(\/ajv)?/.exec(library)[0].replace("/", "-")}.js`;

/** Replaces each matching import by a module that loads `fileFor(path)` on first use. */
const lazyImports = (filter, fileFor) => ({
  name: "lazy-imports",
  setup({ onResolve, onLoad }) {
    onResolve({ filter }, ({ path }) => ({ path, namespace: "lazy" }));
    onLoad({ filter: /.*/, namespace: "lazy" }, ({ path }) => {
      let contents = `module.exports = require("./lazy-module.mjs").lazyModule("${fileFor(path)}");`;
      if (path === zones) {
        // A node reports this version when it starts, but needs the rules only for schedules.
        const { version } = createRequire(import.meta.url)(zones);
        contents += `Object.defineProperty(module.exports, "version", { value: "${version}" });`;
      }
      return { contents, resolveDir: here };
    });
  },
});

/** Imports the application's SDK, so that classes such as its errors exist only once. */
const sharedSdk = {
  name: "shared-sdk",
  setup({ onResolve }) {
    onResolve({ filter: /\/index\.ts$/ }, ({ path, resolveDir }) => {
      const isSdk = resolve(resolveDir, path) === join(root, entries.sdk);
      return isSdk ? { path: "quorumq", external: true } : undefined;
    });
  },
};

const defineUrl = 'const __url = require("node:url").pathToFileURL(__filename).href;';
const commonJs = {
  format: "cjs",
  define: { "import.meta.url": "__url" },
  banner: { js: `"use strict"; ${defineUrl}` },
};
/** The format of the files that lazy-module.mjs loads. */
const asFunction = {
  ...commonJs,
  minify: true,
  // In Jest, only the main realm's `process` leads to Node's own `require`.
  banner: {
    js: `(function (module, exports, __filename) { "use strict";
      const require = process.getBuiltinModule("node:module").createRequire(__filename); ${defineUrl}`,
  },
  footer: { js: "})" },
};

async function buildNode(common) {
  const outfile = join(common.absWorkingDir, "dist/testing/node.js");
  rmSync(`${outfile}.cache`, { force: true });
  const result = await build({
    ...common,
    ...asFunction,
    entryPoints: [entries.testNode],
    outfile,
    plugins: [quotedValidators, lazyImports(new RegExp(`^(${libraries.join("|")})$`), fileOf)],
  });
  // In a process of its own, because the cache is only valid for V8's default flags.
  const env = { ...process.env, NODE_OPTIONS: "" };
  const args = [join(here, "test-kit-cache.mjs"), outfile];
  execFileSync(process.execPath, args, { env, stdio: "inherit" });
  return result;
}

/**
 * @param shared - the options of esbuild for all files
 * @param importedBuiltins - the plugin that ES module bundles need
 * @returns a promise for each of esbuild's results
 */
export function buildTestKit(shared, importedBuiltins) {
  const common = { ...shared, sourcemap: false };
  const api = { ...common, entryPoints: [entries.testKit] };
  const lazyNode = lazyImports(/\/node\/test-node\.ts$/, () => "node.js");
  const buildLibrary = (name) => {
    const contents = `const all = require("${name}"); module.exports = { ...all, default: all };`;
    const stdin = { contents, resolveDir: shared.absWorkingDir };
    return build({ ...common, ...asFunction, stdin, outfile: `dist/testing/${fileOf(name)}` });
  };
  return [
    build({
      ...api,
      ...commonJs,
      outfile: "dist/testing/index.cjs",
      plugins: [lazyNode, sharedSdk],
    }),
    build({
      ...api,
      format: "esm",
      outfile: "dist/testing/index.js",
      plugins: [lazyNode, sharedSdk, importedBuiltins],
    }),
    buildNode(common),
    ...libraries.map(buildLibrary),
  ];
}
