/**
 * Leases that ended without their worker's knowledge, by a cancel or a purge. The handler may still
 * be running, so such a lease keeps its concurrency permits until the worker settles the task with
 * it, or until `constants.revocationGraceMs` has passed.
 *
 * A revoked lease has a row of its own, because its task may be removed or retried meanwhile.
 *
 *   key    the address that the task's id names, lease token u64
 *   value  queue id u32, priority u8, end of the grace period u48, task key, worker id
 */

import { assert } from "../../../common/base/assert.ts";
import { ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { LimiterHost, Limiters } from "../limiters.ts";
import { type Pool, TenantSlots } from "../pools.ts";
import { col, type TaskBlock } from "./block.ts";
import { DueHeap, type DueItem } from "./due-heap.ts";
import { readU64, u64String } from "./keys.ts";
import type { Queue } from "./queue.ts";

export const revokedLeasePrefix = "J";

export const revokedLeasePool: Pool = {
  name: "revoked_leases",
  remedy: "wait until the handlers of canceled tasks have ended",
};

/** The part of a shard's state that revoked leases use. */
interface Host extends Pick<LimiterHost, "overlay" | "memory" | "slotsMax" | "wake"> {
  readonly counters: { readonly timeMs: number };
  readonly queues: ReadonlyMap<number, Queue>;
  readonly limiters: Limiters;
  touchQueue(queue: Queue): void;
}

/** `dueMs` is the end of the grace period. */
export interface RevokedLease extends DueItem {
  readonly blockKey: string;
  readonly offset: number;
  readonly token: number;
  readonly workerId: string;
  readonly queue: Queue;
  /** The priority of the task's block, toward which its leases count. */
  readonly priority: number;
  /** The task's key; "" = none. */
  readonly key: string;
}

export class RevokedLeases {
  private readonly slots: TenantSlots;
  private readonly state: Host;
  private readonly byBlock = new Map<string, RevokedLease[]>();
  private readonly due = new DueHeap<RevokedLease>();

  constructor(state: Host) {
    this.state = state;
    this.slots = new TenantSlots(revokedLeasePool, state.memory);
  }

  get size(): number {
    return this.slots.total;
  }

  /** The queue time at which the next grace period ends, in ms; Infinity = none. */
  get nextMs(): number {
    return this.due.first?.dueMs ?? Number.POSITIVE_INFINITY;
  }

  *all(): Iterable<RevokedLease> {
    for (const leases of this.byBlock.values()) yield* leases;
  }

  /** Returns whether a handler may still be running the task under a revoked lease. */
  has(blockKey: string, offset: number): boolean {
    return this.byBlock.get(blockKey)?.some((lease) => lease.offset === offset) === true;
  }

  /** Returns the queue of a block that has revoked leases, even if the block was removed. */
  queueOf(blockKey: string): Queue | undefined {
    return this.byBlock.get(blockKey)?.[0]?.queue;
  }

  /** Starts the grace period of a task's lease. Call it before the task's columns change. */
  revoke(block: TaskBlock, offset: number): void {
    const { counters, overlay, limiters } = this.state;
    // Without a slot, the lease frees its permits at once.
    if (!this.slots.hasCapacity(block.queue.tenant.name, this.state.slotsMax)) return;
    const lease: RevokedLease = {
      ...block.addressOf(offset),
      token: block.get(col.TOKEN, offset),
      workerId: block.workerOf(offset),
      queue: block.queue,
      priority: block.priority,
      key: block.fairnessKeyOf(offset),
      dueMs: counters.timeMs + constants.revocationGraceMs,
      heapAt: -1,
    };
    this.add(lease);
    overlay.put(rowKeyOf(lease), encodeRow(lease));
    limiters.leasedChanged(lease, lease.key, 1);
    this.state.wake(this);
  }

  /**
   * Records that a worker has tried to settle a task, which means that its handler has ended.
   * @param item - without a token, the lease is identified by the worker id
   */
  confirm(
    by: { readonly tenant: string; readonly workerId: string },
    item: { readonly key: string; readonly offset: number; readonly token: number },
  ): void {
    let oldest: RevokedLease | null = null;
    for (const lease of this.byBlock.get(item.key) ?? []) {
      if (lease.offset !== item.offset || lease.queue.tenant.name !== by.tenant) continue;
      const isHolder =
        item.token === 0 ? lease.workerId === by.workerId : lease.token === item.token;
      if (isHolder && (oldest === null || lease.token < oldest.token)) oldest = lease;
    }
    if (oldest !== null) this.end(oldest);
  }

  /** Ends the grace periods that are due. Called at the start of each log entry. */
  advanceTime(): void {
    const { timeMs } = this.state.counters;
    for (let first = this.due.first; first && first.dueMs <= timeMs; first = this.due.first) {
      this.end(first);
    }
  }

  /**
   * Loads a row at startup. The limiters need no notice: limits are loaded later and then count
   * `Queue.revoked`, and the rows of key queues include revoked leases.
   */
  load(rowKey: string, row: Buffer): void {
    const input = new ByteReader(row);
    const queue = this.state.queues.get(input.u32());
    if (!queue) return;
    const offsetAt = rowKey.length - 9;
    this.add({
      blockKey: rowKey.slice(1, offsetAt),
      offset: rowKey.charCodeAt(offsetAt),
      token: readU64(rowKey, offsetAt + 1),
      queue,
      priority: input.u8(),
      dueMs: input.u48(),
      key: input.latin1(),
      workerId: input.utf8(),
      heapAt: -1,
    });
  }

  /** Asserts that rows and memory agree. */
  check(rows: ReadonlyMap<string, Uint8Array>): void {
    const stored = [...rows.keys()].filter((key) => key.startsWith(revokedLeasePrefix)).length;
    assert(stored === this.size, "a row for each revoked lease", stored, this.size);
    for (const lease of this.all()) {
      const row = rows.get(rowKeyOf(lease));
      assert(row !== undefined && encodeRow(lease).equals(row), "a revoked lease matches its row");
    }
  }

  private add(lease: RevokedLease): void {
    const others = this.byBlock.get(lease.blockKey);
    if (others) others.push(lease);
    else this.byBlock.set(lease.blockKey, [lease]);
    this.due.set(lease, lease.dueMs);
    this.slots.add(lease.queue.tenant.name, 1);
    lease.queue.revoked++;
  }

  private end(lease: RevokedLease): void {
    const { state } = this;
    const leases = this.byBlock.get(lease.blockKey) as RevokedLease[];
    leases.splice(leases.indexOf(lease), 1);
    if (leases.length === 0) this.byBlock.delete(lease.blockKey);
    this.due.remove(lease);
    this.slots.add(lease.queue.tenant.name, -1);
    lease.queue.revoked--;
    state.overlay.remove(rowKeyOf(lease));
    state.limiters.leasedChanged(lease, lease.key, -1);
    // The queue may have become empty.
    state.touchQueue(lease.queue);
  }
}

function rowKeyOf({ blockKey, offset, token }: RevokedLease): string {
  return revokedLeasePrefix + blockKey + String.fromCharCode(offset) + u64String(token);
}

function encodeRow({ queue, priority, dueMs, key, workerId }: RevokedLease): Buffer {
  const out = new ByteWriter(64);
  out.u32(queue.id);
  out.u8(priority);
  out.u48(dueMs);
  out.latin1(key);
  out.utf8(workerId);
  return out.finish();
}
