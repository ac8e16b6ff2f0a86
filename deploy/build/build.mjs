/**
 * Builds dist/ from src/:
 *
 *   main.cjs, node/, cli/, chunks/   the server and CLI, with all libraries but the native ones
 *   client/index.cjs, index.js       the SDK, with its libraries
 *   client/grpc.cjs                  grpc-js, which index.cjs loads on first use
 *   client/bullmq.cjs, bullmq.js     the backend for BullMQ
 *   client/web.js                    the SDK for edge runtimes and browsers
 *   client/examples/                 the SDK's example programs
 *   testing/                         the test kit (test-kit.mjs)
 *   types/                           the SDK's types
 *   dashboard/                       the dashboard's static files, precompressed
 *   THIRD-PARTY.txt                  licenses of the bundled libraries
 *   sbom.cdx.json                    CycloneDX list of the bundled libraries
 *
 * Libraries are bundled because a node that loads 30 files instead of 900 needs less than half the
 * CPU time to start, and because users do not have to install the `bundledLibraries` of
 * package.json.
 */
import { execFileSync } from "node:child_process";
import { chmodSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { builtinModules, createRequire } from "node:module";
import { dirname, join, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { decode, encode } from "@jridgewell/sourcemap-codec";
import { build } from "esbuild";
import { buildDashboard } from "./dashboard.mjs";
import "./generate.mjs";
import { buildTestKit } from "./test-kit.mjs";
import { writeThirdParty } from "./third-party.mjs";
import { builtValidators } from "./validators.mjs";
import { buildWebClient } from "./web.mjs";

const root = fileURLToPath(new URL("../..", import.meta.url));
const dist = join(root, "dist");
const realTimers = "deploy/build/real-timers.mjs";
const shared = {
  absWorkingDir: root,
  bundle: true,
  platform: "node",
  target: "node20.19",
  sourcemap: true,
  metafile: true,
  logLevel: "warning",
};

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
      return { path: `./${outputOf(path.slice(2))}.js`, external: true };
    });
  },
};

/** Every entry point is one folder deep in dist/, because it expects package.json two folders up. */
function outputOf(source) {
  const [folder, ...rest] = source.replace(/\.ts$/, "").split("/");
  return `${folder}/${rest.join("-")}`;
}

function buildMain() {
  return build({
    ...shared,
    entryPoints: ["src/main.cts"],
    outfile: "dist/main.cjs",
    format: "cjs",
    plugins: [lazySubcommands],
  });
}

function buildProgram() {
  const main = readFileSync(join(root, "src/main.cts"), "utf8");
  const parts = new Set([...main.matchAll(/import\("\.\/([^"]+)"\)/g)].map(([, path]) => path));
  return build({
    ...shared,
    entryPoints: [...parts].map((path) => ({ in: `src/${path}`, out: outputOf(path) })),
    outdir: "dist",
    // as deep as the entries, because both expect package.json two folders up
    chunkNames: "chunks/[name]-[hash]",
    format: "esm",
    splitting: true,
    plugins: [builtValidators],
    // Native addons, which load their binaries from their own package folders.
    external: ["@node-rs/crc32", "classic-level"],
    // Node reads the maps at startup, and embedded sources would add 40 ms.
    sourcesContent: false,
    banner: {
      js: 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);',
    },
  });
}

function buildClient(format, outfile, plugins) {
  const entryPoints = ["src/client/index.ts"];
  return build({ ...shared, entryPoints, format, outfile, plugins, inject: [realTimers] });
}

function buildBullmq(format, outfile) {
  const entryPoints = ["src/client/bullmq/index.ts"];
  return build({ ...shared, entryPoints, format, outfile, inject: [realTimers] });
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
  const folder = "src/client/examples";
  return build({
    ...shared,
    entryPoints: readdirSync(join(root, folder)).map((name) => `${folder}/${name}`),
    outdir: "dist/client/examples",
    format: "esm",
    splitting: true,
    packages: "external",
  });
}

/**
 * Writes the declarations that the SDK's own declarations refer to. They describe a CommonJS
 * package, which programs of both module kinds can import with every `moduleResolution`.
 */
function buildTypes() {
  const compiler = join(dirname(createRequire(import.meta.url).resolve("typescript/package.json")));
  const all = join(dist, "declarations");
  const options = ["--emitDeclarationOnly", "--sourceMap", "false", "--outDir", all];
  const args = [join(compiler, "bin/tsc"), "-p", "src", ...options];
  execFileSync(process.execPath, args, { cwd: root, stdio: "inherit" });
  const types = join(dist, "types");
  const entries = ["client", "client/bullmq", "testing"];
  const files = new Set(entries.map((folder) => join(all, folder, "index.d.ts")));
  for (const file of files) {
    const text = readFileSync(file, "utf8").replace(
      /(["'])(\.\.?\/[^"']+)\.ts\1/g,
      (_, __, path) => {
        files.add(resolve(dirname(file), `${path}.d.ts`));
        return `"${path}.js"`;
      },
    );
    const target = join(types, relative(all, file));
    mkdirSync(dirname(target), { recursive: true });
    // before TypeScript 5.7 arrays of bytes had no type parameter
    writeFileSync(target, text.replace(/\b(\w+Array|Buffer)<ArrayBuffer(Like)?>/g, "$1"));
  }
  writeFileSync(join(types, "package.json"), '{ "type": "commonjs" }\n');
  rmSync(all, { recursive: true });
}

/**
 * Reduces source maps to one position per line of our own code. Node keeps the map in memory: all 300,000
 * positions take 30 MB, which doubles what the garbage collector marks in each cycle.
 */
function shortenMaps(results) {
  for (const path of results.flatMap(({ metafile }) => Object.keys(metafile.outputs))) {
    if (!path.endsWith(".map")) continue;
    const file = join(root, path);
    const map = JSON.parse(readFileSync(file, "utf8"));
    const isOwn = map.sources.map((source) => !source.includes("node_modules/"));
    let wasOwn = false;
    const lines = decode(map.mappings).map((line) => {
      const own = line.find(([, source]) => source !== undefined && isOwn[source]);
      // A position without a source marks the end of our code. Without it the following code would
      // count as its last line.
      const kept = own ?? (wasOwn && line.length > 0 ? [0] : undefined);
      wasOwn = own !== undefined || (wasOwn && line.length === 0);
      return kept === undefined ? [] : [kept];
    });
    writeFileSync(file, JSON.stringify({ ...map, mappings: encode(lines) }));
  }
}

rmSync(dist, { recursive: true, force: true });
buildTypes();
const results = await Promise.all([
  buildMain(),
  buildProgram(),
  buildClient("cjs", "dist/client/index.cjs", [lazyGrpc]),
  buildGrpc(),
  buildClient("esm", "dist/client/index.js", [withoutProtoLoader, importedBuiltins]),
  buildBullmq("cjs", "dist/client/bullmq.cjs"),
  buildBullmq("esm", "dist/client/bullmq.js"),
  ...buildTestKit({ ...shared, inject: [realTimers] }, importedBuiltins),
  buildWebClient(shared),
  buildExamples(),
  buildDashboard(),
]);
shortenMaps(results);
writeThirdParty(root, results);
chmodSync(join(dist, "main.cjs"), 0o755);
