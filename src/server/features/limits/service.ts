/** Named limits, which are stored in every shard. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { type LimitRule, type LimitSettings, permitsOf } from "../../../common/base/limit-rules.ts";
import type { Precondition } from "../../../common/base/settings-etag.ts";
import { changeAllShards, changeOneShard } from "../../router/settings-delivery.ts";
import {
  ignoreQueueError,
  mergePage,
  type PageBounds,
  pageArgs,
  type ShardClient,
  type SubmitOptions,
} from "../../router/shard-client.ts";
import { isUnavailable, type MissingShards, ShardSurvey } from "../../router/shard-survey.ts";
import { mayHoldAll } from "./allocation/carry-over.ts";
import { Ledger } from "./allocation/state.ts";
import { homeOfLimit } from "./limiter.ts";
import {
  type AllocationView,
  allocationQuery,
  type LimitKeyView,
  type LimitView,
  limitsQuery,
  limitViewBytes,
} from "./queries.ts";
import { endRecounts } from "./recount.ts";

export type { LimitKeyView, LimitView };

const errors = {
  not_found: "no such limit",
  overloaded:
    `too many limits or overrides: a tenant can have ${constants.namedLimits} limits, each with overrides ` +
    `for ${constants.limitOverrides} keys, and ${constants.limitTemporaryOverrides} temporary overrides per key`,
};
/** The approximate size of a limit in the log. */
const limitBytes = 256;

export class LimitService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /** Removes a limit. Its queues continue without it. */
  remove(tenant: string, name: string, precondition: Precondition = []): Promise<void> {
    return this.set(tenant, name, null, precondition);
  }

  /**
   * Sets a limit in its home shard, which is authoritative, and then in the others, so that it is
   * in effect on return. The allocator (jobs.ts) repairs any shard where that fails. The settings
   * log keeps the change ahead of the key overrides that follow it.
   */
  async set(
    tenant: string,
    name: string,
    settings: LimitSettings | null,
    precondition: Precondition = [],
  ): Promise<void> {
    const { shardCount: shards } = this.shards.routes;
    const home = homeOfLimit(tenant, name, shards);
    const command = { kind: "setLimit", tenant, name, settings } as const;
    const options = { ...this.options, precondition };
    if (shards === 1) return changeOneShard(this.shards, home, command, options);
    const before = await this.allocation(home, tenant, name);
    if (settings) await this.requirePermitsLeft(tenant, name, before, settings);
    await changeOneShard(this.shards, home, { ...command, shards }, options);
    const view = settings === null ? before : await this.allocation(home, tenant, name);
    if (!view) return;
    // A concurrent request may have replaced the settings, and the id belongs to the current ones.
    const current = {
      ...command,
      settings: settings && view.settings,
      shards,
      id: view.allocation.id,
    };
    await changeAllShards(this.shards, current, { bytes: limitBytes }).catch(ignoreQueueError);
    if (settings?.perKey?.concurrency) await endRecounts(this.shards, tenant, [name]);
  }

  /**
   * Refuses settings that would stop the available shards until the others return.
   * @param current - the home shard's view of the limit, if it exists
   * @throws QueueError no_leader
   */
  private async requirePermitsLeft(
    tenant: string,
    name: string,
    current: AllocationView | null,
    after: LimitSettings,
  ): Promise<void> {
    if (after.concurrency === 0) return;
    const { routes } = this.shards;
    const missing: MissingShards = new Set();
    await ShardSurvey.open(routes, { missing });
    if (missing.size === 0) return;
    const shards = [...missing].sort((a, b) => a - b);
    const queues = (await routes.currentSettings()).tenant(tenant)?.queues.values() ?? [];
    const hasQueues = [...queues].some(({ settings }) => settings?.limits?.includes(name));
    const before = current?.settings ?? {};
    const change = { before, after, ledger: new Ledger(current?.entries), hasQueues };
    // A change is harmless if the available shards have no permits anyway.
    const takesAll =
      mayHoldAll(change, shards) && !mayHoldAll({ ...change, after: before }, shards);
    const limitsKeys = after.perKey?.concurrency && !current?.settings.perKey?.concurrency;
    if (!takesAll && !(limitsKeys && hasQueues)) return;
    const text = `unavailable shards may be using all permits that the limit ${name} would have, so no other shard could start a task: allow more of what it limits already, or repeat the change when these are available: ${shards.join(", ")}`;
    throw new QueueError("no_leader", text, { retryAfterSeconds: 1 });
  }

  private allocation(home: number, tenant: string, name: string) {
    return this.shards.query(home, allocationQuery, { tenant, name });
  }

  /** @param missing - receives the unavailable shards, whose usage the result lacks */
  async get(tenant: string, name: string, missing: MissingShards = new Set()): Promise<LimitView> {
    return this.read(tenant, name, null, missing);
  }

  private async read(
    tenant: string,
    name: string,
    key: string | null,
    missing?: MissingShards,
  ): Promise<LimitView> {
    const { ids } = this.shards;
    const homeShard = homeOfLimit(tenant, name, ids.length);
    const viewIn = async (shard: number) => {
      try {
        return (await this.shards.query(shard, limitsQuery, { tenant, name, key }))[0];
      } catch (error) {
        if (!missing || shard === homeShard || !isUnavailable(error)) throw error;
        missing.add(shard);
        return undefined;
      }
    };
    const views = await Promise.all(ids.map(viewIn));
    const home = views[homeShard];
    if (home) return joinViews(home, views);
    throw new QueueError("not_found", errors.not_found);
  }

  async list(tenant: string, page: PageBounds) {
    // Every shard has every limit.
    const all = await this.shards.queryAvailable(limitsQuery, pageArgs(tenant, page), page);
    const byName = all.map((views) => new Map(views.map((view) => [view.name, view])));
    const joining = mapInSlices(all[0] ?? [], (first) => {
      const views = byName.flatMap((own) => own.get(first.name) ?? []);
      // The page must end before any shard's part does.
      return { view: joinViews(first, views), bytes: Math.max(...views.map(limitViewBytes)) };
    });
    const found = await this.shards.inSlices(tenant, joining);
    const { items, next } = mergePage(
      [found],
      page,
      ({ view }) => view.name,
      ({ bytes }) => bytes,
    );
    return { limits: items.map(({ view }) => view), next };
  }

  /**
   * Adds an override for one key (key-override.ts).
   * @param rule - null restores the rule that applies to all keys
   * @param forMs - how long the override lasts; 0 means until it is removed
   */
  async setKey(
    tenant: string,
    name: string,
    key: string,
    rule: LimitRule | null,
    forMs: number,
  ): Promise<LimitKeyView> {
    // Every shard may have tasks of the key.
    const set = { kind: "setLimitKey", tenant, name, key, rule, forMs } as const;
    await changeAllShards(this.shards, set, this.options);
    if (rule?.concurrency) await endRecounts(this.shards, tenant, [name]);
    return this.key(tenant, name, key);
  }

  async key(tenant: string, name: string, key: string): Promise<LimitKeyView> {
    const [view] = (await this.read(tenant, name, key)).keys;
    if (view) return view;
    throw new QueueError("internal", "the result lacks the requested key");
  }

  private get options(): SubmitOptions {
    return { bytes: limitBytes, forward: "ifLeading", errors };
  }
}

/** Sums the views of all shards. */
function joinViews(first: LimitView, all: readonly (LimitView | undefined)[]): LimitView {
  const views = all.filter((view) => view !== undefined);
  if (views.length === 1) return first;
  const sumOf = (kind: "running" | "used" | "waiting") =>
    views.reduce((sum, view) => sum + view[kind], 0);
  const [running, used] = [sumOf("running"), sumOf("used")];
  const { concurrency = Number.POSITIVE_INFINITY } = first.settings;
  const keysByShard = views.map(({ keys }) => new Map(keys.map((one) => [one.key, one])));
  return {
    ...first,
    running,
    used,
    waiting: sumOf("waiting"),
    // A shard without permits may still get some, so only the total counts.
    isFull: running >= concurrency || used >= permitsOf(first.settings),
    queues: [...new Set(views.flatMap(({ queues }) => queues))].sort(),
    keys: first.keys.map((own) => joinKeys(own, first.settings.perKey, keysByShard)),
  };
}

/** Sums a key's usage over all shards. */
function joinKeys(
  own: LimitKeyView,
  perKey: LimitRule = {},
  keysByShard: readonly ReadonlyMap<string, LimitKeyView>[],
): LimitKeyView {
  const all = keysByShard.flatMap((keys) => keys.get(own.key) ?? []);
  const running = all.reduce((sum, one) => sum + one.running, 0);
  const used = all.reduce((sum, one) => sum + one.used, 0);
  const rule = { ...perKey, ...own.rule };
  const isFull = running >= (rule.concurrency ?? running + 1) || used >= permitsOf(rule);
  return { ...own, running, used, isFull };
}
