/**
 * The row formats of key queues and pools (limiter.ts). Rules that operators set are stored as
 * JSON, because they are rarely written and may gain fields.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import type { Overlay } from "../../../engine/queue/state/overlay.ts";
import { KeyQueue, type PermitPool } from "./limiter.ts";

const scratch = new ByteWriter(256);

/** Format: id u32, then turn, taken, ready and leased as varints, then whether it is parked u8. */
export function encodeKeyQueue({ id, turn, taken, ready, leased, isParked }: KeyQueueRow): Buffer {
  scratch.reset();
  scratch.u32(id);
  for (const number of [turn, taken, ready, leased]) scratch.varint(number);
  scratch.u8(isParked ? 1 : 0);
  return scratch.copy();
}

export interface KeyQueueRow {
  readonly id: number;
  readonly turn: number;
  readonly taken: number;
  readonly ready: number;
  readonly leased: number;
  readonly isParked: boolean;
}

/** @throws DecodeError */
export function decodeKeyQueue(row: Buffer): KeyQueueRow {
  const input = new ByteReader(row);
  const id = input.u32();
  const [turn, taken] = [input.varint(), input.varint()];
  return {
    id,
    turn,
    taken,
    ready: input.varint(),
    leased: input.varint(),
    isParked: input.u8() === 1,
  };
}

/** The JSON at the end of a pool's row. */
type PoolDetails = Pick<PermitPool, "override" | "savesFor">;

/** Format: next cost varint, the sliding window, and `PoolDetails` as sized JSON, or "". */
export function encodePool({ need, window, override, savesFor }: PermitPool): Buffer {
  scratch.reset();
  scratch.varint(need);
  window.encode(scratch);
  scratch.utf8(override || savesFor ? JSON.stringify({ override, savesFor }) : "");
  return scratch.copy();
}

/** @throws DecodeError */
export function readPool(pool: PermitPool, row: Buffer): void {
  const input = new ByteReader(row);
  const need = input.varint();
  pool.window.decode(input);
  const json = input.utf8();
  if (json !== "") {
    const details = parseStoredJson<PoolDetails>(json);
    pool.override = details.override;
    pool.savesFor = details.savesFor;
  }
  pool.need = Math.min(need, pool.rate.permits);
}

/** Writes the item's row, or removes it if the item is a pool with nothing to store. */
export function putRow(overlay: Overlay, item: KeyQueue | PermitPool): void {
  if (item instanceof KeyQueue) {
    overlay.replace(item.rowKey, encodeKeyQueue(item));
    item.isSaved = true;
    return;
  }
  const hasState = !item.window.isEmpty || item.need > 1 || item.override !== null;
  if (hasState) overlay.replace(item.rowKey, encodePool(item));
  else if (item.isSaved) overlay.remove(item.rowKey);
  item.isSaved = hasState;
}

/** Parses JSON that this feature wrote, without validating it. @throws DecodeError */
export function parseStoredJson<T>(text: string): T {
  try {
    return JSON.parse(text) as T;
  } catch {
    throw new DecodeError("no JSON");
  }
}
