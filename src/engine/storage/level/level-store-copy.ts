/**
 * Copies a LevelDB store with hard links. Only the live tables in the MANIFEST and the newer log
 * files are linked. Tables are immutable, and a log is read only up to its size at the time of the
 * copy. Never open the links as a store: that would write to the files of the live one.
 */
import {
  closeSync,
  fsync as fsyncFd,
  linkSync,
  openSync,
  read as readFd,
  write as writeFd,
} from "node:fs";
import { assert } from "../../../common/base/assert.ts";
import type { Files } from "../files.ts";
import { journalName } from "../journal-format.ts";
import { StorageError } from "../kv.ts";
import {
  isStoreFile,
  type StoreCopier,
  type StoreCopy,
  type StoreFile,
  type StoreInstall,
} from "../store-copy.ts";
import { manifestName, type StoreFiles, storeFiles, tableName } from "./manifest.ts";

/** A copy is retried if a compaction finishes during it. Compactions take longer than linking. */
const copyTries = 20;
const fileMode = 0o600;

export function createLevelStoreCopier(files: Files): StoreCopier {
  let copies = 0;
  return {
    copy: (path) => copyStore(files, path, `${path}.copy-${copies++}`),
    install: (path) => new LevelInstall(files, path),
  };
}

function copyStore(files: Files, path: string, links: string): StoreCopy {
  for (let i = 0; i < copyTries; i++) {
    files.removeSync(links);
    files.makeDirectorySync(links);
    const found = storeFiles(files, path);
    const linked = tryLink(files, path, links, found);
    if (linked && isUnchanged(files, path, found))
      return new LevelCopy(files, links, readMutableFiles(files, path, found), linked);
  }
  files.removeSync(links);
  throw new StorageError("io", `${path}: its files change too fast to be copied`);
}

/** Returns null if a concurrent compaction has deleted a file. */
function tryLink(files: Files, path: string, links: string, found: StoreFiles): StoreFile[] | null {
  const names = found.tables.map(tableName);
  for (const name of files.listSync(path)) {
    const number = /^(\d+)\.log$/.exec(name)?.[1];
    if (number !== undefined && Number(number) >= found.logNumber) names.push(name);
  }
  const linked: StoreFile[] = [];
  for (const name of names) {
    try {
      linkSync(`${path}/${name}`, `${links}/${name}`);
    } catch (error) {
      if (error instanceof Error && "code" in error && error.code === "ENOENT") return null;
      throw new StorageError("io", `${path}/${name}: ${String(error)}`, error);
    }
    linked.push({ name, bytes: files.sizeSync(`${links}/${name}`) });
  }
  return linked;
}

function isUnchanged(files: Files, path: string, found: StoreFiles): boolean {
  const current = manifestName(files, path);
  const size = files.sizeSync(`${path}/${found.manifest}`);
  return current === found.manifest && size === found.manifestBytes.length;
}

/** Reads the files that are modified in place, which a link would not preserve. */
function readMutableFiles(files: Files, path: string, found: StoreFiles): MutableFile[] {
  const small = {
    [found.manifest]: found.manifestBytes,
    CURRENT: Buffer.from(`${found.manifest}\n`),
  };
  const mutable = Object.entries(small).map(
    ([name, data]): MutableFile => ({ name, bytes: data.length, contents: Promise.resolve(data) }),
  );
  const journal = `${path}/${journalName}`;
  if (!files.existsSync(journal)) return mutable;
  // Filling this much new memory can take tens of milliseconds, so the thread pool does it.
  const out = Buffer.allocUnsafe(files.sizeSync(journal));
  const fd = openSync(journal, "r");
  const contents = readExactly(fd, journalName, 0, out).finally(() => closeSync(fd));
  return [...mutable, { name: journalName, bytes: out.length, contents }];
}

function readExactly(fd: number, name: string, at: number, out: Buffer): Promise<Buffer> {
  return new Promise((resolve, reject) => {
    readFd(fd, out, 0, out.length, at, (error, count) => {
      if (error === null && count === out.length) resolve(out);
      else reject(new StorageError("io", `${name}: ${error ?? `${count} of ${out.length} bytes`}`));
    });
  });
}

interface MutableFile extends StoreFile {
  readonly contents: Promise<Buffer>;
}

class LevelCopy implements StoreCopy {
  readonly captured: Promise<unknown>;
  readonly files: readonly StoreFile[];
  private readonly inMemory: readonly MutableFile[];
  private readonly store: Files;
  private readonly links: string;
  private open: { readonly name: string; readonly fd: number } | null = null;

  constructor(
    store: Files,
    links: string,
    inMemory: readonly MutableFile[],
    linked: readonly StoreFile[],
  ) {
    this.store = store;
    this.links = links;
    this.inMemory = inMemory;
    this.files = [...linked, ...inMemory.map(({ name, bytes }) => ({ name, bytes }))];
    this.captured = Promise.allSettled(inMemory.map(({ contents }) => contents));
  }

  read({ name, bytes }: StoreFile, at: number, size: number, into?: Buffer): Promise<Buffer> {
    const length = Math.min(size, bytes - at);
    const mutable = this.inMemory.find((file) => file.name === name);
    if (mutable) return mutable.contents.then((all) => all.subarray(at, at + length));
    const out = into?.subarray(0, length) ?? Buffer.allocUnsafe(length);
    return readExactly(this.fileOf(name), name, at, out);
  }

  private fileOf(name: string): number {
    if (this.open?.name !== name) {
      this.closeFile();
      this.open = { name, fd: openSync(`${this.links}/${name}`, "r") };
    }
    return this.open.fd;
  }

  private closeFile(): void {
    if (this.open) closeSync(this.open.fd);
    this.open = null;
  }

  close(): void {
    this.closeFile();
    this.store.removeSync(this.links);
  }
}

class LevelInstall implements StoreInstall {
  private readonly files: Files;
  private readonly path: string;
  private open: { readonly name: string; readonly fd: number; at: number } | null = null;
  private written = new Set<string>();

  constructor(files: Files, path: string) {
    this.files = files;
    this.path = path;
    files.removeSync(path);
    files.makeDirectorySync(path);
  }

  async write({ name }: StoreFile, bytes: Buffer): Promise<void> {
    const file = await this.fileOf(name);
    const { at } = file;
    file.at += bytes.length;
    await new Promise<void>((resolve, reject) => {
      writeFd(file.fd, bytes, 0, bytes.length, at, (error, count) => {
        if (error === null && count === bytes.length) resolve();
        else reject(new StorageError("io", `${name}: ${error ?? `${count} bytes written`}`));
      });
    });
  }

  private async fileOf(name: string): Promise<{ readonly fd: number; at: number }> {
    if (this.open?.name === name) return this.open;
    // The name comes from another node.
    assert(isStoreFile(name), "a store's file", name);
    assert(!this.written.has(name), "a file's bytes are contiguous", name);
    this.written.add(name);
    await this.closeFile();
    this.open = { name, fd: openSync(`${this.path}/${name}`, "wx", fileMode), at: 0 };
    return this.open;
  }

  /** Syncs asynchronously, because that takes tens of ms. */
  private async closeFile(): Promise<void> {
    const { open } = this;
    if (!open) return;
    await new Promise<void>((resolve, reject) => {
      fsyncFd(open.fd, (error) => {
        if (error === null) resolve();
        else reject(new StorageError("io", `${open.name}: ${error}`));
      });
    });
    closeSync(open.fd);
    this.open = null;
  }

  async finish(): Promise<void> {
    await this.closeFile();
    this.files.syncDirectorySync(this.path);
  }

  discard(): void {
    if (this.open) closeSync(this.open.fd);
    this.open = null;
    this.files.removeSync(this.path);
  }
}
