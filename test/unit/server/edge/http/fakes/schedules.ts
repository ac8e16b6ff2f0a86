/** A fake schedule service with the real calendar and one fixed schedule. */

import { ByteWriter } from "../../../../../../src/common/base/bytes.ts";
import { QueueError } from "../../../../../../src/common/base/errors.ts";
import { finishSlices } from "../../../../../../src/common/base/fair-scheduler.ts";
import { ZoneCalendar } from "../../../../../../src/server/features/schedules/calendar/calendar.ts";
import { ZoneRules } from "../../../../../../src/server/features/schedules/calendar/zone-rules.ts";
import {
  encodeRecord,
  type NewSchedule,
  type RequestedRunView,
  type RunView,
  type ScheduleService,
  type ScheduleView,
  timesOf,
} from "../../../../../../src/server/features/schedules/service.ts";
import { packedZones } from "../../../features/schedules/calendar/zones.ts";

const calendar = new ZoneCalendar(new ZoneRules(packedZones()));
const run: RunView = {
  taskId: "01890a5d-ac96-774b-bcce-b30209900000",
  atMs: 1_800_000_000_000,
  isManual: true,
  isMoved: false,
};

const requested: RequestedRunView = { ...run, outcome: "created", canceledTaskIds: [] };

function nightly(): NewSchedule {
  const record = new ByteWriter(16);
  const payload = Buffer.from("{}");
  encodeRecord(record, 5, null, { bytes: payload, from: 0, to: payload.length });
  const how = { overlap: "allow", missed: "once", missedMs: 1000, maxRuns: 0 } as const;
  const what = { name: "nightly", when: { cron: "@daily" }, spreadMs: 0, ...how };
  return { ...what, queue: "mail", priority: 0, record: record.finish() };
}

export class FakeSchedules implements Pick<ScheduleService, keyof ScheduleService> {
  /** The schedules that were set, oldest first. */
  readonly sets: NewSchedule[] = [];

  async set(_tenant: string, schedule: NewSchedule): Promise<void> {
    this.sets.push(schedule);
  }

  async get(tenant: string, name: string): Promise<ScheduleView> {
    const stored = this.sets.findLast((one) => one.name === name);
    if (!stored && name === "absent") throw new QueueError("not_found", "no such schedule");
    const schedule = stored ?? { ...nightly(), name };
    const when = finishSlices(calendar.normalize(schedule.when));
    const progress = { isPaused: false, isHeld: false, nextMs: run.atMs, runCount: 1, runs: [run] };
    return {
      ...schedule,
      tenant,
      when,
      shiftMs: 0,
      shard: 0,
      incarnation: 1,
      waitingRuns: 0,
      ...progress,
    };
  }

  async list(tenant: string) {
    return { schedules: [await this.get(tenant, "nightly")], next: "nightly" };
  }

  change(): Promise<void> {
    return Promise.resolve();
  }

  run(): Promise<RequestedRunView> {
    return Promise.resolve(requested);
  }

  backfill(_view: ScheduleView, times: readonly number[]): Promise<RequestedRunView[]> {
    return Promise.resolve(times.map((atMs) => ({ ...requested, atMs })));
  }

  times(...[when, bounds]: Parameters<ScheduleService["times"]>) {
    return timesOf(calendar, when, bounds);
  }
}
