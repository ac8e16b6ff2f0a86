/**
 * With `node --import`, turns the build into a release that exists only in tests: it has feature
 * level 2, which the repair of the clock requires.
 */
import { register } from "node:module";
import { isMainThread } from "node:worker_threads";

if (isMainThread) register(import.meta.url);

export async function load(url, context, next) {
  const loaded = await next(url, context);
  if (loaded.format !== "module") return loaded;
  const source = String(loaded.source)
    .replace("var newestFeatureLevel = 1;", "var newestFeatureLevel = 2;")
    .replace(/"repairClock",[^;]*?\n {2}(?=number: )/, "$&level: 2, ");
  return { ...loaded, source };
}
