/** Admin routes that count, change or delete many tasks at once. */
import type Type from "typebox";
import {
  changedTasksSchema,
  changeTasksBody,
  cleanedUpSchema,
  cleanupBody,
  purgeBody,
  purgedSchema,
  retriedSchema,
  retryBody,
  taskCountSchema,
  taskFilterBody,
} from "../../../../common/api/schemas/queues.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import { formatTime, parseTime } from "../../../../common/base/rfc3339.ts";
import { formatTaskId } from "../../../../common/base/task/id.ts";
import { type TaskState, unfinishedStates } from "../../../../common/base/task/state.ts";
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
  retry: ["failed"],
  cancel: unfinishedStates,
  "run-now": ["delayed"],
  "run-at": ["delayed", "ready"],
  priority: unfinishedStates,
  delete: [],
};

const filterNames = Object.keys(taskFilterBody.properties) as (keyof FilterBody)[];

const selectionRule = "or ids is required to select the tasks to delete";

const route = routeFactory(routeTags.admin, queueParameter);

export const bulkRoutes = [
  route({
    id: "retryTasks",
    endpoint: "POST /queues/:queue/retry",
    summary: "Run finished tasks again with their attempts reset; by default the failed ones",
    ...adminWrite,
    body: retryBody,
    example: { failureReason: "out_of_attempts", limit: 1000 },
    response: [200, retriedSchema, "The number of retried tasks"],
    handle(call) {
      const { states = ["failed"], failureReason, from, to, limit } = call.body;
      const queue = requestedQueue(call);
      const selection = {
        ids: taskIdsOf(call.body.ids),
        states,
        failureReason,
        ...(from !== undefined && { fromMs: timeFieldMs("from", from, 0) }),
        ...(to !== undefined && { toMs: timeFieldMs("to", to, 0) }),
        limit: taskLimit(limit),
      };
      return runQueueAction(call, "retry", queue, async (signal) => {
        const options = { ...selection, signal };
        const { count, rejected, others } = await call.deps.admin.retry(
          call.tenant,
          queue,
          options,
        );
        const notRetried = others.map((task) => ({ ...task, id: formatTaskId(task.id) }));
        return {
          retried: count,
          ...(rejected > 0 && { rejected }),
          ...(others.length > 0 && { notRetried }),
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
    example: { states: ["failed"], limit: 1000 },
    response: [200, purgedSchema, "The number of deleted tasks"],
    handle(call) {
      const queue = requestedQueue(call);
      const { states = null, failureReason, limit } = call.body;
      const ids = taskIdsOf(call.body.ids);
      if ((ids ?? states ?? failureReason) === undefined) {
        throw fieldError("states", selectionRule);
      }
      return runQueueAction(call, "purge", queue, async (signal) => {
        const options = { ids, states, failureReason, limit: taskLimit(limit), signal };
        return { purged: await call.deps.admin.purge(call.tenant, queue, options) };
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
    example: { queue: "mail", state: "failed" },
    response: [200, taskCountSchema, "The number of matching tasks"],
    handle(call) {
      const filter = filterOf(call, null);
      return longPoll(call, constants.countMs, ({ signal }) =>
        call.deps.bulk.count(call.tenant, filter, signal, call.missing),
      );
    },
  }),
  route({
    id: "changeTasks",
    endpoint: "POST /tasks/change",
    summary: "Retry, cancel, reschedule, reprioritize or delete tasks, up to 1,000 per request",
    ...adminWrite,
    queues: "allowed",
    body: changeTasksBody,
    example: { action: "retry", queue: "mail", state: "failed" },
    response: [
      200,
      changedTasksSchema,
      "The number of changed tasks and the next request's cursor",
    ],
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

/** Refuses a change that would reach more tasks than its caller has described. */
function checkSelection(body: ChangeBody): void {
  const { action, ids } = body;
  const given = filterNames.filter((name) => body[name] !== undefined);
  if (ids !== undefined) {
    // Only these commands check the state of each task when they are applied.
    const checked = action === "retry" || action === "delete" ? ["state", "failureReason"] : [];
    const ignored = given.find((name) => name !== "queue" && !checked.includes(name));
    if (ignored) throw fieldError(ignored, `cannot be combined with ids for the action ${action}`);
  } else if (action === "delete" && (body.state ?? statesOf(body)[0]) === undefined) {
    throw fieldError("state", selectionRule);
  } else if (given.length === 0) {
    throw fieldError("queue", "or ids or another filter is required to select the tasks");
  }
}

/** Returns the states to which a change applies if it names none. */
function statesOf({ action, ids, errorFingerprint, failureReason }: ChangeBody) {
  if (action === "retry" && ids !== undefined) return ["failed", "canceled", "expired"] as const;
  // A sleep ends only if the request names its task or the state `waiting`.
  if (action === "run-now" && ids !== undefined) return ["delayed", "waiting"] as const;
  const namesFailures = (errorFingerprint ?? failureReason) !== undefined;
  return action === "delete" && namesFailures ? (["failed"] as const) : defaultStates[action];
}

function changeTasks(call: HttpCall<unknown, ChangeBody>) {
  const { tenant, body } = call;
  const { action } = body;
  const ids = taskIdsOf(body.ids);
  checkSelection(body);
  const filter = filterOf(call, statesOf(body));
  const scope = [tenant, "change", JSON.stringify([action, filter, [...(filter.allowed ?? [])]])];
  const after = cursorPosition(call, scope, body.cursor);
  const limit = clampOrDefault(body.limit, constants.sliceTasks, constants.sliceTasks);
  const change = { action: actionOf(call), filter, ids, after, limit };
  return runQueueAction(call, `${action} tasks`, body.queue, async () => {
    const { changed, rejected, next } = await call.deps.bulk.change(tenant, change);
    return {
      changed,
      ...(rejected > 0 && { rejected }),
      ...(next && { cursor: call.context.cursors.encode(scope, next) }),
    };
  });
}

/** @throws QueueError invalid_argument */
function actionOf({ deps, body }: HttpCall<unknown, ChangeBody>): BulkAction {
  const { action, runAt, priority, force } = body;
  if ((action === "run-at") !== (runAt !== undefined)) {
    throw fieldError("runAt", "is required with the action run-at, and not allowed otherwise");
  }
  if ((action === "priority") !== (priority !== undefined)) {
    throw fieldError("priority", "is required with the action priority, and not allowed otherwise");
  }
  if (action === "cancel") return { kind: action, ...(force && { force }) };
  if (force !== undefined) throw fieldError("force", "is only allowed with the action cancel");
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
