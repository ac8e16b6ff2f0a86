/** Submits commands to shards and queries them, for every operation outside the hot path. */

import { QueueError } from "../../common/base/errors.ts";
import type { Slices } from "../../common/base/fair-scheduler.ts";
import { homeShardOfQueue } from "../../common/base/task/home-shard.ts";
import type { CommandResult, NonCreateCommand, ResultOf } from "../../engine/queue/registry.ts";
import {
  type PageArgs,
  pageLength,
  type Query,
  type ShardData,
  type WaitingQuery,
} from "../../engine/shard/queries/query.ts";
import type { Admission } from "./admission.ts";
import { errorOfCode } from "./create-batch.ts";
import { waitRemotely } from "./remote/remote-queries.ts";
import type { ForwardPolicy, ShardRoutes } from "./shard-routes.ts";
import { type MissingShards, ShardSurvey } from "./shard-survey.ts";
import type { TopicWatch, TopicWatches, WaitOptions } from "./watches.ts";
import type { WriteTracker } from "./write-tracker.ts";

/** The parts of the router that the client uses. */
interface ShardClientDeps extends Pick<ShardData, "inSlices"> {
  readonly routes: ShardRoutes;
  readonly watches: TopicWatches;
  readonly writes: WriteTracker | null;
  readonly admission: Pick<Admission, "submit">;
  /** Returns monotonic time in ms. */
  nowMs(): number;
}

/** The commands whose result is a `Result`. */
export type CommandWith<Result, C extends NonCreateCommand = NonCreateCommand> = C extends unknown
  ? ResultOf<C> extends Result
    ? C
    : never
  : never;

export interface SubmitOptions<Result = CommandResult> {
  /** The approximate size of the command in the log. Defaults to 0. */
  readonly bytes?: number;
  /** Marks a command of the node itself; see `Admission.admit`. */
  readonly isInternal?: boolean;
  /** When to forward to another node's leader instead of redirecting. Defaults to `always`. */
  readonly forward?: ForwardPolicy | "always";
  /** If present, a result whose `code` is not 0 is thrown as an error with these messages. */
  readonly errors?: Readonly<Record<string, string>>;
  /**
   * Whether a result whose `code` is 0 or absent means that something changed, so that later
   * errors of the request are reported as `unknown_outcome`. Defaults to always.
   */
  readonly hasEffect?: (result: Result) => boolean;
}

export interface PageBounds {
  /** The page starts after this name. */
  readonly after: string;
  /** From 1 to `constants.listPage`. */
  readonly limit: number;
  /** If present, the page omits unavailable shards, and they are added to it. */
  readonly missing?: MissingShards | undefined;
}

export interface NamedPage<T> {
  /** Ordered by name. */
  readonly items: readonly T[];
  /** The `after` of the next page, or null on the last page. */
  readonly next: string | null;
}

/** All methods reject with QueueError: not_leader, no_leader, overloaded, upgrading and the like. */
export class ShardClient {
  readonly routes: ShardRoutes;
  /** The numbers of all shards. */
  readonly ids: readonly number[];
  private readonly router: ShardClientDeps;

  constructor(router: ShardClientDeps) {
    this.router = router;
    this.routes = router.routes;
    this.ids = Array.from({ length: router.routes.shardCount }, (_, shard) => shard);
  }

  /** Returns a client whose commands do not count as effects of the request (write-tracker.ts). */
  untracked(): ShardClient {
    const { router } = this;
    return new ShardClient({
      routes: router.routes,
      watches: router.watches,
      admission: router.admission,
      writes: null,
      nowMs: () => router.nowMs(),
      inSlices: (tenant, slices) => router.inSlices(tenant, slices),
    });
  }

  /** Returns the shard that stores a named object, such as an election. */
  shardOf(tenant: string, name: string): number {
    return homeShardOfQueue(tenant, name, this.routes.shardCount);
  }

  /** Submits a command and resolves with its result once it is applied. */
  submit<C extends NonCreateCommand>(
    shard: number,
    command: C,
    options: SubmitOptions<ResultOf<C>> = {},
  ): Promise<ResultOf<C>> {
    const { bytes = 0, forward = "always", isInternal, errors } = options;
    const { router, routes } = this;
    return new Promise((resolve, reject) => {
      const target = routes.target(
        shard,
        forward === "always" || routes.shouldForward([shard], forward),
      );
      const done = (result: CommandResult) => {
        const code = codeOf(result);
        if (errors && code !== 0) reject(errorOfCode(code, errors));
        else resolve(result as ResultOf<C>);
      };
      const hasEffect = (result: CommandResult) =>
        codeOf(result) === 0 && options.hasEffect?.(result as ResultOf<C>) !== false;
      const callback = { done, failed: reject };
      const tracked = router.writes?.track(target, callback, hasEffect) ?? callback;
      try {
        router.admission.submit(target, this.confined(command), bytes, tracked, isInternal);
      } catch (error) {
        if (!(error instanceof QueueError)) throw error;
        // The tracker must learn that the command had no effect.
        tracked.failed(error);
      }
    });
  }

  /** Adds the queues of a restricted token, for the commands of engine/queue/allowed-queues.ts. */
  private confined(command: NonCreateCommand): NonCreateCommand {
    const allowed = this.router.writes?.allowed;
    if (!allowed) return command;
    return { ...command, allowed: [...allowed] } as NonCreateCommand;
  }

  /** Submits a command of a periodic job. Resolves with null if it failed or its outcome is unknown. */
  trySubmit<C extends NonCreateCommand>(shard: number, command: C): Promise<ResultOf<C> | null> {
    return this.submit(shard, command, { isInternal: true }).catch(ignoreQueueError);
  }

  /** Runs slices in a tenant's time slices. @param tenant - "" for the node's own work */
  inSlices<Result>(tenant: string, slices: Slices<Result>): Promise<Result> {
    return this.router.inSlices(tenant, slices);
  }

  /** Runs a linearizable query on one shard. */
  async query<Args, Result>(
    shard: number,
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<Result> {
    const reads = this.routes.reads(shard);
    try {
      await reads.barrier();
    } catch (error) {
      if (!this.router.writes?.isAppliedBy(this.routes.replica(shard))) throw error;
    }
    return reads.query(query, args);
  }

  /** Runs a linearizable query until its result ends the wait, and returns the last result. */
  async queryWaiting<Args extends object, Result>(
    shard: number,
    query: WaitingQuery<Args, Result>,
    args: NoInfer<Args>,
    { waitMs, signal }: WaitOptions,
  ): Promise<Result> {
    const { routes, router } = this;
    const untilMs = router.nowMs() + waitMs;
    for (let current = args, leftMs = waitMs; ;) {
      const [replica, reads] = [routes.replica(shard), routes.reads(shard)];
      const wait = { waitMs: leftMs, signal };
      const isDropped = () => routes.replica(shard) !== replica;
      const result = await (replica
        ? router.watches.repeatQuery(reads, query, current, wait, isDropped)
        : waitRemotely(reads, query, current, wait));
      const next = query.continueWith(current, result);
      leftMs = untilMs - router.nowMs();
      if (next === null || leftMs <= 0 || signal?.aborted === true) return result;
      current = next;
    }
  }

  /** Runs a query without a barrier, so the local replica may return stale data. */
  async queryStale<Args, Result>(
    shard: number,
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<Result> {
    return this.routes.reads(shard).query(query, args);
  }

  /** Runs a query on the shard's leader, for what it knows beyond the replicated state. */
  async queryLeader<Args, Result>(
    shard: number,
    query: Query<Args, Result>,
    args: NoInfer<Args>,
  ): Promise<Result> {
    const { routes } = this;
    const reads = routes.leads(shard) ? routes.reads(shard) : routes.remoteReads(shard);
    return reads.query(query, args);
  }

  /** Runs a linearizable query on every shard, and returns the results by shard number. */
  queryAll<Args, Result>(query: Query<Args, Result>, args: NoInfer<Args>): Promise<Result[]> {
    return Promise.all(this.ids.map((shard) => this.query(shard, query, args)));
  }

  /** Like `queryAll`, but omits the unavailable shards if the page may. */
  async queryAvailable<Args, Result>(
    query: Query<Args, Result>,
    args: NoInfer<Args>,
    { missing }: Pick<PageBounds, "missing">,
  ): Promise<Result[]> {
    return (await ShardSurvey.open(this.routes, { missing })).results(query, args);
  }

  /** Runs `work` concurrently for each shard that stores some of the named items. */
  async forEachShard<T>(
    tenant: string,
    items: readonly T[],
    nameOf: (item: T) => string,
    work: (shard: number, items: readonly T[], indexes: readonly number[]) => Promise<void>,
  ): Promise<void> {
    const byShard = new Map<number, number[]>();
    for (const [index, item] of items.entries()) {
      const shard = this.shardOf(tenant, nameOf(item));
      const indexes = byShard.get(shard) ?? [];
      indexes.push(index);
      byShard.set(shard, indexes);
    }
    const itemAt = (index: number) => items[index] as T;
    await Promise.all([...byShard].map(([shard, own]) => work(shard, own.map(itemAt), own)));
  }

  /**
   * Submits the named items with one command per shard.
   * @returns an outcome for each item, in order: an error if its shard failed or its code is not 0
   */
  async submitEach<T, Outcome extends { readonly code: number }>(
    tenant: string,
    items: readonly T[],
    options: {
      nameOf(item: NoInfer<T>): string;
      readonly errors: Readonly<Record<string, string>>;
    },
    submit: (shard: number, items: readonly T[]) => Promise<readonly Outcome[]>,
  ): Promise<(Outcome | QueueError)[]> {
    const all = new Array<Outcome | QueueError>(items.length);
    await this.forEachShard(tenant, items, options.nameOf, async (shard, own, indexes) => {
      try {
        const outcomes = await submit(shard, own);
        for (const [i, index] of indexes.entries()) {
          const outcome = outcomes[i];
          if (!outcome) all[index] = new QueueError("internal", "the result lacks this item");
          else
            all[index] = outcome.code === 0 ? outcome : errorOfCode(outcome.code, options.errors);
        }
      } catch (error) {
        if (!(error instanceof QueueError)) throw error;
        for (const index of indexes) all[index] = error;
      }
    });
    return all;
  }

  /** Long-polls for changes to named objects. Resolves with an empty list on timeout. */
  watch<T>(
    tenant: string,
    names: readonly string[],
    watch: Omit<TopicWatch<T>, "isRemote" | "tenant">,
  ): Promise<readonly T[]> {
    const homes = new Set(names.map((name) => this.shardOf(tenant, name)));
    const isRemote = () => [...homes].some((shard) => this.routes.replica(shard) === null);
    return this.router.watches.watch({ ...watch, tenant, isRemote });
  }
}

function codeOf(result: CommandResult): number {
  return (result as { readonly code?: number }).code ?? 0;
}

/** Returns the query arguments for a page. The extra item reveals whether another page follows. */
export function pageArgs(tenant: string, { after, limit }: PageBounds): PageArgs {
  return { tenant, after, limit: limit + 1 };
}

/**
 * Merges what the shards returned for `pageArgs` into one page.
 * @param bytesOf - the size of an item, if items can be large; see `pagePart`
 */
export function mergePage<T>(
  parts: readonly (readonly T[])[],
  { limit }: PageBounds,
  nameOf: (item: T) => string,
  bytesOf: (item: T) => number = () => 0,
): NamedPage<T> {
  const all = parts.flat().sort((a, b) => (nameOf(a) < nameOf(b) ? -1 : 1));
  const length = pageLength(all, limit, bytesOf);
  const last = all.length > length ? all[length - 1] : undefined;
  return { items: all.slice(0, length), next: last === undefined ? null : nameOf(last) };
}

/** Returns null for a QueueError, such as an unreachable shard, and rethrows anything else. */
export function ignoreQueueError(error: unknown): null {
  if (error instanceof QueueError) return null;
  throw error;
}
