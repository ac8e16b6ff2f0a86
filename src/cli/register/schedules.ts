/** Commands about schedules. */
import {
  runSchedule,
  runScheduleList,
  runSchedulePreview,
  runScheduleSet,
  scheduleFlags,
} from "../commands/schedule.ts";
import type { Registry } from "../registry.ts";

export function registerSchedules({ program, act }: Registry): void {
  const schedule = program
    .command("schedule")
    .description("manage schedules, which create tasks at set times")
    .addHelpText("after", examples);
  scheduleFlags.set
    .addTo(schedule.command("set <name> <queue> [payload]"))
    .description("create or edit a schedule; an edit keeps its count of runs")
    .action(act(runScheduleSet));
  schedule
    .command("list")
    .description("print all schedules with their next run times")
    .action(act((session) => runScheduleList(session)));
  scheduleFlags.preview
    .addTo(schedule.command("preview"))
    .description("print when a rule would run; nothing is saved")
    .action(act((session, _, flags) => runSchedulePreview(session, flags)));
  for (const [verb, description] of [
    ["get", "print one schedule with its last tasks"],
    ["pause", "stop creating tasks until resumed"],
    ["resume", "continue with the next run time"],
    ["delete", "delete the schedule; its tasks are kept"],
  ] as const) {
    schedule
      .command(`${verb} <name>`)
      .description(description)
      .action(act((session, args, flags) => runSchedule(session, verb, args, flags)));
  }
  scheduleFlags.run
    .addTo(schedule.command("run <name>"))
    .description("create a task now, subject to the overlap policy")
    .action(act((session, args, flags) => runSchedule(session, "run", args, flags)));
  scheduleFlags.backfill
    .addTo(schedule.command("backfill <name>"))
    .description("create the tasks for a past time range")
    .action(act((session, args, flags) => runSchedule(session, "backfill", args, flags)));
}

const examples = `
Examples:
  quorumq schedule preview --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule set report reports '{"kind":"daily"}' --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule backfill report --from 2026-12-01T00:00:00Z --to 2026-12-08T00:00:00Z`;
