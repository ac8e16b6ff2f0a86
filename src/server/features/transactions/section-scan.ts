/**
 * Reads a section of a queue's index in order (server/features/transactions/section-index.ts). A section consists of
 * several key ranges, which are merged by *position*: a row's sort key, made comparable across them.
 */
import { asBuffer } from "../../../common/base/bytes.ts";
import { taskState, untilResumed } from "../../../engine/queue/state/block.ts";
import {
  keyBytes,
  prefixes,
  readU48,
  u32String,
  u48String,
  u64String,
} from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { wallDueBase } from "../../../engine/queue/state/wall-time.ts";
import type { ShardData } from "../../../engine/shard/queries/query.ts";
import { firstSeqOfRank, rankMax } from "./ranks.ts";
import { sectionPrefix } from "./section-index.ts";

export const sectionNames = ["ready", "delayed", "leased", "completed", "failed"] as const;

/** The property names are wire names. */
export interface SectionSelection {
  readonly section: (typeof sectionNames)[number];
  /** Both are inclusive. */
  readonly minRank: number;
  readonly maxRank: number;
  /** A wall time before which delayed tasks must be due; null = any. */
  readonly beforeMs: number | null;
}

/** The rows whose key is `prefix` and a sort key from `from` to `to`, which is excluded. */
interface Source {
  readonly prefix: string;
  readonly from: string;
  readonly to: string;
  /** Added to the due time with which a sort key starts, to get the position. */
  readonly shiftMs: number;
}

export interface SectionEntry {
  readonly position: string;
  readonly key: string;
  readonly value: Buffer;
}

export interface SectionBatch {
  /** In the order of the scan. There may be none even if more follow. */
  readonly entries: SectionEntry[];
  /** The position up to which the section was read; null if that is its end. */
  readonly scannedTo: string | null;
}

export interface ScanRange {
  /** The scan starts after this position; "" = at the first row in its direction. */
  readonly after: string;
  readonly isDescending: boolean;
  /** The number of rows to read from each key range. */
  readonly rows: number;
}

/** Sorts after every sort key. */
const end = "\xff\xff";

function sourcesOf({ wall }: State, queue: Queue, selection: SectionSelection): Source[] {
  const { section, minRank, maxRank, beforeMs } = selection;
  const prefix = sectionPrefix(queue.id, taskState[section]);
  if (section === "delayed") {
    // Delays are stored in queue time, and `runAt` in the range of wall times that follows it.
    const to =
      beforeMs === null
        ? end
        : u48String(Math.min(wallDueBase + Math.max(0, beforeMs), untilResumed));
    const shiftMs = wall.wallDueAt(0);
    const base = u48String(wallDueBase);
    return [
      { prefix, from: "", to: beforeMs === null ? base : shifted(to, -shiftMs), shiftMs },
      { prefix, from: base, to, shiftMs: 0 },
    ];
  }
  if (section !== "ready") return [{ prefix, from: "", to: end, shiftMs: 0 }];
  const lists = [prefixes.ready + u32String(queue.id), ...(queue.limiter ? [prefix] : [])];
  return queue.ready.flatMap((count, priority) => {
    if (count === 0) return [];
    const start = String.fromCharCode(9 - priority);
    const from = start + u64String(firstSeqOfRank(minRank));
    const to = start + (maxRank === rankMax ? end : u64String(firstSeqOfRank(maxRank + 1)));
    return lists.map((list) => ({ prefix: list, from, to, shiftMs: 0 }));
  });
}

/** Adds to the time with which a sort key or a position starts. */
function shifted(text: string, byMs: number): string {
  if (byMs === 0) return text;
  const timeMs = readU48(text, 0) + byMs;
  return timeMs < 0 ? "" : u48String(timeMs) + text.slice(6);
}

/** Reads the next rows of a section. Their tasks may have moved by the time that it resolves. */
export async function scanSection(
  shard: ShardData,
  queue: Queue,
  selection: SectionSelection,
  range: ScanRange,
): Promise<SectionBatch> {
  const sources = sourcesOf(shard.state, queue, selection);
  const batches = await Promise.all(sources.map((source) => scanSource(shard, source, range)));
  const entries = batches.flatMap((batch) => batch.entries);
  const ends = batches.map(({ scannedTo }) => scannedTo);
  return firstEntries(entries, ends, range);
}

/** Reads the next rows whose keys start with a prefix. Their positions are the rest of their keys. */
export function scanRows(
  shard: ShardData,
  prefix: string,
  range: ScanRange,
): Promise<SectionBatch> {
  return scanSource(shard, { prefix, from: "", to: end, shiftMs: 0 }, range);
}

/** Sorts entries, and keeps at most `rows` of those that are within all ends. */
function firstEntries(
  entries: readonly SectionEntry[],
  ends: readonly (string | null)[],
  { isDescending, rows }: ScanRange,
): SectionBatch {
  const sign = isDescending ? -1 : 1;
  const compare = (a: string, b: string) => (a === b ? 0 : a < b ? -sign : sign);
  const [scannedTo = null] = ends.filter((one) => one !== null).sort(compare);
  const kept = entries
    .filter(({ position }) => scannedTo === null || compare(position, scannedTo) <= 0)
    .sort((a, b) => compare(a.position, b.position));
  if (kept.length <= rows) return { entries: kept, scannedTo };
  return { entries: kept.slice(0, rows), scannedTo: (kept[rows - 1] as SectionEntry).position };
}

async function scanSource(
  { state, kv }: ShardData,
  { prefix, from, to, shiftMs }: Source,
  range: ScanRange,
): Promise<SectionBatch> {
  const { after, isDescending, rows: limit } = range;
  const start = after === "" ? null : shifted(after, -shiftMs);
  const gte = prefix + (start !== null && !isDescending && start >= from ? `${start}\0` : from);
  const lt = prefix + (start !== null && isDescending && start < to ? start : to);
  if (gte >= lt) return { entries: [], scannedTo: null };
  const entryOf = (key: string, value: Uint8Array): SectionEntry => {
    return { position: shifted(key.slice(prefix.length), shiftMs), key, value: asBuffer(value) };
  };
  // Before the read, because a checkpoint during it takes changes out of the overlay.
  const changed = new Set<string>();
  const puts = new Map<string, Uint8Array>();
  state.overlay.forRange(gte, lt, (key, value) => {
    changed.add(key);
    if (value !== null) puts.set(key, value);
  });
  const bounds = { gte: keyBytes(gte), lt: keyBytes(lt) };
  const rows = await kv.range({ ...bounds, limit, reverse: isDescending });
  const stored = rows.map(({ key, value }) => entryOf(key.toString("latin1"), value));
  // The overlay has rows in about the order of their keys, which makes this sort linear.
  const keys = [...puts.keys()].sort();
  const unsaved = isDescending ? keys.slice(-limit - 1) : keys.slice(0, limit + 1);
  const entries = [
    ...stored.filter(({ key }) => !changed.has(key)),
    ...unsaved.map((key) => entryOf(key, puts.get(key) as Uint8Array)),
  ];
  return firstEntries(entries, [stored[limit - 1]?.position ?? null], range);
}
