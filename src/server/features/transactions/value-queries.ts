/** Reads of a queue's values. */
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { endOfPrefix, keyBytes } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import { rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { Query, ShardData } from "../../../engine/shard/queries/query.ts";
import { type QueueName, requireSingleShardQueue } from "./single-shard.ts";
import { readValue, reservedKeyMark, storedValueKey, valueRowPrefix } from "./values.ts";

/** A value as the API returns it. The property names are wire names. */
export interface ValueView {
  readonly key: string;
  readonly value: string;
  readonly revision: number;
  readonly ttlMs?: number;
}

/** Returns a value at the shard's current time; null if it is absent. */
export function viewValue(shard: ShardData, queue: Queue, key: string): ValueView | null {
  const nowMs = Math.max(shard.now(), shard.state.counters.timeMs);
  const found = readValue(shard.state, queue, key, nowMs);
  if (!found) return null;
  const view = { key, value: found.value.toString(), revision: found.revision };
  return found.expiresAtMs === 0 ? view : { ...view, ttlMs: Math.ceil(found.expiresAtMs - nowMs) };
}

/** Reads values until their JSON reaches `constants.listBytes`. */
function* viewValues(
  shard: ShardData,
  queue: Queue | undefined,
  keys: readonly string[],
): Slices<(ValueView | null)[]> {
  const views: (ValueView | null)[] = [];
  for (let bytes = 0; views.length < keys.length && bytes < constants.listBytes;) {
    const view = queue ? viewValue(shard, queue, keys[views.length] as string) : null;
    bytes += Buffer.byteLength(JSON.stringify(view));
    if (views.push(view) % 64 === 0) yield;
  }
  return views;
}

/** Returns values in the order of `keys`; null if absent. It ends early at `constants.listBytes`. */
export const valuesQuery: Query<
  QueueName & { readonly keys: readonly string[] },
  (ValueView | null)[]
> = {
  name: "values",
  run: (shard, { tenant, queue, keys }) =>
    viewValues(shard, shard.state.findQueue(tenant, queue), keys),
};

export interface ValuePageArgs extends QueueName {
  readonly prefix: string;
  /** The page starts after this key, as it is stored; "" = at the start. */
  readonly after: string;
  readonly limit: number;
}

export interface ValuePageView {
  readonly values: readonly ValueView[];
  /** The last key that was examined, as it is stored, if more may follow. */
  readonly next: string | null;
}

/** Returns a page of values in the order of their keys' bytes. @throws QueueError precondition_failed */
export const valuePageQuery: Query<ValuePageArgs, ValuePageView> = {
  name: "valuePage",
  async run(shard, args) {
    const queue = requireSingleShardQueue(shard.state, args);
    const candidates = await listKeys(shard, queue, args);
    const keys = candidates.slice(0, args.limit);
    const views = await shard.inSlices(args.tenant, viewValues(shard, queue, keys));
    return {
      values: views.filter((view) => view !== null),
      next:
        views.length < candidates.length ? storedValueKey(keys[views.length - 1] as string) : null,
    };
  },
};

/** Returns the first keys of a page, and one more if there is one. Their values may be absent. */
async function listKeys(
  { state: { overlay }, kv }: ShardData,
  queue: Queue,
  { prefix, after, limit }: ValuePageArgs,
): Promise<string[]> {
  const rows = valueRowPrefix(queue.id);
  const start = rows + storedValueKey(prefix);
  const next = `${rows}${after}\0`;
  const range = {
    gte: next > start ? next : start,
    lt: prefix === "" ? rows + reservedKeyMark : endOfPrefix(start),
    limit: limit + 1,
  };
  if (range.gte >= range.lt) return [];
  // A checkpoint during the read takes rows out of the overlay that the read may not see.
  const unsaved = rowKeysIn(overlay, range, []);
  const stored = await kv.range({ ...range, gte: keyBytes(range.gte), lt: keyBytes(range.lt) });
  const rowKeys = new Set([...unsaved, ...stored.map(({ key }) => key.toString("latin1"))]);
  return [...rowKeys]
    .sort()
    .slice(0, limit + 1)
    .map((rowKey) => Buffer.from(rowKey.slice(rows.length), "latin1").toString());
}
