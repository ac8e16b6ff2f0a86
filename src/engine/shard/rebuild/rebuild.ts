/**
 * Rebuilds a shard's store from its salvaged rows (engine/storage/level/salvage.ts): the blocks with their
 * indexes, the log up to the first gap, and a lease token offset that was never used. Only `recover
 * --accept-loss` calls this; a serving node never does.
 */

import { toLogIndex, toTerm } from "../../../common/base/brand.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import { EntryReader, EntryWriter, entryTimeMs } from "../../queue/command-codec.ts";
import { wallClockModule } from "../../queue/commands/wall-clock.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import { keyBytes, prefixes, readU64 } from "../../queue/state/keys.ts";
import type { State } from "../../queue/state/state.ts";
import type { Entry } from "../../raft/types.ts";
import type { Kv } from "../../storage/kv.ts";
import { type AppliedPoint, decodeStateRow, putStateRow, stateKey } from "../checkpoint.ts";
import {
  decodeLogEntry,
  decodeLogStart,
  encodeLogEntry,
  encodeLogStart,
  entryKey,
  type LogStart,
  logStartKey,
} from "../replication/log-store.ts";
import {
  type BlocksReport,
  type RebuildWriter,
  type RowQuarantine,
  rebuildBlocks,
  rowsOf,
  tryDecode,
} from "./blocks.ts";
import { type OtherRowsReport, rebuildOtherRows } from "./rows.ts";

export interface RebuildOptions {
  readonly registry: ModuleRegistry;
  /** The new membership. */
  readonly group: Pick<LogStart, "membership" | "members">;
  /** The initial log position of a store without a checkpoint. */
  readonly first: AppliedPoint;
  /** The last entry known to be durable, from the fence file; zeros if that file is lost. */
  readonly fence: AppliedPoint;
  /** The highest term recorded outside the store. */
  readonly term: number;
  readonly quarantine: RowQuarantine;
}

export interface RebuildReport extends BlocksReport, OtherRowsReport {
  /** Whether the row with the applied index is missing or older than the other rows. */
  readonly isPointLost: boolean;
  /** The applied position of the rows, and the last entry that was kept. */
  readonly applied: AppliedPoint;
  readonly last: AppliedPoint;
  /** The highest index that exists or is known to have existed. */
  readonly lastKnown: number;
  /** Ranges of missing entries, whose effects may be lost too. */
  readonly gaps: readonly LogGap[];
  /** The wall time of the last kept entry; 0 if none has one. */
  readonly wallMs: number;
}

/** An inclusive range of log indexes. */
export interface LogGap {
  readonly from: number;
  readonly to: number;
}

/** The lease token increment used when earlier increments are lost. */
const bigTokenStep = 2 ** 30;
/** How many log indexes and sequence numbers to skip when the last ones are unknown. */
const unknownStep = 2 ** 20;

/** Passes a complete store to the writer. The caller flushes what is still buffered. */
export async function rebuildShard(
  source: Kv,
  writer: RebuildWriter,
  options: RebuildOptions,
): Promise<RebuildReport> {
  const blocks = await rebuildRows(source, writer, options.quarantine, options.registry);
  const state = options.registry.createState(false);
  await loadWallTime(source, state);
  const found = await readLog(source, options);
  const point =
    (await readPoint(source, state, blocks, options.registry.newestLevel)) ??
    pointOfNew(found, blocks, options);
  const log = point ? logAfter(found, point, options.quarantine) : logAtEnd(found, options);
  // The remaining rows may have been written at any level.
  if (point === null) state.counters.featureLevel = options.registry.newestLevel;
  putState(writer, state, blocks, { isPointLost: point === null, applied: log.applied });
  const last = putLog(writer, log, options);
  return {
    ...blocks,
    isPointLost: point === null,
    applied: log.applied,
    last,
    lastKnown: Math.max(options.fence.index, found.highest),
    gaps: gapsOf(found),
    wallMs: state.wall.of(Math.max(state.counters.timeMs, log.timeMs)),
  };
}

/** Rebuilds the rows of the blocks and of the modules, and recounts the tenants' stored bytes. */
export async function rebuildRows(
  source: Kv,
  writer: RebuildWriter,
  quarantine: RowQuarantine,
  registry: ModuleRegistry,
): Promise<BlocksReport & OtherRowsReport> {
  const recount = registry.createState(false);
  recount.readStored = (key) => source.getSync(keyBytes(key));
  const counting: RebuildWriter = {
    put(key, row) {
      writer.put(key, row);
      recount.stored.rowWritten(asBuffer(key).toString("latin1"), row);
    },
    maybeFlush: () => writer.maybeFlush(),
  };
  const blocks = await rebuildBlocks(source, counting, quarantine, registry, recount);
  const others = await rebuildOtherRows(source, counting, quarantine, registry);
  recount.stored.save((key, row) => row && writer.put(keyBytes(key), row));
  return { ...blocks, ...others };
}

/** Loads the steps of the wall clock, unless their row is lost. */
async function loadWallTime(kv: Kv, state: State): Promise<void> {
  const [{ prefix, load }] = wallClockModule.rows;
  const row = await kv.get(keyBytes(prefix));
  if (row) tryDecode(() => load(state, prefix, row));
}

/** Returns the applied position; null if it is lost or older than the rows. */
async function readPoint(
  kv: Kv,
  state: State,
  blocks: BlocksReport,
  newestLevel: number,
): Promise<AppliedPoint | null> {
  const row = await kv.get(stateKey);
  const start = await kv.get(logStartKey);
  if (!row || !start) return null;
  const point = tryDecode(() => decodeStateRow(state, row, newestLevel));
  const logStart = tryDecode(() => decodeLogStart(start));
  if (!point || !logStart) return null;
  const { counters } = state;
  const isStale =
    logStart.compactedIndex > point.index ||
    blocks.maxSeq >= counters.nextSeq ||
    blocks.maxQueueId >= counters.nextQueueId ||
    blocks.maxTimeMs > counters.timeMs ||
    blocks.maxClaimIndex > point.index + counters.tokenOffset;
  return isStale ? null : point;
}

/** Returns the initial position if the store has no checkpoint and everything is in its log. */
function pointOfNew(
  { entries, highest }: FoundLog,
  { queues, tasks, brokenRuns, withoutState }: BlocksReport,
  { first, fence }: RebuildOptions,
): AppliedPoint | null {
  const hasRows = queues + tasks + brokenRuns + withoutState > 0;
  const isComplete = entries.has(first.index + 1) || Math.max(highest, fence.index) <= first.index;
  return !hasRows && isComplete ? first : null;
}

interface FoundLog {
  /** The readable entries in ascending order, possibly with gaps. */
  readonly entries: ReadonlyMap<number, Entry>;
  readonly highest: number;
}

async function readLog(kv: Kv, { quarantine: aside, registry }: RebuildOptions): Promise<FoundLog> {
  const entries = new Map<number, Entry>();
  let highest = 0;
  for await (const { key, value } of rowsOf(kv, prefixes.log)) {
    const index = readU64(key.toString("latin1"), 1);
    highest = Math.max(highest, index);
    const entry = tryDecode(() => checkedEntry(registry, index, value));
    if (entry) entries.set(index, entry);
    else aside("a log entry that cannot be read", key, value);
  }
  return { entries, highest };
}

/** @throws DecodeError if the entry or one of its commands is malformed */
function checkedEntry(registry: ModuleRegistry, index: number, row: Buffer): Entry {
  const entry = decodeLogEntry(index, row);
  if (entry.type === "normal" && entry.data.length > 0) {
    const reader = new EntryReader(registry, entry.data);
    while (reader.next()) {
      // Decoding is the check.
    }
  }
  return entry;
}

function gapsOf({ entries }: FoundLog): readonly LogGap[] {
  const gaps: LogGap[] = [];
  let before = 0;
  for (const index of [...entries.keys()].sort((a, b) => a - b)) {
    if (before > 0 && index > before + 1) gaps.push({ from: before + 1, to: index - 1 });
    before = index;
  }
  return gaps;
}

interface KeptLog {
  readonly applied: AppliedPoint;
  /** The consecutive entries after the applied index. */
  readonly entries: readonly Entry[];
  readonly timeMs: number;
}

function logAfter(
  { entries }: FoundLog,
  applied: AppliedPoint,
  quarantine: RowQuarantine,
): KeptLog {
  const kept: Entry[] = [];
  for (let index = applied.index + 1; ; index++) {
    const entry = entries.get(index);
    if (!entry || entry.term < (kept.at(-1)?.term ?? applied.term)) break;
    kept.push(entry);
  }
  const last = applied.index + kept.length;
  for (const [index, entry] of entries) {
    if (index > last) quarantine("a log entry after a gap", entryKey(index), encodeLogEntry(entry));
  }
  return { applied, entries: kept, timeMs: timeOf(kept) };
}

/** Handles an unknown applied position: replays nothing and continues after the last entry. */
function logAtEnd({ entries, highest }: FoundLog, { fence, term }: RebuildOptions): KeptLog {
  const index = Math.max(highest, fence.index) + unknownStep;
  const terms = [...entries.values()].map((entry) => entry.term as number);
  const applied = { index, term: terms.reduce((a, b) => Math.max(a, b), Math.max(term, 1)) };
  return { applied, entries: [], timeMs: timeOf([...entries.values()]) };
}

/** Returns the leader time of the last entry that has one. */
function timeOf(entries: readonly Entry[]): number {
  for (const entry of [...entries].reverse()) {
    if (entry.type === "normal" && entry.data.length > 0) return entryTimeMs(entry.data);
  }
  return 0;
}

function putState(
  writer: RebuildWriter,
  state: State,
  blocks: BlocksReport,
  { isPointLost, applied }: { readonly isPointLost: boolean; readonly applied: AppliedPoint },
): void {
  const { counters } = state;
  if (isPointLost) {
    counters.nextSeq = Math.max(counters.nextSeq, blocks.maxSeq + unknownStep);
    counters.nextQueueId = Math.max(counters.nextQueueId, blocks.maxQueueId + 1);
    counters.timeMs = Math.max(counters.timeMs, blocks.maxTimeMs);
    const usedOffset = Math.max(counters.tokenOffset, blocks.maxClaimIndex - applied.index);
    counters.tokenOffset = Math.max(0, usedOffset) + bigTokenStep;
  }
  putStateRow(writer, state, applied);
}

/** Writes the entries, followed by one that raises the lease tokens. Returns its position. */
function putLog(
  writer: RebuildWriter,
  log: KeptLog,
  { group, registry }: RebuildOptions,
): AppliedPoint {
  const { applied, entries } = log;
  const start = { compactedIndex: applied.index, compactedTerm: applied.term, ...group };
  writer.put(logStartKey, encodeLogStart(start));
  for (const entry of entries) {
    // The new group has its members already. Membership changes of the old group would bring the
    // old members back.
    const kept = entry.type === "normal" ? entry : { ...entry, ...noopEntry };
    writer.put(entryKey(entry.index), encodeLogEntry(kept));
  }
  const before = entries.at(-1) ?? applied;
  const raise = raiseTokensEntry(registry, before.index + 1, before.term, log.timeMs);
  writer.put(entryKey(raise.index), encodeLogEntry(raise));
  return { index: raise.index, term: raise.term };
}

/** The fields of a no-op entry. */
export const noopEntry = { type: "normal", data: Buffer.alloc(0) } as const;

/** Returns an entry after which lease tokens differ from all those issued by earlier leaders. */
export function raiseTokensEntry(
  registry: ModuleRegistry,
  index: number,
  term: number,
  timeMs: number,
): Entry {
  const writer = new EntryWriter(registry, timeMs, 64);
  writer.add({ kind: "raiseTokens" });
  const data = writer.finish();
  return { index: toLogIndex(index), term: toTerm(term), type: "normal", data };
}
