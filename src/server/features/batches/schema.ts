/** Request and response schemas of batches. */
import Type, { Optional } from "typebox";
import {
  apiField,
  exampleTime,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { newTaskFields, taskIdField, taskOptionFields } from "../../../common/api/schemas/tasks.ts";
import { taskStates } from "../../../common/base/task/state.ts";

const { boolean, count, duration, list, oneOf, string, time, uuid } = apiField;

export const batchStates = ["open", "closed", "completed", "failed", "canceled"] as const;

export const batchFollowUpBody = strictObject({ ...newTaskFields, ...taskOptionFields });

const followUp = (description: string) =>
  Optional(Type.Object(batchFollowUpBody.properties, { additionalProperties: false, description }));

export const createBatchBody = strictObject({
  id: Optional(naming("newId", apiField.name("Unique ID of the batch; default: a random ID"))),
  onSuccess: followUp("Task to create once the batch is closed and all its tasks have completed"),
  onFinish: followUp("Task to create once the batch is closed and all its tasks have finished"),
  retentionSeconds: Optional(
    duration(
      "Seconds to retain the batch and its tasks after it has finished; default: the server's retention",
    ),
  ),
  closeWithinSeconds: Optional(
    duration("Seconds until the batch is canceled unless it has been closed; default 7 days"),
  ),
});

const batchFields = {
  id: string("ID of the batch"),
  state: oneOf(
    batchStates,
    "State of the batch; closed: it has unfinished tasks; failed: a task did not complete",
  ),
  pending: Optional(
    oneOf(["cancel", "retry"] as const, "The action that has not yet reached all tasks"),
  ),
  total: count("Number of tasks that have been added"),
  counts: Type.Object({
    delayed: count("Number of delayed tasks"),
    waiting: count("Number of tasks that wait for a sleep, signal or child"),
    ready: count("Number of ready tasks"),
    leased: count("Number of running tasks"),
    completed: count("Number of completed tasks"),
    failed: count("Number of failed tasks"),
    canceled: count("Number of canceled tasks"),
    expired: count("Number of expired tasks"),
    purged: count("Number of tasks that were purged before they completed"),
  }),
  createdAt: time("When the batch was created"),
  closedAt: Optional(time("When it was closed or canceled")),
  finishedAt: Optional(time("When it finished")),
  onSuccessTaskId: Optional(uuid("ID of the task `onSuccess`, once it has been created")),
  onFinishTaskId: Optional(uuid("ID of the task `onFinish`, once it has been created")),
};

const exampleBatch = {
  id: "import-7",
  state: "open",
  total: 3,
  counts: {
    delayed: 0,
    waiting: 0,
    ready: 1,
    leased: 1,
    completed: 1,
    failed: 0,
    canceled: 0,
    expired: 0,
    purged: 0,
  },
  createdAt: exampleTime,
};

export const batchSchema = namedObject(
  "Batch",
  {
    ...batchFields,
    duplicate: Optional(boolean("True if a batch with this ID already existed")),
    missingShards: missingShardsField,
  },
  exampleBatch,
);

export const batchPageSchema = namedObject("BatchPage", {
  batches: list(batchSchema, "Ordered by ID; may be empty even if more pages follow"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});

export const batchResultSchema = namedObject("BatchResult", {
  taskId: taskIdField,
  queue: string("Name of the queue"),
  state: oneOf(taskStates, "State of the task"),
  result: Optional(apiField.json("The result as it was sent")),
  error: Optional(string("The most recent error")),
  omitted: boolean(
    "True if the result is too large or not JSON; read it from GET /tasks/:id/result",
  ),
});

export const batchResultPageSchema = namedObject("BatchResultPage", {
  results: list(batchResultSchema, "May be empty even if more pages follow"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});
