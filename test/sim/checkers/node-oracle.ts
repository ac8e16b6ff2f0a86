/**
 * The oracle of a standalone node. Tracks which entries reached the disk by observing the written
 * batches, and checks the recovered log against them after a crash.
 */
import { toShardId } from "../../../src/common/base/brand.ts";
import { keyBytes, prefixes, readU64 } from "../../../src/engine/queue/state/keys.ts";
import { readRecord } from "../../../src/engine/storage/record.ts";
import type { SortedRows } from "../../../src/testing/node/sorted-rows.ts";
import { must } from "../violation.ts";
import { type LogRow, ShardOracle } from "./shard-oracle.ts";

const logStartKey = `${prefixes.meta}log`;

export class NodeOracle extends ShardOracle {
  /** Entries of the batch that is being written. */
  private inFlight: readonly LogRow[] = [];
  private readonly rows = new Map<number, Buffer>();

  constructor() {
    super(toShardId(0), 1);
  }

  /** Records that a batch with these entries was submitted to the disk. */
  writing(rows: readonly LogRow[]): void {
    this.inFlight = rows;
  }

  /** Records that the batch is durable. */
  written(): void {
    const rows = this.inFlight;
    this.inFlight = [];
    for (const row of rows) this.append(row);
  }

  /**
   * Checks the store after a restart. It must contain every durable entry, and all or none of the
   * in-flight batch.
   */
  recovered(stored: SortedRows): void {
    const read = (key: string) => {
      const record = stored.get(key);
      return record && readRecord(keyBytes(key), record);
    };
    const logStart = read(logStartKey);
    let index = logStart ? readU64(logStart.toString("latin1", 0, 8), 0) : 1;
    must(
      index <= this.lastIndex + this.inFlight.length,
      "only written entries are compacted",
      index,
      this.lastIndex,
    );
    const from = stored.lowerBound(prefixes.log);
    const to = stored.lowerBound(`${prefixes.log}\xff\xff`);
    const extra: LogRow[] = [];
    for (let i = from; i < to; i++) {
      const key = stored.keyAt(i);
      must(readU64(key, 1) === ++index, "no gap in the log", readU64(key, 1), index);
      const row = read(key) as Buffer;
      if (index > this.lastIndex) extra.push({ index, row });
      else must(this.rows.get(index)?.equals(row) === true, "a durable entry is unchanged", index);
    }
    must(index >= this.lastIndex, "durable entries are kept", index, this.lastIndex);
    this.adopt(index, extra);
  }

  private adopt(last: number, extra: readonly LogRow[]): void {
    const { inFlight } = this;
    this.inFlight = [];
    if (last === this.lastIndex) return;
    must(last === this.lastIndex + inFlight.length, "a batch is atomic", last);
    for (const { index, row } of extra) {
      const sent = inFlight.find((entry) => entry.index === index);
      must(sent?.row.equals(row) === true, "an in-flight entry is unchanged", index);
    }
    for (const row of inFlight) this.append(row);
  }

  override append(row: LogRow): void {
    super.append(row);
    this.rows.set(row.index, row.row);
  }
}
