/** HTTP routes of workflows: sets of tasks with dependencies. */
import type Type from "typebox";
import { apiField, emptyBody, naming, plain } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { pickTaskOptions } from "../../../common/base/task/fields.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import { identityAs } from "../../edge/http/authorize.ts";
import {
  checkAnyShardAllowed,
  choiceOf,
  delayMsOf,
  maxAttemptsOf,
  pathParameter,
  priorityOf,
  rejectDotSegment,
  validateNewTask,
} from "../../edge/http/fields.ts";
import { audited, inSlices, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import { checkNamedFields } from "../../edge/http/named-fields.ts";
import {
  type HttpCall,
  producerOrAdmin,
  type ResponseOf,
  routeFactory,
} from "../../edge/http/route.ts";
import { fieldError, parseItem } from "../../edge/http/validation.ts";
import { findDenial, type WorkflowAccess } from "./access.ts";
import { workflowOrders } from "./queries.ts";
import {
  createWorkflowBody,
  extendWorkflowBody,
  workflowPageSchema,
  workflowSchema,
  workflowTaskBody,
} from "./schema.ts";
import type {
  NewEdge,
  WorkflowService,
  WorkflowTaskInput,
  WorkflowView,
  WorkflowViewPage,
} from "./service.ts";
import { workflowStates } from "./state.ts";

type WorkflowCall<Body = unknown> = HttpCall<WorkflowService, Body>;

const tag = { name: "workflows", description: "Run tasks that depend on other tasks" };
const schema = naming("workflow", apiField.string("ID of the workflow"));

const route = routeFactory<WorkflowService>(tag, {
  id: { schema, lookup: (call) => readWorkflow(call) },
});
const extendingRoute = routeFactory<WorkflowService>(tag, {
  id: { schema, lookup: readExtensible },
});

const listQuery = {
  state: apiField.oneOf(workflowStates, "Only workflows in this state"),
  text: plain(
    apiField.nonEmpty(constants.listTextChars, "Only workflows whose ID contains this string"),
  ),
  order: apiField.oneOf(workflowOrders, "id (default), or by creation time"),
  ...pageQuery(100),
};

const exampleTasks = [
  { name: "cut", queue: "cut", payload: { video: 7 } },
  { name: "sound", queue: "sound", payload: { video: 7 } },
  { name: "join", queue: "join", payload: { video: 7 }, after: ["cut", "sound=run"] },
];

export const workflowRoutes = [
  route({
    id: "createWorkflow",
    endpoint: "POST /workflows",
    summary: "Create a workflow atomically; repeating its ID returns the existing workflow",
    role: "producer",
    queues: "named",
    body: createWorkflowBody,
    item: workflowTaskBody,
    example: { id: "video-7", tasks: exampleTasks },
    bodyBytes: "payload",
    response: [201, workflowSchema, "The new workflow"],
    alternative: [200, "The existing workflow with this ID"],
    async handle(call) {
      const { service, tenant, body } = call;
      const id = Buffer.alloc(16);
      call.deps.random.fill(id);
      const { id: key = formatTaskId(id), deadlineSeconds = 0, retentionSeconds = 0 } = body;
      rejectDotSegment("id", key);
      const options = {
        withinMs: Math.ceil(deadlineSeconds * 1000),
        keepMs: retentionSeconds * 1000,
      };
      const tasks = await inSlices(call, toItems(call, key));
      const duplicate = await service.create(tenant, { key, options, tasks });
      const view = await service.get(tenant, key, duplicate);
      if (!isVisible(call, view)) {
        throw new QueueError("idempotency_conflict", "another workflow has this ID");
      }
      if (duplicate) call.reply.code(200);
      return { ...(await workflowResponse(call, view)), ...(duplicate && { duplicate }) };
    },
  }),
  route({
    id: "listWorkflows",
    endpoint: "GET /workflows",
    summary: "List workflows, ordered by ID or by creation time",
    role: "any",
    queues: "allowed",
    query: listQuery,
    response: [200, workflowPageSchema, "A page of workflows"],
    handle: listWorkflows,
  }),
  route({
    id: "getWorkflow",
    endpoint: "GET /workflows/:id",
    summary: "Get a workflow with all its tasks",
    role: "any",
    response: [200, workflowSchema, "The workflow"],
    handle: async (call) => workflowResponse(call, await readWorkflow(call, true)),
  }),
  extendingRoute({
    id: "extendWorkflow",
    endpoint: "POST /workflows/:id/tasks",
    summary: "Add tasks to an active workflow",
    role: "any",
    anyOf: { roles: ["producer", "worker"], workerScope: "codeq:claim" },
    body: extendWorkflowBody,
    item: workflowTaskBody,
    example: { tasks: exampleTasks.slice(0, 1) },
    bodyBytes: "payload",
    response: [204, null, "The tasks were created, or already existed"],
    async handle(call) {
      const { service, tenant } = call;
      const { key, queues, list = [] } = await readExtensible(call);
      const items = await inSlices(call, toItems(call, key));
      checkWorkerTasks(call, queues, items);
      const access = accessOf(call, items);
      const denial = findDenial(access, {
        existing: new Map(list.map(({ name, queue }) => [name, queue])),
        tasks: items,
      });
      if (denial) throw denial;
      await service.extend(tenant, key, items, access);
    },
  }),
  actionRoute("cancel", "Cancel an active or failed workflow, and all its unfinished tasks"),
  actionRoute("retry", "Rerun all tasks of a workflow that did not complete"),
];

async function listWorkflows(call: HttpCall<WorkflowService, unknown, keyof typeof listQuery>) {
  const { service, tenant, query } = call;
  const { text = null } = query;
  if (text !== null && (text === "" || text.length > constants.listTextChars)) {
    throw fieldError("text", `must have 1 to ${constants.listTextChars} characters`);
  }
  const state = choiceOf("state", query.state, workflowStates);
  const filter = { state, text, order: choiceOf("order", query.order, workflowOrders) ?? "id" };
  const isPlain = state === null && text === null && filter.order === "id";
  const list = isPlain ? "workflows" : `workflows ${JSON.stringify(filter)}`;
  const [page, cursor] = await paginate(
    call,
    list,
    (range): Promise<WorkflowViewPage> =>
      isPlain
        ? service.list(tenant, range)
        : call.deps.admin.runAsList(tenant, () => service.find(tenant, filter, range)),
  );
  const { workflows, isExact } = page;
  const visible = workflows.filter((view) => isVisible(call, view));
  return {
    workflows: visible.map(summaryOf),
    ...cursor,
    ...(isExact !== undefined && { isExact }),
  };
}

function actionRoute(action: "cancel" | "retry", summary: string) {
  return route({
    id: `${action}Workflow`,
    endpoint: `POST /workflows/:id/${action}` as const,
    summary,
    ...producerOrAdmin,
    body: emptyBody,
    response: [200, workflowSchema, "The workflow"],
    async handle(call) {
      const workflow = pathParameter(call, "id");
      const change = () => call.service.change(call.tenant, workflow, action);
      await audited(call, `${action} workflow`, { workflow }, change);
      return workflowResponse(call, await readWorkflow(call, true));
    },
  });
}

/**
 * Checks the tasks that only the token's worker entry allows against that entry alone, so that its
 * producer entry for other queues gives them no rights.
 * @param queues - the workflow's queues
 * @throws QueueError permission_denied
 */
function checkWorkerTasks(
  call: WorkflowCall<{ tasks: unknown[] }>,
  queues: readonly string[],
  tasks: readonly WorkflowTaskInput[],
): void {
  const [producer, worker] = [identityAs(call, "producer"), identityAs(call, "worker")];
  if (!producer || !worker) return;
  const isMember = queues.some((queue) => worker.mayUse(queue));
  for (const [i, { queue }] of tasks.entries()) {
    if (producer.mayUse(queue)) continue;
    checkNamedFields(worker, call.route.named.item, call.body.tasks[i], `tasks[${i}]`);
    if (isMember) continue;
    const field = `tasks[${i}].queue`;
    const rule = "needs the role producer, because the workflow uses none of the worker's queues";
    throw new QueueError("permission_denied", `${field} ${rule}`, { field });
  }
}

/** Returns the token's rights, as far as these tasks need them. */
function accessOf(call: HttpCall, tasks: readonly WorkflowTaskInput[]): WorkflowAccess {
  const queues = call.identity.queues && [...call.identity.queues];
  const canFail = tasks.some(({ after }) => after.some(({ onFailure }) => onFailure === "fail"));
  if (!canFail) return { queues, cancelQueues: null };
  // The token's producer entry may allow fewer queues than all its entries together.
  const producer = identityAs(call, "producer");
  return { queues, cancelQueues: producer ? producer.queues && [...producer.queues] : [] };
}

/** Returns whether the token allows every queue that the workflow uses. */
function isVisible({ identity }: HttpCall, { queues }: WorkflowView): boolean {
  return queues.every((queue) => identity.mayUse(queue));
}

/** @throws QueueError not_found, also if the workflow is not visible to the token */
async function readWorkflow(call: WorkflowCall, withDetails = false): Promise<WorkflowView> {
  const view = await call.service.get(call.tenant, pathParameter(call, "id"), withDetails);
  if (isVisible(call, view)) return view;
  throw workflowNotFound();
}

/** Like `readWorkflow`, but one of the workflow's queues suffices. */
async function readExtensible(call: WorkflowCall): Promise<WorkflowView> {
  const view = await call.service.get(call.tenant, pathParameter(call, "id"));
  if (view.queues.some((queue) => call.identity.mayUse(queue))) return view;
  throw workflowNotFound();
}

function workflowNotFound(): QueueError {
  return new QueueError("not_found", "no such workflow");
}

function toItems(
  call: WorkflowCall<{ tasks: unknown[] }>,
  workflowId: string,
): Slices<WorkflowTaskInput[]> {
  return mapInSlices(call.body.tasks, (value, i) => {
    const path = `tasks[${i}]`;
    const task = parseItem<Type.Static<typeof workflowTaskBody>>(call, value, path);
    validateNewTask(call, task, path);
    checkAnyShardAllowed(call, task, "workflow tasks", path);
    const fields = { ...pickTaskOptions(task), workflowId, workflowTask: task.name };
    return {
      name: task.name,
      queue: task.queue,
      priority: priorityOf(task),
      delayMs: delayMsOf(task.delaySeconds ?? 0),
      after: (task.after ?? []).map(parseDependency),
      maxAttempts: maxAttemptsOf(call, task),
      metadata: encodeMetadata(fields) ?? Buffer.alloc(0),
      payload: task.payload,
    };
  });
}

/** Parses `name` or `name=policy`. */
function parseDependency(text: string): NewEdge {
  const [name = "", onFailure = "cancel"] = text.split("=");
  return { name, onFailure: onFailure as NewEdge["onFailure"] };
}

function summaryOf(view: WorkflowView) {
  const { key, state, ending, createdMs, finishedMs, deadlineMs, tasks, completed, failed } = view;
  return {
    id: key,
    state,
    ...(ending !== null && { ending }),
    createdAt: formatTime(createdMs),
    ...(finishedMs > 0 && { finishedAt: formatTime(finishedMs) }),
    ...(deadlineMs > 0 && { deadline: formatTime(deadlineMs) }),
    ...(view.error !== undefined && { error: view.error }),
    counts: { tasks, completed, failed },
  };
}

async function workflowResponse(
  call: HttpCall,
  view: WorkflowView,
): Promise<ResponseOf<typeof workflowSchema>> {
  const tasks = mapInSlices(view.list ?? [], (task) => {
    const {
      name,
      taskId,
      queue,
      state,
      after,
      attempts = 0,
      startedMs = 0,
      finishedMs = 0,
      error = "",
    } = task;
    const dependencies = after.map((edge) =>
      edge.onFailure === "cancel" ? edge.name : `${edge.name}=${edge.onFailure}`,
    );
    return {
      name,
      taskId,
      queue,
      state,
      after: dependencies,
      attempts,
      ...(startedMs > 0 && { startedAt: formatTime(startedMs) }),
      ...(finishedMs > 0 && { finishedAt: formatTime(finishedMs) }),
      ...(error !== "" && { error }),
    };
  });
  return { ...summaryOf(view), tasks: await inSlices(call, tasks) };
}
