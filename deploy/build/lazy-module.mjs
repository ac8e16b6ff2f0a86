/** Bundled into the test kit, where it stands in for each module that is loaded on first use. */
import { existsSync, readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { Script } from "node:vm";

/** Evaluates a bundle of test-kit.mjs, whose text is one function, in the main realm. */
export function loadBundle(filename) {
  const cache = `${filename}.cache`;
  // V8 ignores the cache if it comes from another version or was made with other flags.
  const cachedData = existsSync(cache) ? readFileSync(cache) : undefined;
  const script = new Script(readFileSync(filename, "utf8"), { filename, cachedData });
  const loaded = { exports: {} };
  script.runInThisContext()(loaded, loaded.exports, filename);
  return { script, exports: loaded.exports };
}

/** Returns the exports of a bundle in the same folder, and loads it on first access. */
export function lazyModule(file) {
  let all;
  const get = (_, name) => {
    if (name === "__esModule") return undefined;
    all ??= loadBundle(fileURLToPath(new URL(file, import.meta.url).href)).exports;
    return all[name];
  };
  // esbuild copies a module's own properties when it is imported, but keeps its prototype.
  const callDefault = (...args) => get(null, "default")(...args);
  return Object.setPrototypeOf(callDefault, new Proxy({}, { get }));
}
