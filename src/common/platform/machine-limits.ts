/** Reads the limits that the operating system and V8 set for this process. */
import { readFileSync } from "node:fs";
import { totalmem } from "node:os";
import { getHeapStatistics } from "node:v8";
import type { MachineLimits } from "../base/constants/budget.ts";
import { MiB } from "../base/constants/index.ts";

interface MemoryCgroup {
  readonly directory: string;
  readonly limitBytes: number;
}

export function readMachineLimits(): MachineLimits {
  const openFiles = /^Max open files\s+(\d+)/m.exec(readSystemFile("/proc/self/limits"))?.[1];
  const flags = [process.env["NODE_OPTIONS"] ?? "", ...process.execArgv].join(" ");
  return {
    descriptors: Number(openFiles ?? Number.POSITIVE_INFINITY),
    heapBytes: oldGenerationBytes(getHeapStatistics().heap_size_limit, flags),
    memoryBytes: findMemoryCgroup(readSystemFile)?.limitBytes ?? totalmem(),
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
 * Returns the process's cgroup (v1 or v2) or its ancestor, whichever has the lowest memory limit.
 * Returns null if no limit is below the physical memory.
 * @param read - returns a file's contents, or "" if it is missing
 */
export function findMemoryCgroup(
  read: (path: string) => string,
  physicalBytes = totalmem(),
): MemoryCgroup | null {
  const groups = read("/proc/self/cgroup");
  const hierarchies = [
    [/^0::(.*)$/m, "/sys/fs/cgroup", "memory.max"],
    [/^\d+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m, "/sys/fs/cgroup/memory", "memory.limit_in_bytes"],
  ] as const;
  let lowest = { directory: "", limitBytes: physicalBytes };
  for (const [line, root, file] of hierarchies) {
    // In a container, the root is often the container's own cgroup.
    const names = (line.exec(groups)?.[1] ?? "").split("/").filter((name) => name !== "");
    for (let depth = 0; depth <= names.length; depth++) {
      const directory = [root, ...names.slice(0, depth)].join("/");
      const limitBytes = Number(read(`${directory}/${file}`));
      if (limitBytes > 0 && limitBytes < lowest.limitBytes) lowest = { directory, limitBytes };
    }
  }
  return lowest.directory === "" ? null : lowest;
}

/** Returns the anonymous memory of all processes in a cgroup, or 0 if it is unknown. */
export function cgroupAnonymousBytes(read: (path: string) => string, directory: string): number {
  return Number(/^(?:anon|total_rss) (\d+)$/m.exec(read(`${directory}/memory.stat`))?.[1] ?? 0);
}

/** Returns a file's contents, or "" if it cannot be read. */
export function readSystemFile(path: string): string {
  try {
    return readFileSync(path, "latin1");
  } catch {
    return ""; // Not Linux, or another version of cgroups.
  }
}
