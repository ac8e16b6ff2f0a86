/**
 * Files and stores in memory, which last as long as the test server. Unlike the simulator's, they
 * model neither delays nor faults.
 */
import { assert } from "../../common/base/assert.ts";
import type { StorageEngine } from "../../engine/storage/engine.ts";
import type { Files, SlotFileHandle } from "../../engine/storage/files.ts";
import {
  type Kv,
  type KvBatch,
  type KvRange,
  type KvRow,
  StorageError,
} from "../../engine/storage/kv.ts";
import { recordOverhead } from "../../engine/storage/record.ts";
import { SortedRows } from "./sorted-rows.ts";

/** A file's content, or the rows of the store in a directory. */
type Entry = Buffer | SortedRows;

const diskBytes = 2 ** 40;

export class VolatileFiles implements Files {
  /** By absolute path. */
  private readonly entries = new Map<string, Entry>([["/", new SortedRows()]]);

  existsSync(path: string): boolean {
    return this.entries.has(path);
  }

  listSync(path: string): string[] {
    this.rowsAt(path);
    const names = this.treeOf(path).map(([inner]) => inner.slice(path.length + 1));
    return names.filter((name) => name !== "" && !name.includes("/")).sort();
  }

  makeDirectorySync(path: string): void {
    this.checkParent(path);
    if (!this.entries.has(path)) this.entries.set(path, new SortedRows());
  }

  async remove(path: string): Promise<void> {
    this.removeSync(path);
  }

  removeSync(path: string): void {
    for (const [inner] of this.treeOf(path)) this.entries.delete(inner);
  }

  sizeSync(path: string): number {
    return this.fileAt(path).length;
  }

  readSync(path: string, at: number, size: number): Buffer {
    return Buffer.from(this.fileAt(path).subarray(at, at + size));
  }

  writeSync(path: string, bytes: Uint8Array): void {
    this.checkParent(path);
    this.entries.set(path, Buffer.from(bytes));
  }

  renameSync(from: string, to: string): void {
    const moved = this.treeOf(from);
    if (moved.length === 0) throw new StorageError("missing", `${from}: no such file`);
    this.removeSync(from);
    this.removeSync(to);
    for (const [path, entry] of moved) this.entries.set(to + path.slice(from.length), entry);
  }

  syncDirectorySync(path: string): void {
    this.rowsAt(path);
  }

  openSync(path: string): SlotFileHandle {
    const file = this.fileAt(path);
    const writeSync = (at: number, bytes: Uint8Array) => file.set(bytes, at);
    const write = async (at: number, bytes: Uint8Array) => writeSync(at, bytes);
    const readSync = (at: number, size: number) => Buffer.from(file.subarray(at, at + size));
    return { readSync, write, writeInline: write, writeSync, closeSync: () => undefined };
  }

  filesystemSync(path: string) {
    this.rowsAt(path);
    return { type: 1, totalBytes: diskBytes, freeBytes: diskBytes / 2 };
  }

  /** Returns the rows of the store in a directory. @throws StorageError missing */
  rowsAt(path: string): SortedRows {
    const entry = this.entries.get(path);
    if (entry instanceof SortedRows) return entry;
    throw new StorageError("missing", `${path}: no such directory`);
  }

  private checkParent(path: string): void {
    this.rowsAt(path.slice(0, path.lastIndexOf("/")) || "/");
  }

  private fileAt(path: string): Buffer {
    const entry = this.entries.get(path);
    if (Buffer.isBuffer(entry)) return entry;
    throw new StorageError("missing", `${path}: no such file`);
  }

  private treeOf(path: string): [string, Entry][] {
    return [...this.entries].filter(([inner]) => inner === path || inner.startsWith(`${path}/`));
  }
}

export function createVolatileEngine(files: VolatileFiles): StorageEngine {
  const unsupported = (): never => {
    throw new StorageError("unsuitable", "a store in memory has no files");
  };
  return {
    open: async (path) => new VolatileKv(files.rowsAt(path)),
    parts: () => [],
    check: unsupported,
    salvage: unsupported,
    copy: unsupported,
    install: unsupported,
  };
}

const keyText = (key: Uint8Array) => Buffer.from(key).toString("latin1");

class VolatileKv implements Kv {
  private readonly rows: SortedRows;
  private isWriting = false;

  constructor(rows: SortedRows) {
    this.rows = rows;
  }

  getSync(key: Uint8Array): Buffer | undefined {
    const value = this.rows.get(keyText(key));
    return value && Buffer.from(value);
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    return this.getSync(key);
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    return keys.map((key) => this.getSync(key));
  }

  async range({ gte, lt, limit, limitBytes, reverse }: KvRange): Promise<KvRow[]> {
    const { rows } = this;
    const [from, end] = [rows.lowerBound(keyText(gte)), rows.lowerBound(keyText(lt))];
    const found: KvRow[] = [];
    let bytesLeft = limitBytes ?? Number.POSITIVE_INFINITY;
    for (let i = 0; i < Math.min(end - from, limit); i++) {
      const key = Buffer.from(rows.keyAt(reverse ? end - 1 - i : from + i), "latin1");
      const value = this.getSync(key) as Buffer;
      bytesLeft -= key.length + value.length;
      if (bytesLeft < 0 && i > 0) break;
      found.push({ key, value });
    }
    return found;
  }

  batch(): KvBatch {
    const changes: [string, Buffer | null][] = [];
    const add = (key: Uint8Array, value: Uint8Array | null = null) => {
      changes.push([keyText(key), value && Buffer.from(value)]);
      batch.ops++;
      batch.bytes += key.length + (value === null ? 0 : value.length + recordOverhead);
    };
    const batch = {
      ops: 0,
      bytes: 0,
      put: add,
      del: (key: Uint8Array) => add(key),
      discard: async () => undefined,
      write: async () => {
        assert(!this.isWriting, "one write in flight per store");
        this.isWriting = true;
        await Promise.resolve();
        this.isWriting = false;
        for (const [key, value] of changes) {
          if (value === null) this.rows.del(key);
          else this.rows.put(key, value);
        }
      },
    };
    return batch;
  }

  close(): Promise<void> {
    return Promise.resolve();
  }
}
