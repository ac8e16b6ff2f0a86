/**
 * Reads the ready rows and blocks that the next claims will need, while the shard keeps
 * applying. It only fills caches: a claim that overtakes it loads its rows itself (prefetch.ts).
 *
 * Rows are discarded if a checkpoint became durable during their read. Otherwise, whatever has
 * changed since the read began is still in memory, and takes precedence.
 */
import { Queue } from "../queue/state/queue.ts";
import type { ReadyList } from "../queue/state/ready-list.ts";
import { blockRowKey, type ReadAhead, readReadyRows } from "./prefetch.ts";
import type { ShardData } from "./queries/query.ts";

/**
 * How far a list is read ahead, as a multiple of the rows that were just claimed from it. A key's
 * next turn may be thousands of tasks away.
 */
const queueFactor = 8;
const keyFactor = 2;
/** The maximum rows ahead in one list, and in all lists of one read. Decoding them takes 2 ms. */
const listRowsMax = 512;
const readRowsMax = 1024;
/** The maximum number of reads in flight. Node's thread pool has four threads. */
const readsMax = 3;

export interface BacklogHost extends Pick<ShardData, "state" | "kv"> {
  fail(error: unknown): void;
}

export class BacklogReader {
  private readonly host: BacklogHost;
  private readonly limits: ReadAhead;
  /** The lists whose next rows are being read. */
  private readonly extending = new Set<ReadyList>();
  private reads = 0;
  private isStopped = false;

  constructor(host: BacklogHost, limits: ReadAhead) {
    this.host = host;
    this.limits = limits;
  }

  /** @param claimedRows - the rows that were claimed since the last call, by list; it is cleared */
  readAhead(claimedRows: Map<ReadyList, number>): void {
    if (claimedRows.size === 0) return;
    const blockKeys: string[] = [];
    for (const [list, claimed] of claimedRows) {
      if (this.reads >= readsMax || blockKeys.length >= readRowsMax) break;
      if (list.isEvicted) continue;
      const isQueue = list.queue instanceof Queue;
      const rows = Math.min(listRowsMax, claimed * (isQueue ? queueFactor : keyFactor));
      addNextBlocks(list, rows, blockKeys);
      const isShort = isQueue && !list.complete && list.rows < 2 * rows;
      if (isShort && !this.extending.has(list)) this.run(this.extend(list));
    }
    claimedRows.clear();
    const missing = blockKeys.filter((key) => !this.host.state.block(key));
    if (missing.length > 0) this.run(this.load(missing));
  }

  stop(): void {
    this.isStopped = true;
  }

  private run(read: Promise<void>): void {
    this.reads++;
    read.then(
      () => this.reads--,
      (error: unknown) => this.host.fail(error),
    );
  }

  private async extend(list: ReadyList): Promise<void> {
    const { kv, state } = this.host;
    const { thaws } = state.overlay;
    const limit = this.limits.readyRows;
    this.extending.add(list);
    const rows = await readReadyRows(kv, list, limit);
    this.extending.delete(list);
    if (this.isCurrent(thaws) && !list.isEvicted)
      list.load(state.overlay, rows, rows.length < limit);
  }

  private isCurrent(thaws: number): boolean {
    return !this.isStopped && thaws === this.host.state.overlay.thaws;
  }

  private async load(blockKeys: readonly string[]): Promise<void> {
    const { kv, state } = this.host;
    const { thaws } = state.overlay;
    const rows = await kv.getMany(blockKeys.map(blockRowKey));
    if (!this.isCurrent(thaws)) return;
    for (const [i, key] of blockKeys.entries()) {
      if (rows[i] !== undefined && !state.isKnownAbsent(key)) state.provideBlock(key, rows[i]);
    }
  }
}

/** Adds the blocks of the list's first rows, once half of those that were read ahead are gone. */
function addNextBlocks(list: ReadyList, rows: number, blockKeys: string[]): void {
  const end = Math.min(rows, list.rows);
  if ((list.at(end >> 1)?.seq ?? 0) <= list.readAheadTo) return;
  for (let i = 0; i < end; i++) {
    const segment = list.at(i);
    if (!segment || segment.gone || segment.seq <= list.readAheadTo) continue;
    list.readAheadTo = segment.seq;
    blockKeys.push(segment.blockKey);
  }
}
