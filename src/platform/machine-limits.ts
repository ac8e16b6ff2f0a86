/** Reads the limits that the operating system and V8 set for this process. */
import { readFileSync } from "node:fs";
import { totalmem } from "node:os";
import { getHeapStatistics } from "node:v8";
import type { MachineLimits } from "../base/constants/budget.ts";
import { MiB } from "../base/constants/index.ts";

export function readMachineLimits(): MachineLimits {
  const openFiles = /^Max open files\s+(\d+)/m.exec(readText("/proc/self/limits"))?.[1];
  const flags = [process.env["NODE_OPTIONS"] ?? "", ...process.execArgv].join(" ");
  return {
    descriptors: Number(openFiles ?? Number.POSITIVE_INFINITY),
    heapBytes: oldGenerationBytes(getHeapStatistics().heap_size_limit, flags),
    memoryBytes: Math.min(totalmem(), cgroupMemoryBytes(readText)),
  };
}

/**
 * Returns the size at which V8 aborts the process. The limit that V8 reports also includes three
 * semispaces of the young generation, which take a few percent unless a flag sets their size.
 * @param flags - Node's options, of which the last occurrence applies
 */
export function oldGenerationBytes(heapLimitBytes: number, flags: string): number {
  const sizeOf = (space: string) => {
    const found = flags.matchAll(new RegExp(`--max[-_]${space}[-_]space[-_]size=(\\d+)`, "g"));
    return Number([...found].at(-1)?.[1] ?? 0) * MiB;
  };
  const semispaceBytes = sizeOf("semi") || Math.floor(heapLimitBytes / 259);
  return sizeOf("old") || heapLimitBytes - 3 * semispaceBytes;
}

/**
 * Returns the lowest memory limit of the process's cgroup (v1 or v2) and its ancestors, or Infinity.
 * @param read - returns a file's contents, or "" if it is missing
 */
export function cgroupMemoryBytes(read: (path: string) => string): number {
  const groups = read("/proc/self/cgroup");
  const hierarchies = [
    [/^0::(.*)$/m, "/sys/fs/cgroup", "memory.max"],
    [/^\d+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m, "/sys/fs/cgroup/memory", "memory.limit_in_bytes"],
  ] as const;
  let lowest = Number.POSITIVE_INFINITY;
  for (const [line, root, file] of hierarchies) {
    // In a container, the root is often the container's own cgroup.
    const names = (line.exec(groups)?.[1] ?? "").split("/").filter((name) => name !== "");
    for (let depth = 0; depth <= names.length; depth++) {
      const bytes = Number(read([root, ...names.slice(0, depth), file].join("/")));
      if (bytes > 0) lowest = Math.min(lowest, bytes);
    }
  }
  return lowest;
}

function readText(path: string): string {
  try {
    return readFileSync(path, "latin1");
  } catch {
    return ""; // Not Linux, or another version of cgroups.
  }
}
