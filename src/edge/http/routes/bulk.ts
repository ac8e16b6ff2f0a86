/** Admin routes that count, change or delete many tasks at once. */
import type Type from "typebox";
import {
  changedTasksSchema,
  changeTasksBody,
  cleanedUpSchema,
  cleanupBody,
  purgeBody,
  purgedSchema,
  redrivableStates,
  redriveBody,
  redrivenSchema,
  replayBody,
  replayedSchema,
  taskCountSchema,
  taskFilterBody,
} from "../../../api/schemas/queues.ts";
import { constants } from "../../../base/constants/index.ts";
import { formatTime, parseTime } from "../../../base/rfc3339.ts";
import { formatTaskId } from "../../../base/task/id.ts";
import { errorGroupStates, type TaskState } from "../../../base/task/state.ts";
import type { BulkAction } from "../../../router/admin/bulk-actions.ts";
import {
  clampOrDefault,
  queueParameter,
  queueRestriction,
  requestedQueue,
  taskIdsOf,
  timeFieldMs,
} from "../fields.ts";
import { cursorPosition, longPoll, runQueueAction } from "../handler-tools.ts";
import { adminWrite, type HttpCall, routeFactory, routeTags } from "../route.ts";
import { fieldError } from "../validation.ts";
import { parseTaskFilter } from "./read.ts";

type FilterBody = Type.Static<typeof taskFilterBody>;
type ChangeBody = Type.Static<typeof changeTasksBody>;

/** The states to which an action applies if the filter names none. A delete must name one. */
const defaultStates: Readonly<Record<ChangeBody["action"], readonly TaskState[]>> = {
  redrive: redrivableStates,
  cancel: ["delayed", "ready", "leased"],
  "run-now": ["delayed"],
  "run-at": ["delayed", "ready"],
  priority: ["delayed", "ready", "leased"],
  delete: [],
};

const selectionRule = "or ids is required to select the tasks to delete";

const route = routeFactory(routeTags.admin, queueParameter);

export const bulkRoutes = [
  route({
    id: "redriveQueue",
    endpoint: "POST /queues/:queue/redrive",
    summary: "Make dead or failed tasks ready again and reset their attempts",
    ...adminWrite,
    body: redriveBody,
    example: { states: ["dead", "failed"], limit: 1000 },
    response: [200, redrivenSchema, "The number of redriven tasks"],
    handle(call) {
      const { states, limit } = call.body;
      const queue = requestedQueue(call);
      const selection = { ids: taskIdsOf(call.body.ids), limit: taskLimit(limit) };
      return runQueueAction(call, "redrive", queue, async (signal) => {
        const options = { ...selection, signal, ...(states && { states }) };
        const { count, refused, others } = await call.deps.admin.redrive(
          call.tenant,
          queue,
          options,
        );
        const notRedriven = others.map(({ id, state, refused: rejected }) => ({
          id: formatTaskId(id),
          state,
          ...(rejected && { rejected }),
        }));
        return {
          redriven: count,
          ...(refused > 0 && { rejected: refused }),
          ...(others.length > 0 && { notRedriven }),
        };
      });
    },
  }),
  route({
    id: "purgeQueue",
    endpoint: "POST /queues/:queue/purge",
    summary: "Permanently delete a queue's tasks, selected by state or by ID",
    ...adminWrite,
    body: purgeBody,
    example: { states: ["dead"], limit: 1000 },
    response: [200, purgedSchema, "The number of deleted tasks"],
    handle(call) {
      const queue = requestedQueue(call);
      const { states = null, limit } = call.body;
      const ids = taskIdsOf(call.body.ids);
      if (ids === null && states === null) throw fieldError("states", selectionRule);
      return runQueueAction(call, "purge", queue, async (signal) => {
        const options = { ids, states, limit: taskLimit(limit), signal };
        return { purged: await call.deps.admin.purge(call.tenant, queue, options) };
      });
    },
  }),
  route({
    id: "replayTasks",
    endpoint: "POST /queues/:queue/replay",
    summary: "Rerun the tasks that finished in a period, including completed ones",
    ...adminWrite,
    body: replayBody,
    example: { from: "2026-12-01T00:00:00Z", to: "2026-12-01T06:00:00Z", states: ["completed"] },
    requiresBody: false,
    response: [200, replayedSchema, "The number of replayed tasks"],
    handle(call) {
      const queue = requestedQueue(call);
      const { from, to, limit } = call.body;
      const period = { fromMs: timeFieldMs("from", from, 0), toMs: timeFieldMs("to", to, 0) };
      const states = call.body.states ?? ["completed", "failed", "dead", "canceled", "expired"];
      return runQueueAction(call, "replay", queue, async (signal) => {
        const options = { ...period, states, limit: taskLimit(limit), signal };
        const { count, refused } = await call.deps.admin.replay(call.tenant, queue, options);
        return { replayed: count, ...(refused > 0 && { rejected: refused }) };
      });
    },
  }),
  route({
    id: "cleanUp",
    endpoint: "POST /tasks/cleanup",
    summary: "Delete finished tasks whose retention expires before a given time",
    ...adminWrite,
    queues: "allowed",
    body: cleanupBody,
    example: { before: "2026-03-06T00:00:00Z", limit: 1000 },
    response: [200, cleanedUpSchema, "The number of deleted tasks"],
    handle(call) {
      const { deps, body } = call;
      const { before } = body;
      const beforeMs = before === undefined ? deps.clock.wallMs() : timeFieldMs("before", before);
      const limit = clampOrDefault(body.limit, constants.actionTasks, constants.cleanupTasks);
      return runQueueAction(call, "cleanup", undefined, async (signal) => {
        const options = { beforeMs, limit, signal, ...queueRestriction(call) };
        const deleted = await deps.admin.cleanup(call.tenant, options);
        return { deleted, before: formatTime(beforeMs), limit };
      });
    },
  }),
  route({
    id: "countTasks",
    endpoint: "POST /tasks/count",
    summary: "Count the tasks that match a filter, for at most two seconds",
    ...adminWrite,
    queues: "allowed",
    body: taskFilterBody,
    example: { queue: "mail", state: "dead" },
    response: [200, taskCountSchema, "The number of matching tasks"],
    handle(call) {
      const filter = filterOf(call, null);
      return longPoll(call, constants.countMs, ({ signal }) =>
        call.deps.bulk.count(call.tenant, filter, signal),
      );
    },
  }),
  route({
    id: "changeTasks",
    endpoint: "POST /tasks/change",
    summary: "Redrive, cancel, reschedule, reprioritize or delete tasks, up to 1,000 per step",
    ...adminWrite,
    queues: "allowed",
    body: changeTasksBody,
    example: { action: "redrive", queue: "mail", state: "dead" },
    response: [200, changedTasksSchema, "The number of changed tasks and the next step's cursor"],
    handle: changeTasks,
  }),
];

function taskLimit(limit: number | undefined): number {
  return clampOrDefault(limit, constants.actionTasks, constants.actionTasks);
}

function filterOf(call: HttpCall<unknown, FilterBody>, fallback: readonly TaskState[] | null) {
  const { state } = call.body;
  const { queue, tag, more } = parseTaskFilter(call.body);
  const states = state === undefined ? fallback : [state];
  return { queue, states, tag, more, allowed: call.identity.queues };
}

function changeTasks(call: HttpCall<unknown, ChangeBody>) {
  const { tenant, body } = call;
  const { action } = body;
  const ids = taskIdsOf(body.ids);
  if (action === "delete" && ids === null && (body.state ?? body.errorFingerprint) === undefined) {
    throw fieldError("state", selectionRule);
  }
  const isGroup =
    body.errorFingerprint !== undefined && (action === "redrive" || action === "delete");
  const filter = filterOf(call, isGroup ? errorGroupStates : defaultStates[action]);
  const scope = [tenant, "change", JSON.stringify([action, filter, [...(filter.allowed ?? [])]])];
  const after = cursorPosition(call, scope, body.cursor);
  const limit = clampOrDefault(body.limit, constants.stepTasks, constants.stepTasks);
  const change = { action: actionOf(call), filter, ids, after, limit };
  return runQueueAction(call, `${action} tasks`, body.queue, async () => {
    const { changed, next } = await call.deps.bulk.change(tenant, change);
    return { changed, ...(next && { cursor: call.context.cursors.encode(scope, next) }) };
  });
}

/** @throws QueueError invalid_argument */
function actionOf({ deps, body }: HttpCall<unknown, ChangeBody>): BulkAction {
  const { action, runAt, priority } = body;
  if ((action === "run-at") !== (runAt !== undefined)) {
    throw fieldError("runAt", "is required with the action run-at, and not allowed otherwise");
  }
  if ((action === "priority") !== (priority !== undefined)) {
    throw fieldError("priority", "is required with the action priority, and not allowed otherwise");
  }
  if (action === "priority") return { kind: action, priority: priority ?? 0 };
  if (action === "run-now") return { kind: "move", atMs: 0 };
  if (action !== "run-at") return { kind: action };
  const atMs = parseTime(runAt ?? "");
  const latestMs = deps.clock.wallMs() + constants.delaySecondsMax * 1000;
  if (atMs === undefined || atMs < 0 || atMs > latestMs) {
    throw fieldError("runAt", "must be an RFC 3339 time between 1970 and ten years from now");
  }
  return { kind: "move", atMs };
}
