/**
 * Queries: reads of one shard's state. A query is declared once and runs on the local replica or,
 * if this node has none, on the shard's leader (server/router/remote/remote-queries.ts).
 */

import type { ShardId } from "../../../common/base/brand.ts";
import type { Codec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { State } from "../../queue/state/state.ts";
import type { Kv } from "../../storage/kv.ts";
import type { RecordReader } from "../record-reader.ts";

/** The data that a query reads: a replica's applied state and its store. */
export interface ShardData {
  readonly id: ShardId;
  readonly shardCount: number;
  readonly state: State;
  readonly kv: Kv;
  readonly records: RecordReader;
  /** Returns the leader time, in ms since the epoch. */
  now(): number;
  /** Runs steps in a tenant's time slices, for work that also awaits the store. */
  inSlices<Result>(tenant: string, steps: Slices<Result>): Promise<Result>;
}

export interface Query<Args = unknown, Result = unknown> {
  /** Addresses the query in requests between nodes. It must be unique. */
  readonly name: string;
  /** The wire format of the arguments. Defaults to JSON, which makes property names wire names. */
  readonly args?: Codec<Args>;
  /** The wire format of the result. Defaults to JSON. */
  readonly result?: Codec<Result>;
  /**
   * Starts in a time slice of the tenant in `args`, if any. A query whose work grows with the state
   * must be a generator, or use `ShardData.inSlices`.
   */
  run(shard: ShardData, args: Args): Result | Promise<Result> | Slices<Result>;
}

/** A query whose caller can wait for a result (`ShardClient.queryWaiting`). Its arguments are JSON. */
export interface WaitingQuery<Args = unknown, Result = unknown> extends Query<Args, Result> {
  /** Returns the topic (server/router/watches.ts) that changes whenever the result may. */
  topicOf(args: Args): string;
  /** Returns the arguments with which to run it after the next change; null if the wait is over. */
  continueWith(args: Args, result: Result): Args | null;
}

/** Runs a query on a local replica. */
export async function runQuery<Args, Result>(
  shard: ShardData,
  query: Query<Args, Result>,
  args: Args,
): Promise<Result> {
  function* steps(): Slices<Result | Promise<Result>> {
    const result = query.run(shard, args);
    return isSlices<Result>(result) ? yield* result : result;
  }
  return shard.inSlices(tenantOfQuery(args), steps());
}

/** Returns the tenant in whose time slices a query with these arguments runs, or "". */
export function tenantOfQuery(args: unknown): string {
  return (args as { tenant?: string } | null)?.tenant ?? "";
}

function isSlices<Result>(value: unknown): value is Slices<Result> {
  return (value as { [Symbol.toStringTag]?: string } | null)?.[Symbol.toStringTag] === "Generator";
}

/** A page of a tenant's named objects, ordered by name. */
export interface PageArgs {
  readonly tenant: string;
  /** The page starts after this name. */
  readonly after: string;
  readonly limit: number;
}

/**
 * Returns how many of the items form a page: at most `limit`, ending with the one that reaches
 * `constants.listBytes`.
 */
export function pageLength<T>(
  items: readonly T[],
  limit: number,
  bytesOf: (item: T) => number,
): number {
  const max = Math.min(items.length, limit);
  let length = 0;
  for (let bytes = 0; length < max && bytes < constants.listBytes; length++) {
    bytes += bytesOf(items[length] as T);
  }
  return length;
}

/**
 * Returns one shard's part of a page. The part is cut one item after `pageLength`, so `mergePage`,
 * given the same `bytesOf`, ends the page before any item that was left out.
 * @param items - in order, and no more than the page's limit
 * @param viewOf - is called only for the items of the part
 */
export function* pagePart<Item, View>(
  items: readonly Item[],
  viewOf: (item: Item) => View | Slices<View>,
  bytesOf: (view: View) => number = () => 0,
): Slices<View[]> {
  const views: View[] = [];
  let bytes = 0;
  for (const item of items) {
    const result = viewOf(item);
    const view = isSlices<View>(result) ? yield* result : result;
    views.push(view);
    if (bytes >= constants.listBytes) break;
    bytes += bytesOf(view);
    yield;
  }
  return views;
}

/** Runs queries on one shard, local or remote. */
export interface ShardReads {
  readonly id: number;
  /**
   * Resolves once queries see every write that was acknowledged before the call.
   * @throws QueueError no_leader
   */
  barrier(): Promise<void>;
  query<Args, Result>(query: Query<Args, Result>, args: NoInfer<Args>): Promise<Result>;
}
