/** Request and response schemas of workflows. */

import Type, { Optional } from "typebox";
import {
  apiField,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { newTaskFields, taskOptionFields } from "../../../common/api/schemas/tasks.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { workflowConstants, workflowEndings } from "./constants.ts";

const { boolean, count, list, oneOf, string, time } = apiField;

export const workflowTaskBody = strictObject(
  {
    name: naming("workflowTask", apiField.name("Name of the task within its workflow")),
    after: Optional(
      Type.Array(
        naming(
          "workflowTask",
          Type.String({ pattern: "^[A-Za-z0-9._:-]{1,128}(=(cancel|run|fail))?$" }),
        ),
        {
          maxItems: workflowConstants.workflowTasks - 1,
          description:
            "Names of the tasks that must finish first. If one fails, this task is canceled; " +
            "with `name=run` it runs anyway, and with `name=fail` the workflow fails too",
        },
      ),
    ),
    ...newTaskFields,
    ...taskOptionFields,
  },
  "WorkflowTask",
);

/** The handler validates each item with `workflowTaskBody`. */
const tasks = apiField.items(constants.batchItems, "The tasks to create");

export const createWorkflowBody = strictObject({
  id: Optional(naming("newId", apiField.name("Unique ID of the workflow; default: a random ID"))),
  deadlineSeconds: Optional(apiField.duration("Seconds until unfinished tasks are canceled")),
  retentionSeconds: Optional(
    apiField.integer("Seconds to retain tasks and results after the workflow finishes", {
      minimum: 1,
      maximum: constants.delaySecondsMax,
    }),
  ),
  tasks,
});

export const extendWorkflowBody = strictObject({ tasks });

export const workflowSummarySchema = namedObject("WorkflowSummary", {
  id: string("ID of the workflow"),
  state: oneOf(
    ["active", "completed", "failed", "canceled", "expired"],
    "State of the workflow; completed: its final tasks completed; expired: it missed its deadline",
  ),
  ending: Optional(
    oneOf(
      workflowEndings,
      "The state that an active workflow gets once its tasks' cleanups have run",
    ),
  ),
  createdAt: time("When the workflow was created"),
  finishedAt: Optional(time("When its last task finished")),
  deadline: Optional(time("When unfinished tasks are canceled")),
  error: Optional(string("The name and error of its first task that has failed")),
  counts: Type.Object({
    tasks: count("Number of tasks"),
    completed: count("Number of completed tasks"),
    failed: count("Number of tasks that finished without completing"),
  }),
});

export const workflowSchema = namedObject("Workflow", {
  ...workflowSummarySchema.properties,
  tasks: Type.Array(
    namedObject("WorkflowMember", {
      name: string("Name of the task within the workflow"),
      taskId: apiField.uuid("ID of the task"),
      queue: string("Name of the queue"),
      state: oneOf(
        [...taskStates, "removed"],
        "State of the task; waiting: its dependencies are unfinished, or it is suspended; removed: it was purged",
      ),
      after: list(Type.String(), "The task's dependencies, in the format of the request"),
      attempts: count("Number of attempts so far"),
      startedAt: Optional(time("When the current or last attempt started")),
      finishedAt: Optional(time("When the task finished")),
      error: Optional(
        string("The first 512 bytes of the last error, or why the task was canceled"),
      ),
    }),
  ),
  duplicate: Optional(boolean("True if a workflow with this ID already existed")),
});

export const workflowPageSchema = namedObject("WorkflowPage", {
  workflows: list(workflowSummarySchema, "Ordered by ID, unless the request has an order"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
  isExact: Optional(
    boolean("With a filter or an order: false if a bounded scan may have missed workflows"),
  ),
});
