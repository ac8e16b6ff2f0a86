/**
 * Salvages the intact contents of a damaged store into a new one, without modifying the original.
 * Its files are copied, the copied tables are repaired (table-rescue.ts), and rows from broken
 * blocks are restored unless a newer version exists.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { crc32c } from "../../../common/base/crc32c.ts";
import type { BadRecord, Salvage } from "../engine.ts";
import type { Files } from "../files.ts";
import { replayJournal } from "../journal.ts";
import { type Kv, StorageError } from "../kv.ts";
import { readRecord } from "../record.ts";
import { createLevelKv, repairLevel } from "./level-kv.ts";
import { type StoreFiles, storeFiles, tableName } from "./manifest.ts";
import { checkStoreLog } from "./store-log.ts";
import { footerBytes as tableBytesMin } from "./table-check.ts";
import { rescueTable, type TableEntry, tableEntries } from "./table-rescue.ts";
import { logDamages } from "./torn-write.ts";

/** The maximum number of bad records listed. A store with more has little left to salvage. */
const badMax = 100_000;
const batchRows = 1000;

/**
 * @param path - the damaged store, which must not be open
 * @param copyPath - where to put the copy: on the same disk, with enough free space
 * @throws StorageError io; corrupt if nothing can be read
 */
export async function salvageStore(files: Files, path: string, copyPath: string): Promise<Salvage> {
  files.removeSync(copyPath);
  files.makeDirectorySync(copyPath);
  const salvager = new Salvager(files, path, copyPath);
  const kv = await salvager.open();
  const close = async () => {
    await kv.close();
    files.removeSync(copyPath);
  };
  try {
    await salvager.restoreRows(kv);
    await replayJournal(files, path, kv, (damage) => salvager.damages.push(damage));
  } catch (error) {
    await close();
    throw error;
  }
  return { kv, damages: salvager.damages, bad: salvager.bad, close };
}

class Salvager {
  readonly damages: string[] = [];
  readonly bad: BadRecord[] = [];
  private readonly reported = new Set<string>();
  private readonly files: Files;
  private readonly path: string;
  private readonly copyPath: string;
  /** The newest version of each row found in a broken block, by key. */
  private readonly entries = new Map<string, TableEntry>();

  constructor(files: Files, path: string, copyPath: string) {
    this.files = files;
    this.path = path;
    this.copyPath = copyPath;
  }

  /** Opens a copy of the files in the MANIFEST or, if that fails, a LevelDB repair of all files. */
  async open(): Promise<Kv> {
    this.damages.push(...logDamages(this.files, this.path));
    const live = this.liveFiles();
    if (live) {
      this.copyLiveFiles(live);
      try {
        return await this.openCopy();
      } catch (error) {
        if (!(error instanceof StorageError) || error.code === "io") throw error;
        this.damages.push(error.message);
      }
    }
    if (this.copyAll() > 0) await repairLevel(this.copyPath);
    return this.openCopy();
  }

  private async openCopy(): Promise<Kv> {
    const kv = await createLevelKv(this.copyPath, {
      // If nothing is left of the store, the result is an empty store.
      createIfMissing: true,
      onBadRecord: (key, record) => this.reportBadRecord(key, record),
    });
    try {
      checkStoreLog(this.files, this.copyPath);
    } catch (error) {
      if (!(error instanceof StorageError) || error.code !== "corrupt") throw error;
      this.damages.push(error.message);
    }
    return kv;
  }

  /** Returns the live files, or null if they cannot be determined. */
  private liveFiles(): StoreFiles | null {
    try {
      const found = storeFiles(this.files, this.path);
      const largest = Math.max(0, ...found.tableBytes.values());
      if (largest <= constants.tableCheckBytes) return found;
      throw new StorageError("corrupt", `${found.manifest}: a table of ${largest} bytes`);
    } catch (error) {
      if (!(error instanceof StorageError) || error.code === "io") throw error;
      this.damages.push(error.message);
      return null;
    }
  }

  private copyLiveFiles({ manifest, tableBytes, logNumber }: StoreFiles): void {
    for (const name of this.names()) {
      const isLog = name.endsWith(".log") && Number.parseInt(name, 10) >= logNumber;
      if (isLog || name === manifest || name === "CURRENT") this.write(name, this.read(name));
    }
    const present = new Set(this.names());
    for (const [number, size] of tableBytes) {
      const name = tableName(number);
      const bytes = present.has(name) ? this.read(name) : Buffer.alloc(0);
      this.write(name, this.repairTable(name, bytes, size));
    }
  }

  /** Copies all tables and logs and returns their number. */
  private copyAll(): number {
    this.files.removeSync(this.copyPath);
    this.files.makeDirectorySync(this.copyPath);
    // The entries of broken blocks are collected again below.
    this.entries.clear();
    let count = 0;
    for (const name of this.names()) {
      const isTable = name.endsWith(".ldb");
      if (!isTable && !name.endsWith(".log")) continue;
      const bytes = this.read(name);
      this.write(name, isTable ? this.repairTable(name, bytes, bytes.length) : bytes);
      count++;
    }
    return count;
  }

  private names(): readonly string[] {
    return this.files.existsSync(this.path) ? this.files.listSync(this.path) : [];
  }

  private read(name: string): Buffer {
    const path = `${this.path}/${name}`;
    return this.files.readSync(path, 0, this.files.sizeSync(path));
  }

  private write(name: string, bytes: Buffer): void {
    this.files.writeSync(`${this.copyPath}/${name}`, bytes);
  }

  private repairTable(name: string, bytes: Buffer, size: number): Buffer {
    const rescue = rescueTable(bytes, Math.max(size, tableBytesMin), isIntact);
    if (rescue.table === null) return bytes;
    const lost = rescue.lostBytes > 0 ? `, ${rescue.lostBytes} bytes unreadable` : "";
    const state = bytes.length === 0 ? "is gone" : `${rescue.brokenBlocks} broken blocks${lost}`;
    this.damages.push(`table ${name}: ${state}`);
    for (const entry of rescue.entries) {
      if (entry.record !== null && !isIntact(entry.key, entry.record)) {
        this.reportBadRecord(entry.key, entry.record);
        continue;
      }
      const key = entry.key.toString("latin1");
      const known = this.entries.get(key);
      if (!known || known.sequence < entry.sequence) this.entries.set(key, entry);
    }
    return rescue.table;
  }

  private reportBadRecord(key: Buffer, record: Buffer): void {
    // A bad record is reported every time its row is read.
    const name = `${key.toString("latin1")}\0${crc32c(record)}`;
    if (this.reported.has(name) || this.bad.length >= badMax) return;
    this.reported.add(name);
    this.bad.push({ key: Buffer.from(key), record: Buffer.from(record) });
  }

  /** Restores the rows of broken blocks, unless the copy has a newer version. */
  async restoreRows(kv: Kv): Promise<void> {
    const { entries } = this;
    if (entries.size === 0) return;
    this.dropOlder();
    let batch = kv.batch();
    for (const { key, record } of entries.values()) {
      if (record === null) batch.del(key);
      else batch.put(key, readRecord(key, record));
      if (batch.ops < batchRows) continue;
      await batch.write();
      batch = kv.batch();
    }
    await batch.write();
  }

  /** Drops superseded entries. Opening the copy has moved all its logs into tables. */
  private dropOlder(): void {
    const { files, copyPath, entries } = this;
    for (const name of files.listSync(copyPath)) {
      if (!name.endsWith(".ldb")) continue;
      const bytes = files.readSync(`${copyPath}/${name}`, 0, files.sizeSync(`${copyPath}/${name}`));
      for (const { key, sequence } of tableEntries(bytes)) {
        const text = key.toString("latin1");
        const known = entries.get(text);
        if (known && known.sequence < sequence) entries.delete(text);
      }
    }
  }
}

function isIntact(key: Buffer, record: Buffer): boolean {
  try {
    readRecord(key, record);
    return true;
  } catch (error) {
    if (error instanceof StorageError && error.code === "corrupt") return false;
    throw error;
  }
}
