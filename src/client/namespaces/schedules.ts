/** `client.schedules`: creates tasks at given times. */

import { checkList } from "../check-options.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { encodePath, formatTimeInput, withValue } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions, TimeInput, TimeRangeInput } from "../http/types/common.ts";
import type * as Schedules from "../http/types/schedules.ts";
import { memberOptionNames } from "../producer/create-input.ts";
import type { BoundTask, Independent, UntypedTask } from "../tasks/definition.ts";
import { checkIndependent, isBoundTask, prepareMember } from "../tasks/prepare.ts";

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
    options: Schedules.ScheduleOptions,
  ): Promise<Schedules.ScheduleRecord>;
  /** Returns one schedule. @throws QuorumQError not_found */
  get(name: string, options?: CallOptions): Promise<Schedules.ScheduleRecord>;
  /** Lists the tenant's schedules by name, 100 per page by default. */
  list(options?: PageOptions): Listing<Schedules.ScheduleRecord>;
  /** Deletes a schedule but not the tasks that it created. @throws QuorumQError not_found */
  delete(name: string, options?: CallOptions): Promise<void>;
  /** Pauses a schedule. It creates no tasks until it is resumed. */
  pause(name: string, options?: CallOptions): Promise<Schedules.ScheduleRecord>;
  /** Resumes a schedule at its next run time. Runs that were due in the meantime are skipped. */
  resume(name: string, options?: CallOptions): Promise<Schedules.ScheduleRecord>;
  /** Requests a run now, in addition to the scheduled ones. The overlap policy applies to it. */
  run(name: string, options?: Schedules.RequestRunOptions): Promise<Schedules.RequestedRunRecord>;
  /**
   * Requests a run for each time in a past range, even for times that already ran. The overlap
   * policy applies to them. Repeating the call returns the tasks of the first call.
   * @throws QuorumQError overloaded if more than 1,000 runs would wait
   */
  backfill(
    name: string,
    options: TimeRangeInput & Schedules.RequestRunOptions,
  ): Promise<readonly Schedules.RequestedRunRecord[]>;
  /**
   * Returns the next run times of a rule in RFC 3339 format, without saving anything.
   * @param options.from - return times after this one; defaults to now
   * @param options.count - the number of times, 1..100; defaults to 5
   */
  preview(
    options: Schedules.ScheduleRule &
      CallOptions & { readonly from?: TimeInput | undefined; readonly count?: number | undefined },
  ): Promise<readonly string[]>;
}

const ruleNames = [
  "cron",
  "rrule",
  "everySeconds",
  "times",
  "timeZone",
  "startAt",
  "endAt",
  "skippedTime",
  "repeatedTime",
] as const;

/** The options of a schedule, without those of its tasks. */
const scheduleOptionNames = [
  ...ruleNames,
  "spreadSeconds",
  "overlap",
  "missed",
  "missedWithinSeconds",
  "maxRuns",
] as const;

const taskNames = new Set(memberOptionNames);

export function createScheduleCalls(api: Api): ScheduleCalls {
  const pathOf = (name: string) => encodePath`/v1/schedules/${name}`;
  return {
    set: (name, task: BoundTask | UntypedTask, options) =>
      api.calls.run(async () => {
        const { fields: rule, call } = inputOf(options, scheduleOptionNames);
        if (isBoundTask(task)) checkIndependent(task.definition);
        const { fields, payload } = await prepareMember(task, taskNames, "task");
        const body = withValue({ ...fields, ...withTimes(rule) }, "payload", payload);
        return api.http.put("schedule", pathOf(name), call, { body });
      }),
    get: async (name, options) => api.get("schedule", pathOf(name), callOf(options)),
    list: (options) =>
      api.list("schedulePage", "schedules", () => [
        "/v1/schedules",
        inputOf(options, ["limit", "cursor"]),
      ]),
    delete: async (name, options) => api.delete("none", pathOf(name), callOf(options)),
    pause: async (name, options) => api.post("schedule", `${pathOf(name)}/pause`, callOf(options)),
    resume: async (name, options) =>
      api.post("schedule", `${pathOf(name)}/resume`, callOf(options)),
    async run(name, options) {
      const input = inputOf(options, ["overlap"]);
      return api.post("requestedRun", `${pathOf(name)}/run`, input, { isRepeatable: false });
    },
    async backfill(name, options) {
      const input = inputOf(options, ["from", "to", "overlap"]);
      const runs: Schedules.RequestedRunRecord[] = [];
      for (let body: object = input.fields; ; ) {
        const step = await api.post("backfilled", `${pathOf(name)}/backfill`, input, { body });
        runs.push(...step.runs);
        if (step.next === undefined) return runs;
        body = { ...body, from: step.next };
      }
    },
    async preview(options) {
      const input = inputOf(options, [...ruleNames, "from", "count"]);
      const request = { body: withTimes(input.fields), changes: false };
      return (await api.post("runTimes", "/v1/schedules/preview", input, request)).times;
    },
  };
}

function withTimes(rule: Pick<Schedules.ScheduleRule, "times">): object {
  if (rule.times !== undefined) checkList("times", rule.times);
  return { ...rule, times: rule.times?.map((time) => formatTimeInput("times", time)) };
}
