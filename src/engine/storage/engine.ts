/**
 * The storage engine interface, which hides everything that depends on a store's file format.
 * engine/storage/level/ implements it on disk, and the simulator has its own implementation (test/sim/).
 *
 * To add an engine, implement this interface, pass the suites in test/contract/, and select it in
 * engine/storage/default-engine.ts.
 */

import type { Clock, Logger, Timers } from "../../common/base/effects.ts";
import type { Slices } from "../../common/base/fair-scheduler.ts";
import type { FilterOptions } from "./filtered-kv.ts";
import type { JournalOptions } from "./journal.ts";
import type { Kv } from "./kv.ts";
import type { StoreCopier } from "./store-copy.ts";

export interface OpenOptions {
  /**
   * Whether to create a missing store. Use it only for a new directory: in an existing one it would
   * silently replace a lost store with an empty one.
   */
  readonly createIfMissing: boolean;
  /** The size of the memtable, at least `constants.writeBufferBytesMin`. */
  readonly writeBufferBytes?: number;
  /** Enables background compaction, which limits disk usage until the store is closed. */
  readonly compaction?: CompactionOptions;
  /** Enables the filter that spares reads of absent keys. */
  readonly filter?: FilterOptions;
  /** Enables the journal for transient rows. An existing journal is always replayed. */
  readonly journal?: JournalOptions;
}

export interface CompactionOptions {
  /** Returns whether free space is so low that deleted rows must be reclaimed soon. */
  readonly isLowOnSpace: () => boolean;
  /** The interval at which the whole store is rewritten. */
  readonly compactAllMs: number;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly logger: Logger;
  readonly onFatal: (error: unknown) => void;
}

/** An immutable part of a store that can be verified on its own. */
export interface StorePart {
  readonly path: string;
  readonly bytes: number;
}

/** A record that fails its checksum, or bytes that belong to no record. */
export interface BadRecord {
  readonly key: Buffer;
  readonly record: Buffer;
}

/** The intact contents of a damaged store. */
export interface Salvage {
  /** A store in which bad records appear to be missing. */
  readonly kv: Kv;
  /** A readable description of each damage found. */
  readonly damages: readonly string[];
  /** The bad records encountered so far. */
  readonly bad: readonly BadRecord[];
  /** Closes the copy and removes it. */
  close(): Promise<void>;
}

export interface StorageEngine extends StoreCopier {
  /**
   * Opens a store. Fails if opening an existing store loses data.
   * @throws StorageError locked, missing, corrupt, io
   */
  open(path: string, options: OpenOptions): Promise<Kv>;
  /**
   * Lists the parts that `check` can verify, oldest first. An open store may delete any of them.
   * @throws StorageError corrupt, missing, io
   */
  parts(path: string): readonly StorePart[];
  /** Verifies every byte of a part. @throws StorageError corrupt; missing if it is gone; io */
  check(part: StorePart): Slices<void>;
  /**
   * @param path - the damaged store, which must not be open and is not modified
   * @param copyPath - where to put a copy: on the same disk, with enough free space
   * @throws StorageError io; corrupt if nothing can be read
   */
  salvage(path: string, copyPath: string): Promise<Salvage>;
}
