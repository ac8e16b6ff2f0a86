/** Measures the memory that a process needs, as opposed to its garbage, and controls the collector. */
import { constants, type PerformanceEntry, PerformanceObserver } from "node:perf_hooks";
import { getHeapSpaceStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { cgroupAnonymousBytes, findMemoryCgroup, readSystemFile } from "./machine-limits.ts";
import { readResidentMemory } from "./process-metrics.ts";

export interface MemoryUsage {
  /** The old generation after the last full collection. */
  readonly liveHeapBytes: number;
  /** Memory that the kernel cannot reclaim, of the whole cgroup if it has a limit. */
  readonly residentBytes: number;
}

export interface MemoryProbe {
  read(): MemoryUsage;
  /** Runs a full collection, which blocks for about a millisecond per megabyte of live heap. */
  collect(): void;
  close(): void;
}

interface GcEntry extends PerformanceEntry {
  readonly detail?: { readonly kind: number };
}

/**
 * V8 shrinks the young generation only in a collection that follows 5 s with less than 1 MB/s of
 * allocation. An idle node would take minutes to fill a large one, so it is collected early.
 */
const shrinkMs = 10_000;
const shrinkFromBytes = 16 * 1024 * 1024;

/** Collects the young generation or, without options, the whole heap. */
type Gc = (options?: { type: "minor" }) => void;

let gc: Gc | undefined;

function exposeCollector(): Gc {
  // Most processes never get here. The flag exposes `gc` only in contexts created afterwards.
  if (!gc) setFlagsFromString("--expose-gc");
  gc ??= runInNewContext("globalThis.gc") as Gc | undefined;
  return gc ?? (() => undefined);
}

/** @param youngBytes - the size beyond which the young generation must not grow */
export function openMemoryProbe(youngBytes: number): MemoryProbe {
  const cgroup = findMemoryCgroup(readSystemFile);
  let liveHeapBytes = 0;
  let residentBytes = 0;
  let mayGrow = true;
  const measure = (isAfterFullCollection: boolean): void => {
    const heap = readHeap();
    if (isAfterFullCollection) liveHeapBytes = heap.oldBytes;
    // `--max-semi-space-size` is fixed at launch, and one command line serves containers of every
    // size. V8 reads this flag whenever it is about to grow the young generation.
    if (mayGrow === 2 * heap.youngBytes <= youngBytes) return;
    mayGrow = !mayGrow;
    setFlagsFromString(`--semi-space-growth-factor=${mayGrow ? 2 : 1}`);
  };
  const observer = new PerformanceObserver((list) => {
    const kinds = list.getEntries().map((entry) => (entry as GcEntry).detail?.kind);
    measure(kinds.includes(constants.NODE_PERFORMANCE_GC_MAJOR));
  });
  observer.observe({ entryTypes: ["gc"] });
  const shrinker = setInterval(() => {
    if (readHeap().youngBytes > shrinkFromBytes) exposeCollector()({ type: "minor" });
  }, shrinkMs).unref();
  return {
    read: () => {
      try {
        const { anonymous, shared } = readResidentMemory();
        const ofCgroup =
          cgroup === null ? 0 : cgroupAnonymousBytes(readSystemFile, cgroup.directory);
        residentBytes = Math.max(anonymous + shared, ofCgroup);
      } catch {
        // Reading needs a file descriptor. While none is free, the last value stands.
      }
      return { liveHeapBytes, residentBytes };
    },
    collect: () => {
      exposeCollector()();
      measure(true);
    },
    close: () => {
      clearInterval(shrinker);
      observer.disconnect();
    },
  };
}

/** Returns the used bytes of the old generation, and the size of both semispaces. */
function readHeap(): { readonly oldBytes: number; readonly youngBytes: number } {
  let oldBytes = 0;
  let youngBytes = 0;
  for (const space of getHeapSpaceStatistics()) {
    if (!space.space_name.startsWith("new_")) oldBytes += space.space_used_size;
    // The second semispace is not always committed, and so not always part of `space_size`.
    if (space.space_name === "new_space")
      youngBytes = 2 * (space.space_used_size + space.space_available_size);
  }
  return { oldBytes, youngBytes };
}
