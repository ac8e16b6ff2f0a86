/**
 * Leads from the id of a keyed task to its place. A row is written when the task is created, deleted
 * when it is removed, and never changed. Its key starts with the id's last four bytes, so that a short
 * id is found by its prefix.
 *
 * Claims leave hints in memory, so that settles read no row. A hint counts only if the block confirms
 * it, so hints never change a result.
 */
import { putLatin1 } from "../../../common/base/bytes.ts";
import { blockKeyBytes, type TaskAddress, taskIdBytes } from "../../../common/base/task/id.ts";
import { keyedItemBytes, type TaskBlock, taskState } from "./block.ts";
import { prefixes } from "./keys.ts";
import type { Overlay } from "./overlay.ts";

/** A power of two. The hints of a shard take 150 KB, from its first keyed task on. */
const hintSlots = 16_384;
const leadingBytes = 4;

/** The part of a shard's state that the index uses. */
interface Host {
  readonly overlay: Overlay;
  block(key: string): TaskBlock | undefined;
  readRow(key: string): Uint8Array | undefined;
}

const keyCodes = new Array<number>(1 + taskIdBytes).fill(prefixes.id.charCodeAt(0));
const scratchId = Buffer.alloc(taskIdBytes);

/** Returns the key of the row of the id at `ids[at..at+16)`. */
export function idRowKey(ids: Uint8Array, at: number): string {
  for (let i = 0; i < taskIdBytes; i++)
    keyCodes[1 + ((i + leadingBytes) % taskIdBytes)] = ids[at + i] as number;
  return String.fromCharCode(...keyCodes);
}

/** Returns the key and the value of a keyed task's row. */
export function idRowOf(block: TaskBlock, offset: number): [string, Buffer] {
  const key = idRowKey(block.ids as Buffer, offset * keyedItemBytes);
  return [key, placeRow(block, offset)];
}

function placeRow({ key }: TaskBlock, offset: number): Buffer {
  const row = Buffer.allocUnsafe(key.length + 1);
  putLatin1(key, row);
  row[key.length] = offset;
  return row;
}

export class IdIndex {
  /** The place that `find` has found. */
  blockKey = "";
  offset = 0;
  private readonly state: Host;
  /** Block keys and offsets, by `slotOf` their ids. */
  private hintedKeys: string[] = [];
  private hintedOffsets = new Uint8Array(0);

  constructor(state: Host) {
    this.state = state;
  }

  /** Returns whether a task has the id at `ids[at..at+16)`, and sets `blockKey` and `offset` if so. */
  find(ids: Uint8Array, at: number): boolean {
    const slot = slotOf(ids, at);
    const block = this.hintedKeys.length > 0 && this.state.block(this.hintedKeys[slot] as string);
    if (block && hasId(block, this.hintedOffsets[slot] as number, ids, at)) {
      this.blockKey = block.key;
      this.offset = this.hintedOffsets[slot] as number;
      return true;
    }
    const row = this.state.readRow(idRowKey(ids, at));
    if (row === undefined) return false;
    this.blockKey = String.fromCharCode(...row.subarray(0, blockKeyBytes));
    this.offset = row[blockKeyBytes] as number;
    return true;
  }

  /**
   * Returns the address with the task's place instead of its id. An id that no task has stays as it is,
   * and no block has that key.
   */
  locate<Address extends TaskAddress>(address: Address): Address {
    const place = this.placeOf(address);
    return place === address ? address : { ...address, ...place };
  }

  /** Like `locate`, without copying the address's other properties. */
  placeOf(address: TaskAddress): TaskAddress {
    if (address.blockKey.length !== taskIdBytes) return address;
    putLatin1(address.blockKey, scratchId);
    return this.find(scratchId, 0) ? { blockKey: this.blockKey, offset: this.offset } : address;
  }

  /**
   * Gives a new task of a keyed block the id at `ids[at..at+16)`, which no task may have.
   * @param timeMs - the task's creation time
   */
  add(block: TaskBlock, offset: number, ids: Uint8Array, at: number, timeMs: number): void {
    const own = block.ids as Buffer;
    const to = offset * keyedItemBytes;
    for (let i = 0; i < taskIdBytes; i++) own[to + i] = ids[at + i] as number;
    own.writeUInt16BE(timeMs - block.createdAt, to + taskIdBytes);
    this.state.overlay.put(idRowKey(ids, at), placeRow(block, offset));
  }

  remove(block: TaskBlock, offset: number): void {
    this.state.overlay.remove(idRowKey(block.ids as Buffer, offset * keyedItemBytes));
  }

  /** Notes the place of a keyed task that is about to be looked up. */
  hint(block: TaskBlock, offset: number): void {
    if (this.hintedKeys.length === 0) {
      this.hintedKeys = new Array<string>(hintSlots).fill("");
      this.hintedOffsets = new Uint8Array(hintSlots);
    }
    const slot = slotOf(block.ids as Buffer, offset * keyedItemBytes);
    this.hintedKeys[slot] = block.key;
    this.hintedOffsets[slot] = offset;
  }
}

/** These bytes also tell apart the ids of one frame, and those that the state machine derives. */
function slotOf(ids: Uint8Array, at: number): number {
  const bits = ((ids[at + 11] as number) << 8) | (ids[at + 12] as number);
  return (bits + (ids[at + 14] as number)) & (hintSlots - 1);
}

function hasId(block: TaskBlock, offset: number, ids: Uint8Array, at: number): boolean {
  const own = block.ids as Buffer;
  const from = offset * keyedItemBytes;
  for (let i = 0; i < taskIdBytes; i++) if (own[from + i] !== ids[at + i]) return false;
  return block.columns[offset] !== taskState.removed;
}
