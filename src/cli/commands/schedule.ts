/** `quorumq schedule`: manages schedules. */

import { scheduledTaskNames } from "../../clients/typescript/namespaces/schedules.ts";
import type {
  RequestedRunRecord,
  ScheduleRecord,
  ScheduleRunRecord,
} from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import { jsonBytes } from "../inputs.ts";
import type { Cell } from "../output.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

export const scheduleFlags = {
  set: requestFlags("setSchedule", "queue", "payload"),
  preview: requestFlags("previewSchedule"),
  run: requestFlags("runSchedule"),
  backfill: requestFlags("backfillSchedule"),
};

export type ScheduleVerb = "get" | "run" | "pause" | "resume" | "delete" | "backfill";

export async function runScheduleSet(
  session: CliSession,
  [name = "", queue = "", payload = "{}"]: readonly string[],
  flags: object,
): Promise<number> {
  const task: Record<string, unknown> = {};
  const options: Record<string, unknown> = {};
  for (const [field, value] of Object.entries(scheduleFlags.set.read(flags))) {
    (scheduledTaskNames.includes(field) ? task : options)[field] = value;
  }
  const given = { queue: parseQueue(queue), payload: jsonBytes(Buffer.from(payload), "payload") };
  const { schedules } = await session.client();
  show(session, await schedules.set(parseName(name), { ...task, ...given }, options));
  return cliExitCodes.ok;
}

export async function runScheduleList(session: CliSession): Promise<number> {
  const client = await session.client();
  return session.output.list("schedules", client.schedules.list(), columns, row);
}

export async function runSchedulePreview(session: CliSession, flags: object): Promise<number> {
  const options = scheduleFlags.preview.read(flags);
  const times = await (await session.client()).schedules.preview(options);
  session.output.print({ times }, () => times);
  return cliExitCodes.ok;
}

export async function runSchedule(
  session: CliSession,
  verb: ScheduleVerb,
  args: readonly string[],
  flags: object,
): Promise<number> {
  const name = parseName(args[0] ?? "");
  const client = await session.client();
  const { output } = session;
  switch (verb) {
    case "get":
      show(session, await client.schedules.get(name));
      break;
    case "pause":
      show(session, await client.schedules.pause(name));
      break;
    case "resume":
      show(session, await client.schedules.resume(name));
      break;
    case "run": {
      const run = await client.schedules.run(name, scheduleFlags.run.read(flags));
      output.print(run, () => [outcomeText(run)]);
      break;
    }
    case "delete":
      await client.schedules.delete(name);
      output.print({ name, deleted: true }, () => [`${name} is deleted`]);
      break;
    case "backfill": {
      const runs = await client.schedules.backfill(name, scheduleFlags.backfill.read(flags));
      const line = (run: RequestedRunRecord) => `${run.scheduledAt}  ${outcomeText(run)}`;
      output.print({ name, runs }, () => runs.map(line));
      break;
    }
  }
  return cliExitCodes.ok;
}

function outcomeText({ outcome, taskId, canceledTaskIds }: RequestedRunRecord): string {
  if (taskId === undefined) return `${outcome} (overlap policy)`;
  return canceledTaskIds ? `${taskId}  canceled ${canceledTaskIds.join(", ")}` : taskId;
}

function parseName(name: string): string {
  if (!/^[A-Za-z0-9._:-]{1,128}$/u.test(name))
    throw usageError(`"${name}" is not a valid schedule name`);
  return name;
}

function show({ output }: CliSession, schedule: ScheduleRecord): void {
  output.print(schedule, () => [
    output.table(columns, [row(schedule)]),
    ...(schedule.blockedReason ? [`blocked: ${schedule.blockedReason}`] : []),
    ...schedule.lastRuns.map(runLine),
  ]);
}

function runLine({ scheduledAt, taskId, manual }: ScheduleRunRecord): string {
  return `${scheduledAt}  ${taskId}${manual ? "  manual" : ""}`;
}

const columns = ["SCHEDULE", "QUEUE", "WHEN", "TIME ZONE", "STATE", "NEXT", "RUNS"];

function row(schedule: ScheduleRecord): readonly Cell[] {
  const { name, queue, cron, rrule, everySeconds, times = [] } = schedule;
  const when =
    cron ?? rrule ?? (everySeconds ? `every ${everySeconds} s` : `${times.length} times`);
  const { timeZone, state, nextAt, runCount } = schedule;
  return [name, queue, when, timeZone, state, nextAt ?? "-", runCount];
}
