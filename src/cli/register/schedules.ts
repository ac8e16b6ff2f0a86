/** Commands about schedules. */
import type { Command } from "commander";
import {
  type RuleFlags,
  runSchedule,
  runScheduleList,
  runSchedulePreview,
  runScheduleSet,
  type SetFlags,
} from "../commands/schedule.ts";
import type { Registry } from "../registry.ts";

export function registerSchedules({ program, act }: Registry): void {
  const schedule = program
    .command("schedule")
    .description("manage schedules, which create tasks at set times")
    .addHelpText("after", examples);
  withRule(schedule.command("set <name> <queue> [payload]"))
    .description("create or edit a schedule; an edit keeps its count of runs")
    .option("-p, --priority <0-9>", "priority of the created tasks")
    .option("--max-attempts <n>", "maximum attempts of the created tasks")
    .option("--spread <duration>", "delay each run by a fixed offset within this window")
    .option("--overlap <choice>", "if the previous run is unfinished: allow, skip, wait, cancel")
    .option("--missed <choice>", "policy for runs over a minute late: skip, once, all")
    .option("--missed-within <duration>", "skip missed runs older than this")
    .option("--max-runs <n>", "stop after this many runs")
    .action(act<SetFlags>(runScheduleSet));
  schedule
    .command("list")
    .description("print all schedules with their next run times")
    .action(act<RuleFlags>((session) => runScheduleList(session)));
  withRule(schedule.command("preview"))
    .description("print when a rule would run; nothing is saved")
    .option("--from <time>", "print run times after this time")
    .option("-n, --count <n>", "number of run times to print")
    .action(act<RuleFlags>((session, _, flags) => runSchedulePreview(session, flags)));
  for (const [verb, description] of [
    ["get", "print one schedule with its last tasks"],
    ["pause", "stop creating tasks until resumed"],
    ["resume", "continue with the next run time"],
    ["delete", "delete the schedule; its tasks are kept"],
  ] as const) {
    schedule
      .command(`${verb} <name>`)
      .description(description)
      .action(act<RuleFlags>((session, args, flags) => runSchedule(session, verb, args, flags)));
  }
  const overlap = "allow, skip, wait, cancel (default: the schedule's policy)";
  schedule
    .command("run <name>")
    .description("create a task now, subject to the overlap policy")
    .option("--overlap <choice>", overlap)
    .action(act<RuleFlags>((session, args, flags) => runSchedule(session, "run", args, flags)));
  schedule
    .command("backfill <name>")
    .description("create the tasks for a past time range")
    .requiredOption("--from <time>", "start of the range, RFC 3339")
    .requiredOption("--to <time>", "end of the range, RFC 3339")
    .option("--overlap <choice>", overlap)
    .action(
      act<RuleFlags>((session, args, flags) => runSchedule(session, "backfill", args, flags)),
    );
}

function withRule(command: Command): Command {
  return command
    .option("--cron <expression>", "five fields, six with seconds first, or @daily")
    .option("--rrule <rule>", "RFC 5545 recurrence rule; requires --start-at")
    .option("--every <duration>", "fixed interval")
    .option("--times <time...>", "individual run times, RFC 3339")
    .option("-z, --time-zone <name>", "IANA time zone, such as Europe/Berlin (default: UTC)")
    .option("--start-at <time>", "earliest run time")
    .option("--end-at <time>", "latest run time")
    .option("--skipped-time <choice>", "if a clock change skips the time: run, skip")
    .option("--repeated-time <choice>", "if a clock change repeats the time: once, twice");
}

const examples = `
Examples:
  quorumq schedule preview --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule set report reports '{"kind":"daily"}' --cron "0 6 * * MON-FRI" -z Europe/Berlin
  quorumq schedule backfill report --from 2026-12-01T00:00:00Z --to 2026-12-08T00:00:00Z`;
