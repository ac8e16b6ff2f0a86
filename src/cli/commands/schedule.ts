/** `quorumq schedule`: manages schedules. */
import { constants } from "../../base/constants/index.ts";
import type {
  ScheduleOptions,
  ScheduleRule,
  ScheduleRunRecord,
} from "../../client/http/types/schedules.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseChoice, parseCount, parseQueue, parseSeconds, parseTimeFlag } from "../flags.ts";
import { jsonBytes } from "../inputs.ts";
import type { RequestedRunRecord, ScheduleRecord } from "../old-records.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

export interface RuleFlags {
  readonly cron?: string;
  readonly rrule?: string;
  readonly every?: string;
  readonly at?: readonly string[];
  readonly timeZone?: string;
  readonly start?: string;
  readonly end?: string;
  readonly skippedTime?: string;
  readonly repeatedTime?: string;
  readonly from?: string;
  readonly to?: string;
  readonly count?: string;
  readonly overlap?: string;
}

export interface SetFlags extends RuleFlags {
  readonly priority?: string;
  readonly maxAttempts?: string;
  readonly spread?: string;
  readonly missed?: string;
  readonly missedWithin?: string;
  readonly maxRuns?: string;
}

export type ScheduleVerb = "show" | "run" | "pause" | "resume" | "delete" | "backfill";

export async function runScheduleSet(
  session: CliSession,
  [name = "", queue = "", payload = "{}"]: readonly string[],
  flags: SetFlags,
): Promise<number> {
  const http = await session.http();
  const bytes = jsonBytes(Buffer.from(payload), "payload");
  const options = { ...ruleOf(flags), ...optionsOf(flags) };
  show(session, await http.setSchedule(parseName(name), parseQueue(queue), bytes, options));
  return cliExitCodes.ok;
}

export async function runScheduleList(session: CliSession): Promise<number> {
  const http = await session.http();
  return session.output.list("schedules", http.allSchedules(), columns, row);
}

export async function runSchedulePreview(session: CliSession, flags: RuleFlags): Promise<number> {
  const { from, count } = flags;
  const times = await (await session.http()).previewSchedule(ruleOf(flags), {
    ...(from !== undefined && { from: parseTimeFlag("--from", from) }),
    ...(count !== undefined && {
      count: parseCount("--count", count, { min: 1, max: constants.schedulePreview }),
    }),
  });
  session.output.print({ times }, () => times);
  return cliExitCodes.ok;
}

export async function runSchedule(
  session: CliSession,
  verb: ScheduleVerb,
  args: readonly string[],
  flags: RuleFlags,
): Promise<number> {
  const name = parseName(args[0] ?? "");
  const http = await session.http();
  const { output } = session;
  switch (verb) {
    case "show":
      show(session, await http.schedule(name));
      break;
    case "pause":
      show(session, await http.pauseSchedule(name));
      break;
    case "resume":
      show(session, await http.resumeSchedule(name));
      break;
    case "run": {
      const run = await http.runSchedule(name, overlapOf(flags));
      output.print(run, () => [outcomeText(run)]);
      break;
    }
    case "delete":
      await http.deleteSchedule(name);
      output.print({ name, deleted: true }, () => [`${name} is deleted`]);
      break;
    case "backfill": {
      const [from, to] = [parseTimeFlag("--from", flags.from), parseTimeFlag("--to", flags.to)];
      const runs = await http.backfillSchedule(name, { from, to }, overlapOf(flags));
      const line = (run: RequestedRunRecord) => `${run.scheduledAt}  ${outcomeText(run)}`;
      output.print({ name, runs }, () => runs.map(line));
      break;
    }
  }
  return cliExitCodes.ok;
}

function ruleOf(flags: RuleFlags): ScheduleRule {
  const { cron, rrule, every, at, timeZone, start, end, skippedTime, repeatedTime } = flags;
  return {
    ...(cron !== undefined && { cron }),
    ...(rrule !== undefined && { rrule }),
    ...(every !== undefined && {
      everySeconds: parseCount("--every", every, { min: 1, max: constants.delaySecondsMax }),
    }),
    ...(at !== undefined && { times: at.map((time) => parseTimeFlag("--at", time)) }),
    ...(timeZone !== undefined && { timeZone }),
    ...(start !== undefined && { startAt: parseTimeFlag("--start", start) }),
    ...(end !== undefined && { endAt: parseTimeFlag("--end", end) }),
    ...(skippedTime !== undefined && {
      skippedTime: parseChoice("--skipped-time", skippedTime, ["run", "skip"] as const),
    }),
    ...(repeatedTime !== undefined && {
      repeatedTime: parseChoice("--repeated-time", repeatedTime, ["once", "twice"] as const),
    }),
  };
}

function optionsOf(flags: SetFlags): ScheduleOptions {
  const { priority, maxAttempts, spread, missed, missedWithin, maxRuns } = flags;
  const seconds = (flag: string, given: string) =>
    parseSeconds(flag, given, { min: 0, max: constants.delaySecondsMax });
  const missedRules = ["skip", "once", "all"] as const;
  return {
    ...(priority !== undefined && {
      priority: parseCount("--priority", priority, { min: 0, max: constants.priorityMax }),
    }),
    ...(maxAttempts !== undefined && {
      maxAttempts: parseCount("--max-attempts", maxAttempts, { min: 1, max: 1000 }),
    }),
    ...(spread !== undefined && { spreadSeconds: seconds("--spread", spread) }),
    ...overlapOf(flags),
    ...(missed !== undefined && { missed: parseChoice("--missed", missed, missedRules) }),
    ...(missedWithin !== undefined && {
      missedWithinSeconds: seconds("--missed-within", missedWithin),
    }),
    ...(maxRuns !== undefined && {
      maxRuns: parseCount("--max-runs", maxRuns, { min: 1, max: 1e9 }),
    }),
  };
}

function overlapOf({ overlap }: RuleFlags): Pick<ScheduleOptions, "overlap"> {
  const policies = ["allow", "skip", "wait", "cancel"] as const;
  return overlap === undefined ? {} : { overlap: parseChoice("--overlap", overlap, policies) };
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

function runLine({ scheduledAt, taskId, manual: asked }: ScheduleRunRecord): string {
  return `${scheduledAt}  ${taskId}${asked ? "  manual" : ""}`;
}

const columns = ["SCHEDULE", "QUEUE", "WHEN", "TIME ZONE", "STATE", "NEXT", "RUNS"];

function row(schedule: ScheduleRecord): readonly Cell[] {
  const { name, queue, cron, rrule, everySeconds, times = [] } = schedule;
  const when =
    cron ?? rrule ?? (everySeconds ? `every ${everySeconds} s` : `${times.length} times`);
  const { timeZone, state, nextAt = "-", runsMade } = schedule;
  return [name, queue, when, timeZone, state, nextAt, runsMade];
}
