/** Schedules whose runs are not admitted. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  defaultTenantQuotas,
  type TenantQuotas,
} from "../../../../../src/common/base/constants/tenancy.ts";
import { finishSlices } from "../../../../../src/common/base/fair-scheduler.ts";
import {
  LeaderJobScheduler,
  type LeaderJobSchedulerDeps,
} from "../../../../../src/engine/shard/job-scheduler.ts";
import type { Shard } from "../../../../../src/engine/shard/shard-port.ts";
import { scheduleModule } from "../../../../../src/server/features/schedules/commands.ts";
import { findScheduleProblems } from "../../../../../src/server/features/schedules/health.ts";
import { schedulePositions } from "../../../../../src/server/features/schedules/rewind.ts";
import { schedulesOf } from "../../../../../src/server/features/schedules/state.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { Admission } from "../../../../../src/server/router/admission.ts";
import { ManualEffects } from "../../../clients/typescript/manual-effects.ts";
import { at, calendar, Harness } from "./harness.ts";

class Limited extends Harness {
  readonly admission: Admission;

  constructor(quotas: Partial<TenantQuotas> = {}) {
    super();
    this.admission = new Admission({
      registry: moduleRegistry,
      shards: [{ state: this.state } as Shard],
      poolBytes: 2 ** 26,
      quotas: { ...defaultTenantQuotas, ...quotas },
    });
  }

  private get shard(): Shard {
    const store: Shard["store"] = {
      block: (key) => this.state.block(key) ?? null,
      row: () => null,
    };
    return { state: this.state, store } as Shard;
  }

  /** Runs the leader job until nothing is due, and returns the number of commands logged. */
  tick(time: string): number {
    const { leaderJob } = scheduleModule;
    for (let steps = 0; steps < 100; steps++) {
      const admission = this.admission.openTicket(this.shard);
      const now = { queueMs: at(time), wallMs: at(time), calendar, admission };
      if (leaderJob.wait(this.state, now) > 0) return steps;
      this.apply(leaderJob.command(this.state, now), now.queueMs);
      admission.release();
    }
    assert.fail("the leader job terminates");
  }

  get reasons(): string {
    return [...schedulesOf(this.state).blocked.values()].join();
  }
}

for (const [overlap, made] of [
  ["skip", 1],
  ["cancel", 3],
] as const) {
  test(`overlap: ${overlap} is not blocked by the schedule's own task`, () => {
    const harness = new Limited({ tasks: 1 });
    harness.set({ overlap });
    for (const time of ["12:01:00", "12:02:00", "12:03:00"]) harness.tick(time);
    assert.equal(harness.reasons, "");
    assert.equal(schedulesOf(harness.state).counts.made, made);
    assert.equal(harness.admission.usage.tasks("t"), 1);
  });
}

const resumed = {
  skip: ["12:05:00"],
  once: ["12:04:00", "12:05:00"],
  all: ["12:02:00", "12:03:00", "12:04:00", "12:05:00"],
} as const;

for (const missed of ["skip", "once", "all"] as const) {
  test(`at the disk reserve a schedule logs nothing, and resumes by missed: ${missed}`, () => {
    const harness = new Limited();
    harness.set({ missed });
    harness.tick("12:01:00");
    harness.admission.setSpaceLevel("no_creates");
    for (const time of ["12:02:00", "12:03:00", "12:05:00"]) assert.equal(harness.tick(time), 0);
    const [warning, ...others] = finishSlices(findScheduleProblems(harness.state, at("12:05:00")));
    assert.deepEqual([warning?.kind, warning?.about, others], ["blocked_schedule", "t/q", []]);
    assert.match(warning?.text ?? "", /disk reserve/);
    harness.admission.setSpaceLevel("ok");
    harness.tick("12:05:30");
    assert.deepEqual(harness.times(), ["12:01:00", ...resumed[missed]]);
    assert.equal(harness.reasons, "");
  });
}

test("a task quota blocks only its tenant, whose schedule catches up as capacity returns", () => {
  const harness = new Limited({ tasks: 3 });
  harness.set({ missed: "all" });
  harness.set({ tenant: "u", queue: "other" }, { everySeconds: 60 }, "12:05:30");
  harness.tick("12:05:10");
  assert.deepEqual(harness.times(), ["12:01:00", "12:02:00", "12:03:00"]);
  harness.tick("12:06:00");
  assert.deepEqual(harness.times("other"), ["12:06:00"]);
  assert.match(harness.reasons, /^the tenant has 3 unfinished tasks \(tenants\.tasks\)$/);
  harness.finish();
  harness.tick("12:06:01");
  assert.deepEqual(harness.times().slice(3), ["12:04:00", "12:05:00", "12:06:00"]);
});

test("schedules that are due together share the quotas", () => {
  for (const quotas of [{ tasks: 1 }, { queues: 1 }]) {
    const harness = new Limited(quotas);
    for (const name of ["a", "b"]) harness.set({ name, queue: name });
    harness.tick("12:00:31");
    harness.tick("12:01:00");
    assert.equal(harness.times("a").length + harness.times("b").length, 1);
    assert.match(harness.reasons, /tenants\./);
  }
});

test("a schedule is not blocked before its run is due", () => {
  const harness = new Limited();
  harness.set({});
  harness.admission.setMemoryPressure("memory is short");
  harness.tick("12:00:31");
  assert.equal(harness.reasons, "");
  harness.tick("12:01:00");
  assert.equal(harness.reasons, "memory is short");
  harness.change("delete", "12:01:01");
  assert.equal(harness.reasons, "");
});

test("the waiting runs of a backfill wait for admission too", () => {
  const harness = new Limited();
  harness.set({}, { cron: "@yearly" });
  const backfill = ["10:00:00", "11:00:00"].map((time) => ({ atMs: at(time), key: "" }));
  const request = { tenant: "t", name: "s", overlap: "wait", toMs: 0, backfill } as const;
  harness.apply({ kind: "requestRuns", ...request, nowMs: at("12:00:30") });
  harness.tick("12:00:31");
  harness.finish();
  harness.admission.setSpaceLevel("no_creates");
  assert.equal(harness.tick("12:00:40"), 0);
  harness.admission.setSpaceLevel("ok");
  harness.tick("12:00:41");
  assert.deepEqual(harness.times(), ["10:00:00", "11:00:00"]);
});

test("a schedule that was blocked while the clock was ahead runs after the correction", () => {
  const harness = new Limited();
  harness.set({});
  harness.tick("12:00:31");
  harness.admission.setSpaceLevel("no_creates");
  harness.tick("20:00:00");
  harness.admission.setSpaceLevel("ok");
  schedulePositions.rewind(harness.state, false);
  harness.tick("12:01:00");
  assert.deepEqual(harness.times(), ["12:01:00"]);
});

test("only expiry continues while the disk is completely full", () => {
  const { state, admission } = new Limited();
  const effects = new ManualEffects();
  const { timers, clock } = effects;
  state.due.add(state.overlay, clock.wallMs(), "block");
  const submitted: string[] = [];
  const leaderJob = {
    admission: "settle",
    watches: () => null,
    wait: () => 0,
    command: () => ({ kind: "other" }),
  };
  const jobs = new LeaderJobScheduler({
    state,
    timers,
    clock: { now: clock.wallMs },
    wall: clock,
    registry: { modules: [{ leaderJob }] },
    isServing: () => true,
    openTicket: () => admission.openTicket({ state } as Shard),
    submit: ({ kind }: { kind: string }) => submitted.push(kind),
  } as unknown as LeaderJobSchedulerDeps);
  admission.setSpaceLevel("stop");
  jobs.poll();
  assert.deepEqual(submitted, ["expire"]);
  admission.setSpaceLevel("last");
  effects.advance(1000);
  assert.deepEqual(submitted, ["expire", "other"]);
});
