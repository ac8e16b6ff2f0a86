/** `client.workflows`: tasks that depend on other tasks. */

import { operations } from "../../../common/api/generated/operations.ts";
import type * as types from "../../../common/api/generated/types.ts";
import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf } from "../http/api.ts";
import { randomHex, withJsonField, withValue } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { memberOptionNames } from "../producer/create-input.ts";
import type { BoundTask, TaskBefore, TaskResultOf, UntypedTask } from "../tasks/definition.ts";
import type { HandleOf } from "../tasks/enqueue.ts";
import { ClientTaskHandle, type HandleOwner } from "../tasks/handle.ts";
import { intercept, sealed } from "../tasks/outgoing.ts";
import { isBoundTask, prepareMember } from "../tasks/prepare.ts";

/**
 * The tasks of a workflow by name: 1..128 characters of A-Z a-z 0-9 . _ : -. A delay counts from
 * when a task's dependencies have finished. A task cannot have a run time or a unique key.
 */
export type WorkflowTasks = Readonly<
  Record<string, BoundTask | (UntypedTask & { readonly after?: readonly TaskBefore[] | undefined })>
>;

/** The tasks that must exist, and the results that they must have, for the others' `after`. */
export type RequiredTasks<Tasks> = {
  [Name in keyof Tasks]: (
    needed: Tasks[Name] extends BoundTask<unknown, unknown, infer After, infer Names>
      ? {
          readonly [Key in keyof After]: BoundTask<unknown, TaskResultOf<After[Key]>>;
        } & (string extends Names ? unknown : Readonly<Record<Names, unknown>>)
      : unknown,
  ) => void;
}[keyof Tasks] extends (needed: infer All) => void
  ? All
  : unknown;

/** A new workflow. Creating one with an existing `id` returns that workflow. */
export interface WorkflowConfig<Tasks extends WorkflowTasks = WorkflowTasks>
  extends Omit<types.CreateWorkflowRequest, "tasks"> {
  /** 1..1000 tasks on any queues. */
  readonly tasks: Tasks & RequiredTasks<Tasks>;
}

/** A workflow that exists on the server. */
export interface WorkflowHandle<Tasks extends WorkflowTasks = WorkflowTasks> {
  readonly id: string;
  /** True if a workflow with this id already existed. */
  readonly duplicate: boolean;
  /** The handles of its tasks, by name. */
  readonly tasks: { readonly [Name in keyof Tasks]: HandleOf<Tasks[Name]> };
  /** Returns the workflow's current state. */
  get(options?: CallOptions): Promise<types.WorkflowRecord>;
  /** Cancels all unfinished tasks. */
  cancel(options?: CallOptions): Promise<types.WorkflowRecord>;
}

/**
 * `client.workflows`. Any token may read; changes require the role `producer`, but a worker may add
 * tasks.
 */
export interface WorkflowCalls {
  /**
   * Atomically creates tasks that wait until their dependencies have finished. A task depends on
   * those in its definition's `after`, and on those in its option `after`.
   *
   * @throws QuorumQError invalid_argument if a dependency is missing or they form a cycle;
   *   idempotency_conflict if the id belongs to a workflow that lacks one of the tasks
   * @example
   * const workflow = await client.workflows.create({
   *   id: "video-7",
   *   tasks: { video: transcode.with({ id: 7 }), publish: publish.with({ id: 7 }) },
   * });
   * const { url } = await workflow.tasks.publish.result();
   */
  create<Tasks extends WorkflowTasks>(
    workflow: WorkflowConfig<Tasks>,
    options?: CallOptions,
  ): Promise<WorkflowHandle<Tasks>>;
  /** Returns one workflow with its tasks. @throws QuorumQError not_found */
  get(id: string, options?: CallOptions): Promise<types.WorkflowRecord>;
  /** Lists the tenant's workflows, 100 per page by default. See `TaskSearch.list` for `isExact`. */
  list(
    options?: types.ListWorkflowsRequest & CallOptions,
  ): Listing<types.WorkflowSummaryRecord, { readonly isExact?: boolean }>;
  /**
   * Adds tasks to an active workflow. Names that already exist are ignored, so the call is
   * idempotent.
   * @throws QuorumQError already_settled if the workflow has finished
   */
  addTasks(id: string, tasks: WorkflowTasks, options?: CallOptions): Promise<void>;
  /** Cancels all unfinished tasks. @throws QuorumQError not_found or already_settled */
  cancel(id: string, options?: CallOptions): Promise<types.WorkflowRecord>;
  /** Retries all tasks that did not complete. @throws QuorumQError not_found */
  retry(id: string, options?: CallOptions): Promise<types.WorkflowRecord>;
}

const configNames = new Set(operations.createWorkflow.fields);
const edgeNames = namesOf<Exclude<TaskBefore, string>>()(["name", "onFailure"]);
const taskNames = new Set([...memberOptionNames, "delaySeconds", "after"]);

export function createWorkflowCalls(api: Api, owner: HandleOwner): WorkflowCalls {
  const calls: WorkflowCalls = {
    async create(workflow, options) {
      const record = await createWorkflowRecord(api, workflow, options);
      const { id, duplicate = false } = record;
      const ids = new Map(record.tasks.map(({ name, taskId }) => [name, taskId]));
      const handles = Object.entries<WorkflowTasks[string]>(workflow.tasks).map(([name, task]) => {
        const taskId = ids.get(name);
        if (taskId === undefined) {
          const text = `id: the workflow ${id} already exists, and has no task ${name}`;
          throw new QuorumQError("idempotency_conflict", text);
        }
        const kind = isBoundTask(task) ? task.definition : task.queue;
        return [name, new ClientTaskHandle(owner, kind, { id: taskId, duplicate })];
      });
      return {
        id,
        duplicate,
        tasks: Object.fromEntries(handles),
        get: (own) => calls.get(id, own),
        cancel: (own) => calls.cancel(id, own),
      };
    },
    get: (id, options) => api.call("getWorkflow", [id], options),
    list: (options) => api.list("listWorkflows", "workflows", [], options),
    addTasks: (id, tasks, options) =>
      api.calls.run(async () => {
        const input = callOf(options);
        await sendTasks(api, input.fields, tasks, (body) =>
          api.http.call("extendWorkflow", [id], input, { body }),
        );
      }),
    cancel: (id, options) => api.call("cancelWorkflow", [id], options),
    retry: (id, options) => api.call("retryWorkflow", [id], options, { isRepeatable: false }),
  };
  return calls;
}

/** Creates a workflow, and returns the server's response. */
function createWorkflowRecord(
  api: Api,
  workflow: Omit<WorkflowConfig, "tasks"> & { readonly tasks: WorkflowTasks },
  options: CallOptions | undefined,
): Promise<types.WorkflowRecord> {
  const { http, calls } = api;
  return calls.run(async () => {
    if (Array.isArray(workflow)) throw invalidArgument("the first argument must be { tasks }");
    const { call } = callOf(options);
    const { tasks, ...fields } = checkOptions(workflow, configNames);
    // An id from the client makes the request safe to retry after an unknown outcome.
    const id = fields.id ?? randomHex(http.effects.random, 16);
    const record = await sendTasks(api, { ...fields, id }, tasks, (body) =>
      http.call("createWorkflow", [], { call }, { body }),
    );
    return fields.id === undefined ? { ...record, duplicate: false } : record;
  });
}

async function sendTasks<Response>(
  { extensions }: Api,
  fields: object,
  tasks: WorkflowTasks,
  send: (body: string) => Promise<Response>,
): Promise<Response> {
  if (typeof tasks !== "object" || tasks === null || Array.isArray(tasks)) {
    throw invalidArgument("tasks: must be an object with the tasks by name");
  }
  const items = Object.entries(tasks).map(async ([name, task]) => {
    const path = `tasks.${name}`;
    const own = await prepareMember(task, taskNames, path, extensions.hidesValues);
    const implied = isBoundTask(task) ? Object.keys(task.definition.after) : [];
    const after = edgesOf(`${path}.after`, implied, (own["after"] ?? []) as readonly TaskBefore[]);
    return { name, ...own, after };
  });
  return intercept(extensions, "workflow", await Promise.all(items), async (own) => {
    const bodies = own.map((task) => {
      const { payload, ...others } = sealed(extensions, task);
      return withValue(others, "payload", payload);
    });
    return send(withJsonField(fields, "tasks", `[${bodies.join()}]`));
  });
}

/** @param implied - the tasks whose results the handler needs */
function edgesOf(path: string, implied: readonly string[], given: readonly TaskBefore[]) {
  checkList(path, given);
  const edges = new Map(implied.map((name) => [name, name]));
  for (const edge of given) {
    if (typeof edge === "string") {
      edges.set(edge, edge);
      continue;
    }
    const { name, onFailure = "cancel" } = checkOptions(edge, edgeNames, path);
    if (onFailure === "run" && implied.includes(name)) {
      throw invalidArgument(
        `${path}: onFailure cannot be run, since the handler needs results.${name}`,
      );
    }
    edges.set(name, `${name}=${onFailure}`);
  }
  return edges.size === 0 ? undefined : [...edges.values()];
}
