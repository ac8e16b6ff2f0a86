/** Lists a queue's repeats by the time of their pending task. */
import type { Query } from "../../../engine/shard/queries/query.ts";
import { transactionConstants } from "./constants.ts";
import { countRepeats, repeatIndexPrefix, repeatTimeDigits } from "./deferred-tasks.ts";
import { type SectionBatch, scanRows } from "./section-scan.ts";
import { type QueueName, requireSingleShardQueue } from "./single-shard.ts";
import { decodeStoredValue, isValuePresent, storedValueKey, valueRowPrefix } from "./values.ts";

interface RepeatPageArgs extends QueueName {
  /** The page starts after this position, and `offset` more repeats; "" = at the start. */
  readonly after: string;
  readonly offset: number;
  readonly limit: number;
  readonly isDescending: boolean;
}

interface RepeatPageView {
  readonly repeats: readonly { readonly key: string; readonly atMs: number }[];
  /** The number of all repeats of the queue. */
  readonly count: number;
  readonly next: string | null;
}

/** @throws QueueError precondition_failed */
export const repeatPageQuery: Query<RepeatPageArgs, RepeatPageView> = {
  name: "repeatPage",
  async run(shard, args) {
    const { state } = shard;
    const { offset, limit, isDescending } = args;
    const queue = requireSingleShardQueue(state, args);
    const count = countRepeats(state, queue);
    const prefix = valueRowPrefix(queue.id) + storedValueKey({ reserved: repeatIndexPrefix });
    const rows = Math.min(offset + limit + 1, transactionConstants.sectionReadRows);
    const positions: string[] = [];
    let after = offset < count ? args.after : null;
    for (let skipped = 0; after !== null && positions.length <= limit;) {
      const batch: SectionBatch = await scanRows(shard, prefix, { after, isDescending, rows });
      for (const { position, value } of batch.entries) {
        if (!isValuePresent(state, queue, decodeStoredValue(value), 0)) continue;
        if (skipped++ >= offset) positions.push(position);
      }
      after = batch.scannedTo;
    }
    const repeats = positions.slice(0, limit).map((position) => ({
      key: position.slice(repeatTimeDigits),
      atMs: Number(position.slice(0, repeatTimeDigits)),
    }));
    return { repeats, count, next: (positions.length > limit && positions[limit - 1]) || null };
  },
};
