/** Implements ConfigFiles on the local file system. */
import { existsSync, readFileSync, statSync } from "node:fs";
import { constants } from "../../common/base/constants/index.ts";
import { systemErrorOf } from "../../common/base/system-errors.ts";
import { createNodeFiles } from "../../engine/storage/node-files.ts";
import { readShardCount } from "../../engine/storage/store-directory.ts";
import type { ConfigFiles } from "./config.ts";

export function createSystemFiles(): ConfigFiles {
  return {
    read(path) {
      const { size } = statOf(path);
      if (size > constants.configFileBytes) {
        throw new Error(`${path}: over ${constants.configFileBytes} bytes`);
      }
      return withPathInError(path, () => readFileSync(path, "utf8"));
    },
    mode: (path) => statOf(path).mode & 0o777,
    exists: (path) => existsSync(path),
    shardCount: (path) => readShardCount(createNodeFiles(), path),
  };
}

function statOf(path: string): { readonly size: number; readonly mode: number } {
  const found = withPathInError(path, () => statSync(path));
  // A pipe or device has no size to check, and reading it may never finish.
  if (!found.isFile()) throw new Error(`${path}: not a file; name a regular file`);
  return found;
}

function withPathInError<T>(path: string, action: () => T): T {
  try {
    return action();
  } catch (error) {
    const code = (error as NodeJS.ErrnoException).code ?? "unreadable";
    const advice = systemErrorOf(error)?.advice ?? "check the file";
    const reason = code === "ENOENT" ? "no such file" : code;
    throw new Error(`${path}: ${reason}; ${advice}`, { cause: error });
  }
}
