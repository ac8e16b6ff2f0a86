/**
 * Reads the index rows, blocks and records that the next claims and expiries will need, while the
 * shard keeps applying.
 *
 * It only fills caches: a command that overtakes it loads its rows itself (prefetch.ts).
 *
 * Rows are discarded if a checkpoint became durable during their read. Otherwise, whatever has
 * changed since the read began is still in memory, and takes precedence.
 */
import { constants } from "../../common/base/constants/index.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { Queue } from "../queue/state/queue.ts";
import type { ReadyList } from "../queue/state/ready-list.ts";
import { blockRowKey, type ReadAhead, readDueRows, readReadyRows } from "./prefetch.ts";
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
/** The maximum number of reads in flight for claims. Node's thread pool has four threads. */
const readsMax = 3;
/** The retention rows whose blocks are kept in memory ahead of their removal. */
const expiredRows = 2 * constants.sliceTasks;

export interface BacklogHost extends Pick<ShardData, "state" | "kv" | "records"> {
  /** Only a leader delivers tasks, and so needs their records. */
  readonly leads: boolean;
  fail(error: unknown): void;
}

export class BacklogReader {
  private readonly host: BacklogHost;
  private readonly limits: ReadAhead;
  /** The lists whose next rows are being read. */
  private readonly extending = new Set<ReadyList>();
  private reads = 0;
  private isReadingExpired = false;
  /** `DueIndex.removals` when expired blocks were last read. */
  private expiredAt = 0;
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
    if (blockKeys.length > 0) this.run(this.loadClaimable(blockKeys));
  }

  /** Reads ahead while more retention has ended than one `expire` removes. */
  readExpiring(): void {
    const { retention, counters } = this.host.state;
    if (this.isReadingExpired || retention.nextDue() > counters.timeMs) return;
    if (this.expiredAt === retention.removals) return;
    this.expiredAt = retention.removals;
    this.isReadingExpired = true;
    this.run(this.loadExpired());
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
    const { truncations } = list;
    const limit = this.limits.readyRows;
    this.extending.add(list);
    const rows = await readReadyRows(kv, list, limit);
    this.extending.delete(list);
    if (this.isCurrent(thaws) && !list.isEvicted && truncations === list.truncations)
      list.load(state.overlay, rows, rows.length < limit);
  }

  private isCurrent(thaws: number): boolean {
    return !this.isStopped && thaws === this.host.state.overlay.thaws;
  }

  private async loadClaimable(blockKeys: readonly string[]): Promise<void> {
    const blocks = await this.loadBlocks(blockKeys);
    if (this.host.leads && !this.isStopped) await this.host.records.readAhead(blocks);
  }

  /** The next `expire` may be on its way already, so this covers the one after it too. */
  private async loadExpired(): Promise<void> {
    const { kv, state } = this.host;
    const { retention, overlay } = state;
    const nowMs = state.counters.timeMs;
    if (retention.size < expiredRows && retention.mayHoldBefore(nowMs)) {
      const { thaws } = overlay;
      const { evictions } = retention;
      const limit = this.limits.dueRows;
      const rows = await readDueRows(kv, retention, limit);
      if (!this.isCurrent(thaws) || evictions !== retention.evictions) this.expiredAt = -1;
      else retention.load(overlay, rows, rows.length < limit);
    }
    const blockKeys: string[] = [];
    for (let i = 0; i < expiredRows && !this.isStopped; i++) {
      const node = retention.at(i);
      if (!node || node.due > nowMs) break;
      blockKeys.push(node.blockKey);
    }
    await this.loadBlocks(blockKeys);
    this.isReadingExpired = false;
  }

  /** Returns those of the blocks that are in memory afterwards. */
  private async loadBlocks(blockKeys: readonly string[]): Promise<TaskBlock[]> {
    const { kv, state } = this.host;
    const blocks: TaskBlock[] = [];
    const missing: string[] = [];
    for (const key of new Set(blockKeys)) {
      const block = state.block(key);
      if (block) blocks.push(block);
      else if (missing.length < readRowsMax) missing.push(key);
    }
    if (missing.length === 0) return blocks;
    const { thaws } = state.overlay;
    const rows = await kv.getMany(missing.map(blockRowKey));
    for (const [i, key] of this.isCurrent(thaws) ? missing.entries() : []) {
      if (rows[i] === undefined || state.isKnownAbsent(key)) continue;
      state.provideBlock(key, rows[i]);
      blocks.push(state.block(key) as TaskBlock);
    }
    return blocks;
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
