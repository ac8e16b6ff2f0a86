/**
 * Builds dist/ from src/. client/ is the package `quorumq`, and the rest is `quorumq-server`
 * (packages.mjs).
 *
 *   client/index.cjs, index.js       the SDK, with its libraries
 *   client/grpc.cjs                  grpc-js, which index.cjs loads on first use
 *   client/bullmq.cjs, bullmq.js     the backend for BullMQ
 *   client/web.js                    the SDK for edge runtimes and browsers
 *   client/examples/                 the SDK's example programs
 *   client/types/                    the declarations (types.mjs)
 *   main.cjs, server/                the server and the CLI
 *   testing/                         the test kit (test-kit.mjs)
 *   dashboard/                       the dashboard's static files, precompressed
 *   THIRD-PARTY.txt                  licenses of the bundled libraries; client/ has its own
 *   sbom.cdx.json                    CycloneDX list of the libraries; client/ has its own
 *
 * In each package, a library is either a dependency or bundled, never both.
 */
import { chmodSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { builtinModules } from "node:module";
import { join } from "node:path";
import { decode, encode } from "@jridgewell/sourcemap-codec";
import { build } from "esbuild";
import { buildDashboard } from "./dashboard.mjs";
import "./generate.mjs";
import { dependencies, entries, root } from "./layout.mjs";
import { buildTestKit } from "./test-kit.mjs";
import { writeThirdParty } from "./third-party.mjs";
import { buildTypes } from "./types.mjs";
import { builtValidators } from "./validators.mjs";
import { buildWebClient } from "./web.mjs";

const dist = join(root, "dist");
const realTimers = "deploy/build/real-timers.mjs";
const shared = {
  absWorkingDir: root,
  bundle: true,
  platform: "node",
  target: "node26",
  sourcemap: true,
  metafile: true,
  logLevel: "warning",
};
const sharedByServer = { ...shared, external: Object.keys(dependencies["quorumq-server"]) };

/** grpc-js loads this library for channelz and ORCA, which the SDK does not use. */
const withoutProtoLoader = {
  name: "without-proto-loader",
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^@grpc\/proto-loader$/ }, ({ path }) => ({ path, namespace: "absent" }));
    onLoad({ filter: /.*/, namespace: "absent" }, () => ({ contents: "module.exports = {};" }));
  },
};

/**
 * Turns each `require` of a built-in module into an import. ES modules have no `require`, so
 * otherwise a program that bundles the SDK as an ES module would have to define one.
 */
const importedBuiltins = {
  name: "imported-builtins",
  setup({ onResolve, onLoad }) {
    const names = new Set(builtinModules);
    onResolve({ filter: /^(node:)?[a-z0-9_/]+$/ }, ({ path, kind }) => {
      const name = path.replace(/^node:/, "");
      if (kind !== "require-call" || !names.has(name)) return undefined;
      return { path: name, namespace: "builtin" };
    });
    onLoad({ filter: /.*/, namespace: "builtin" }, ({ path }) => ({
      contents: `import value from "node:${path}"; module.exports = value;`,
    }));
  },
};

/** Loading grpc-js would double the SDK's start, also for programs that only use HTTP. */
const lazyGrpc = {
  name: "lazy-grpc",
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^@grpc\/grpc-js$/ }, ({ path }) => ({ path, namespace: "lazy" }));
    onResolve({ filter: /^\.\/grpc\.cjs$/ }, ({ path }) => ({ path, external: true }));
    // esbuild copies a module's own properties when it is imported, but keeps its prototype.
    onLoad({ filter: /.*/, namespace: "lazy" }, () => ({
      contents: `let grpc;
        const get = (_, name) => name === "__esModule" ? undefined : (grpc ??= require("./grpc.cjs"))[name];
        module.exports = Object.create(new Proxy({}, { get }));`,
    }));
  },
};

/** Keeps the dynamic imports of main.cts external, so each subcommand is loaded on demand. */
const lazySubcommands = {
  name: "lazy-subcommands",
  setup({ onResolve }) {
    onResolve({ filter: /^\.\// }, ({ path, kind }) => {
      if (kind !== "dynamic-import") return undefined;
      return { path: `./server/${outputOf(path)}.js`, external: true };
    });
  },
};

/** Names an entry point after its file and folder: node/dev/command.ts becomes dev-command. */
function outputOf(source) {
  return source.replace(/\.ts$/, "").split("/").slice(-2).join("-");
}

function buildMain() {
  return build({
    ...shared,
    entryPoints: [entries.main],
    outfile: "dist/main.cjs",
    format: "cjs",
    plugins: [lazySubcommands],
  });
}

function buildProgram() {
  const main = readFileSync(join(root, entries.main), "utf8");
  const parts = new Set([...main.matchAll(/import\("\.\/([^"]+)"\)/g)].map(([, path]) => path));
  return build({
    ...sharedByServer,
    entryPoints: [...parts].map((path) => ({ in: `src/${path}`, out: outputOf(path) })),
    outdir: "dist/server",
    format: "esm",
    splitting: true,
    plugins: [builtValidators],
    // Node reads the maps at startup, and embedded sources would add 40 ms.
    sourcesContent: false,
    banner: {
      js: 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);',
    },
  });
}

/**
 * Only the SDK's CommonJS file, which Node runs, has a source map. A map is twice as large as its file,
 * and the other files are readable as they are.
 */
function buildClient(entry, format, outfile, plugins = []) {
  const sourcemap = format === "cjs" && entry === entries.sdk;
  const options = { entryPoints: [entry], format, outfile, plugins, sourcemap };
  return build({ ...shared, ...options, inject: [realTimers] });
}

function buildGrpc() {
  return build({
    ...shared,
    stdin: { contents: 'module.exports = require("@grpc/grpc-js");', resolveDir: root },
    outfile: "dist/client/grpc.cjs",
    sourcemap: false,
    plugins: [withoutProtoLoader],
    inject: [realTimers],
  });
}

function buildExamples() {
  const folder = entries.examples;
  return build({
    ...shared,
    entryPoints: [`${folder}/*.ts`],
    outdir: "dist/client/examples",
    format: "esm",
    splitting: true,
    external: ["quorumq"],
  });
}

/**
 * Reduces source maps to one position per line of our own code. Node keeps the map in memory: all 300,000
 * positions take 30 MB, which doubles what the garbage collector marks in each cycle. The
 * sources of libraries are dropped with their positions.
 */
function shortenMaps(results) {
  for (const path of results.flatMap(({ metafile }) => Object.keys(metafile.outputs))) {
    if (!path.endsWith(".map")) continue;
    const file = join(root, path);
    const map = JSON.parse(readFileSync(file, "utf8"));
    const isOwn = map.sources.map((source) => !source.includes("node_modules/"));
    const ownOf = (list) => list?.filter((_, source) => isOwn[source]);
    const sources = ownOf(map.sources);
    const indexes = map.sources.map((source) => sources.indexOf(source));
    let wasOwn = false;
    const lines = decode(map.mappings).map((line) => {
      const own = line.find(([, source]) => source !== undefined && isOwn[source]);
      // A position without a source marks the end of our code. Without it the following code would
      // count as its last line.
      const kept = own?.with(1, indexes[own[1]]) ?? (wasOwn && line.length > 0 ? [0] : undefined);
      wasOwn = own !== undefined || (wasOwn && line.length === 0);
      return kept === undefined ? [] : [kept];
    });
    const sourcesContent = ownOf(map.sourcesContent);
    writeFileSync(
      file,
      JSON.stringify({ ...map, sources, sourcesContent, mappings: encode(lines) }),
    );
  }
}

/**
 * V8 keeps a script's text in memory, with two bytes per character if one of them needs that. esbuild
 * escapes such characters in the code, but not in comments.
 */
function withAsciiComments(result) {
  const escaped = (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  for (const path of Object.keys(result.metafile.outputs).filter((name) => name.endsWith(".js"))) {
    const file = join(root, path);
    writeFileSync(file, readFileSync(file, "utf8").replace(/[\u0080-\uffff]/g, escaped));
  }
  return result;
}

rmSync(dist, { recursive: true, force: true });
buildTypes();
const [client, server] = await Promise.all([
  Promise.all([
    buildClient(entries.sdk, "cjs", "dist/client/index.cjs", [lazyGrpc]),
    buildGrpc(),
    buildClient(entries.sdk, "esm", "dist/client/index.js", [withoutProtoLoader, importedBuiltins]),
    buildClient(entries.bullmq, "cjs", "dist/client/bullmq.cjs"),
    buildClient(entries.bullmq, "esm", "dist/client/bullmq.js"),
    buildWebClient(shared),
    buildExamples(),
  ]),
  Promise.all([
    buildMain(),
    buildProgram().then(withAsciiComments),
    ...buildTestKit({ ...sharedByServer, inject: [realTimers] }, importedBuiltins),
    buildDashboard(),
  ]),
]);
shortenMaps([...client, ...server]);
writeThirdParty("quorumq", "dist/client", client);
writeThirdParty("quorumq-server", "dist", server);
chmodSync(join(dist, "main.cjs"), 0o755);
