/**
 * Measures where a store's tables hold garbage: deleted or overwritten rows. A key range is split
 * into pieces, and the first live rows of each piece are compared with the disk space that they
 * span. This needs no record of past deletes, so it also works after a restart or a restore.
 *
 * Keys are handled as positions: the numeric values of their first `positionBytes` bytes.
 */
import { constants, KiB, MiB } from "../../../common/base/constants/index.ts";

/** Covers a prefix and a task id. */
export const positionBytes = 17;

/** The positions from `from` up to, but excluding, `to`. */
export interface Span {
  readonly from: bigint;
  readonly to: bigint;
}

export interface Piece extends Span {
  /** The size on disk. */
  readonly bytes: number;
}

export interface GarbagePiece extends Piece {
  /** The estimated part of `bytes` that is garbage, 0..1. */
  readonly share: number;
}

export interface LiveRow {
  readonly key: Buffer;
  /** The size that the row has in a table. */
  readonly bytes: number;
}

export interface SurveyedStore {
  /** Returns the approximate size in tables of the keys from `gte` up to `lt`. */
  sizeOf(gte: Buffer, lt: Buffer): Promise<number>;
  /** Returns the next live rows from `gte` on, up to either limit; none only at the store's end. */
  liveRows(gte: Buffer, rowsMax: number, bytesMax: number): Promise<readonly LiveRow[]>;
}

/** A span is split into at least this many pieces, unless they would be smaller than the minimum. */
const piecesPerSpan = 16;
const pieceBytesMin = 1 * MiB;
/** A sample ends at this many rows. LevelDB reports sizes in blocks of 4 KiB, so it needs many. */
const sampleRowsMax = 1024;
/** It also ends at this size, but continues for up to `sampleRowsMin` large rows. */
const sampleBytes = 256 * KiB;
const sampleRowsMin = 4;

/** All live rows from some position up to `to`. */
interface Sample {
  readonly rows: readonly LiveRow[];
  readonly to: bigint;
}

export class GarbageSurvey {
  private readonly store: SurveyedStore;
  private readonly isStopped: () => boolean;
  /** A read skips any amount of garbage, so one sample may cover many pieces. */
  private sample: Sample = { rows: [], to: 0n };

  constructor(store: SurveyedStore, isStopped: () => boolean) {
    this.store = store;
    this.isStopped = isStopped;
  }

  /**
   * Returns the pieces of at most `compactRangeBytes` in which at least `shareMin` is garbage. The
   * spans of successive calls must ascend.
   */
  async find(span: Piece, shareMin: number): Promise<GarbagePiece[]> {
    const found: GarbagePiece[] = [];
    const pieces = await this.split(span, Math.max(span.bytes / piecesPerSpan, pieceBytesMin));
    for (const piece of pieces) {
      if (this.isStopped()) break;
      const share = await this.shareOf(piece);
      if (share < shareMin) continue;
      const isFinal = piece.bytes <= constants.compactRangeBytes || pieces.length === 1;
      found.push(...(isFinal ? [{ ...piece, share }] : await this.find(piece, shareMin)));
    }
    return found;
  }

  /** Bisects a span into pieces of at most `bytesMax`, as far as its keys allow. */
  async split({ from, to, bytes }: Piece, bytesMax: number): Promise<Piece[]> {
    if (bytes <= 0 || this.isStopped()) return [];
    if (bytes <= bytesMax || to - from < 2n) return [{ from, to, bytes }];
    const middle = (from + to) / 2n;
    const lower = await this.measure({ from, to: middle });
    const upper = { from: middle, to, bytes: bytes - lower.bytes };
    return [...(await this.split(lower, bytesMax)), ...(await this.split(upper, bytesMax))];
  }

  async measure({ from, to }: Span): Promise<Piece> {
    return { from, to, bytes: await this.store.sizeOf(keyAt(from), keyAt(to)) };
  }

  private async shareOf({ from, to }: Span): Promise<number> {
    if (this.sample.to < to) this.sample = await this.sampleAt(from);
    const sampled = await this.measure({ from, to: this.sample.to < to ? this.sample.to : to });
    const [gte, lt] = [keyAt(from), keyAt(sampled.to)];
    let live = 0;
    for (const { key, bytes } of this.sample.rows) {
      if (key.compare(gte) >= 0 && key.compare(lt) < 0) live += bytes;
    }
    return sampled.bytes > live ? 1 - live / sampled.bytes : 0;
  }

  private async sampleAt(from: bigint): Promise<Sample> {
    const rows: LiveRow[] = [];
    let gte = keyAt(from);
    let bytes = 0;
    while (rows.length < sampleRowsMax && (bytes < sampleBytes || rows.length < sampleRowsMin)) {
      const more = await this.store.liveRows(gte, sampleRowsMax - rows.length, sampleBytes);
      const last = more.at(-1);
      if (last === undefined) return { rows, to: keyPosition(Buffer.from([0xff])) };
      rows.push(...more);
      for (const row of more) bytes += row.bytes;
      gte = Buffer.concat([last.key, Buffer.alloc(1)]);
    }
    const last = (rows.at(-1) as LiveRow).key;
    // Unread rows may share the position of a long key, and would count as garbage.
    return { rows, to: keyPosition(last) + (last.length > positionBytes ? 0n : 1n) };
  }
}

export function keyPosition(key: Uint8Array): bigint {
  return BigInt(`0x${Buffer.concat([key], positionBytes).toString("hex")}`);
}

/** Returns the lowest key at a position. */
export function keyAt(position: bigint): Buffer {
  const key = Buffer.from(position.toString(16).padStart(2 * positionBytes, "0"), "hex");
  return key.subarray(0, key.findLastIndex((byte) => byte !== 0) + 1);
}

/** The lowest and the highest deleted key of each first byte, which stands for a kind of row. */
export class DeletedKeys {
  /** The number of deletes, including those that were taken. */
  count = 0;
  private readonly bounds = new Map<number, { lowest: Uint8Array; highest: Uint8Array }>();

  add(key: Uint8Array): void {
    this.count++;
    this.include(key);
  }

  addAll(other: DeletedKeys): void {
    this.count += other.count;
    for (const { lowest, highest } of other.bounds.values()) {
      this.include(lowest);
      this.include(highest);
    }
  }

  private include(key: Uint8Array): void {
    const bounds = this.bounds.get(key[0] as number);
    if (bounds === undefined) {
      const lowest = Buffer.concat([key], positionBytes);
      this.bounds.set(key[0] as number, { lowest, highest: Buffer.from(lowest) });
    } else if (comparePosition(key, bounds.highest) > 0) copyPosition(key, bounds.highest);
    else if (comparePosition(key, bounds.lowest) < 0) copyPosition(key, bounds.lowest);
  }

  /** Returns the span of each first byte, and forgets them. */
  take(): Map<number, Span> {
    const spans = new Map<number, Span>();
    for (const [byte, { lowest, highest }] of this.bounds) {
      spans.set(byte, { from: keyPosition(lowest), to: keyPosition(highest) + 1n });
    }
    this.bounds.clear();
    return spans;
  }
}

function comparePosition(key: Uint8Array, position: Uint8Array): number {
  for (let i = 1; i < positionBytes; i++) {
    const difference = (i < key.length ? (key[i] as number) : 0) - (position[i] as number);
    if (difference !== 0) return difference;
  }
  return 0;
}

function copyPosition(key: Uint8Array, position: Uint8Array): void {
  for (let i = 1; i < positionBytes; i++) position[i] = i < key.length ? (key[i] as number) : 0;
}
