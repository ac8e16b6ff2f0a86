/**
 * Relays per-key allocations between shards (key-state.ts): usage and demand to the key's home
 * shard, which decides, and its allocations back to the other shards.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { NonCreateCommand } from "../../../../engine/queue/registry.ts";
import type { AllocationView } from "../queries.ts";
import type { KeyUpdate } from "./key-commands.ts";
import { type KeyClaims, planTurns } from "./key-planner.ts";
import type { KeyLedgerView, KeyPartView } from "./key-queries.ts";
import {
  homeOfKey,
  type KeyAllocation,
  type KeyReallocation,
  type KeyUsageReport,
  noPermits,
} from "./key-state.ts";
import { equalPermits, type LedgerEntry, maxPermits } from "./state.ts";

export interface KeyCommands {
  readonly commands: readonly { readonly shard: number; readonly command: NonCreateCommand }[];
  /** Whether something is changing, so that the next round should follow soon. */
  readonly isChanging: boolean;
}

type Views = readonly (AllocationView | null)[];

const noCommands: KeyCommands = { commands: [], isChanging: false };
const emptyEntry: LedgerEntry = { version: 0, target: noPermits, reserved: noPermits };

/**
 * Plans the commands for the keys of one home shard.
 * @param views - by shard; null if the shard lacks the limit or did not respond
 * @param lost - the shards that have long had no leader
 */
export function planKeyAllocations(
  home: number,
  views: Views,
  lost: readonly number[],
  claimsOf: (queue: string, key: string) => KeyClaims,
): KeyCommands {
  const view = views[home];
  if (!view) return noCommands;
  const { queueHome, counting } = view.keys;
  const others = views.map((seen, shard) =>
    shard !== home && seen?.keys.queueHome === queueHome ? partsOfHome(home, seen) : null,
  );
  const keys = new Map<string, KeyLedgerView | null>();
  for (const ledger of view.keys.ledgers) keys.set(ledger.key, ledger);
  for (const parts of others) {
    for (const key of parts?.keys() ?? []) if (!keys.has(key)) keys.set(key, null);
  }
  if (keys.size === 0 && !counting) return noCommands;
  const reallocate: KeyReallocation[] = [];
  const updates = views.map((): KeyUpdate[] => []);
  const recounted = new Map(view.keyRecounts);
  let isChanging = false;
  for (const [key, ledger] of keys) {
    const plan = new KeyPlan(ledger);
    for (const [shard, parts] of others.entries()) {
      if (!parts) continue;
      const allocation = plan.add(shard, parts.get(key), views[shard]?.keys.floors[home] ?? 0);
      if (allocation) updates[shard]?.push({ key, rule: ledger?.rule ?? "", ...allocation });
    }
    isChanging ||= plan.isChanging;
    // Tasks that begin to count in the home shard change no report.
    const isRecount = view.recount > 0 || recounted.has(key);
    const isDue = counting ? plan.isUncounted : plan.needsReallocation(isRecount);
    if (!isDue || reallocate.length === constants.allocationKeys) continue;
    const backlogs = others.map(
      (parts, shard) => (shard === home ? ledger : parts?.get(key))?.backlogs ?? [],
    );
    const turns = planTurns(home, backlogs, (queue) => claimsOf(queue, key));
    reallocate.push({ key, reports: plan.reports, ...turns });
  }
  const limit = { tenant: view.tenant, name: view.name, queueHome };
  const commands: { readonly shard: number; readonly command: NonCreateCommand }[] = [];
  for (const [shard, parts] of updates.entries()) {
    if (parts.length === 0) continue;
    // Send allocations before returns: a return voids later allocations of the same version.
    parts.sort((a, b) => Number(equalPermits(a, noPermits)) - Number(equalPermits(b, noPermits)));
    const some = parts.slice(0, constants.allocationKeys);
    commands.push({ shard, command: { kind: "setKeyAllocations", ...limit, keys: some } });
  }
  const missing = [...others.keys()].filter((shard) => others[shard] === null && shard !== home);
  const hasAll = missing.every((shard) => counting === "survivingShards" && lost.includes(shard));
  const isCounted = counting !== null && hasAll && reallocate.length === 0;
  if (reallocate.length > 0 || isCounted) {
    const countedExcept = isCounted ? missing : null;
    const command = { kind: "allocateKeys", ...limit, keys: reallocate, countedExcept } as const;
    commands.push({ shard: home, command });
  }
  return { commands, isChanging: isChanging || isCounted };
}

/** Returns a shard's allocations of the keys with this home. */
function partsOfHome(home: number, seen: AllocationView): Map<string, KeyPartView> {
  const { shards } = seen.allocation;
  const { parts, queueHome } = seen.keys;
  const own = parts.filter(({ key }) => homeOfKey(key, queueHome, shards) === home);
  return new Map(own.map((part) => [part.key, part]));
}

const unused = { ...noPermits, used: noPermits, waiting: 0, isShort: false };

/** Compares one key's ledger with its state in all shards. */
class KeyPlan {
  readonly reports: KeyUsageReport[] = [];
  /** Whether a shard uses more than the ledger has reserved for it. */
  isUncounted = false;
  private readonly ledger: KeyLedgerView | null;
  private readonly entries: ReadonlyMap<number, LedgerEntry>;
  /** Whether a shard has yet to apply a change of its allocation. */
  private isMoving = false;
  /** Whether the ledger is out of date. */
  private isChanged = false;
  private isShort = false;
  /** Whether another shard has permits or waits for some. */
  private isUsedElsewhere = false;

  constructor(ledger: KeyLedgerView | null) {
    this.ledger = ledger;
    this.entries = new Map(ledger?.entries);
  }

  /**
   * Adds one shard's state, and returns the allocation to send to it, if any.
   * @param seen - undefined if the shard has no allocation of the key, as of version `floor`
   */
  add(shard: number, seen: KeyPartView | undefined, floor: number): KeyAllocation | null {
    const own = seen ?? { ...unused, version: floor };
    const { version, tasks, permits, used, waiting, isShort } = own;
    const entry = this.entries.get(shard) ?? emptyEntry;
    if (version < entry.version) {
      this.isMoving = true;
      return { version: entry.version, ...entry.target };
    }
    const target = { tasks, permits };
    const reserved = maxPermits(target, used);
    const isNew = !equalPermits(entry.target, target) || !equalPermits(entry.reserved, reserved);
    // Most shards do not use the key, and the ledger already knows that.
    if (seen || isNew) this.reports.push({ shard, version, target, used, waiting });
    this.isUncounted ||= !equalPermits(maxPermits(reserved, entry.reserved), entry.reserved);
    this.isChanged ||= isNew;
    this.isShort ||= isShort;
    const isIdle = equalPermits(used, noPermits) && waiting === 0;
    const isFree = equalPermits(reserved, noPermits);
    this.isUsedElsewhere ||= !isFree || waiting > 0;
    // Unused permits return to the home shard.
    if (isIdle && !isFree) this.isChanged = true;
    // Let the shard drop the key.
    return seen && isIdle && isFree ? { version, ...noPermits } : null;
  }

  get isChanging(): boolean {
    return this.isMoving || this.isChanged || (this.isShort && this.ledger === null);
  }

  /** Whether the home shard should divide the key's permits again. */
  needsReallocation(isRecount: boolean): boolean {
    if (this.isMoving) return false;
    if (isRecount) return true;
    const isOver = this.ledger !== null && !this.isUsedElsewhere;
    return this.isChanged || this.isShort || this.ledger?.isShort === true || isOver;
  }
}
