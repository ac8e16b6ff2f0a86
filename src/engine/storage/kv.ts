/**
 * The interface to an ordered key-value store on disk. It omits what LevelDB does unreliably:
 * snapshots, long-lived iterators, clear() and unsynced writes.
 *
 * level/level-kv.ts and test/sim/memory-kv.ts implement it under one contract suite
 * (test/contract/kv-suite.ts). journaled-kv.ts adds a journal to either.
 *
 * Implementations store each value with a version and a checksum (record.ts). Reading a record that
 * fails the check throws StorageError `corrupt`, which stops the node.
 */

export type StorageErrorCode =
  | "corrupt" // a record, or the store's own files, fail their check
  | "io" // a read, write or sync failed
  | "locked" // another process has locked the directory
  | "unsupported_format" // intact, but not in a format of this release
  | "foreign" // belongs to another node, cluster, shard or shard count
  | "missing" // a required file does not exist
  | "unsuitable" // the filesystem cannot guarantee durability
  | "closed";

/** An error in the storage layer. `io` and `corrupt` terminate the process. */
export class StorageError extends Error {
  override readonly name = "StorageError";
  readonly code: StorageErrorCode;

  constructor(code: StorageErrorCode, text: string, cause?: unknown) {
    super(text, cause === undefined ? undefined : { cause });
    this.code = code;
  }
}

export interface KvRow {
  readonly key: Buffer;
  readonly value: Buffer;
}

export interface KvRange {
  /** First key, included. */
  readonly gte: Buffer;
  /** End of the range, excluded. */
  readonly lt: Buffer;
  /** The maximum number of rows, at least 1. */
  readonly limit: number;
  /** The maximum size of the keys and values. At least one row is returned. */
  readonly limitBytes?: number;
  /** Whether to read in descending key order. */
  readonly reverse?: boolean;
  /** Whether the caller needs no values. The rows may then have empty ones, and are not verified. */
  readonly keysOnly?: boolean;
}

/**
 * An atomic write under construction. Puts and deletes are copied immediately, so the caller may
 * reuse its buffers. A later operation on a key overrides an earlier one.
 */
export interface KvBatch {
  put(key: Uint8Array, value: Uint8Array): void;
  /**
   * Like `put`, for a row that is soon overwritten or deleted, such as a Raft log entry. Only a
   * journaled store has it, and writes a batch of such rows faster (journaled-kv.ts). The value is the
   * concatenation of `parts`. The buffers are not copied and must not be modified. Range reads must
   * not cover the row until the store is reopened.
   */
  putTransient?(key: Buffer, parts: readonly Buffer[]): void;
  del(key: Uint8Array): void;
  /** The operations and bytes added so far. */
  readonly ops: number;
  readonly bytes: number;
  /**
   * Writes everything atomically and resolves when it is durable.
   * @throws StorageError io: the outcome is unknown, and the store accepts no further writes
   */
  write(): Promise<void>;
  /** Discards the batch without writing it. */
  discard(): Promise<void>;
}

/** The key of the wall time (f64, ms) before which everything deleted has left the store's files. */
export const compactedKey = Buffer.from("Mcompacted", "latin1");

/** An operator's control over the compaction of a store. */
export interface CompactionControl {
  /** Starts to rewrite the whole store without its deleted rows, in the background. */
  start(): void;
  /** Whether a compaction that `start` requested is unfinished. */
  readonly isRunning: boolean;
  /** Returns the size of the store's files. */
  diskBytes(): Promise<number>;
}

export interface Kv {
  /** Absent if the store was opened without background compaction. */
  readonly compaction?: CompactionControl | undefined;
  /** Reads a value synchronously. Meant for rows that are likely cached (3 µs). */
  getSync(key: Uint8Array): Buffer | undefined;
  get(key: Uint8Array): Promise<Buffer | undefined>;
  /** Returns the values in the order of the keys; undefined for missing keys. */
  getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]>;
  /**
   * Returns the rows of a range in key order, as of the time of the call, up to its limits. The
   * iterator is closed before the promise resolves.
   */
  range(range: KvRange): Promise<KvRow[]>;
  batch(): KvBatch;
  /**
   * Returns a batch whose write does not delay later batches of transient rows. Its write starts while
   * no other is in flight. Later batches must not depend on it, and may survive a crash that it does not.
   */
  backgroundBatch?(): KvBatch;
  /** Waits for the in-flight write, then closes. No further calls are allowed. */
  close(): Promise<void>;
}

export type KvKeyRange = Omit<KvRange, "limitBytes" | "keysOnly">;

/** A store that can have a filter (filtered-kv.ts). */
export interface ScannableKv extends Kv {
  /** Like `range`, but returns only the keys, and does not verify their records. */
  rangeKeys(range: KvKeyRange): Promise<Buffer[]>;
  /** @throws StorageError closed, or io if the store has failed */
  assertUsable(): void;
}
