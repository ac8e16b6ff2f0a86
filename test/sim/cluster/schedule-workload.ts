/**
 * Schedule workload: one schedule and its worker. Despite leader and clock faults, each scheduled
 * time gets exactly one task.
 */

import { type ShardId, toShardId } from "../../../src/common/base/brand.ts";
import { QueueError } from "../../../src/common/base/errors.ts";
import { finishSlices } from "../../../src/common/base/fair-scheduler.ts";
import { formatTaskId } from "../../../src/common/base/task/id.ts";
import { decodeMetadata } from "../../../src/common/base/task/metadata.ts";
import type { Command } from "../../../src/engine/queue/registry.ts";
import { ZoneCalendar } from "../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../src/server/features/schedules/calendar/zone-rules.ts";
import { schedulesOf } from "../../../src/server/features/schedules/state.ts";
import type { Grant } from "../../../src/server/router/router.ts";
import { recordsOf } from "../../unit/engine/queue/ops.ts";
import { must } from "../violation.ts";
import { sendRequest } from "./clients.ts";
import type { ClusterSim } from "./cluster-sim.ts";

const home: ShardId = toShardId(0);
const tenant = "ticks";
const name = "tick";

/** Returns a calendar with a single time zone, UTC. */
export function simCalendar(): ZoneCalendar {
  const zones = ["Etc/UTC|UTC|0|0||"];
  return new ZoneCalendar(new ZoneRules({ version: "sim", zones, links: ["Etc/UTC|UTC"] }));
}

export class ScheduleWorkload {
  private readonly sim: ClusterSim;
  private readonly when: string;
  private readonly everyMs: number;
  /** Task ids by scheduled time. */
  private readonly tasks = new Map<number, string>();
  /** The wall times at which the schedule may have been created. */
  private readonly creationTimes: number[] = [];

  constructor(sim: ClusterSim) {
    this.sim = sim;
    // A one-hour clock jump makes all runs of that hour due.
    const { faults, wrongClocks } = sim.scenario;
    this.everyMs = faults.has("jump") || (wrongClocks?.byMs ?? 0) < 0 ? 120_000 : 1_000;
    this.when = finishSlices(simCalendar().normalize({ everySeconds: this.everyMs / 1000 }));
  }

  start(): void {
    this.set();
    this.work();
  }

  /** Sets the schedule repeatedly, as deployments do. */
  private set(): void {
    const { sim, when } = this;
    if (sim.draining) {
      this.pause();
      return;
    }
    const record = recordsOf([{ payload: "tick", max: 1000, delayMs: 0, runAtMs: 0 }]);
    const policies = {
      overlap: "allow",
      missed: "all",
      missedMs: 7 * 86_400_000,
      maxRuns: 0,
    } as const;
    const identity = { tenant, name, when, shiftMs: 0, spreadMs: 0, ...policies };
    const definition = { ...identity, queue: "q", priority: 0, record };
    const createCommand = (fromMs: number): Command => {
      if (!this.schedule) this.creationTimes.push(fromMs);
      return { kind: "setSchedule", tenant, definition, fromMs, schedulesMax: 10 };
    };
    this.submit(createCommand, (isDone) => {
      sim.time.after(isDone ? 2_000_000 : 100_000, () => this.set());
    });
  }

  /**
   * Pauses the schedule. Polls the leader's state, because a request that timed out may still
   * create it.
   */
  private pause(): void {
    const { sim, schedule } = this;
    if (sim.over) return;
    const again = () => sim.time.after(50_000, () => this.pause());
    if (!schedule || schedule.isPaused) {
      again();
      return;
    }
    const createCommand = (fromMs: number): Command => {
      return { kind: "changeSchedule", tenant, name, action: "pause", fromMs };
    };
    this.submit(createCommand, again);
  }

  private get schedule() {
    const state = this.sim.leaderOf(home)?.shards[0]?.state;
    return state && schedulesOf(state).find(tenant, name);
  }

  private submit(
    createCommand: (fromMs: number) => Command,
    then: (isDone: boolean) => void,
  ): void {
    const { sim } = this;
    sendRequest<boolean>(
      sim,
      (router, done) => {
        const leader = sim.leaderOf(home);
        if (!leader) {
          sim.time.after(1_000, () => done(false));
          return;
        }
        try {
          router.routes.target(home, true).submit(createCommand(leader.machine.wallMs()), 100, {
            done: (result) => done(result.kind === "scheduled" && result.code === 0),
            failed: () => done(false),
          });
        } catch (error) {
          if (!(error instanceof QueueError)) throw error;
          sim.time.after(1_000, () => done(false));
        }
      },
      (isDone) => then(isDone === true),
    );
  }

  private work(): void {
    const { sim } = this;
    if (sim.over) return;
    sendRequest<null>(
      sim,
      (router, done) => {
        const request = { tenant, queues: null, bytesMax: 1_000_000, workerId: "ticker" };
        router.claim({ ...request, count: 100, leaseMs: 2_000, waitMs: 300 }, (outcome) => {
          if (outcome.kind !== "granted") {
            done(null);
            return;
          }
          const batch = router.settleBatch(tenant, "ticker");
          for (const grant of outcome.grants) {
            this.record(grant);
            for (let i = 0; i < grant.count; i++) {
              batch.complete(grant.ids, 16 * i, grant.leaseToken, null);
            }
          }
          batch.send(() => done(null));
        });
      },
      () => sim.time.after(50_000, () => this.work()),
    );
  }

  private record({ ids, count, metadata }: Grant): void {
    for (let i = 0; i < count; i++) {
      const id = formatTaskId(ids, 16 * i);
      const { scheduledAt = "" } = decodeMetadata(metadata?.[i] ?? Buffer.alloc(6));
      const time = Date.parse(scheduledAt);
      const known = this.tasks.get(time) ?? id;
      must(known === id, "one task per scheduled time", scheduledAt, known, id);
      this.tasks.set(time, id);
    }
  }

  /** Whether every task of the schedule has finished. */
  get isDone(): boolean {
    const state = this.sim.leaderOf(home)?.shards[0]?.state;
    if (!state) return false;
    const { schedule } = this;
    if (!schedule) return true;
    const queue = state.findQueue(tenant, "q");
    if (!schedule.isPaused) return false;
    return !queue || queue.readyTotal + queue.leased + queue.delayed === 0;
  }

  check(): void {
    const { schedule } = this;
    if (!schedule) return;
    const times = [...this.tasks.keys()].sort((a, b) => a - b);
    must(
      times.length === schedule.runCount,
      "every scheduled task is claimed",
      times.length,
      schedule.runCount,
    );
    // A schedule remembers too few ranges to tell the gaps of several steps back from its runs.
    const { steps = [] } = this.sim.leaderOf(home)?.shards[0]?.state.wall ?? {};
    const back = steps.filter(
      ({ offsetMs }, i) => offsetMs < (steps[i - 1]?.offsetMs ?? 0) - 60_000,
    );
    if (back.length > 1) return;
    for (const [i, time] of times.slice(1).entries()) {
      // The correction of a clock that was set back does not fill in the times before the creation.
      const isFirstAfter = (createdMs: number) =>
        time - this.everyMs <= createdMs && createdMs <= time;
      if (this.creationTimes.some(isFirstAfter)) continue;
      const expected = (times[i] as number) + this.everyMs;
      // The times after a step back have not been reached again.
      if (expected > schedule.lastMs) break;
      must(time === expected, "no scheduled time is skipped", time, expected);
    }
  }
}
