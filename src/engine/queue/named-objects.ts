/**
 * Objects that a tenant names, such as elections and ownership groups. They are kept in memory. An
 * object's row key is tenant, 0, name, and the keys of its child rows add 0 and the child's id.
 */

import { DecodeError } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import { finishSlices, firstByName, type Slices } from "../../common/base/fair-scheduler.ts";
import { TenantCounts } from "./pools.ts";
import { u48String } from "./state/keys.ts";
import type { State } from "./state/state.ts";

export interface NamedObject {
  /** Tenant, 0, name. */
  readonly key: string;
  readonly tenant: string;
  readonly name: string;
}

export function namedKey(tenant: string, name: string): string {
  return `${tenant}\0${name}`;
}

export function parseNamedKey(key: string): NamedObject {
  const at = key.indexOf("\0");
  return { key, tenant: key.slice(0, at), name: key.slice(at + 1) };
}

/** Returns the key of a child row. The id comes from a client, and is stored as UTF-8. */
export function childKey(prefix: string, { key }: Pick<NamedObject, "key">, id: string): string {
  return `${prefix + key}\0${Buffer.from(id).toString("latin1")}`;
}

/** Splits a child row's key into the object's key and the encoded id. @throws DecodeError */
export function splitChildKey(key: string): readonly [string, string] {
  const at = key.indexOf("\0", key.indexOf("\0") + 1);
  if (at < 0) throw new DecodeError("malformed key of a child row");
  return [key.slice(1, at), key.slice(at + 1)];
}

/** Decodes the id that was passed to `childKey`. */
export function decodeChildId(rest: string): string {
  return Buffer.from(rest, "latin1").toString("utf8");
}

/** The rows that a command may still change. It finishes the object at which they run out. */
export interface RowBudget {
  left: number;
}

/** Returns the budget of one command. */
export function createRowBudget(): RowBudget {
  return { left: constants.namedObjectRows };
}

/** All objects of one kind in a shard. */
export class NamedSet<T extends NamedObject> {
  readonly byKey = new Map<string, T>();
  private readonly counts = new TenantCounts();

  find(tenant: string, name: string): T | undefined {
    return this.byKey.get(namedKey(tenant, name));
  }

  countOf(tenant: string): number {
    return this.counts.of(tenant);
  }

  /** Returns the first objects of a tenant whose names sort after `after`. */
  page(bounds: { tenant: string; after: string; limit: number }): Slices<T[]> {
    const nameOf = ({ tenant, name }: T) => (tenant === bounds.tenant ? name : "");
    return firstByName(this.byKey.values(), nameOf, bounds);
  }

  /** Returns the earliest due time, or Infinity. */
  firstDueMs(dueMsOf: (one: T) => number): number {
    let firstMs = Number.POSITIVE_INFINITY;
    for (const one of this.byKey.values()) firstMs = Math.min(firstMs, dueMsOf(one));
    return firstMs;
  }

  /**
   * Handles the objects that are due until one command's budget is used up. The order is by due
   * time and key, because that of `byKey` differs between replicas.
   */
  handleDue(
    state: State,
    dueMsOf: (one: T) => number,
    handle: (one: T, budget: RowBudget) => void,
  ): void {
    const budget = createRowBudget();
    const rankOf = (one: T) => {
      const dueMs = dueMsOf(one);
      return dueMs <= state.counters.timeMs ? u48String(dueMs) + one.key : "";
    };
    const bounds = { after: "", limit: budget.left };
    for (const one of finishSlices(firstByName(this.byKey.values(), rankOf, bounds))) {
      handle(one, budget);
      if (--budget.left <= 0) return;
    }
  }

  add(one: T): T {
    this.byKey.set(one.key, one);
    this.counts.add(one.tenant, 1);
    return one;
  }

  drop({ key, tenant }: T): void {
    if (this.byKey.delete(key)) this.counts.add(tenant, -1);
  }
}
