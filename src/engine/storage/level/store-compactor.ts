/**
 * Returns the disk space of deleted rows. LevelDB compacts only in response to writes, so a quiet
 * store would keep them forever, and a busy queue several times its live size.
 *
 * Each round surveys the key ranges in which rows were deleted (garbage-survey.ts), and compacts
 * the pieces that hold enough garbage. The rest of the garbage, which may include payloads, goes
 * when the whole store is rewritten: on request, and after `compactAllMs`. Pieces are
 * compacted one by one with pauses, because LevelDB's own compactions wait during a manual one, and
 * 12 waiting flushed buffers would stall all writes.
 *
 *   idle → surveying → compacting (piece by piece) → idle
 */

import { constants, KiB, MiB } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { CompactionOptions } from "../engine.ts";
import { type CompactionControl, compactedKey } from "../kv.ts";
import {
  type DeletedKeys,
  GarbageSurvey,
  keyAt,
  keyPosition,
  type Piece,
  type Span,
  type SurveyedStore,
} from "./garbage-survey.ts";

/** The store interface that the compactor uses. */
export interface CompactableStore extends SurveyedStore {
  /** Bytes written since it was opened. */
  readonly writtenBytes: number;
  /** The keys that written batches have deleted. */
  readonly deleted: DeletedKeys;
  /** Bytes on disk in the store's directory. */
  diskBytes(): Promise<number>;
  /** Moves the write buffer into a table, where `sizeOf` counts it and `compact` reaches it. */
  flush(): Promise<void>;
  /** Rewrites a key range without its deleted and overwritten rows. */
  compact(gte: Buffer, lt: Buffer): Promise<void>;
  getSync(key: Uint8Array): Buffer | undefined;
  /** Writes a row durably, between the batches of the store's writer. */
  putBetweenWrites(key: Buffer, value: Buffer): Promise<void>;
}

export interface StoreCompactorDeps extends CompactionOptions {
  readonly kv: CompactableStore;
  /** Removes stale rows from the store's journal. */
  readonly eraseJournal: () => Promise<void>;
}

/** When garbage is worth a compaction. */
interface Threshold {
  /** The part of a piece that must be garbage, which limits the live bytes rewritten per byte freed. */
  readonly share: number;
  /** The garbage that one kind of row must have. */
  readonly bytes: number;
  /** The write buffer is flushed, so that its garbage can be found, only from this size on. */
  readonly bufferedBytes: number;
}

const whenQuiet: Threshold = { share: 0.1, bytes: 256 * KiB, bufferedBytes: 2 * MiB };
const whenLowOnSpace: Threshold = { share: 0.02, bytes: 64 * KiB, bufferedBytes: 256 * KiB };
const urgentDeletesMin = 100;
const lowSpaceDelayMs = 60_000;
const busyShare = 0.5;
/** A store is busy if it writes more than this between two rounds. */
const busyBytes = 4 * MiB;
/**
 * Each compaction also rewrites the newest tables, so it must free this many times the bytes that
 * were written since the last round.
 */
const garbagePerWrittenByte = 2;
/** The write buffer is flushed once it may hold this many times those bytes. */
const bufferedPerWrittenByte = 16;
/** The wait after a survey, as a multiple of its duration, and at most `cooldownMsMax`. */
const cooldownFactor = 30;
const cooldownMsMax = 20_000;
const pauseMsMin = 10;
const pauseMsMax = 5_000;

/** The range of first key bytes: every key that a shard writes starts with a printable character. */
const firstByte = 0x21;
const lastByte = 0x7e;

export class StoreCompactor implements CompactionControl {
  private readonly deps: StoreCompactorDeps;
  /** The spans that may hold garbage, by first byte. */
  private readonly candidates = new Map<number, Span>();
  private isFirstCheck = true;
  private timer: TimerHandle | null = null;
  private nextRoundMs: number;
  /** `kv.writtenBytes` at the end of the last round, and at the last flush. */
  private writtenAtRound = 0;
  private writtenAtFlush = 0;
  /** `kv.writtenBytes` at the last round that followed no write and found nothing to compact. */
  private writtenAtEmptyRound = -1;
  private deletedAtUrgentRound = 0;
  private requested: "no" | "waiting" | "running" = "no";
  /** The value of the row `compactedKey`; undefined if the store has none yet. */
  private compactedMs: number | undefined;
  private work: Promise<void> = Promise.resolve();
  private wake: (() => void) | null = null;
  private stopped = false;

  constructor(deps: StoreCompactorDeps) {
    this.deps = deps;
    this.compactedMs = deps.kv.getSync(compactedKey)?.readDoubleBE();
    this.nextRoundMs = deps.clock.monotonicMs() + constants.compactRoundMs;
    this.schedule();
  }

  get isRunning(): boolean {
    return this.requested !== "no";
  }

  start(): void {
    this.requested = "waiting";
  }

  diskBytes(): Promise<number> {
    return this.deps.kv.diskBytes();
  }

  private schedule(): void {
    if (this.stopped) return;
    // All stores check at the same instants, so that an idle process wakes up once for them.
    const sinceMs = this.deps.clock.monotonicMs() % constants.compactCheckMs;
    this.timer = this.deps.timers.after(constants.compactCheckMs - sinceMs, () => {
      if (this.hasNothingToCheck()) return this.schedule();
      this.work = this.check().then(
        () => this.schedule(),
        (error: unknown) => {
          // The store may be closed by now.
          if (!this.stopped) this.deps.onFatal(error);
        },
      );
    });
  }

  /** Another round would find the same as the last, unless space has become low. */
  private hasNothingToCheck(): boolean {
    const { kv, clock } = this.deps;
    const isUnchanged = kv.writtenBytes === this.writtenAtEmptyRound;
    return isUnchanged && this.requested === "no" && clock.monotonicMs() < this.nextRoundMs;
  }

  private isCompactAllDue(): boolean {
    const { clock, compactAllMs, isLowOnSpace } = this.deps;
    if (this.compactedMs === undefined) return false;
    // A clock that was set back must not postpone it.
    return Math.abs(clock.wallMs() - this.compactedMs) >= compactAllMs && !isLowOnSpace();
  }

  private async check(): Promise<void> {
    const { kv, clock, isLowOnSpace } = this.deps;
    if (this.isFirstCheck) await this.addAllCandidates();
    if (this.requested === "waiting") {
      this.requested = "running";
      await this.compactAll(() => false);
      if (this.requested === "running") this.requested = "no";
      return;
    }
    // A backup in progress keeps the former files, so the rewrite may use up the disk.
    if (this.isCompactAllDue()) return this.compactAll(isLowOnSpace);
    if (this.compactedMs === undefined && kv.deleted.count > 0)
      await this.saveCompacted(clock.wallMs());
    for (const [byte, span] of kv.deleted.take()) {
      this.candidates.set(byte, spanOfBoth(span, this.candidates.get(byte) ?? span));
    }
    const startedMs = clock.monotonicMs();
    const { writtenBytes } = kv;
    const isUnchanged = writtenBytes === this.writtenAtEmptyRound;
    const isUrgent = this.candidates.size > 0 && isLowOnSpace();
    if (!(isUrgent ? this.isUrgentRoundDue(startedMs) : startedMs >= this.nextRoundMs)) return;
    if (isUrgent) this.deletedAtUrgentRound = kv.deleted.count;
    const pieces = isUnchanged && !isUrgent ? [] : await this.survey(isUrgent);
    const isEmpty = !isUrgent && pieces.length === 0 && writtenBytes === this.writtenAtRound;
    this.writtenAtEmptyRound = isEmpty ? writtenBytes : -1;
    const cooldownMs = Math.min(cooldownFactor * (clock.monotonicMs() - startedMs), cooldownMsMax);
    if (pieces.length > 0) await this.compact(pieces);
    this.nextRoundMs = clock.monotonicMs() + Math.max(cooldownMs, constants.compactRoundMs);
    this.writtenAtRound = kv.writtenBytes;
  }

  /**
   * A compaction needs space before it frees any. So when little is left, only many deletes start
   * one at once, and a few start one late.
   */
  private isUrgentRoundDue(nowMs: number): boolean {
    const deleted = this.deps.kv.deleted.count - this.deletedAtUrgentRound;
    return deleted >= urgentDeletesMin || nowMs >= this.nextRoundMs + lowSpaceDelayMs;
  }

  /** Earlier processes may have left garbage anywhere. */
  private async addAllCandidates(): Promise<void> {
    this.isFirstCheck = false;
    for (let byte = firstByte; byte <= lastByte && !this.stopped; byte++) {
      const span = spanOfBytes(byte, byte);
      const bytes = await this.deps.kv.sizeOf(keyAt(span.from), keyAt(span.to));
      if (bytes > 0) this.candidates.set(byte, span);
    }
  }

  /** Returns the pieces to compact now. A span remains a candidate if its garbage may have to wait. */
  private async survey(isUrgent: boolean): Promise<Piece[]> {
    const { kv } = this.deps;
    const written = isUrgent ? 0 : kv.writtenBytes - this.writtenAtRound;
    const lowest = isUrgent ? whenLowOnSpace : whenQuiet;
    const share = written > busyBytes ? busyShare : lowest.share;
    const bytesMin = Math.max(lowest.bytes, garbagePerWrittenByte * written);
    if (this.bufferedBytes >= Math.max(lowest.bufferedBytes, bufferedPerWrittenByte * written)) {
      await this.flush();
    }
    const unseenBytes = this.bufferedBytes < lowest.bufferedBytes ? 0 : this.bufferedBytes;
    const survey = new GarbageSurvey(kv, () => this.stopped);
    const due: Piece[] = [];
    for (const [byte, span] of [...this.candidates].sort(([a], [b]) => a - b)) {
      if (this.stopped) break;
      const whole = await survey.measure(span);
      if (whole.bytes < bytesMin) continue;
      const found = await survey.find(whole, lowest.share);
      const worthwhile = found.filter((piece) => piece.share >= share);
      const garbage = worthwhile.reduce((sum, piece) => sum + piece.share * piece.bytes, 0);
      if (garbage >= bytesMin) due.push(...worthwhile);
      const isPostponed = found.length > (garbage >= bytesMin ? worthwhile.length : 0);
      // Garbage in the write buffer is invisible to the survey.
      if (!isPostponed && unseenBytes <= lowest.share * whole.bytes) this.candidates.delete(byte);
    }
    return due;
  }

  /** An upper bound on the size of the write buffer. */
  private get bufferedBytes(): number {
    return Math.min(this.deps.kv.writtenBytes - this.writtenAtFlush, constants.writeBufferBytes);
  }

  private flush(): Promise<void> {
    this.writtenAtFlush = this.deps.kv.writtenBytes;
    return this.deps.kv.flush();
  }

  private async compactAll(mustStop: () => boolean): Promise<void> {
    const startedMs = this.deps.clock.wallMs();
    await this.deps.eraseJournal();
    await this.flush();
    const survey = new GarbageSurvey(this.deps.kv, () => this.stopped);
    const whole = await survey.measure(spanOfBytes(firstByte, lastByte));
    const pieces = await survey.split(whole, constants.compactRangeBytes);
    if (await this.compact(pieces, mustStop)) await this.saveCompacted(startedMs);
  }

  private saveCompacted(wallMs: number): Promise<void> {
    this.compactedMs = wallMs;
    const row = Buffer.alloc(8);
    row.writeDoubleBE(wallMs);
    return this.deps.kv.putBetweenWrites(compactedKey, row);
  }

  /** Returns whether it has compacted all pieces. */
  private async compact(pieces: readonly Piece[], mustStop = () => false): Promise<boolean> {
    const { clock, logger, kv } = this.deps;
    const startedMs = clock.monotonicMs();
    const before = await kv.diskBytes();
    const ranges = joinNeighbors(pieces);
    for (const { from, to } of ranges) {
      if (this.stopped || mustStop()) return false;
      const [fromMs, written] = [clock.monotonicMs(), kv.writtenBytes];
      this.writtenAtFlush = written;
      await kv.compact(keyAt(from), keyAt(to));
      if (kv.writtenBytes > written) await this.pause(clock.monotonicMs() - fromMs);
    }
    const ms = Math.round(clock.monotonicMs() - startedMs);
    const after = await kv.diskBytes();
    logger.info("store compacted", { before, after, pieces: ranges.length, ms });
    return !this.stopped;
  }

  private pause(ms: number): Promise<void> {
    if (this.stopped) return Promise.resolve();
    return new Promise((resolve) => {
      this.wake = resolve;
      this.timer = this.deps.timers.after(Math.min(Math.max(ms, pauseMsMin), pauseMsMax), resolve);
    });
  }

  /** Resolves when the compactor no longer uses the store. */
  async stop(): Promise<void> {
    this.stopped = true;
    this.timer?.cancel();
    this.wake?.();
    await this.work;
  }
}

/** Returns the span of all keys whose first byte is `first` to `last`. */
function spanOfBytes(first: number, last: number): Span {
  return { from: keyPosition(Uint8Array.of(first)), to: keyPosition(Uint8Array.of(last + 1)) };
}

function spanOfBoth(a: Span, b: Span): Span {
  return { from: (a.from < b.from ? a : b).from, to: (a.to > b.to ? a : b).to };
}

/** Joins adjacent pieces, up to `compactRangeBytes`. */
function joinNeighbors(pieces: readonly Piece[]): Piece[] {
  const joined: Piece[] = [];
  for (const piece of pieces) {
    const last = joined.at(-1);
    const bytes = (last?.bytes ?? 0) + piece.bytes;
    if (last?.to !== piece.from || bytes > constants.compactRangeBytes) joined.push(piece);
    else joined[joined.length - 1] = { from: last.from, to: piece.to, bytes };
  }
  return joined;
}
