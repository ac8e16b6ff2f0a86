/** Request and response schemas of schedules. */
import Type, { Optional } from "typebox";
import {
  apiField,
  missingShardsField,
  namedObject,
  nextCursorField,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { newTaskFields, taskOptionFields } from "../../../common/api/schemas/tasks.ts";
import { constants } from "../../../common/base/constants/index.ts";

const overlapPolicies = ["allow", "skip", "wait", "cancel"] as const;

const { count, integer, list, oneOf, string, time, timeInput } = apiField;
const { delaySeconds, ...templateFields } = newTaskFields;
const secondsRange = { minimum: 0, maximum: constants.delaySecondsMax };

const clockChangeFields = {
  skippedTime: Optional(
    oneOf(
      ["run", "skip"],
      "If a clock change skips the local time: run at the instant of the change, or skip it; default: run, or skip for a rule that fires every hour",
    ),
  ),
  repeatedTime: Optional(
    oneOf(
      ["once", "twice"],
      "If a clock change repeats the local time: run once or twice; default: once, or twice for a rule that fires every hour",
    ),
  ),
};

/** When a schedule runs. The calendar validates the contents of the strings. */
const recurrenceFields = {
  cron: Optional(
    plain(
      Type.String({
        maxLength: 256,
        description: "Cron expression: five fields, six with seconds first, or a macro like @daily",
      }),
    ),
  ),
  rrule: Optional(
    plain(
      Type.String({
        maxLength: 1024,
        description: "RFC 5545 recurrence rule, anchored at startAt",
      }),
    ),
  ),
  everySeconds: Optional(
    integer("Seconds between runs, anchored at startAt or else at the Unix epoch", {
      ...secondsRange,
      minimum: 1,
    }),
  ),
  times: Optional(
    apiField.batch(timeInput("A run time"), constants.scheduleTimes, "Individual run times"),
  ),
  timeZone: Optional(
    plain(
      Type.String({
        maxLength: 64,
        description: "IANA time zone, such as Europe/Berlin; default UTC",
      }),
    ),
  ),
  startAt: Optional(timeInput("No run occurs before this time")),
  endAt: Optional(timeInput("No run occurs after this time")),
  ...clockChangeFields,
};

const overlap = oneOf(
  overlapPolicies,
  "Policy for a run that is due while the previous one is unfinished; default allow",
);
const missed = oneOf(
  ["skip", "once", "all"],
  "For runs that are more than a minute late: skip them, run once for all of them, or run all; default once",
);

export const setScheduleBody = strictObject({
  ...templateFields,
  ...taskOptionFields,
  ...recurrenceFields,
  spreadSeconds: Optional(
    integer(
      "Delays every run by a fixed offset of up to this many seconds; default 0",
      secondsRange,
    ),
  ),
  overlap: Optional(overlap),
  missed: Optional(missed),
  missedWithinSeconds: Optional(
    integer("Missed runs older than this many seconds are skipped; default: a week", secondsRange),
  ),
  maxRuns: Optional(
    integer("Runs after which the schedule finishes; default: no limit", {
      minimum: 1,
      maximum: 1e9,
    }),
  ),
});

export const previewScheduleBody = strictObject({
  ...recurrenceFields,
  from: Optional(timeInput("Start of the preview; default: now")),
  count: Optional(apiField.clamped(1, constants.schedulePreview, "Number of times; default 5")),
});

const requestOverlap = Optional(
  oneOf(overlapPolicies, "Policy for these runs; default: the schedule's"),
);

export const runScheduleBody = strictObject({ overlap: requestOverlap });

export const backfillBody = strictObject({
  from: timeInput("Start of the period"),
  to: timeInput("End of the period"),
  overlap: requestOverlap,
});

export const scheduleRunSchema = namedObject("ScheduleRun", {
  taskId: apiField.uuid("ID of the run's task"),
  scheduledAt: time("The time for which the run was scheduled"),
  manual: apiField.boolean("True if the run was triggered manually"),
});

export const requestedRunSchema = namedObject("RequestedRun", {
  outcome: oneOf(
    ["created", "waiting", "skipped"],
    "What the overlap policy decided; waiting: the task is created when earlier runs have finished",
  ),
  taskId: Optional(apiField.uuid("ID of the run's task, if the outcome is created")),
  scheduledAt: time("The time for which the run was scheduled"),
  manual: apiField.boolean("Always true"),
  canceledTaskIds: Optional(list(apiField.uuid("A task ID"), "The tasks that this run canceled")),
});

export const scheduleSchema = namedObject("Schedule", {
  name: string("Name of the schedule"),
  queue: string("The queue in which the schedule creates tasks"),
  payload: Optional(apiField.json("The payload of the tasks, as it was sent")),
  payloadBase64: Optional(string("Replaces a payload that is not JSON")),
  priority: count("Priority of the tasks"),
  maxAttempts: count("Maximum number of attempts per task"),
  defaultMaxAttempts: Optional(count("Attempts if the queue sets none; absent for the server's")),
  inheritsMaxAttempts: Optional(
    apiField.boolean(
      "True if maxAttempts is the default of the queue or server; omit it in an edit",
    ),
  ),
  ...taskOptionFields,
  cron: Optional(string("Cron expression")),
  rrule: Optional(string("RFC 5545 recurrence rule")),
  everySeconds: Optional(count("Seconds between runs")),
  times: Optional(list(time("A run time"), "Fixed times")),
  timeZone: string("IANA time zone"),
  startAt: Optional(time("No run occurs before this time")),
  endAt: Optional(time("No run occurs after this time")),
  ...clockChangeFields,
  spreadSeconds: count("Every run is delayed by a fixed offset of up to this many seconds"),
  overlap,
  missed,
  missedWithinSeconds: count("Missed runs older than this many seconds are skipped"),
  maxRuns: Optional(count("Number of runs after which the schedule finishes")),
  state: oneOf(
    ["active", "waiting", "blocked", "paused", "finished"],
    "State of the schedule; waiting: a run is due but the previous one is unfinished; blocked: a run is due but is not admitted",
  ),
  blockedReason: Optional(
    string("Why a due run is not admitted, such as a quota or the disk reserve"),
  ),
  nextAt: Type.Union([time("Time of the next run; null if paused or finished"), Type.Null()]),
  runCount: count("Number of scheduled runs so far"),
  waitingRuns: count("Number of manual and backfilled runs that wait for earlier runs"),
  lastRuns: list(scheduleRunSchema, "Up to 10 recent runs, newest first"),
});

export const schedulePageSchema = namedObject("SchedulePage", {
  schedules: list(scheduleSchema, "Ordered by name"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});

export const runTimesSchema = namedObject("Times", {
  times: list(time("A run time"), "The next run times"),
});

export const backfilledSchema = namedObject("Backfilled", {
  runs: list(requestedRunSchema, "One run per scheduled time in the period"),
  next: Optional(time("If present, call again with this value as `from` to continue")),
});
