/** Chooses the storage engine. No other file names one. */
import type { StorageEngine } from "./engine.ts";
import type { Files } from "./files.ts";
import { createLevelEngine } from "./level/level-engine.ts";

export function createStorageEngine(files: Files): StorageEngine {
  return createLevelEngine(files);
}
