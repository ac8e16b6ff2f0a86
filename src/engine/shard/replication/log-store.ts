/**
 * The Raft log of one shard, implementing `LogReader`. Entries are rows of the store, and the
 * newest ones are cached in memory. Conflicting entries are deleted in the batch that replaces
 * them. The log is compacted only in the batch of the checkpoint that covers the compacted entries.
 */

import { assert } from "../../../common/base/assert.ts";
import { type LogIndex, type Term, toLogIndex, toTerm } from "../../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { keyBytes, prefixes, u64String } from "../../queue/state/keys.ts";
import { isSingleMember } from "../../raft/conf-change.ts";
import { readMembership, writeMembership } from "../../raft/conf-change-codec.ts";
import {
  type ConfState,
  type Entry,
  type EntryType,
  type HardState,
  type LogReader,
  NO_ONE,
  type SnapshotMeta,
} from "../../raft/types.ts";
import { type Kv, type KvBatch, StorageError } from "../../storage/kv.ts";
import { type GroupMembers, readMembers, writeMembers } from "./members.ts";

/** The key of the `LogStart` row. */
export const logStartKey = keyBytes(`${prefixes.meta}log`);
/** The key of the commit index as of the last append. */
export const commitKey = keyBytes(`${prefixes.meta}commit`);
const entryTypes: readonly EntryType[] = ["normal", "confChange", "confChangeV2"];
const readRows = 256;

/** Log metadata, stored next to the entries. */
export interface LogStart {
  /** The index and term of the last compacted entry. */
  readonly compactedIndex: number;
  readonly compactedTerm: number;
  readonly membership: ConfState;
  readonly members: GroupMembers;
}

/**
 * The maximum number of size marks. Compaction retains at most one checkpoint's entries too many.
 */
const sizeMarksMax = 4096;

/**
 * How many entries one compaction may delete beyond those applied since the previous one. An
 * offline follower lets the log grow by 100,000 entries, and deleting them all at once would block
 * the event loop.
 */
const compactBacklogEntries = 1000;

/** The total `bytes` appended up to `index`, counted from the start of this process. */
interface SizeMark {
  readonly index: number;
  readonly bytes: number;
}

type LogBatch = Pick<KvBatch, "put" | "putTransient" | "del">;

export class LogStore implements LogReader {
  /** The cache size for applied entries. It serves followers that are slightly behind. */
  cacheBytes: number = constants.logCacheBytes;
  private readonly kv: Kv;
  private compactedIndex: number;
  private compactedTerm: number;
  /** The membership at the applied index, written with each checkpoint. */
  private membership: ConfState;
  /** The members' addresses as of the applied index. */
  members: GroupMembers;
  /** The last durable checkpoint, which is the newest snapshot that can be sent. */
  private saved: SnapshotMeta | null = null;
  private saving: SnapshotMeta | null = null;
  private readonly marks: SizeMark[] = [];
  private totalBytes = 0;
  private hardState: HardState;
  /** Consecutive entries from `memoryFirst` to the last index. */
  private entriesInMemory: Entry[];
  private memoryFirst: number;
  private bytesInMemory = 0;

  private constructor(kv: Kv, start: LogStart, hardState: HardState, entries: Entry[]) {
    this.kv = kv;
    this.compactedIndex = start.compactedIndex;
    this.compactedTerm = start.compactedTerm;
    this.membership = start.membership;
    this.members = start.members;
    this.hardState = hardState;
    this.entriesInMemory = entries;
    this.memoryFirst = start.compactedIndex + 1;
    for (const entry of entries) this.bytesInMemory += entry.data.length;
    this.totalBytes = this.bytesInMemory;
  }

  /**
   * Reads the log and checks that it is complete.
   * @param vote - the term and vote from the vote file
   * @param appliedIndex - the checkpoint's applied index
   * @param first - the initial state of a log that was never written
   * @throws StorageError corrupt if the log has a gap or the checkpoint is outside it
   */
  static async open(
    kv: Kv,
    vote: { readonly term: Term; readonly vote: HardState["vote"] },
    appliedIndex: number,
    first: LogStart,
  ): Promise<LogStore> {
    const saved = await readLogStart(kv);
    const start = saved ?? first;
    const entries = await readEntries(kv, start.compactedIndex + 1);
    const last = start.compactedIndex + entries.length;
    if (appliedIndex > last || appliedIndex < start.compactedIndex) {
      throw new StorageError(
        "corrupt",
        `rows of index ${appliedIndex}, log from ${start.compactedIndex} to ${last}`,
      );
    }
    const applied = toLogIndex(appliedIndex);
    const commit = toLogIndex(Math.max(applied, Math.min(last, await readCommit(kv))));
    // Entries may become durable before their term does, and the bootstrap term has no vote. In
    // both cases this replica has sent no vote in that term.
    const lastTerm = entries[entries.length - 1]?.term ?? toTerm(start.compactedTerm);
    const known = vote.term < lastTerm ? { term: lastTerm, vote: NO_ONE } : vote;
    const log = new LogStore(kv, start, { ...known, commit }, entries);
    if (saved) log.saved = log.metaAt(applied);
    return log;
  }

  initialState(): { readonly hardState: HardState; readonly membership: ConfState } {
    return { hardState: this.hardState, membership: this.membership };
  }

  firstIndex(): LogIndex {
    return toLogIndex(this.compactedIndex + 1);
  }

  lastIndex(): LogIndex {
    return toLogIndex(this.memoryFirst + this.entriesInMemory.length - 1);
  }

  term(index: LogIndex): Term {
    if (index === this.compactedIndex) return toTerm(this.compactedTerm);
    return this.entry(index).term;
  }

  entries(lo: LogIndex, hi: LogIndex, maxBytes: number): readonly Entry[] {
    const found: Entry[] = [];
    let bytes = 0;
    for (let i = lo as number; i < hi; i++) {
      const entry = this.entry(toLogIndex(i));
      bytes += entry.data.length;
      if (found.length > 0 && bytes > maxBytes) break;
      found.push(entry);
    }
    return found;
  }

  /** Returns whether the group may have another member than this one, once the log is applied. */
  isShared(self: number): boolean {
    const { membership, saved } = this;
    if (!isSingleMember(membership) || membership.voters[0] !== self) return true;
    const applied = saved?.index ?? 0;
    return this.entriesInMemory.some(({ index, type }) => index > applied && type !== "normal");
  }

  snapshotMeta(): SnapshotMeta | null {
    return this.saved;
  }

  /** Whether entries that the last checkpoint covers are retained for other replicas. */
  get retainsSaved(): boolean {
    return this.compactedIndex < (this.saved?.index ?? 0);
  }

  /** Records that the checkpoint of the last compaction is durable. */
  checkpointSaved(): void {
    this.saved = this.saving;
  }

  private metaAt(index: LogIndex): SnapshotMeta {
    return { index, term: this.term(index), membership: this.membership };
  }

  /** Records an applied membership change for the next checkpoint. */
  setMembership(membership: ConfState, members: GroupMembers): void {
    this.membership = membership;
    this.members = members;
  }

  private entry(index: LogIndex): Entry {
    if (index >= this.memoryFirst) {
      const entry = this.entriesInMemory[index - this.memoryFirst];
      assert(entry !== undefined, "entry in the log", index, this.lastIndex());
      return entry;
    }
    assert(index > this.compactedIndex, "entry not cut", index, this.compactedIndex);
    const row = this.kv.getSync(entryKey(index));
    if (!row) throw new StorageError("corrupt", `log entry ${index} is gone`);
    return decodeLogEntry(index, row);
  }

  /**
   * Adds entries to the batch and deletes the ones they replace. The commit index is written too,
   * so that a restarted replica knows which entries, and thus which membership, were committed.
   */
  append(batch: LogBatch, entries: readonly Entry[], commit: LogIndex): void {
    const first = entries[0];
    if (!first) return;
    putTransient(batch, commitKey, [keyBytes(u64String(commit))]);
    const last = this.lastIndex();
    assert(
      first.index <= last + 1 && first.index > this.compactedIndex,
      "append",
      first.index,
      last,
    );
    for (let i = (entries[entries.length - 1] as Entry).index + 1; i <= last; i++) {
      batch.del(entryKey(i));
    }
    if (first.index < this.memoryFirst) {
      this.entriesInMemory = [];
      this.memoryFirst = first.index;
      this.bytesInMemory = 0;
    } else if (first.index <= last) {
      for (const replaced of this.entriesInMemory.splice(first.index - this.memoryFirst)) {
        this.bytesInMemory -= replaced.data.length;
      }
    }
    for (const entry of entries) {
      putTransient(batch, entryKey(entry.index), [entryHeader(entry), entry.data]);
      this.entriesInMemory.push(entry);
      this.bytesInMemory += entry.data.length;
      this.totalBytes += entry.data.length;
    }
  }

  /**
   * Compacts the log up to an index covered by a checkpoint in the same batch.
   * @param neededFrom - the first index to retain for lagging replicas
   * @param keepBytes - the maximum size of the applied entries retained for them
   */
  compact(
    batch: Pick<KvBatch, "put" | "del">,
    appliedIndex: LogIndex,
    neededFrom: number,
    keepBytes: number,
  ): void {
    const newEntries = appliedIndex - (this.saved?.index ?? this.compactedIndex);
    const toMax = this.compactedIndex + newEntries + compactBacklogEntries;
    const to = Math.min(
      appliedIndex,
      toMax,
      Math.max(neededFrom - 1, this.lastIndexOverSize(keepBytes)),
    );
    this.saving = this.metaAt(appliedIndex);
    this.marks.push({ index: appliedIndex, bytes: this.totalBytes });
    if (this.marks.length > sizeMarksMax) this.marks.shift();
    if (to > this.compactedIndex) {
      const term = this.term(toLogIndex(to));
      for (let i = this.compactedIndex + 1; i <= to; i++) batch.del(entryKey(i));
      this.compactedIndex = to;
      this.compactedTerm = term;
    }
    const { compactedIndex, compactedTerm, membership, members } = this;
    batch.put(logStartKey, encodeLogStart({ compactedIndex, compactedTerm, membership, members }));
    this.evict(appliedIndex);
  }

  /** Returns the highest index after which more than `keepBytes` have been appended. */
  private lastIndexOverSize(keepBytes: number): number {
    const { marks } = this;
    let found = 0;
    while (marks[0] && this.totalBytes - marks[0].bytes > keepBytes) {
      found = marks[0].index;
      marks.shift();
    }
    return found;
  }

  /** Evicts applied entries from the cache while it is over its size. */
  private evict(appliedIndex: LogIndex): void {
    let drop = 0;
    for (const entry of this.entriesInMemory) {
      if (entry.index > appliedIndex) break;
      if (entry.index > this.compactedIndex && this.bytesInMemory <= this.cacheBytes) break;
      this.bytesInMemory -= entry.data.length;
      drop++;
    }
    if (drop === 0) return;
    this.entriesInMemory = this.entriesInMemory.slice(drop);
    this.memoryFirst += drop;
  }
}

export function entryKey(index: number): Buffer {
  return keyBytes(prefixes.log + u64String(index));
}

function putTransient(batch: LogBatch, key: Buffer, parts: readonly Buffer[]): void {
  if (batch.putTransient) batch.putTransient(key, parts);
  else batch.put(key, Buffer.concat(parts));
}

function entryHeader({ term, type }: Entry): Buffer {
  const out = new ByteWriter(9);
  out.u64(term);
  out.u8(entryTypes.indexOf(type));
  return out.finish();
}

export function encodeLogEntry(entry: Entry): Buffer {
  return Buffer.concat([entryHeader(entry), entry.data]);
}

/** @throws DecodeError */
export function decodeLogEntry(index: number, row: Buffer): Entry {
  const input = new ByteReader(row);
  const term = toTerm(input.u64());
  const type = entryTypes[input.u8()];
  if (!type) throw new DecodeError(`log entry ${index}: unknown type`);
  return { index: toLogIndex(index), term, type, data: input.bytes(input.left) };
}

async function readEntries(kv: Kv, from: number): Promise<Entry[]> {
  const entries: Entry[] = [];
  const lt = keyBytes(`${prefixes.log}\xff`);
  for (;;) {
    const gte = entryKey(from + entries.length);
    const rows = await kv.range({ gte, lt, limit: readRows });
    for (const row of rows) {
      const index = from + entries.length;
      if (!row.key.equals(entryKey(index))) {
        throw new StorageError("corrupt", `log entry ${index} is missing, later ones are there`);
      }
      entries.push(decodeLogEntry(index, row.value));
    }
    if (rows.length < readRows) return entries;
  }
}

/** Returns the stored commit index, or 0 if no entry was ever written. */
async function readCommit(kv: Kv): Promise<number> {
  const row = await kv.get(commitKey);
  return row ? new ByteReader(row).u64() : 0;
}

export function encodeLogStart({
  compactedIndex,
  compactedTerm,
  membership,
  members,
}: LogStart): Buffer {
  const out = new ByteWriter(256);
  out.u64(compactedIndex);
  out.u64(compactedTerm);
  writeMembership(out, membership);
  writeMembers(out, members);
  return out.finish();
}

/** Returns null if the store has no log. @throws DecodeError, StorageError */
export async function readLogStart(kv: Kv): Promise<LogStart | null> {
  const row = await kv.get(logStartKey);
  return row ? decodeLogStart(row) : null;
}

/** @throws DecodeError */
export function decodeLogStart(row: Buffer): LogStart {
  const input = new ByteReader(row);
  const compactedIndex = input.u64();
  const compactedTerm = input.u64();
  const membership = readMembership(input);
  return {
    compactedIndex,
    compactedTerm,
    membership,
    members: readMembers(input),
  };
}
