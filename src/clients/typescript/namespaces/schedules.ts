/** `client.schedules`: creates tasks at given times. */

import { operations } from "../../../common/api/generated/operations.ts";
import type * as types from "../../../common/api/generated/types.ts";
import { type Api, inputOf } from "../http/api.ts";
import { withValue } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { BoundTask, Independent, UntypedTask } from "../tasks/definition.ts";
import { intercept, sealed } from "../tasks/outgoing.ts";
import { checkIndependent, isBoundTask, prepareScheduled } from "../tasks/prepare.ts";

/**
 * The options of a schedule. Set exactly one of `cron`, `rrule`, `everySeconds` and `times`. The options
 * of its tasks are given with the task.
 */
export interface ScheduleOptions
  extends Omit<types.SetScheduleRequest, keyof types.CreateTaskRequest>,
    CallOptions {}

/** `client.schedules`. Any token may read; changes require the role `producer`. */
export interface ScheduleCalls {
  /**
   * Creates or edits a schedule. The call is idempotent, so every deployment may repeat it. An edit
   * keeps `runCount` and the runs that are already due. To count from 0, delete the schedule first.
   *
   * @param name - 1..128 characters of A-Z a-z 0-9 . _ : -
   * @param task - the task of each run, with a payload of at most 64 KiB as JSON. It cannot have a
   *   delay, a run time or a unique key.
   * @throws QuorumQError invalid_argument, with `field` set to the invalid field
   * @example
   * await client.schedules.set("nightly", report.with({ kind: "daily" }), {
   *   cron: "0 2 * * *",
   *   timeZone: "Europe/Berlin",
   * });
   */
  set<After extends object>(
    name: string,
    task: (BoundTask<unknown, unknown, After> & Independent<After>) | UntypedTask,
    options: ScheduleOptions,
  ): Promise<types.ScheduleRecord>;
  /** Returns one schedule. @throws QuorumQError not_found */
  get(name: string, options?: CallOptions): Promise<types.ScheduleRecord>;
  /** Lists the tenant's schedules by name, 100 per page by default. */
  list(options?: types.ListSchedulesRequest & CallOptions): Listing<types.ScheduleRecord>;
  /** Deletes a schedule but not the tasks that it created. @throws QuorumQError not_found */
  delete(name: string, options?: CallOptions): Promise<void>;
  /** Pauses a schedule. It creates no tasks until it is resumed. */
  pause(name: string, options?: CallOptions): Promise<types.ScheduleRecord>;
  /** Resumes a schedule at its next run time. Runs that were due in the meantime are skipped. */
  resume(name: string, options?: CallOptions): Promise<types.ScheduleRecord>;
  /** Requests a run now, in addition to the scheduled ones. The overlap policy applies to it. */
  run(
    name: string,
    options?: types.RunScheduleRequest & CallOptions,
  ): Promise<types.RequestedRunRecord>;
  /**
   * Requests a run for each time in a past range, even for times that already ran. The overlap
   * policy applies to them. Repeating the call returns the tasks of the first call.
   * @throws QuorumQError overloaded if more than 1,000 runs would wait
   */
  backfill(
    name: string,
    options: types.BackfillScheduleRequest & CallOptions,
  ): Promise<readonly types.RequestedRunRecord[]>;
  /**
   * Returns the next run times of a rule in RFC 3339 format, without saving anything.
   */
  preview(options: types.PreviewScheduleRequest & CallOptions): Promise<readonly string[]>;
}

/** The fields of a schedule's request that describe its tasks. */
export const scheduledTaskNames = operations.setSchedule.fields.filter((name) =>
  operations.createTask.fields.includes(name),
);

export function createScheduleCalls(api: Api): ScheduleCalls {
  return {
    set: (name, task: BoundTask | UntypedTask, options) =>
      api.calls.run(async () => {
        const input = inputOf("setSchedule", options, scheduledTaskNames);
        if (isBoundTask(task)) checkIndependent(task.definition);
        const { extensions } = api;
        const names = new Set(scheduledTaskNames);
        const prepared = await prepareScheduled(task, names, "task", extensions.hidesValues);
        return intercept(extensions, "schedule", [prepared], async ([own = prepared]) => {
          const { payload, ...fields } = sealed(extensions, own);
          const body = withValue({ ...fields, ...input.fields }, "payload", payload);
          return api.request("setSchedule", [name], input, { body });
        });
      }),
    get: (name, options) => api.call("getSchedule", [name], options),
    list: (options) => api.list("listSchedules", "schedules", [], options),
    delete: async (name, options) => void (await api.call("deleteSchedule", [name], options)),
    pause: (name, options) => api.call("pauseSchedule", [name], options),
    resume: (name, options) => api.call("resumeSchedule", [name], options),
    run: (name, options) => api.call("runSchedule", [name], options, { isRepeatable: false }),
    async backfill(name, options) {
      const runs: types.RequestedRunRecord[] = [];
      for (let { fields, call } = inputOf("backfillSchedule", options); ;) {
        const step = await api.send("backfillSchedule", [name], { fields, call });
        runs.push(...step.runs);
        if (step.next === undefined) return runs;
        fields = { ...fields, from: step.next };
      }
    },
    preview: async (options) =>
      (await api.call("previewSchedule", [], options, { changes: false })).times,
  };
}
