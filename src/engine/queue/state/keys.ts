/**
 * The keys of a shard's store: a one-byte prefix, then big-endian integers without separators. Keys
 * are built from ids and numbers, never from raw input.
 *
 * | prefix | rest of the key                             | value                                |
 * | ------ | ------------------------------------------- | ------------------------------------ |
 * | L      | log index u64                               | term, type, entry (log-store.ts)     |
 * | M      | name                                        | applied index, counters and the like |
 * | Q      | queue id u32                                | tenant, name, paused, counts         |
 * | T      | tenant name                                 | round-robin cursors of its claims    |
 * | R      | block key (14 bytes)                        | the block (block-codec.ts)           |
 * | ~      | block key                                   | its task records (payloads)          |
 * | #      | a version 8 id, its last four bytes first   | block key, offset u8 (id-index.ts)   |
 * | I      | queue id u32, 9 − priority u8, sequence u64 | ready since u48, block key           |
 * | D      | due u48 ms, block key                       | empty: leases or delays end          |
 * | E      | due u48 ms, block key                       | empty: retention ends                |
 * | X      | sequence u64                                | results and errors of a settle group |
 * | B      | queue id u32, block key                     | empty: the block has failed tasks    |
 * | j      | block key, offset u8, slot u8               | task history (task-history.ts)       |
 * | f      | tenant, 0, queue id u32, time u48…           | empty: failures (time-indexes.ts)   |
 * | ^      | section u8, queue id u32, creation order…   | empty: blocks (time-indexes.ts)      |
 * | !      | queue id u32, section u8, sort key          | see task-index.ts                    |
 * | =      | t and a tenant, or q and a queue id u32     | see stored-bytes.ts                  |
 *
 * The ready rows of tasks with a key have the id of their key queue in place of the queue id.
 * Modules declare their own prefixes.
 *
 * In memory, keys are latin1 strings, which hash fast and sort like the bytes.
 */
import { latin1Bytes } from "../../../common/base/bytes.ts";

export const prefixes = {
  log: "L",
  meta: "M",
  queue: "Q",
  tenant: "T",
  block: "R",
  /** Sorts after all other rows, so LevelDB moves tables of new payloads without rewriting them. */
  payload: "~",
  id: "#",
  ready: "I",
  due: "D",
  retention: "E",
  result: "X",
  failed: "B",
  history: "j",
  failure: "f",
  index: "!",
  creation: "^",
  storedBytes: "=",
} as const;

/**
 * The prefixes of the keys in `State.pendingFollowUps` (see `FollowUp` in module.ts). Webhooks have no
 * rows: their follow-up reads a list of tasks.
 */
export const followUpPrefixes = {
  webhook: "w",
} as const;

/** Encodes a u32 as a latin1 string. */
export function u32String(value: number): string {
  return String.fromCharCode(
    (value >>> 24) & 255,
    (value >>> 16) & 255,
    (value >>> 8) & 255,
    value & 255,
  );
}

/** Encodes an integer below 2^48 as a latin1 string. */
export function u48String(value: number): string {
  const high = Math.floor(value / 0x1_0000_0000);
  const low = value >>> 0;
  return String.fromCharCode(
    (high >>> 8) & 255,
    high & 255,
    (low >>> 24) & 255,
    (low >>> 16) & 255,
    (low >>> 8) & 255,
    low & 255,
  );
}

/** Encodes an integer below 2^53 as a latin1 string of eight bytes. */
export function u64String(value: number): string {
  return u32String(Math.floor(value / 0x1_0000_0000)) + u32String(value >>> 0);
}

export function readU32(text: string, at: number): number {
  return (
    text.charCodeAt(at) * 0x100_0000 +
    (text.charCodeAt(at + 1) << 16) +
    (text.charCodeAt(at + 2) << 8) +
    text.charCodeAt(at + 3)
  );
}

export function readU48(text: string, at: number): number {
  return (
    (text.charCodeAt(at) * 256 + text.charCodeAt(at + 1)) * 0x1_0000_0000 + readU32(text, at + 2)
  );
}

export function readU64(text: string, at: number): number {
  return readU32(text, at) * 0x1_0000_0000 + readU32(text, at + 4);
}

/** The number of characters before the sequence in a ready row's key. */
export const readyPrefixChars = 6;

export function readyPrefix(queueId: number, priority: number): string {
  return prefixes.ready + u32String(queueId) + String.fromCharCode(9 - priority);
}

/** Returns `readyPrefix` followed by the sequence, as a flat string, which is cheaper to hash. */
export function readyKey(queueId: number, priority: number, seq: number): string {
  const high = Math.floor(seq / 0x1_0000_0000);
  return String.fromCharCode(
    prefixes.ready.charCodeAt(0),
    (queueId >>> 24) & 255,
    (queueId >>> 16) & 255,
    (queueId >>> 8) & 255,
    queueId & 255,
    9 - priority,
    (high >>> 24) & 255,
    (high >>> 16) & 255,
    (high >>> 8) & 255,
    high & 255,
    (seq >>> 24) & 255,
    (seq >>> 16) & 255,
    (seq >>> 8) & 255,
    seq & 255,
  );
}

/** Converts a key to bytes for the store. */
export function keyBytes(key: string): Buffer {
  return latin1Bytes(key);
}

/** Returns the first key after all keys with this prefix. */
export function endOfPrefix(prefix: string): string {
  const last = prefix.length - 1;
  for (let i = last; i >= 0; i--) {
    const code = prefix.charCodeAt(i);
    if (code < 255) return prefix.slice(0, i) + String.fromCharCode(code + 1);
  }
  return "\xff".repeat(prefix.length + 1);
}
