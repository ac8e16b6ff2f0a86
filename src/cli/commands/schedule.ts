/** `quorumq schedule`: manages schedules. */
import { constants } from "../../base/constants/index.ts";
import type {
  RequestedRunRecord,
  ScheduleOptions,
  ScheduleRecord,
  ScheduleRule,
  ScheduleRunRecord,
} from "../../client/http/types/schedules.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import {
  definedOf,
  parseChoice,
  parseCount,
  parseQueue,
  parseSeconds,
  parseTimeFlag,
} from "../flags.ts";
import { jsonBytes } from "../inputs.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

export interface RuleFlags {
  readonly cron?: string;
  readonly rrule?: string;
  readonly every?: string;
  readonly times?: readonly string[];
  readonly timeZone?: string;
  readonly startAt?: string;
  readonly endAt?: string;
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

export type ScheduleVerb = "get" | "run" | "pause" | "resume" | "delete" | "backfill";

export async function runScheduleSet(
  session: CliSession,
  [name = "", queue = "", payload = "{}"]: readonly string[],
  flags: SetFlags,
): Promise<number> {
  const client = await session.client();
  const bytes = jsonBytes(Buffer.from(payload), "payload");
  const options = { ...ruleOf(flags), ...optionsOf(flags) };
  show(
    session,
    await client.schedules.set(
      parseName(name),
      { queue: parseQueue(queue), payload: bytes },
      options,
    ),
  );
  return cliExitCodes.ok;
}

export async function runScheduleList(session: CliSession): Promise<number> {
  const client = await session.client();
  return session.output.list("schedules", client.schedules.list(), columns, row);
}

export async function runSchedulePreview(session: CliSession, flags: RuleFlags): Promise<number> {
  const { from, count } = flags;
  const times = await (await session.client()).schedules.preview({
    ...ruleOf(flags),
    from: parseTimeFlag("--from", from),
    count: parseCount("--count", count, { min: 1, max: constants.schedulePreview }),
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
      const run = await client.schedules.run(name, overlapOf(flags));
      output.print(run, () => [outcomeText(run)]);
      break;
    }
    case "delete":
      await client.schedules.delete(name);
      output.print({ name, deleted: true }, () => [`${name} is deleted`]);
      break;
    case "backfill": {
      const [from, to] = [
        parseTimeFlag("--from", flags.from ?? ""),
        parseTimeFlag("--to", flags.to ?? ""),
      ];
      const runs = await client.schedules.backfill(name, { from, to, ...overlapOf(flags) });
      const line = (run: RequestedRunRecord) => `${run.scheduledAt}  ${outcomeText(run)}`;
      output.print({ name, runs }, () => runs.map(line));
      break;
    }
  }
  return cliExitCodes.ok;
}

function ruleOf(flags: RuleFlags): ScheduleRule {
  const { cron, rrule, timeZone } = flags;
  const interval = { min: 1, max: constants.delaySecondsMax, isWhole: true };
  return definedOf({
    cron,
    rrule,
    everySeconds: parseSeconds("--every", flags.every, interval),
    times: flags.times?.map((time) => parseTimeFlag("--times", time)),
    timeZone,
    startAt: parseTimeFlag("--start-at", flags.startAt),
    endAt: parseTimeFlag("--end-at", flags.endAt),
    skippedTime: parseChoice("--skipped-time", flags.skippedTime, ["run", "skip"]),
    repeatedTime: parseChoice("--repeated-time", flags.repeatedTime, ["once", "twice"]),
  });
}

function optionsOf(flags: SetFlags): ScheduleOptions {
  const delay = { min: 0, max: constants.delaySecondsMax };
  return definedOf({
    priority: parseCount("--priority", flags.priority, { min: 0, max: constants.priorityMax }),
    maxAttempts: parseCount("--max-attempts", flags.maxAttempts, { min: 1, max: 1000 }),
    spreadSeconds: parseSeconds("--spread", flags.spread, delay),
    ...overlapOf(flags),
    missed: parseChoice("--missed", flags.missed, ["skip", "once", "all"]),
    missedWithinSeconds: parseSeconds("--missed-within", flags.missedWithin, delay),
    maxRuns: parseCount("--max-runs", flags.maxRuns, { min: 1, max: 1e9 }),
  });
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

function runLine({ scheduledAt, taskId, manual }: ScheduleRunRecord): string {
  return `${scheduledAt}  ${taskId}${manual ? "  manual" : ""}`;
}

const columns = ["SCHEDULE", "QUEUE", "WHEN", "TIME ZONE", "STATE", "NEXT", "RUNS"];

function row(schedule: ScheduleRecord): readonly Cell[] {
  const { name, queue, cron, rrule, everySeconds, times = [] } = schedule;
  const when =
    cron ?? rrule ?? (everySeconds ? `every ${everySeconds} s` : `${times.length} times`);
  const { timeZone, state, nextAt = "-", runCount } = schedule;
  return [name, queue, when, timeZone, state, nextAt, runCount];
}
