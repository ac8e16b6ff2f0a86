/** Implements `Files` on a real filesystem. */
import {
  closeSync,
  existsSync,
  fdatasync,
  fdatasyncSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  renameSync,
  rmSync,
  statfsSync,
  statSync,
  write as writeFd,
  writeSync as writeFdSync,
} from "node:fs";
import { readdir, rm, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { Files, FilesystemStats, SlotFileHandle } from "./files.ts";
import { StorageError } from "./kv.ts";

const fileMode = 0o600;
const directoryMode = 0o700;

export function createNodeFiles(): Files {
  return {
    existsSync,
    listSync: (path) => attempt(path, () => readdirSync(path).sort()),
    makeDirectorySync: (path) => attempt(path, () => makeDirectory(path)),
    removeSync: (path) => attempt(path, () => rmSync(path, { recursive: true, force: true })),
    remove: (path) =>
      rm(path, { recursive: true, force: true }).catch((error: unknown) => {
        throw storageError(path, error);
      }),
    sizeSync: (path) => attempt(path, () => statSync(path).size),
    readSync: (path, at, size) =>
      attempt(path, () => withFile(path, "r", (fd) => readFully(fd, at, size))),
    writeSync: (path, bytes) => attempt(path, () => writeWhole(path, bytes)),
    renameSync: (from, to) => attempt(from, () => renameSync(from, to)),
    syncDirectorySync: (path) => attempt(path, () => syncDirectory(path)),
    openSync: (path) => attempt(path, () => new NodeSlotFile(path, openSync(path, "r+"))),
    filesystemSync: (path) => attempt(path, () => filesystem(path)),
  };
}

/** Returns the total size of the files in a directory, ignoring concurrently deleted ones. */
export async function directoryBytes(path: string): Promise<number> {
  let bytes = 0;
  try {
    for (const name of await readdir(path)) {
      bytes += await stat(join(path, name)).then((stats) => stats.size, zeroIfMissing);
    }
  } catch (error) {
    throw storageError(path, error);
  }
  return bytes;
}

class NodeSlotFile implements SlotFileHandle {
  readonly #path: string;
  readonly #fd: number;

  constructor(path: string, fd: number) {
    this.#path = path;
    this.#fd = fd;
  }

  readSync(at: number, size: number): Buffer {
    return attempt(this.#path, () => readFully(this.#fd, at, size));
  }

  write(at: number, bytes: Uint8Array): Promise<void> {
    return new Promise((resolve, reject) => {
      writeFd(this.#fd, bytes, 0, bytes.length, at, (error, written) => {
        if (error !== null || written !== bytes.length) {
          reject(storageError(this.#path, error ?? `${written} of ${bytes.length} bytes written`));
          return;
        }
        this.#sync(resolve, reject);
      });
    });
  }

  writeInline(at: number, bytes: Uint8Array): Promise<void> {
    return new Promise((resolve, reject) => {
      attempt(this.#path, () => writeFully(this.#fd, bytes, at));
      this.#sync(resolve, reject);
    });
  }

  /** The file size never changes, so fdatasync is enough. */
  #sync(resolve: () => void, reject: (error: StorageError) => void): void {
    fdatasync(this.#fd, (failed) => {
      if (failed === null || failed === undefined) resolve();
      else reject(storageError(this.#path, failed));
    });
  }

  writeSync(at: number, bytes: Uint8Array): void {
    attempt(this.#path, () => {
      writeFully(this.#fd, bytes, at);
      fdatasyncSync(this.#fd);
    });
  }

  closeSync(): void {
    attempt(this.#path, () => closeSync(this.#fd));
  }
}

function makeDirectory(path: string): void {
  if (existsSync(path)) return;
  mkdirSync(path, { mode: directoryMode });
  syncDirectory(dirname(path));
}

/** Windows rejects this fsync with EPERM. It is a platform for development only. */
function syncDirectory(path: string): void {
  if (process.platform !== "win32") withFile(path, "r", fsyncSync);
}

function writeWhole(path: string, bytes: Uint8Array): void {
  withFile(path, "w", (fd) => {
    writeFully(fd, bytes, 0);
    fsyncSync(fd);
  });
}

function withFile<T>(path: string, flags: string, use: (fd: number) => T): T {
  const fd = openSync(path, flags, fileMode);
  try {
    return use(fd);
  } finally {
    closeSync(fd);
  }
}

function readFully(fd: number, at: number, size: number): Buffer {
  const out = Buffer.alloc(size);
  let length = 0;
  while (length < size) {
    const more = readSync(fd, out, length, size - length, at + length);
    if (more === 0) break;
    length += more;
  }
  return out.subarray(0, length);
}

function writeFully(fd: number, bytes: Uint8Array, at: number): void {
  const written = writeFdSync(fd, bytes, 0, bytes.length, at);
  if (written !== bytes.length) throw new Error(`${written} of ${bytes.length} bytes written`);
}

function filesystem(path: string): FilesystemStats {
  const stats = statfsSync(path);
  return {
    type: stats.type >>> 0,
    totalBytes: stats.blocks * stats.bsize,
    freeBytes: stats.bavail * stats.bsize,
  };
}

function attempt<T>(path: string, action: () => T): T {
  try {
    return action();
  } catch (error) {
    throw storageError(path, error);
  }
}

function zeroIfMissing(error: unknown): number {
  if (isMissing(error)) return 0;
  throw error;
}

function isMissing(error: unknown): boolean {
  return error instanceof Error && "code" in error && error.code === "ENOENT";
}

function storageError(path: string, error: unknown): StorageError {
  if (error instanceof StorageError) return error;
  return new StorageError(isMissing(error) ? "missing" : "io", `${path}: ${String(error)}`, error);
}
