/** HTTP routes of schedules, which create tasks at recurring or fixed times. */

import type Type from "typebox";
import { apiField, deletedSchema, emptyBody, naming } from "../../../common/api/schemas/common.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import type { ScheduleSpec } from "../../../common/base/calendar.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { pickTaskOptions } from "../../../common/base/task/fields.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import { inheritsAttempts } from "../../../common/base/task/queue-settings.ts";
import {
  checkAnyShardAllowed,
  checkPayload,
  effectiveAttempts,
  isNotFoundError,
  maxAttemptsOf,
  pathParameter,
  priorityOf,
  rejectDotSegment,
  timeFieldMs,
  validateNewTask,
} from "../../edge/http/fields.ts";
import {
  audited,
  inSlices,
  pageQuery,
  paginate,
  serializeBody,
} from "../../edge/http/handler-tools.ts";
import { type HttpCall, JsonText, producerOrAdmin, routeFactory } from "../../edge/http/route.ts";
import { fieldMembers } from "../../edge/http/task-json.ts";
import { missingShardsOf } from "../../router/shard-survey.ts";
import {
  backfillBody,
  backfilledSchema,
  previewScheduleBody,
  requestedRunSchema,
  runScheduleBody,
  runTimesSchema,
  schedulePageSchema,
  scheduleSchema,
  setScheduleBody,
} from "./schema.ts";
import {
  decodeRecord,
  encodeRecord,
  type NewSchedule,
  type RequestedRunView,
  type RunView,
  type ScheduleService,
  type ScheduleView,
} from "./service.ts";

type ScheduleCall<Body = unknown> = HttpCall<ScheduleService, Body>;

const weekSeconds = 7 * 86_400;

const tag = { name: "schedules", description: "Create tasks at recurring or fixed times" };
const schema = naming("schedule", apiField.name("Name of the schedule"));

const route = routeFactory<ScheduleService>(tag, { name: { schema, lookup: readSchedule } });
const creatingRoute = routeFactory<ScheduleService>(tag, {
  name: { schema, lookup: findSchedule },
});

const weekdayMornings = { cron: "0 9 * * MON-FRI", timeZone: "Europe/Berlin" };

export const scheduleRoutes = [
  creatingRoute({
    id: "setSchedule",
    endpoint: "PUT /schedules/:name",
    summary: "Create or edit a schedule; an edit keeps its count of runs and its due runs",
    role: "producer",
    body: setScheduleBody,
    example: { queue: "mail", payload: { to: "all" }, ...weekdayMornings },
    bodyBytes: constants.schedulePayloadBytes + 2 * constants.httpEnvelopeBytes,
    response: [200, scheduleSchema, "The schedule"],
    async handle(call) {
      const name = requestedSchedule(call);
      rejectDotSegment("name", name);
      checkAnyShardAllowed(call, call.body, "scheduled tasks");
      const schedule = toSchedule(call, call.body, name);
      await logged(call, "set", () => call.service.set(call.tenant, schedule));
      return scheduleJson(call, await readSchedule(call));
    },
  }),
  route({
    id: "getSchedule",
    endpoint: "GET /schedules/:name",
    summary: "Get a schedule, with its next run time and its recent runs",
    role: "any",
    response: [200, scheduleSchema, "The schedule"],
    handle: async (call) => scheduleJson(call, await readSchedule(call)),
  }),
  route({
    id: "listSchedules",
    endpoint: "GET /schedules",
    summary: "List schedules, ordered by name",
    role: "any",
    queues: "allowed",
    query: pageQuery(100),
    response: [200, schedulePageSchema, "A page of schedules"],
    async handle(call) {
      const { service, tenant, identity } = call;
      const [page, next] = await paginate(call, "schedules", (range) =>
        service.list(tenant, range),
      );
      const allowed = page.schedules.filter(({ queue }) => identity.mayUse(queue));
      const schedules = await inSlices(
        call,
        mapInSlices(allowed, (view) => scheduleJson(call, view)),
      );
      return inSlices(
        call,
        serializeBody({ schedules, ...next, ...missingShardsOf(call.missing) }),
      );
    },
  }),
  route({
    id: "deleteSchedule",
    endpoint: "DELETE /schedules/:name",
    summary: "Delete a schedule; the tasks that it created remain",
    ...producerOrAdmin,
    response: [200, deletedSchema, "The schedule was deleted"],
    async handle(call) {
      await change(call, "delete");
      return { deleted: true };
    },
  }),
  route({
    id: "previewSchedule",
    endpoint: "POST /schedules/preview",
    summary: "Compute the run times of a schedule without saving it",
    role: "producer",
    queues: "none",
    body: previewScheduleBody,
    example: { ...weekdayMornings, count: 3 },
    response: [200, runTimesSchema, "The next run times"],
    async handle(call) {
      const { service, deps, body } = call;
      const { from, count = 5 } = body;
      const fromMs = from === undefined ? deps.clock.wallMs() : timeFieldMs("from", from, 0);
      const times = await inSlices(call, service.times(specOf(body), { fromMs, count }));
      return { times: times.map(formatTime) };
    },
  }),
  pauseRoute("pause", "Pause a schedule, so that it creates no tasks"),
  pauseRoute("resume", "Resume a schedule; runs that were due during the pause are skipped"),
  route({
    id: "runSchedule",
    endpoint: "POST /schedules/:name/run",
    summary: "Request an additional run now, subject to the overlap policy",
    role: "producer",
    body: runScheduleBody,
    response: [202, requestedRunSchema, "What happened to the run"],
    async handle(call) {
      const name = requestedSchedule(call);
      const run = () => call.service.run(call.tenant, name, call.body.overlap ?? null);
      return requestedRunResponse(await logged(call, "run", run));
    },
  }),
  route({
    id: "backfillSchedule",
    endpoint: "POST /schedules/:name/backfill",
    summary: "Create the runs of a past period; repeating the request returns the same tasks",
    role: "producer",
    body: backfillBody,
    example: { from: "2026-12-01T00:00:00Z", to: "2026-12-08T00:00:00Z" },
    response: [200, backfilledSchema, "The runs, up to 1,000 per request"],
    handle: (call) => logged(call, "backfill", () => backfill(call)),
  }),
];

function pauseRoute(action: "pause" | "resume", summary: string) {
  return route({
    id: `${action}Schedule`,
    endpoint: `POST /schedules/:name/${action}` as const,
    summary,
    ...producerOrAdmin,
    body: emptyBody,
    response: [200, scheduleSchema, "The schedule"],
    async handle(call) {
      await change(call, action);
      return scheduleJson(call, await readSchedule(call));
    },
  });
}

function change(call: ScheduleCall, action: "pause" | "resume" | "delete"): Promise<void> {
  return logged(call, action, () =>
    call.service.change(call.tenant, requestedSchedule(call), action),
  );
}

function logged<Result>(call: HttpCall, action: string, run: () => Promise<Result>) {
  return audited(call, `${action} schedule`, { schedule: requestedSchedule(call) }, run);
}

function requestedSchedule(call: HttpCall): string {
  return pathParameter(call, "name");
}

/** @throws QueueError not_found, also if the token does not allow the schedule's queue */
async function readSchedule(call: ScheduleCall): Promise<ScheduleView> {
  return visible(call, await call.service.get(call.tenant, requestedSchedule(call)));
}

/** Like `readSchedule`, but returns null if the name is free. */
function findSchedule(call: ScheduleCall): Promise<ScheduleView | null> {
  return call.service.get(call.tenant, requestedSchedule(call)).then(
    (view) => visible(call, view),
    (error) => (isNotFoundError(error) ? null : Promise.reject(error)),
  );
}

function visible({ identity }: HttpCall, view: ScheduleView): ScheduleView {
  if (identity.mayUse(view.queue)) return view;
  throw new QueueError("not_found", "no such schedule");
}

/** @throws QueueError invalid_argument, payload_too_large */
export function toSchedule(
  call: HttpCall,
  body: Type.Static<typeof setScheduleBody>,
  name: string,
): NewSchedule {
  const { payload } = body;
  checkPayload(payload, constants.schedulePayloadBytes, "");
  validateNewTask(call, body, "");
  const fields = pickTaskOptions(body);
  const out = new ByteWriter(payload.to - payload.from + 64);
  encodeRecord(out, maxAttemptsOf(call, body), fields && encodeMetadata(fields), payload);
  return {
    name,
    when: specOf(body),
    spreadMs: (body.spreadSeconds ?? 0) * 1000,
    overlap: body.overlap ?? "allow",
    missed: body.missed ?? "once",
    missedMs: (body.missedWithinSeconds ?? weekSeconds) * 1000,
    maxRuns: body.maxRuns ?? 0,
    queue: body.queue,
    priority: priorityOf(body),
    record: out.finish(),
  };
}

function specOf(body: ScheduleSpec): ScheduleSpec {
  const { cron, rrule, everySeconds, times, timeZone, startAt, endAt } = body;
  const { skippedTime, repeatedTime } = body;
  return { cron, rrule, everySeconds, times, timeZone, startAt, endAt, skippedTime, repeatedTime };
}

/** Serializes a schedule with its payload verbatim. */
function scheduleJson(call: HttpCall, view: ScheduleView): JsonText {
  const { maxAttempts, metadata, payload } = decodeRecord(view.record);
  const inherited = maxAttempts - inheritsAttempts;
  const head = JSON.stringify({ name: view.name, queue: view.queue });
  const tail = JSON.stringify({
    priority: view.priority,
    maxAttempts: effectiveAttempts(call, view.queue, maxAttempts),
    ...(inherited >= 0 && { inheritsMaxAttempts: true }),
    ...(inherited >= 0 &&
      inherited !== call.context.options.maxAttemptsDefault && { defaultMaxAttempts: inherited }),
    ...specOf(JSON.parse(view.when) as ScheduleSpec),
    spreadSeconds: view.spreadMs / 1000,
    overlap: view.overlap,
    missed: view.missed,
    missedWithinSeconds: view.missedMs / 1000,
    ...(view.maxRuns > 0 && { maxRuns: view.maxRuns }),
    state: stateOf(view),
    ...(view.blockedReason !== undefined && { blockedReason: view.blockedReason }),
    nextAt: view.nextMs === 0 || view.isPaused ? null : formatTime(view.nextMs),
    runCount: view.runCount,
    waitingRuns: view.waitingRuns,
    lastRuns: view.runs
      .filter((run) => !run.isMoved || call.identity.queues === null)
      .map(runResponse),
  });
  const task = call.json.payload(payload) + (metadata ? fieldMembers(metadata) : "");
  return new JsonText(`${head.slice(0, -1)},${task},${tail.slice(1)}`);
}

function stateOf({ isPaused, isHeld, nextMs, blockedReason }: ScheduleView): string {
  if (isPaused) return "paused";
  if (nextMs === 0) return "finished";
  if (blockedReason !== undefined) return "blocked";
  return isHeld ? "waiting" : "active";
}

function runResponse({ taskId, atMs, isManual }: RunView) {
  return { taskId, scheduledAt: formatTime(atMs), manual: isManual };
}

function requestedRunResponse({ outcome, taskId, atMs, canceledTaskIds }: RequestedRunView) {
  return {
    outcome,
    ...(taskId !== null && { taskId }),
    scheduledAt: formatTime(atMs),
    manual: true,
    ...(canceledTaskIds.length > 0 && { canceledTaskIds: [...canceledTaskIds] }),
  };
}

/** Requests a run for each time in a period, whether or not the schedule ran then. */
async function backfill(call: ScheduleCall<Type.Static<typeof backfillBody>>) {
  const { service, body } = call;
  const fromMs = timeFieldMs("from", body.from, 0);
  const view = await readSchedule(call);
  const count = constants.scheduleBackfill;
  const toMs = timeFieldMs("to", body.to, 0);
  if (toMs < fromMs) throw new QueueError("invalid_argument", "to: must not be before from");
  const times = await inSlices(call, service.times(view.when, { fromMs: fromMs - 1, toMs, count }));
  const runs = await service.backfill(view, times, body.overlap ?? view.overlap, toMs);
  const last = times[count - 1];
  const next = last !== undefined && last < toMs && { next: formatTime(last + 1) };
  return { runs: runs.map(requestedRunResponse), ...next };
}
