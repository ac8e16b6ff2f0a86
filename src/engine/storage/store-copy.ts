/**
 * The interface for streaming a store's files, for snapshots and backups: copying a live store
 * between two batches, and building a store from such a copy.
 *
 * level/level-store-copy.ts and the simulator implement it.
 */

/** Returns whether this is the name of a store file. No such name escapes the store's directory. */
export function isStoreFile(name: string): boolean {
  return /^(\d{1,20}\.(ldb|log)|MANIFEST-\d{1,20}|CURRENT|JOURNAL)$/.test(name);
}

export interface StoreFile {
  readonly name: string;
  readonly bytes: number;
}

/** A point-in-time copy of a store, unaffected by later writes. */
export interface StoreCopy {
  /** If set, no batch may be written to the store until it resolves. Never rejects. */
  readonly captured?: Promise<unknown>;
  readonly files: readonly StoreFile[];
  /**
   * Reads up to `size` bytes of a file at offset `at`.
   * @param into - an optional buffer of at least `size` bytes, of which the result may be a view
   * @throws StorageError io
   */
  read(file: StoreFile, at: number, size: number, into?: Buffer): Promise<Buffer>;
  /** Releases the copy. */
  close(): void;
}

/** A store being built in its own directory. */
export interface StoreInstall {
  /** Appends bytes to a file. Files may come in any order, each file's bytes in sequence. */
  write(file: StoreFile, bytes: Buffer): Promise<void>;
  /** Syncs everything: from now on the directory can be opened as a store. */
  finish(): Promise<void>;
  /** Removes what was written. */
  discard(): void;
}

export interface StoreCopier {
  /**
   * Copies the store at `path`. No write may be in flight.
   * @throws StorageError io, or the system's error if a file cannot be opened
   */
  copy(path: string): StoreCopy;
  /** Starts a new store at `path`, removing anything there. @throws StorageError io */
  install(path: string): StoreInstall;
}
