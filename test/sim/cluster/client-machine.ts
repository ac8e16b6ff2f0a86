/**
 * The machine of a client that holds a lease. It may be paused or suspended, and its wall clock may
 * jump.
 */

import {
  type ClockReading,
  LocalLease,
  readClocks,
} from "../../../src/clients/typescript/coordination/local-lease.ts";
import type { Clock } from "../../../src/common/base/effects.ts";
import { MachineClock, ProcessTime } from "../clock.ts";
import { Stream } from "../random.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import type { SimNode } from "./sim-node.ts";

/** A clock whose monotonic time stops while the machine is suspended. */
class SuspendedClock implements Clock {
  private readonly proc: ProcessTime;
  private sleptMs = 0;
  private sinceMs: number | null = null;

  constructor(proc: ProcessTime) {
    this.proc = proc;
  }

  monotonicMs(): number {
    return (this.sinceMs ?? this.proc.monotonicMs()) - this.sleptMs;
  }

  wallMs(): number {
    return this.proc.wallMs();
  }

  suspend(): void {
    this.sinceMs = this.proc.monotonicMs();
  }

  resume(): void {
    if (this.sinceMs !== null) this.sleptMs += this.proc.monotonicMs() - this.sinceMs;
    this.sinceMs = null;
  }
}

export class ClientMachine {
  readonly random: Stream;
  readonly lease: LocalLease;
  readonly leaseMs: number;
  private readonly sim: ClusterSim;
  private readonly machine: MachineClock;
  private readonly proc: ProcessTime;
  private readonly clock: SuspendedClock;

  constructor(sim: ClusterSim, name: string) {
    const { seed, clocks, leaseMs } = sim.scenario;
    this.sim = sim;
    this.random = new Stream(seed, name);
    const rate = 1 + (this.random.unit() - 0.5) * 2 * clocks.rate;
    this.machine = new MachineClock(sim.time, 1_800_000_000_000, rate);
    this.proc = new ProcessTime(this.machine);
    this.clock = new SuspendedClock(this.proc);
    this.lease = new LocalLease(this.clock);
    // A replica uses its own clock for up to four seconds, so very inaccurate clocks need longer
    // leases.
    this.leaseMs = clocks.rate > 0.01 ? 20_000 : 0.75 * leaseMs;
  }

  now(): ClockReading {
    return readClocks(this.clock);
  }

  /** Calls back after `ms`, or after a pause, unless the run is over. */
  after(ms: number, callback: () => void): void {
    this.proc.after(ms, () => {
      if (!this.sim.over) callback();
    });
  }

  /** Returns a random running node. */
  node(): SimNode | undefined {
    const up = this.sim.nodes.filter((node) => node.state === "up" && node.router);
    return up.length > 0 ? this.random.pick(up) : undefined;
  }

  jump(): void {
    this.machine.jump(this.random.pick([-1, 1]) * this.random.pick([500, 60_000]));
  }

  /**
   * Pauses or suspends the machine for up to two lease durations.
   * @param then - called when the machine resumes
   */
  pause(isSuspended: boolean, then: () => void): void {
    const ms = this.random.pick([0.2, 1.1, 2]) * this.leaseMs;
    if (isSuspended) this.clock.suspend();
    this.machine.pause(ms);
    this.proc.after(0, () => {
      this.clock.resume();
      this.after(0, then);
    });
  }
}
