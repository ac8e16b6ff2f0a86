/**
 * Simulates leases in virtual time: a shard's state, the clocks of successive leaders, and clients
 * that hold leases as the SDK does. Leaders crash, the cluster restarts with different wall clocks,
 * machines are suspended, clocks jump, and messages are delayed or lost. The recorded (holder,
 * from, to) intervals of a resource must never overlap.
 */
import assert from "node:assert/strict";
import { LocalLease } from "../../src/clients/typescript/coordination/local-lease.ts";
import { toLogIndex } from "../../src/common/base/brand.ts";
import type { Clock } from "../../src/common/base/effects.ts";
import { Applier, beginEntry } from "../../src/engine/queue/apply.ts";
import { anchorTerm } from "../../src/engine/queue/commands/time-anchor.ts";
import type { Command, CommandResult } from "../../src/engine/queue/registry.ts";
import { LeaderClock } from "../../src/engine/shard/leader-clock.ts";
import { moduleRegistry } from "../../src/server/node/features.ts";
import { MachineClock, ProcessTime, VirtualTime } from "./clock.ts";
import { Stream } from "./random.ts";

export const leaseMs = 2_000;
const simulatedMs = 90_000;
const epochMs = 1_800_000_000_000;

/** An interval during which a client believed that it held a resource, in µs. */
interface HoldInterval {
  readonly resource: string;
  readonly by: string;
  readonly token: number;
  readonly fromUs: number;
  toUs: number;
}

export class LeaseEnvironment {
  readonly time = new VirtualTime();
  readonly random: Stream;
  readonly held: HoldInterval[] = [];
  private readonly state = moduleRegistry.createState(true);
  private readonly applier = new Applier(this.state, moduleRegistry);
  private readonly replicas: { clock: LeaderClock }[];
  private index = 0;
  private term = 0;
  /** Index of the leader in `replicas`; -1 if there is none. */
  private leader = -1;

  constructor(seed: number) {
    this.random = new Stream(seed, "leases");
    this.replicas = [0, 1, 2].map(() => ({ clock: this.newClock() }));
  }

  /** Returns the clock of a newly started process, whose wall clock may be wrong. */
  private newClock(): LeaderClock {
    const skewMs = this.random.pick([0, 0, 3_000, -3_000, 3_600_000]);
    const machine = new MachineClock(this.time, epochMs + skewMs, this.rate());
    const startMs = Math.max(this.state.counters.timeMs, machine.wallMs());
    return new LeaderClock(new ProcessTime(machine), startMs);
  }

  rate(): number {
    return 1 + (this.random.unit() - 0.5) * 0.002;
  }

  apply(command: Command): CommandResult | null {
    const leader = this.replicas[this.leader];
    if (!leader) return null;
    beginEntry(this.state, leader.clock.now());
    assert.equal(this.applier.prefetch(command), null);
    return this.applier.apply(command, toLogIndex(++this.index), 0);
  }

  /** Sends heartbeats, elects leaders, and occasionally crashes the leader or all replicas. */
  private tick(): void {
    const { random, replicas } = this;
    const roll = random.unit();
    if (roll < 0.01) {
      for (const replica of replicas) replica.clock = this.newClock();
      this.leader = -1;
    } else if (roll < 0.03) {
      if (this.leader >= 0)
        (replicas[this.leader] as { clock: LeaderClock }).clock = this.newClock();
      this.leader = -1;
    }
    if (this.leader < 0 && random.chance(0.5)) this.elect(random.between(0, 2));
    const sentMs = replicas[this.leader]?.clock.now();
    for (const [i, { clock }] of replicas.entries()) {
      if (sentMs === undefined || i === this.leader || random.chance(0.2)) continue;
      const { term } = this;
      this.time.after(random.between(100, 20_000), () => clock.follow(sentMs, term));
    }
    this.time.after(100_000, () => this.tick());
  }

  /**
   * Makes a replica the leader, with the steps that a shard takes before it serves
   * (engine/shard/shard.ts).
   */
  private elect(number: number): void {
    const { clock } = this.replicas[number] as { clock: LeaderClock };
    this.leader = number;
    this.term++;
    clock.observe(this.state.counters.timeMs);
    const isBreak = clock.sinceTerm === 0 || clock.sinceTerm !== anchorTerm(this.state);
    this.apply({ kind: "anchorTime", term: this.term, isBreak });
    clock.becomeLeader(this.term);
  }

  /** @param leaderJob - a command that the leader logs at random intervals */
  async run(clients: readonly LeaseClient[], leaderJob: Command): Promise<void> {
    this.tick();
    const record = () => {
      for (const party of clients) party.record();
      if (this.random.chance(0.1)) this.apply(leaderJob);
      this.time.after(5_000, record);
    };
    record();
    await this.time.run(() => this.time.nowUs > simulatedMs * 1_000);
  }

  /** Checks mutual exclusion and token order. @returns the number of intervals */
  check(seed: number): number {
    const latest = new Map<string, HoldInterval>();
    for (const next of this.held.sort((a, b) => a.fromUs - b.fromUs)) {
      const last = latest.get(next.resource);
      const text = () => `seed ${seed}: ${JSON.stringify([last, next])}`;
      if (last && last.by !== next.by) {
        assert.ok(last.toUs < next.fromUs, `two holders: ${text()}`);
        assert.ok(last.token < next.token, `tokens must increase: ${text()}`);
      }
      if (!last || next.toUs >= last.toUs) latest.set(next.resource, next);
    }
    return this.held.length;
  }
}

/** A client process that holds a lease. */
export abstract class LeaseClient {
  protected readonly env: LeaseEnvironment;
  protected readonly name: string;
  protected readonly clock: Clock;
  protected readonly lease: LocalLease;
  private readonly machine: MachineClock;
  private sleptMs = 0;
  private sinceMs: number | null = null;
  private readonly now = new Map<string, HoldInterval>();

  constructor(env: LeaseEnvironment, name: string) {
    this.env = env;
    this.name = name;
    this.machine = new MachineClock(env.time, epochMs, env.rate());
    const proc = new ProcessTime(this.machine);
    this.clock = {
      // The monotonic clock stops while the machine is suspended.
      monotonicMs: () => (this.sinceMs ?? proc.monotonicMs()) - this.sleptMs,
      wallMs: () => proc.wallMs(),
    };
    this.lease = new LocalLease(this.clock);
  }

  /** Returns the fencing tokens of the resources that the client believes it holds, by resource. */
  protected abstract tokens(): ReadonlyMap<string, number>;
  protected abstract renew(): void;

  /** Records or extends an interval for each resource that the client believes it holds. */
  record(): void {
    const { nowUs } = this.env.time;
    const tokens = this.lease.leftMs === 0 ? new Map<string, number>() : this.tokens();
    for (const resource of [...this.now.keys()])
      if (!tokens.has(resource)) this.now.delete(resource);
    for (const [resource, token] of tokens) {
      const now = this.now.get(resource);
      if (now?.token === token) now.toUs = nowUs;
      else {
        const interval = { resource, by: this.name, token, fromUs: nowUs, toUs: nowUs };
        this.now.set(resource, interval);
        this.env.held.push(interval);
      }
    }
  }

  /**
   * Schedules the next renewal. Meanwhile the wall clock may jump or the machine may be suspended.
   */
  protected renewLater(): void {
    const { random, time } = this.env;
    const roll = random.unit();
    let waitMs = random.between(100, leaseMs / 2);
    if (roll < 0.03 && this.name !== "ann") {
      this.machine.jump(random.pick([-500, 500, -60_000, 60_000]));
    } else if (roll < 0.04 && this.name === "ann") {
      // Never combined with a backward clock jump: a process cannot detect both at once.
      waitMs = random.pick([500, 2_500, 8_000]);
      this.sinceMs = this.clock.monotonicMs() + this.sleptMs;
      const startedMs = waitMs;
      time.after(waitMs * 1_000, () => {
        this.sinceMs = null;
        this.sleptMs += startedMs;
      });
    }
    time.after(waitMs * 1_000 + 1, () => this.renew());
  }
}
