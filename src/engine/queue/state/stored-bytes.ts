/**
 * Counts the bytes that each tenant stores in a shard, for `tenants.storedBytes` and for admission
 * (server/router/overdrafts.ts). Every checkpoint includes the counts, and `apply` never reads them.
 *
 * - The overlay reports each change of a module's row, and the row's type names its owner
 *   (`RowType.storage`). A module therefore counts nothing itself.
 * - A block knows the sizes of its records, results and history, so that removing a task reads no
 *   row. The core charges those with `chargeQueue`.
 * - Each task counts `taskOverheadBytes` for its columns and its index rows.
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import { prefixes, readU32, u32String } from "./keys.ts";
import type { RowObserver } from "./overlay.ts";
import type { Queue } from "./queue.ts";

export const taskOverheadBytes = 64;

export type ReadRow = (key: string) => Uint8Array | undefined;

/**
 * Returns who pays for a row: a tenant's name, a queue's id, or null for nobody. The result must not
 * change while the row exists.
 */
export type RowOwner = (key: string, read: ReadRow) => string | number | null;

/** For keys that continue with the tenant and 0 after their prefix. */
export const tenantInKey: RowOwner = (key) => key.slice(1, key.indexOf("\0"));

/** For keys that continue with a queue's id after their prefix. */
export const queueInKey: RowOwner = (key) => readU32(key, 1);

export function sizeOfRow(key: string, row: Uint8Array): number {
  return key.length + row.length;
}

/** Returns the tenant that pays for a queue. A queue of webhook calls is named after it. */
export function payerOf({ tenant, name }: Queue): string {
  return tenant.name === systemTenant ? name : tenant.name;
}

/** The part of a shard's state that the counts use. */
interface Host {
  readonly queues: ReadonlyMap<number, Queue>;
  readonly currentRow: ReadRow;
}

interface Count {
  readonly tenant: string;
  bytes: number;
}

const countCodec = recordOf<Count>({ tenant: field.latin1, bytes: field.varint });

/**
 * A tenant's account has all its bytes. A queue's has those of the rows that name the queue, and tells
 * whose they are if the queue is dropped before them.
 */
interface Account extends Count {
  readonly owner: string | number;
  isDirty: boolean;
  isSaved: boolean;
}

export class StoredBytes implements RowObserver {
  /** By the code of a prefix. Set once, by the registry. */
  owners: readonly (RowOwner | undefined)[] = [];
  private readonly host: Host;
  private readonly accounts = new Map<string | number, Account>();
  private dirty: Account[] = [];

  constructor(host: Host) {
    this.host = host;
  }

  of(tenant: string): number {
    return this.accounts.get(tenant)?.bytes ?? 0;
  }

  /** Returns the tenants whose count is not 0. */
  tenants(): string[] {
    const all = [...this.accounts.values()];
    return all.flatMap(({ owner, tenant, bytes }) =>
      owner === tenant && bytes !== 0 ? tenant : [],
    );
  }

  /** Returns the tenant that pays for an owner; undefined for a queue that `recover` has lost. */
  tenantOf(owner: string | number): string | undefined {
    if (typeof owner === "string") return owner;
    const queue = this.host.queues.get(owner);
    return queue ? payerOf(queue) : this.accounts.get(owner)?.tenant;
  }

  /** @param bytes - negative to release them */
  chargeQueue(queue: Queue, bytes: number): void {
    const tenant = payerOf(queue);
    this.add(tenant, tenant, bytes);
  }

  rowWritten(key: string, row: Uint8Array): void {
    const owner = this.ownerOf(key);
    if (owner !== null) this.charge(owner, sizeOfRow(key, row));
  }

  rowChanging(key: string): void {
    const owner = this.ownerOf(key);
    if (owner === null) return;
    const row = this.host.currentRow(key);
    if (row) this.charge(owner, -sizeOfRow(key, row));
  }

  private ownerOf(key: string): string | number | null {
    return this.owners[key.charCodeAt(0)]?.(key, this.host.currentRow) ?? null;
  }

  private charge(owner: string | number, bytes: number): void {
    const tenant = this.tenantOf(owner);
    if (tenant === undefined) return;
    this.add(tenant, tenant, bytes);
    if (owner !== tenant) this.add(owner, tenant, bytes);
  }

  private add(owner: string | number, tenant: string, bytes: number): void {
    let account = this.accounts.get(owner);
    if (!account) {
      account = { owner, tenant, bytes: 0, isDirty: false, isSaved: false };
      this.accounts.set(owner, account);
    }
    account.bytes += bytes;
    if (account.isDirty) return;
    account.isDirty = true;
    this.dirty.push(account);
  }

  /** Passes the rows of the changed accounts to `write`; null = removed. */
  save(write: (key: string, row: Buffer | null) => void): void {
    for (const account of this.dirty) {
      const { owner, bytes, isSaved } = account;
      if (bytes > 0) write(accountKey(owner), encodeRow(countCodec, account));
      else if (isSaved) write(accountKey(owner), null);
      if (bytes <= 0) this.accounts.delete(owner);
      account.isDirty = false;
      account.isSaved = true;
    }
    this.dirty = [];
  }

  /** Loads a row that `save` has written. @throws DecodeError */
  load(key: string, row: Buffer): void {
    const { tenant, bytes } = countCodec.read(new ByteReader(row));
    const owner = key.charAt(1) === "t" ? tenant : readU32(key, 2);
    this.accounts.set(owner, { owner, tenant, bytes, isDirty: false, isSaved: true });
  }
}

function accountKey(owner: string | number): string {
  return prefixes.storedBytes + (typeof owner === "string" ? `t${owner}` : `q${u32String(owner)}`);
}
