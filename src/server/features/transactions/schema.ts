/** Schemas of transactions, reads and declarations. clients/typescript/http/types/transactions.ts explains them. */

import Type, { Optional } from "typebox";
import {
  apiField,
  errorCodeField,
  namedObject,
  naming,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { queueSettingsBody } from "../../../common/api/schemas/queues.ts";
import {
  exceptionBody,
  newTaskFields,
  taskOptionFields,
  taskSchema,
} from "../../../common/api/schemas/tasks.ts";
import { heartbeatBody } from "../../../common/api/schemas/workers.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { transactionConstants } from "./constants.ts";
import { valuePageSchema } from "./event-schema.ts";

export const operationNames = [
  "create",
  "complete",
  "fail",
  "nack",
  "release",
  "extend",
  "reschedule",
  "rank",
  "retry",
  "remove",
  "update",
  "log",
  "put",
  "delete",
  "increment",
  "publish",
  "trimEvents",
  "defer",
  "repeat",
  "throttle",
] as const;

export const conditionStates = ["absent", ...taskStates] as const;

const text = (description: string) => plain(apiField.string(description));
const count = (description: string) => Optional(apiField.count(description));
const timeMsMax = 2 ** 47;
const time = (description: string) =>
  apiField.integer(`${description}, in ms since 1970`, { minimum: 0, maximum: timeMsMax });
const valueKey = plain(apiField.nonEmpty(constants.valueKeyBytes, "The key of a value"));
const ttlSeconds = apiField.duration("Seconds until the value expires");
const leaseSeconds = apiField.number("Seconds from now until the lease expires", {
  minimum: 0.001,
  maximum: constants.leaseSecondsMax,
});
const { leaseToken, workerId, progress, progressText } = heartbeatBody.properties;

const referenceFields = {
  id: Optional(naming("selectedTask", apiField.uuid("ID of a task of the queue"))),
  externalId: Optional(
    plain(
      Type.String({
        pattern: taskFields.externalId.pattern,
        maxLength: taskFields.externalId.charsMax,
        description: "The task's name within the queue",
      }),
    ),
  ),
};

const countFields = {
  ready: apiField.count("Ready tasks"),
  ranked: apiField.count("Ready tasks whose rank is not 0"),
  delayed: apiField.count("Delayed and waiting tasks"),
  leased: apiField.count("Leased tasks"),
  completed: apiField.count("Completed tasks"),
  failed: apiField.count("Tasks that finished without completing"),
};

export const conditionBody = strictObject({
  ...referenceFields,
  states: Optional(
    apiField.batch(
      apiField.oneOf(conditionStates, "A state, or absent for no such task"),
      conditionStates.length,
      "With id or externalId: the task is in one of these states",
    ),
  ),
  key: Optional(valueKey),
  revision: count("With key: the value has this revision; 0 if there is no such value"),
  value: Optional(text("With key: the value has this text")),
  atMost: Optional(
    Type.Partial(Type.Object(countFields), {
      additionalProperties: false,
      description: "The queue has at most these numbers of tasks",
    }),
  ),
});

const conditions = Optional(
  Type.Array(conditionBody, {
    maxItems: constants.transactionOperations,
    description: "Tests of the state, all of which must hold",
  }),
);

export const operationBody = strictObject({
  op: apiField.oneOf(operationNames, "What to do; it determines which other fields are allowed"),
  ...referenceFields,
  eventData: Optional(apiField.raw("An object for the data of the operation's event")),
  payload: Optional(apiField.raw("create, update: the input for the worker")),
  priority: newTaskFields.priority,
  maxAttempts: newTaskFields.maxAttempts,
  rank: Optional(
    apiField.integer("create, rank: smaller ranks are claimed first", {
      minimum: 0,
      maximum: transactionConstants.rankMax,
    }),
  ),
  runAt: Optional(apiField.timeInput("When the task becomes ready")),
  delaySeconds: newTaskFields.delaySeconds,
  front: Optional(
    apiField.boolean("Place a ready task before the others of its priority and rank"),
  ),
  finished: Optional(
    strictObject({
      state: apiField.oneOf(["completed", "failed"], "Creates the task as finished, in this state"),
      result: Optional(apiField.raw("The task's output")),
      error: Optional(text("The error of a failed task")),
    }),
  ),
  holds: Optional(
    strictObject({
      key: valueKey,
      value: plain(
        apiField.nonEmpty(
          constants.valueKeyBytes,
          "When the task ends, the value is deleted if it has this text",
        ),
      ),
    }),
  ),
  timing: Optional(
    strictObject({
      atMs: time("repeat: the time of the pending task"),
      everyMs: Optional(
        apiField.integer("The interval of the later tasks", { minimum: 1, maximum: timeMsMax }),
      ),
      cron: Optional(plain(apiField.nonEmpty(256, "A cron expression, in place of everyMs"))),
      timeZone: Optional(plain(apiField.nonEmpty(64, "Its IANA time zone; default UTC"))),
      sinceMs: Optional(time("No task is added for an earlier time; default now")),
      endAtMs: Optional(time("No task is added for a later time")),
      maxAdded: count("The number of tasks that the server adds"),
      workerPrefix: Optional(
        plain(
          apiField.nonEmpty(
            constants.workerIdChars,
            "Workers whose id starts with this add the next task themselves",
          ),
        ),
      ),
    }),
  ),
  keepCompleted: count("create: the keepCount that applies when the task completes"),
  keepFailed: count("create: the keepCount that applies when it finishes in another state"),
  leaseToken,
  workerId,
  result: Optional(apiField.raw("complete: the task's output")),
  error: Optional(text("fail, nack: why the attempt failed")),
  exception: Optional(exceptionBody),
  keepCount: count("complete, fail: the finished tasks of this kind to retain"),
  retentionSeconds: Optional(
    apiField.number("complete, fail: the task's retention", {
      minimum: 0,
      maximum: constants.delaySecondsMax,
    }),
  ),
  progress,
  progressText,
  lines: Optional(
    Type.Array(text(`A line, of which ${constants.taskLogLineChars} characters are kept`), {
      maxItems: constants.taskLogLines,
      description: "log: the lines to append",
    }),
  ),
  keep: count("log, trimEvents: the number of lines or events to keep"),
  key: Optional(valueKey),
  value: Optional(text("put, repeat: the text to store")),
  ttlSeconds: Optional(ttlSeconds),
  keepTtl: Optional(apiField.boolean("put: keep the value's expiry, if it has one")),
  resetStarts: Optional(
    apiField.boolean("throttle: forget the starts that count toward maxStarts"),
  ),
  by: Optional(apiField.integer("increment: the number to add")),
  data: Optional(apiField.raw("publish: an object for the data of the event")),
  ...taskOptionFields,
  leaseSeconds: Optional(leaseSeconds),
});

export const transactionBody = strictObject(
  {
    conditions,
    operations: Type.Array(operationBody, {
      maxItems: constants.transactionOperations,
      description: "They take effect together and in order, or not at all",
    }),
  },
  "Transaction",
);

export const claimBody = strictObject({
  count: apiField.integer("Maximum number of tasks", { minimum: 1, maximum: constants.claimTasks }),
  leaseSeconds,
  workerId,
  conditions,
  window: Optional(
    strictObject({
      key: valueKey,
      max: apiField.count("The tasks that may start until the value expires"),
      ttlSeconds,
    }),
  ),
});

export const transactionsBody = strictObject({
  session: Optional(
    plain(
      apiField.label(
        transactionConstants.sessionChars,
        "A random name that makes requests safe to repeat",
      ),
    ),
  ),
  sequence: count("With session: higher for each new request, and equal for a repeated one"),
  follows: Optional(
    strictObject({
      sequence: apiField.count("The session's previous request, whose response has not arrived"),
      calls: apiField.count("The number of its transactions, plus 1 if it has a claim"),
    }),
  ),
  transactions: Type.Array(plain(Type.Unknown()), {
    maxItems: constants.transactionOperations,
    description: "They run in order; each succeeds or fails individually",
  }),
  claim: Optional(claimBody),
});

const nowMs = apiField.integer("The shard's wall time, in ms since 1970");
const failureFields = {
  code: Optional(errorCodeField),
  error: Optional(apiField.string("Why it had no effect")),
  field: Optional(apiField.string("The invalid field")),
  condition: count("The index of the condition that failed"),
};

export const queueTaskSchema = namedObject("QueueTask", {
  ...taskSchema.properties,
  result: Optional(apiField.json("The result of a completed task")),
  resultBase64: Optional(apiField.string("Replaces a result that is not JSON")),
});

export const transactionsSchema = namedObject("TransactionResponse", {
  nowMs,
  results: apiField.list(
    namedObject("TransactionResult", {
      outputs: Optional(
        apiField.list(
          namedObject("OperationOutput", {
            count: Optional(
              apiField.integer("The output of log, delete, increment and trimEvents"),
            ),
            revision: count("The output of put"),
            cursor: Optional(apiField.string("The output of publish")),
          }),
          "By operation, if any has an output",
        ),
      ),
      ...failureFields,
      operation: count("The index of the operation that failed"),
      state: Optional(apiField.oneOf(conditionStates, "The state of the task that it names")),
    }),
    "By transaction; without a code if it took effect",
  ),
  claim: Optional(
    namedObject("QueueClaim", {
      tasks: apiField.list(queueTaskSchema, "The leased tasks, in the order of the queue"),
      leaseToken: Optional(apiField.string("The token of all these leases")),
      retryAfterMs: count("If the window is used up, the time until it ends"),
      ...failureFields,
    }),
  ),
  isEarly: Optional(
    apiField.boolean("Set if nothing has run, because the request in follows is not complete"),
  ),
});

export const queueReadBody = strictObject({
  tasks: Optional(apiField.list(strictObject(referenceFields), "The tasks to read")),
  keys: Optional(apiField.list(valueKey, "The keys of the values to read")),
});

const endsEarly = "In the order of the request, with null if absent; a large list ends early";

export const queueReadSchema = namedObject("QueueRead", {
  nowMs,
  counts: namedObject("QueueCounts", countFields),
  paused: apiField.boolean("Whether the queue is paused"),
  tasks: apiField.list(Type.Union([queueTaskSchema, Type.Null()]), endsEarly),
  values: apiField.list(
    Type.Union([valuePageSchema.properties.values.items, Type.Null()]),
    endsEarly,
  ),
});

const {
  keysAreExternalIds,
  eventLogSize,
  requeueExpiredLeases,
  maxCrashes,
  doneRetentionSeconds,
  failedRetentionSeconds,
} = queueSettingsBody.properties;

export const declareQueueBody = strictObject({
  keysAreExternalIds,
  eventLogSize,
  requeueExpiredLeases,
  maxCrashes,
  doneRetentionSeconds,
  failedRetentionSeconds,
});

export const checkTransactionsBody = strictObject({
  declaration: Optional(declareQueueBody),
  transactions: transactionsBody.properties.transactions,
});

export const transactionCheckSchema = namedObject("TransactionCheck", {
  isDeclared: apiField.boolean("Whether the queue is a single-shard queue already"),
  roles: apiField.list(apiField.string("A role"), "The token's roles for this queue"),
  results: apiField.list(
    namedObject("TransactionCheckResult", {
      code: failureFields.code,
      error: failureFields.error,
      field: failureFields.field,
    }),
    "By transaction; without a code if it is valid",
  ),
  needed: namedObject("QuotaNeeds", {
    tasks: apiField.count("What the valid transactions would use of tenants.tasks"),
    storedBytes: apiField.count("What they would use of tenants.storedBytes"),
    queues: apiField.count("1 if the queue does not count toward tenants.queues yet, or else 0"),
    values: apiField.count("The values that they would write, of which some may exist"),
  }),
  free: namedObject("FreeQuotas", {
    tasks: count("What is left of tenants.tasks, if that is set"),
    storedBytes: count("What is left of tenants.storedBytes, if that is set"),
    queues: apiField.count("What is left of tenants.queues"),
    values: apiField.count("How many more values the queue can have"),
  }),
});
