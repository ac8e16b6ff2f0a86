/**
 * Reads all shards for one request. A caller that passes `MissingShards` accepts a partial result, and
 * learns which shards it lacks. For every other caller, an unavailable shard fails the read.
 */
import { QueueError } from "../../common/base/errors.ts";
import type { Query, ShardReads } from "../../engine/shard/queries/query.ts";
import type { ShardRoutes } from "./shard-routes.ts";

/** Collects the numbers of the shards that a result lacks. */
export type MissingShards = Set<number>;

export interface SurveyOptions {
  readonly missing?: MissingShards | undefined;
  /** Whether local replicas are read without a barrier. */
  readonly isStale?: boolean;
  /** The shards to read. Defaults to all. */
  readonly shards?: readonly number[] | undefined;
}

export interface ShardResult<Result> {
  readonly source: ShardReads;
  readonly result: Result;
}

/** The errors of a shard that has no leader, or whose leader cannot be reached. */
const unavailableCodes = ["no_leader", "not_leader", "unknown_outcome"];

export function isUnavailable(error: unknown): error is QueueError {
  return error instanceof QueueError && unavailableCodes.includes(error.code);
}

/** Returns the field that names the missing shards, or no field if there is none. */
export function missingShardsOf(missing: MissingShards | undefined) {
  return missing?.size ? { missingShards: [...missing].sort((a, b) => a - b) } : {};
}

/** Methods reject with QueueError no_leader or not_leader, at the latest if no shard is left. */
export class ShardSurvey {
  private readonly missing: MissingShards | undefined;
  /** The shards that have not failed yet, in order. */
  private readonly sources = new Map<number, ShardReads | null>();
  /** Whether the last shard that fails is missing like the others, instead of failing the read. */
  private readonly mayBeEmpty: boolean;

  private constructor(routes: ShardRoutes, { missing, shards }: SurveyOptions) {
    this.missing = missing;
    for (const shard of shards ?? Array(routes.shardCount).keys()) this.sources.set(shard, null);
    this.mayBeEmpty = this.sources.size < routes.shardCount;
  }

  /** Unless it is stale, the survey reflects every write that was acknowledged before this call. */
  static async open(routes: ShardRoutes, options: SurveyOptions = {}): Promise<ShardSurvey> {
    const survey = new ShardSurvey(routes, options);
    const open = async (shard: number) => {
      const source = routes.reads(shard);
      if (!options.isStale) await source.barrier();
      survey.sources.set(shard, source);
    };
    const shards = [...survey.sources.keys()];
    await Promise.all(shards.map((shard) => survey.attempt(shard, () => open(shard))));
    return survey;
  }

  /** The shards that are still available. */
  get readers(): ShardReads[] {
    return [...this.sources.values()].filter((source) => source !== null);
  }

  /** Runs a read of one shard. Returns undefined if the shard is missing. */
  async attempt<Result>(shard: number, read: () => Promise<Result>): Promise<Result | undefined> {
    try {
      return await read();
    } catch (error) {
      if (!this.missing || !isUnavailable(error)) throw error;
      this.sources.delete(shard);
      // Another node may reach the shards.
      if (this.sources.size === 0 && !this.mayBeEmpty) throw error;
      this.missing.add(shard);
      return undefined;
    }
  }

  /** Queries the shards concurrently. */
  async queryAll<Args, Result>(
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<ShardResult<Result>[]> {
    const found = await Promise.all(this.readers.map((one) => this.query(one, query, args)));
    return found.filter((one) => one !== undefined);
  }

  /** Like `queryAll`, but returns only the results. */
  async results<Args, Result>(query: Query<Args, Result>, args: NoInfer<Args>): Promise<Result[]> {
    return (await this.queryAll(query, args)).map(({ result }) => result);
  }

  /** Queries one shard after another, for a query that scans many rows. */
  async queryEach<Args, Result>(
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<ShardResult<Result>[]> {
    const found: ShardResult<Result>[] = [];
    for (const source of this.readers) {
      const one = await this.query(source, query, args);
      if (one) found.push(one);
    }
    return found;
  }

  private query<Args, Result>(source: ShardReads, query: Query<Args, Result>, args: Args) {
    return this.attempt(source.id, async () => ({
      source,
      result: await source.query(query, args),
    }));
  }
}
