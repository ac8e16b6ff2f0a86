/** Lists and counts the tasks in a section of a single-shard queue. */

import { field, listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { prefixes, readU64, readyPrefixChars } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { Query, ShardData } from "../../../engine/shard/queries/query.ts";
import { findBlock } from "../../../engine/shard/queries/task-reads.ts";
import { transactionConstants } from "./constants.ts";
import { readQueueTasks, type TaskDetail } from "./queries.ts";
import { rankMax } from "./ranks.ts";
import { decodeSectionRow, sectionCounts, sectionKeyOf } from "./section-index.ts";
import {
  type SectionBatch,
  type SectionEntry,
  type SectionSelection,
  scanSection,
} from "./section-scan.ts";
import { type QueueName, requireSingleShardQueue } from "./single-shard.ts";

/** Where a list continues. */
export interface SectionCursor {
  /** See `ScanRange.after`. */
  readonly after: string;
  /** The number of tasks to skip from there. */
  readonly offset: number;
}

export interface SectionPageArgs extends QueueName, SectionSelection, SectionCursor {
  readonly isDescending: boolean;
  readonly limit: number;
  readonly view: TaskDetail;
}

export interface SectionPageView {
  /** The JSON of each task. */
  readonly tasks: readonly string[];
  readonly next: SectionCursor | null;
}

/** The fewest rows that a read asks for after the first one, which found rows of moved tasks. */
const rereadRows = 256;

/** Returns the entries of a page. It ends early after `transactionConstants.sectionReads` reads. */
async function findEntries(shard: ShardData, queue: Queue, args: SectionPageArgs) {
  const { isDescending, limit } = args;
  const found: SectionEntry[] = [];
  let { after, offset } = args;
  for (let read = 0; read < transactionConstants.sectionReads; read++) {
    // One more than the page shows whether another page follows.
    const wanted = Math.max(offset + limit + 1 - found.length, read * rereadRows);
    const rows = Math.min(wanted, transactionConstants.sectionReadRows);
    const { entries, scannedTo } = await scanSection(shard, queue, args, {
      after,
      isDescending,
      rows,
    });
    found.push(...entries.slice(offset));
    offset = Math.max(0, offset - entries.length);
    if (found.length > limit) {
      const { position } = found[limit - 1] as SectionEntry;
      return { entries: found.slice(0, limit), next: { after: position, offset } };
    }
    if (scannedTo === null) return { entries: found, next: null };
    after = scannedTo;
  }
  return { entries: found, next: { after, offset } };
}

/** Returns null if the task has left the entry's place. */
function addressOf(shard: ShardData, { key, value }: SectionEntry): TaskAddress | null {
  if (key.startsWith(prefixes.ready)) {
    const blockKey = value.toString("latin1", 6);
    const block = findBlock(shard, blockKey);
    const offset = block?.findReady(readU64(key, readyPrefixChars), 0) ?? -1;
    return block && offset >= 0 ? block.addressOf(offset) : null;
  }
  const { blockKey, offset } = decodeSectionRow(value);
  const block = findBlock(shard, blockKey);
  return block && sectionKeyOf(block, offset) === key ? block.addressOf(offset) : null;
}

function* locate(
  shard: ShardData,
  entries: readonly SectionEntry[],
): Slices<(TaskAddress & { readonly position: string })[]> {
  const located = [];
  for (const entry of entries) {
    const address = addressOf(shard, entry);
    if (address) located.push({ ...address, position: entry.position });
    yield;
  }
  return located;
}

export const sectionPageQuery: Query<SectionPageArgs, SectionPageView> = {
  name: "sectionPage",
  result: recordOf<SectionPageView>({
    tasks: listOf(field.utf8),
    next: nullable(recordOf<SectionCursor>({ after: field.latin1, offset: field.varint })),
  }),
  async run(shard, args) {
    const queue = requireSingleShardQueue(shard.state, args);
    const { entries, next } = await findEntries(shard, queue, args);
    const addresses = await shard.inSlices(args.tenant, locate(shard, entries));
    const texts = await readQueueTasks(shard, { ...args, addresses });
    const cut = texts.length < addresses.length ? addresses[texts.length - 1] : undefined;
    return {
      tasks: texts.filter((text) => text !== null),
      next: cut ? { after: cut.position, offset: 0 } : next,
    };
  },
};

/** Returns the number of selected tasks if the queue's counters tell it; otherwise null. */
function countedTasks(queue: Queue, selection: SectionSelection): number | null {
  const { section, minRank, maxRank, beforeMs } = selection;
  const counts = sectionCounts(queue);
  if (beforeMs !== null) return null;
  if (minRank === 0 && maxRank === rankMax) return counts[section];
  if (minRank === 0 && maxRank === 0) return counts.ready - counts.ranked;
  return minRank === 1 && maxRank === rankMax ? counts.ranked : null;
}

/** Counts the selected tasks after a position, up to `next`. If that is null, it has counted all. */
export const sectionCountQuery: Query<
  QueueName & SectionSelection & { readonly after: string },
  { readonly count: number; readonly next: string | null }
> = {
  name: "sectionCount",
  async run(shard, args) {
    const queue = requireSingleShardQueue(shard.state, args);
    const counted = countedTasks(queue, args);
    if (counted !== null) return { count: counted, next: null };
    let count = 0;
    let next: string | null = args.after;
    for (let read = 0; read < transactionConstants.sectionReads && next !== null; read++) {
      const range = {
        after: next,
        isDescending: false,
        rows: transactionConstants.sectionReadRows,
      };
      const batch: SectionBatch = await scanSection(shard, queue, args, range);
      count += batch.entries.length;
      next = batch.scannedTo;
    }
    return { count, next };
  },
};
