/**
 * The interface to the small files next to the store: header, vote, fence and current. They are
 * rarely written and must survive a power failure, so each method documents what it syncs.
 *
 * node-files.ts and test/sim/memory-files.ts implement it under one contract suite
 * (test/contract/files-suite.ts). Every method throws StorageError `io` on a disk failure and
 * `missing` if a required file does not exist. Files are created with mode 0600, directories with
 * 0700.
 */

/** The type and capacity of a filesystem. */
export interface FilesystemStats {
  /** The magic number of the filesystem (statfs(2) f_type). */
  readonly type: number;
  readonly totalBytes: number;
  /** Bytes available to unprivileged users. */
  readonly freeBytes: number;
}

/** An open file of fixed size that is rewritten in place. */
export interface SlotFileHandle {
  /** Up to `size` bytes from `at`; fewer at the end of the file. */
  readSync(at: number, size: number): Buffer;
  /**
   * Writes and syncs. After a failure the outcome is unknown, and the caller must stop.
   * @throws StorageError io
   */
  write(at: number, bytes: Uint8Array): Promise<void>;
  /** Like `write`, but writes on the calling thread. Only the sync uses the thread pool. */
  writeInline(at: number, bytes: Uint8Array): Promise<void>;
  writeSync(at: number, bytes: Uint8Array): void;
  closeSync(): void;
}

export interface Files {
  existsSync(path: string): boolean;
  /** Names in a directory, sorted by code unit. */
  listSync(path: string): string[];
  /** Creates a directory, if it does not exist, and syncs its parent. */
  makeDirectorySync(path: string): void;
  /** Removes a file or a directory tree, if it exists. */
  removeSync(path: string): void;
  /** Like `removeSync`, but off the event loop, for a large tree. */
  remove(path: string): Promise<void>;
  /** Returns the size of a file, bytes. */
  sizeSync(path: string): number;
  /** Up to `size` bytes of a file from `at`. */
  readSync(path: string, at: number, size: number): Buffer;
  /** Writes a whole file and syncs it; its name is durable only after syncDirectorySync. */
  writeSync(path: string, bytes: Uint8Array): void;
  /** Renames a file or directory, replacing the target. Durable only after `syncDirectorySync`. */
  renameSync(from: string, to: string): void;
  syncDirectorySync(path: string): void;
  /** Opens a file for rewriting in place. */
  openSync(path: string): SlotFileHandle;
  filesystemSync(path: string): FilesystemStats;
}

/** Replaces a file atomically and durably. */
export function replaceFileSync(
  files: Files,
  directory: string,
  name: string,
  bytes: Uint8Array,
): void {
  const temporary = `${directory}/${name}.tmp`;
  files.writeSync(temporary, bytes);
  files.renameSync(temporary, `${directory}/${name}`);
  files.syncDirectorySync(directory);
}
