/**
 * The row formats of key queues and pools (limiter.ts). Rules that operators set are stored as
 * JSON, because they are rarely written and may gain fields.
 */
import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { decodeJson, decodeWith, encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import type { Overlay } from "../../../engine/queue/state/overlay.ts";
import { KeyQueue, type PermitPool } from "./limiter.ts";

const scratch = new ByteWriter(256);

export interface KeyQueueRow {
  readonly id: number;
  readonly turn: number;
  readonly taken: number;
  readonly ready: number;
  readonly leased: number;
  readonly isParked: boolean;
}

const keyQueueRow = recordOf<KeyQueueRow>({
  id: field.u32,
  turn: field.varint,
  taken: field.varint,
  ready: field.varint,
  leased: field.varint,
  isParked: field.bool,
});

export const encodeKeyQueue = (row: KeyQueueRow) => encodeRow(keyQueueRow, row);

/** @throws DecodeError */
export const decodeKeyQueue = (row: Buffer) => decodeWith(keyQueueRow, row);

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
  const json = input.sized();
  if (json.length > 0) {
    const details = decodeJson<PoolDetails>(json);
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
