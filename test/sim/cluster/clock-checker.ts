/**
 * Wrong clocks at startup and their correction, and the checks of the shards' wall time: one node's
 * clock is never believed, and a majority's is followed within a minute.
 */

import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { schedulesOf } from "../../../src/server/features/schedules/state.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import type { ClusterSim } from "./cluster-sim.ts";
import { epochMs, hasOnlyOneClockAhead } from "./scenario.ts";

/** Covers the tolerance of the shards, and the drift during a step's hold time, in ms. */
const toleranceMs = 3_000;
/** The longest interval of the workload's schedule, in ms. */
const everyMsMax = 120_000;
const shortJumpMs = 180_000 + toleranceMs;
const sampleUs = 50_000;

export class ClockChecker {
  private readonly sim: ClusterSim;
  private readonly random: Stream;

  constructor(sim: ClusterSim) {
    this.sim = sim;
    this.random = new Stream(sim.scenario.seed, "wrong clocks");
  }

  /** Call before the nodes start. */
  start(): void {
    const { nodes, scenario, time } = this.sim;
    const { wrongClocks, faultMs } = scenario;
    if (wrongClocks === null) return;
    const { nodes: which, byMs } = wrongClocks;
    const machines = (which === "all" ? nodes : nodes.slice(0, 1)).map(({ machine }) => machine);
    const jump = (ms: number) => {
      for (const machine of machines) machine.jump(ms);
    };
    jump(byMs);
    // A single clock is corrected, and then goes wrong and is corrected once more.
    const times = (which === "all" ? [0] : [0, 0, 0]).map(() => this.random.between(0, faultMs));
    for (const [i, atMs] of times.sort((a, b) => a - b).entries()) {
      time.after(atMs * 1000, () => jump(i % 2 === 0 ? -byMs : byMs));
    }
    if (hasOnlyOneClockAhead(scenario)) this.checkNotAhead();
  }

  private checkNotAhead(): void {
    const { time, scenario } = this.sim;
    if (this.sim.over) return;
    const { offsetMs, rate } = scenario.clocks;
    const latestMs = epochMs + offsetMs + (time.nowUs / 1000) * (1 + rate) + toleranceMs;
    for (const shard of this.leaders()) {
      const aheadMs = Math.max(shard.state.wallMs, lastScheduledMs(shard)) - latestMs;
      this.sim.guard(() => must(aheadMs <= 0, "one node's clock is not believed", aheadMs));
    }
    time.after(sampleUs, () => this.checkNotAhead());
  }

  /** Whether every shard's wall time, and its schedules, agree with the clocks of a majority. */
  get isFollowed(): boolean {
    return this.leaders().every((shard) => {
      const { voters } = shard.consensus.raft.membership;
      const clocks = this.sim.nodes
        .filter(({ storeId }) => storeId !== null && voters.includes(storeId))
        .map(({ machine }) => machine.wallMs());
      const wallMs = shard.now() + shard.state.wall.offsetMs;
      const later = clocks.filter((ms) => ms > wallMs + toleranceMs).length;
      const earlier = clocks.filter((ms) => ms < wallMs - toleranceMs).length;
      const isContradicted = 2 * Math.max(later, earlier) > voters.length;
      return !isContradicted && !isSilenced(shard, wallMs);
    });
  }

  private leaders(): LiveShard[] {
    return this.sim.shardIds.flatMap((id) => this.sim.leaderOf(id)?.shards[id] ?? []);
  }
}

function lastScheduledMs({ state }: LiveShard): number {
  return Math.max(0, ...[...schedulesOf(state).all()].map(({ lastMs }) => lastMs));
}

/**
 * Returns whether a schedule waits for a later time although its next times have not run yet.
 * clocks.md: after a jump of up to three minutes, it does not run before its creation.
 */
function isSilenced({ state }: LiveShard, wallMs: number): boolean {
  return [...schedulesOf(state).all()].some((schedule) => {
    const firstRunMs = schedule.covered[0]?.afterMs ?? Number.POSITIVE_INFINITY;
    return schedule.lastMs > wallMs + shortJumpMs && firstRunMs > wallMs + everyMsMax;
  });
}
