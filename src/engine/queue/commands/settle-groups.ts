/** Settle groups (format in command.ts). The router writes them and `apply` reads them. */
import { ByteWriter, DecodeError, putLatin1 } from "../../../common/base/bytes.ts";
import {
  blockKeyBytes,
  blockKeyLength,
  type TaskAddress,
  taskIdBytes,
  taskIdVersion,
} from "../../../common/base/task/id.ts";
import { settleOps } from "../command.ts";

/** Appends items. Consecutive items with the same operation, block and token share a group. */
export class SettleGroupWriter {
  private readonly out: ByteWriter;
  private readonly items = new ByteWriter(128);
  private readonly key = Buffer.alloc(16);
  private op = 0;
  private keyLength = 0;
  private token = 0;
  private groupCount = 0;
  /** The current group's key, if `addAt` began it. */
  private placedKey = "";
  count = 0;

  constructor(capacity = 128) {
    this.out = new ByteWriter(capacity);
  }

  get bytes(): number {
    return this.out.length + this.items.length + 64;
  }

  /** @param id - has the task id at id[at..at+16); the caller has checked its version and shard */
  private begin(op: number, id: Uint8Array, at: number, token: number): void {
    const length = blockKeyLength(id, at);
    if (!this.continues(op, id, at, token, length)) {
      this.flush();
      this.op = op;
      this.token = token;
      this.keyLength = length;
      for (let i = 0; i < length; i++) this.key[i] = id[at + i] as number;
    }
    this.groupCount++;
    this.count++;
    this.items.u8(taskIdVersion(id, at) === 8 ? 0 : (id[at + 14] as number));
  }

  private continues(
    op: number,
    id: Uint8Array,
    at: number,
    token: number,
    length: number,
  ): boolean {
    if (this.groupCount === 0 || this.groupCount === 256) return false;
    if (op !== this.op || token !== this.token || length !== this.keyLength) return false;
    for (let i = length - 1; i >= 0; i--) if (this.key[i] !== id[at + i]) return false;
    return true;
  }

  private flush(): void {
    if (this.groupCount === 0) return;
    const { out, items } = this;
    out.u8(this.op);
    out.u8(this.keyLength);
    out.range(this.key, 0, this.keyLength);
    out.varint(this.token);
    out.varint(this.groupCount);
    out.varint(items.length);
    out.range(items.buffer, 0, items.length);
    items.reset();
    this.groupCount = 0;
  }

  /** Copies the reader's current group. */
  addGroup({ bytes, groupFrom, groupTo }: SettleGroupReader): void {
    this.flush();
    this.out.range(bytes, groupFrom, groupTo);
  }

  /** Copies the items of the reader's current group, which names a keyed task, with that task's place. */
  addAt(reader: SettleGroupReader, { blockKey, offset }: TaskAddress): void {
    const { op, token, count } = reader;
    const isSame = blockKey === this.placedKey && op === this.op && token === this.token;
    if (!isSame || this.groupCount + count > 256) {
      this.flush();
      this.op = op;
      this.token = token;
      this.keyLength = blockKeyBytes;
      this.placedKey = blockKey;
      putLatin1(blockKey, this.key);
    }
    this.groupCount += count;
    for (let i = 0; i < count; i++) {
      const from = reader.at + 1;
      reader.nextItem();
      this.items.u8(offset);
      this.items.range(reader.bytes, from, reader.at);
    }
  }

  complete(id: Uint8Array, at: number, token: number, result: Uint8Array | null): void {
    this.begin(settleOps.complete, id, at, token);
    this.result(result);
  }

  private result(result: Uint8Array | null): void {
    this.items.varint(result ? result.length + 1 : 0);
    if (result) this.items.bytes(result);
  }

  fail(
    id: Uint8Array,
    at: number,
    token: number,
    error: Uint8Array,
    result: Uint8Array | null,
  ): void {
    this.begin(settleOps.fail, id, at, token);
    this.items.sized(error);
    this.result(result);
  }

  /** @param delayMs - -1 = use the backoff policy */
  nack(id: Uint8Array, at: number, token: number, delayMs: number, reason: Uint8Array): void {
    this.begin(settleOps.nack, id, at, token);
    this.items.varint(delayMs + 1);
    this.items.sized(reason);
  }

  /** @param delayMs - 0 or more */
  postpone(id: Uint8Array, at: number, token: number, delayMs: number, reason: Uint8Array): void {
    this.begin(settleOps.postpone, id, at, token);
    this.items.varint(delayMs + 1);
    this.items.sized(reason);
  }

  abandon(id: Uint8Array, at: number, token: number): void {
    this.begin(settleOps.abandon, id, at, token);
  }

  release(id: Uint8Array, at: number, token: number): void {
    this.begin(settleOps.release, id, at, token);
  }

  heartbeat(id: Uint8Array, at: number, token: number, extendMs: number): void {
    this.begin(settleOps.heartbeat, id, at, token);
    this.items.varint(extendMs);
  }

  /** Returns the groups. The writer must not be used afterwards. */
  finish(): Buffer {
    this.flush();
    return this.out.finish();
  }
}

/** A cursor over groups and their items. Its fields describe the current ones. */
export class SettleGroupReader {
  readonly bytes: Buffer;
  private groupAt = 0;
  /** The start of the next item. */
  at = 0;
  private end = 0;
  keyFrom = 0;
  private keyTo = 0;
  op = 0;
  token = 0;
  count = 0;
  /** The current group is bytes[groupFrom..groupTo). */
  groupFrom = 0;
  /** The start of the group's items in `bytes`. */
  itemsFrom = 0;
  offset = 0;
  /** -1 if the item has no result or no error. */
  resultFrom = -1;
  resultTo = -1;
  errorFrom = -1;
  errorTo = -1;
  /**
   * nack: the delay, or -1 for the backoff policy. postpone: the delay. heartbeat: the extension.
   */
  ms = 0;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  /** Moves to the next group. Returns false at the end. @throws DecodeError */
  nextGroup(): boolean {
    if (this.groupAt >= this.bytes.length) return false;
    this.at = this.groupAt;
    this.groupFrom = this.groupAt;
    this.end = this.bytes.length;
    this.op = this.u8();
    const keyLength = this.u8();
    this.keyFrom = this.at;
    this.at += keyLength;
    this.keyTo = this.at;
    this.token = this.varint();
    this.count = this.varint();
    const size = this.varint();
    this.itemsFrom = this.at;
    this.end = this.at + size;
    this.groupAt = this.end;
    if (this.end > this.bytes.length) throw new DecodeError("settle group");
    return true;
  }

  get groupTo(): number {
    return this.groupAt;
  }

  /** Whether the group's key is the id of a keyed task. */
  get isKeyed(): boolean {
    return this.keyTo - this.keyFrom === taskIdBytes;
  }

  /** The block key as a latin1 string. Allocates on every access. */
  get key(): string {
    return this.bytes.toString("latin1", this.keyFrom, this.keyTo);
  }

  /** Encodes the current group as a result row (see `readResultRow`). */
  resultRow(): Buffer {
    const row = Buffer.allocUnsafe(1 + this.end - this.itemsFrom);
    row[0] = this.op;
    this.bytes.copy(row, 1, this.itemsFrom, this.end);
    return row;
  }

  /** Starts reading `bytes` as a result row instead of a list of groups. */
  openRow(): void {
    this.at = 0;
    this.end = this.bytes.length;
    this.op = this.u8();
  }

  /** Moves to the next item of the group. Call it at most `count` times. */
  nextItem(): void {
    this.offset = this.u8();
    this.resultFrom = -1;
    this.errorFrom = -1;
    switch (this.op) {
      case settleOps.complete:
        this.readResult();
        return;
      case settleOps.fail:
        this.readError();
        this.readResult();
        return;
      case settleOps.nack:
      case settleOps.postpone:
        this.ms = this.varint() - 1;
        this.readError();
        return;
      case settleOps.heartbeat:
        this.ms = this.varint();
        return;
      case settleOps.abandon:
      case settleOps.release:
        return;
      default:
        throw new DecodeError(`settle operation ${this.op}`);
    }
  }

  private readResult(): void {
    const size = this.varint();
    if (size === 0) return;
    this.resultFrom = this.at;
    this.resultTo = this.moveBy(size - 1);
  }

  private readError(): void {
    const size = this.varint();
    this.errorFrom = this.at;
    this.errorTo = this.moveBy(size);
  }

  private moveBy(size: number): number {
    this.at += size;
    if (this.at > this.end) throw new DecodeError("settle group ends early");
    return this.at;
  }

  private u8(): number {
    if (this.at >= this.end) throw new DecodeError("settle group ends early");
    return this.bytes[this.at++] as number;
  }

  private varint(): number {
    let value = 0;
    let scale = 1;
    for (let i = 0; i < 8; i++) {
      const byte = this.u8();
      value += (byte & 127) * scale;
      if (byte < 128) return value;
      scale *= 128;
    }
    throw new DecodeError("settle group: varint");
  }
}

/**
 * Returns the result and the error of one item in a result row. The row is op u8, followed by the
 * items of one settle group as they were logged.
 */
export function readResultRow(
  row: Buffer,
  index: number,
): { readonly op: number; readonly result: Buffer | null; readonly error: Buffer | null } {
  const reader = new SettleGroupReader(row);
  reader.openRow();
  for (let i = 0; i <= index; i++) reader.nextItem();
  const { op } = reader;
  return {
    op,
    result: reader.resultFrom < 0 ? null : row.subarray(reader.resultFrom, reader.resultTo),
    error: reader.errorFrom < 0 ? null : row.subarray(reader.errorFrom, reader.errorTo),
  };
}

/** Returns a result row in which only the items with these indexes still have a result and an error. */
export function withOnlyItems(row: Buffer, indexes: ReadonlySet<number>): Buffer {
  const reader = new SettleGroupReader(row);
  reader.openRow();
  const out = new ByteWriter(row.length);
  out.u8(reader.op);
  const emptyItem = Buffer.alloc(reader.op === settleOps.complete ? 2 : 3);
  for (let i = 0; reader.at < row.length; i++) {
    const from = reader.at;
    reader.nextItem();
    out.bytes(indexes.has(i) ? row.subarray(from, reader.at) : emptyItem);
  }
  return out.copy();
}
