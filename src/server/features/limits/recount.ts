/**
 * A concurrency may begin to apply to tasks that are already running in any shard: when a queue joins a
 * limit, or its keys get a concurrency. A shard that applies such a change starts no task under the limit's
 * concurrencies (`Limit.recount`), until all shards have applied it and the allocator has fitted the
 * allocations to their usage. The request checks that once, which is enough if no task is running. The
 * allocator checks it in every round.
 *
 * An override that gives one key a concurrency holds only that key (`Limit.keyRecounts`). Each such recount
 * ends by itself, whatever changes follow it.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { ignoreQueueError, type ShardClient } from "../../router/shard-client.ts";
import { homeOfKey } from "./allocation/key-state.ts";
import type { LedgerEntry } from "./allocation/state.ts";
import { homeOfLimit } from "./limiter.ts";
import { type AllocationView, allocationQuery } from "./queries.ts";

/** By shard; null for one that is left out. */
type Views = readonly (AllocationView | null)[];

/** One shard's concurrency permits of a limit or a key. */
interface Share {
  /** The most that it has, or is about to get. */
  readonly allowed: number;
  readonly used: number;
  /** Whether the ledger knows of its usage. */
  readonly isCounted: boolean;
}

/** @param own - what the shard has reported, if anything */
function shareOf(
  own: { readonly tasks: number; readonly used: number } | null,
  entry: LedgerEntry | undefined,
  hasLedger: boolean,
): Share {
  const reserved = entry?.reserved.tasks ?? 0;
  const { tasks, used } = own ?? { tasks: 0, used: reserved };
  const allowed = own ? Math.max(tasks, entry?.target.tasks ?? 0) : 0;
  return { allowed, used, isCounted: !hasLedger || used <= reserved };
}

const heldBy = (shares: readonly Share[]) =>
  shares.reduce((sum, { allowed, used }) => sum + Math.max(allowed, used), 0);

/** Returns whether no shard can start a task that exceeds the concurrency. */
function areSafe(shares: readonly Share[], concurrency: number): boolean {
  const held = heldBy(shares);
  return shares.every(
    ({ allowed, used, isCounted }) =>
      isCounted && (allowed === 0 || held - Math.max(allowed, used) + allowed <= concurrency),
  );
}

function fitsOverall({ tenant, name, settings }: AllocationView, views: Views): boolean {
  if (!settings.concurrency) return true;
  const home = views[homeOfLimit(tenant, name, views.length)];
  const entries = new Map(home?.entries);
  const shares = views.map((view, shard) => {
    const own = view && { tasks: view.allocation.tasks, used: view.used.tasks };
    return shareOf(own, entries.get(shard), Boolean(home));
  });
  return areSafe(shares, settings.concurrency);
}

/** Returns the keys that could exceed their concurrency, which needs tasks outside their home shard. */
function unsafeKeys({ settings, keys: { queueHome } }: AllocationView, views: Views): Set<string> {
  const parts = views.map((view) => new Map(view?.keys.parts.map((part) => [part.key, part])));
  const ledgers = new Map(views.flatMap((view) => view?.keys.ledgers ?? []).map((l) => [l.key, l]));
  const remote = new Map(parts.flatMap((own) => [...own]));
  const unsafe = [...remote].filter(([key, { override }]) => {
    const { concurrency } = override ?? settings.perKey ?? {};
    if (!concurrency) return false;
    const home = homeOfKey(key, queueHome, views.length);
    const entries = new Map(ledgers.get(key)?.entries);
    const shares = views.flatMap((view, shard) => {
      if (shard === home) return [];
      const { tasks = 0, used = { tasks: 0 } } = parts[shard]?.get(key) ?? {};
      return shareOf(view && { tasks, used: used.tasks }, entries.get(shard), Boolean(views[home]));
    });
    // The home shard uses only what the ledger leaves (`KeyAllocations.localPermits`).
    const left = Math.max(0, concurrency - heldBy(shares));
    const allowed = Math.min(entries.get(home)?.target.tasks ?? 0, left);
    const used = ledgers.get(key)?.used.tasks ?? 0;
    return !areSafe([...shares, { allowed, used, isCounted: true }], concurrency);
  });
  return new Set(unsafe.map(([key]) => key));
}

/**
 * Lets the shards start tasks under a limit again, if that is safe. It ignores failures.
 * @param lost - the shards not to wait for
 */
export async function endRecount(
  shards: ShardClient,
  limit: { readonly tenant: string; readonly name: string },
  lost: readonly number[],
): Promise<void> {
  const asked = shards.ids.filter((shard) => !lost.includes(shard));
  if (!asked.every((shard) => shards.routes.hasLeader(shard))) return;
  const read = (shard: number) =>
    lost.includes(shard)
      ? null
      : shards.query(shard, allocationQuery, limit).catch(ignoreQueueError);
  const views = await Promise.all(shards.ids.map(read));
  const end = (view: AllocationView | null, shard: number) => {
    if (!view || (view.recount === 0 && view.keyRecounts.length === 0)) return null;
    const { id } = view.allocation;
    if (!asked.every((other) => views[other]?.allocation.id === id)) return null;
    const applied = Math.min(...asked.map((other) => views[other]?.settingsVersion ?? 0));
    const isCurrent = applied >= view.settingsVersion;
    const unsafe = unsafeKeys(view, views);
    const recount = isCurrent && unsafe.size === 0 && fitsOverall(view, views) ? view.recount : 0;
    const keys = view.keyRecounts
      .filter(([key, version]) => (isCurrent || applied >= version) && !unsafe.has(key))
      .slice(0, constants.allocationKeys);
    if (recount === 0 && keys.length === 0) return null;
    return shards.trySubmit(shard, { kind: "endRecount", ...limit, id, recount, keys });
  };
  await Promise.all(views.map(end));
}

/** Ends the recounts that a request has caused, so that its caller's next claim need not wait. */
export async function endRecounts(
  shards: ShardClient,
  tenant: string,
  names: readonly string[],
): Promise<void> {
  if (shards.ids.length === 1) return;
  await Promise.all(names.map((name) => endRecount(shards.untracked(), { tenant, name }, [])));
}

export function endRecountsOfQueue(shards: ShardClient, tenant: string, settings: QueueSettings) {
  return endRecounts(shards, tenant, settings.limits ?? []);
}
