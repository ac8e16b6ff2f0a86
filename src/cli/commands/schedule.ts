/** `quorumq schedule`: manages schedules. */

import {
  type ScheduleCalls,
  scheduledTaskNames,
} from "../../clients/typescript/namespaces/schedules.ts";
import type {
  RequestedRunRecord,
  ScheduleRecord,
  ScheduleRunRecord,
} from "../../common/api/generated/types.ts";
import { parseName, parseQueue } from "../flags.ts";
import { jsonBytes } from "../inputs.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

const setFlags = requestFlags("setSchedule", "queue", "payload");
const previewFlags = requestFlags("previewSchedule");
const runFlags = requestFlags("runSchedule");
const backfillFlags = requestFlags("backfillSchedule");

type ScheduleAction = (
  session: CliSession,
  schedules: ScheduleCalls,
  name: string,
  flags: object,
) => Promise<void>;

export function registerSchedules({ program, act }: Registry): void {
  const schedule = program
    .command("schedule")
    .description("manage schedules, which create tasks at set times")
    .addHelpText("after", examples);
  setFlags
    .addTo(schedule.command("set <name> <queue> [payload]"))
    .description("create or edit a schedule; an edit keeps its count of runs")
    .action(act(runScheduleSet));
  schedule
    .command("list")
    .description("print all schedules with their next run times")
    .action(
      act(async (session) => {
        const { schedules } = await session.viewClient();
        await session.output.list("schedules", schedules.list(), columns, row);
      }),
    );
  previewFlags
    .addTo(schedule.command("preview"))
    .description("print when a rule would run; nothing is saved")
    .action(
      act(async (session, _, flags) => {
        const options = previewFlags.read(flags);
        const times = await (await session.client()).schedules.preview(options);
        session.output.print({ times }, () => times);
      }),
    );
  const onSchedule = (verb: string, description: string, action: ScheduleAction) =>
    schedule
      .command(`${verb} <name>`)
      .description(description)
      .action(
        act(async (session, args, flags) => {
          const name = parseName("schedule", args);
          await action(session, (await session.client()).schedules, name, flags);
        }),
      );
  for (const [verb, description] of [
    ["get", "print one schedule with its last tasks"],
    ["pause", "stop creating tasks until resumed"],
    ["resume", "continue with the next run time"],
  ] as const) {
    onSchedule(verb, description, async (session, schedules, name) =>
      show(session, await schedules[verb](name)),
    );
  }
  onSchedule("delete", "delete the schedule; its tasks are kept", remove);
  runFlags.addTo(onSchedule("run", "create a task now, subject to the overlap policy", runNow));
  backfillFlags.addTo(onSchedule("backfill", "create the tasks for a past time range", backfill));
}

const examples = `
Examples:
  quorumq schedule preview --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule set report reports '{"kind":"daily"}' --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule backfill report --from 2026-12-01T00:00:00Z --to 2026-12-08T00:00:00Z`;

const remove: ScheduleAction = async ({ output }, schedules, name) => {
  await schedules.delete(name);
  output.print({ name, deleted: true }, () => [`${name} is deleted`]);
};

const runNow: ScheduleAction = async ({ output }, schedules, name, flags) => {
  const run = await schedules.run(name, runFlags.read(flags));
  output.print(run, () => [outcomeText(run)]);
};

const backfill: ScheduleAction = async ({ output }, schedules, name, flags) => {
  const runs = await schedules.backfill(name, backfillFlags.read(flags));
  output.print({ name, runs }, () => runs.map((run) => `${run.scheduledAt}  ${outcomeText(run)}`));
};

async function runScheduleSet(
  session: CliSession,
  [name = "", queue = "", payload = "{}"]: readonly string[],
  flags: object,
): Promise<void> {
  const task: Record<string, unknown> = {};
  const options: Record<string, unknown> = {};
  for (const [field, value] of Object.entries(setFlags.read(flags))) {
    (scheduledTaskNames.includes(field) ? task : options)[field] = value;
  }
  const given = { queue: parseQueue(queue), payload: jsonBytes(Buffer.from(payload), "payload") };
  const { schedules } = await session.client();
  show(session, await schedules.set(parseName("schedule", [name]), { ...task, ...given }, options));
}

function outcomeText({ outcome, taskId, canceledTaskIds }: RequestedRunRecord): string {
  if (taskId === undefined) return `${outcome} (overlap policy)`;
  return canceledTaskIds ? `${taskId}  canceled ${canceledTaskIds.join(", ")}` : taskId;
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
