/**
 * The rate permits of keys that have no key queue in memory. Under a per-key rate, every key that
 * has started a task has a pool for a whole period. The leader evicts the oldest of them (commands.ts).
 * A timer removes the row when its permits have expired.
 */
import { asBuffer, ByteReader, ByteWriter } from "../../../../common/base/bytes.ts";
import type { LimiterHost } from "../../../../engine/queue/limiters.ts";
import { type Limit, limitKey, type PermitPool } from "../limiter.ts";
import { type Rate, SlidingWindow } from "../sliding-window.ts";
import { parkingPrefixes } from "./parked-keys.ts";
import type { KeyTimers } from "./timers.ts";

interface EvictedPool {
  /** The queue time of its timer, in ms. */
  readonly dueMs: number;
  /** The rate under which the permits were used. */
  readonly rate: Rate;
  readonly window: SlidingWindow;
}

/** Timers are rounded up to multiples of this many ms, so that one command handles many. */
const timerStepMs = 1000;

const scratch = new ByteWriter(64);

/** @throws DecodeError */
export function decodeEvictedPool(row: Uint8Array, window = new SlidingWindow()): EvictedPool {
  const input = new ByteReader(asBuffer(row));
  const dueMs = input.varint();
  const rate = { permits: input.f64(), windowMs: input.f64(), graceMs: input.f64() };
  window.decode(input);
  return { dueMs, rate, window };
}

function rowKeyOf({ tenant, name }: Limit, key: string | null): string {
  return `${parkingPrefixes.pool}${limitKey(tenant, name)}\0${key}`;
}

export class EvictedPools {
  /** The pools in memory that can be evicted, oldest first. Not replicated. */
  readonly idle = new Set<PermitPool>();
  private readonly host: LimiterHost;
  private readonly timers: KeyTimers;

  constructor(host: LimiterHost, timers: KeyTimers) {
    this.host = host;
    this.timers = timers;
  }

  /** Writes the row of a pool that is about to leave memory. */
  store({ limit, key, rate, window }: PermitPool): void {
    const endMs = Math.min(window.lastMs + rate.graceMs, 2 ** 47);
    const dueMs = Math.ceil(endMs / timerStepMs) * timerStepMs;
    scratch.reset();
    scratch.varint(dueMs);
    for (const number of [rate.permits, rate.windowMs, rate.graceMs]) scratch.f64(number);
    window.encode(scratch);
    this.host.overlay.put(rowKeyOf(limit, key), scratch.copy());
    this.timers.add(dueMs, rowKeyOf(limit, key));
  }

  has(limit: Limit, key: string): boolean {
    return this.timers.isUsed && this.host.readRow(rowKeyOf(limit, key)) !== undefined;
  }

  /**
   * Gives a new pool the stored permits of its key, as the current rate would have placed them.
   * @returns the time of the row's timer; 0 if there is no row
   */
  read(pool: PermitPool): number {
    const row = this.timers.isUsed && this.host.readRow(rowKeyOf(pool.limit, pool.key));
    if (!row) return 0;
    const { dueMs, rate } = decodeEvictedPool(row, pool.window);
    pool.window.retime(rate, pool.rate, this.host.counters.timeMs);
    pool.expire(this.host.counters.timeMs);
    return dueMs;
  }

  /** Like `read`, and removes the row. Returns whether there was one. */
  take(pool: PermitPool): boolean {
    const dueMs = this.read(pool);
    if (dueMs > 0) this.remove(dueMs, rowKeyOf(pool.limit, pool.key));
    return dueMs > 0;
  }

  remove(dueMs: number, rowKey: string): void {
    this.host.overlay.remove(rowKey);
    this.timers.remove(dueMs, rowKey);
  }
}
