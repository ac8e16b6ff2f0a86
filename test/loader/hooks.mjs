/** Module customization hooks that compile TypeScript on demand and cache the output by content. */
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { threadId } from "node:worker_threads";

const require = createRequire(import.meta.url);
const root = new URL("../../", import.meta.url).href;
const group = new URL("group.mjs", import.meta.url).href;
const validators = new URL("validators.mjs", import.meta.url).href;
const cache = fileURLToPath(`${root}node_modules/.cache/quorumq-loader`);
const compilerVersion = require("esbuild/package.json").version;

/** Whether this process runs several test files through group.mjs. */
let isGroup = false;

export function resolve(specifier, context, next) {
  const { parentURL = "" } = context;
  if (specifier === "node:test" && isGroup && parentURL !== group) return next(group, context);
  if (!specifier.startsWith(".") || !specifier.endsWith(".ts")) return next(specifier, context);
  if (specifier === "./built-validators.ts" && isGroup)
    return { url: validators, shortCircuit: true };
  const url = new URL(specifier, parentURL);
  // Each test file of a group needs its own instance of a helper that registers hooks.
  if (isGroup && parentURL.endsWith(".test.ts") && registersHooks(url)) url.search = parentURL;
  return { url: url.href, shortCircuit: true };
}

function registersHooks(url) {
  if (!url.href.startsWith(`${root}test/`)) return false;
  return /^(before|after)(Each)?\(/m.test(readFileSync(url, "utf8"));
}

export function load(url, context, next) {
  if (url === group) isGroup = true;
  if (!url.startsWith("file:")) return next(url, context);
  const path = fileURLToPath(url);
  if (path.endsWith(".ts")) return asModule(compile(path));
  // The bundler accepts JSON imports without an import attribute, so this loader does too.
  if (path.endsWith(".json") && !new Set(context.conditions).has("require"))
    return asModule(`export default ${readFileSync(path, "utf8")}`);
  return next(url, context);
}

function compile(path) {
  const source = readFileSync(path, "utf8");
  const options = {
    loader: "ts",
    format: "esm",
    target: "node26",
    sourcemap: "inline",
    sourcesContent: false,
    sourcefile: path,
  };
  const key = createHash("sha1").update(JSON.stringify([compilerVersion, options]));
  const cached = join(cache, key.update(source).digest("hex"));
  if (existsSync(cached)) return readFileSync(cached, "utf8");
  const { code } = require("esbuild").transformSync(source, options);
  // The rename is atomic, so a concurrent process never reads a partial file.
  const partial = `${cached}.${process.pid}.${threadId}`;
  mkdirSync(cache, { recursive: true });
  writeFileSync(partial, code);
  renameSync(partial, cached);
  return code;
}

function asModule(source) {
  return { format: "module", source, shortCircuit: true };
}
