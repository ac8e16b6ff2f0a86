/** Schemas for creating and reading tasks. */

import Type, { Optional } from "typebox";
import { constants } from "../../base/constants/index.ts";
import type { TaskAttributes } from "../../base/task/attributes.ts";
import { exceptionBounds } from "../../base/task/exception.ts";
import {
  type TaskField,
  type TaskFields,
  taskFieldList,
  taskFields,
} from "../../base/task/fields.ts";
import { failureReasons, taskEndings, taskStates } from "../../base/task/state.ts";
import { duplicateRules, uniqueScopes } from "../../base/task/unique.ts";
import { finalStates } from "../../base/webhooks.ts";
import {
  apiField,
  exampleTime,
  itemErrorSchema,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  plain,
  strictObject,
} from "./common.ts";

/** The schemas of an interface whose fields are all optional. */
export type OptionalFieldSchemas<Fields> = {
  readonly [Name in keyof Fields]-?: Type.TOptional<Type.TUnsafe<NonNullable<Fields[Name]>>>;
};

/** Returns the schemas of rows of the task field table (common/base/task/fields.ts), by name. */
export function schemasOfTaskFields(fields: readonly TaskField[]): object {
  return Object.fromEntries(fields.map((field) => [field.name, Optional(schemaOf(field))]));
}

function schemaOf(field: TaskField) {
  const { doc: description } = field;
  if (field.form === "number") {
    const { minimum, maximum, isInteger } = field;
    return (isInteger ? apiField.integer : apiField.number)(description, { minimum, maximum });
  }
  if (field.form === "object") return apiField.objectText(description);
  const { names, pattern, charsMax: maxLength } = field;
  if (field.form === "text" && field.choices) return apiField.oneOf(field.choices, description);
  if (field.form === "text") return naming(names, Type.String({ pattern, maxLength, description }));
  const items = naming(names, Type.String({ pattern, maxLength }));
  return Type.Array(items, { maxItems: field.itemsMax, description });
}

const taskFieldSchemas = schemasOfTaskFields(taskFieldList) as OptionalFieldSchemas<TaskFields>;

const { followsBatch, parentId, ...inputFields } = taskFieldSchemas;
const { schedule, scheduledAt, workflowId, workflowTask, batchId, externalId, ...optionFields } =
  inputFields;

/** The task fields without those that name a task, or its schedule, workflow or batch. */
export const taskOptionFields = optionFields;

/** The fields that every way of creating a task accepts. */
export const newTaskFields = {
  queue: apiField.queue("Name of the queue"),
  payload: apiField.raw("Input for the worker, other than null"),
  priority: Optional(
    apiField.clamped(0, constants.priorityMax, "Higher priorities are claimed first; default 0"),
  ),
  maxAttempts: Optional(
    apiField.clamped(1, constants.maxAttemptsMax, "Attempts before the task fails"),
  ),
  defaultMaxAttempts: Optional(
    apiField.clamped(
      1,
      constants.maxAttemptsMax,
      "Attempts if neither the task nor its queue sets them",
    ),
  ),
  delaySeconds: Optional(apiField.delay("Seconds until the task can be claimed; default 0")),
};

export const uniqueKeyField = plain(
  apiField.nonEmpty(constants.idempotencyKeyBytes, "Deduplication key within the queue"),
);

/** The options that accompany a `uniqueKey`. */
export const uniqueOptionFields = {
  uniqueFor: Optional(
    apiField.oneOf(
      uniqueScopes,
      "Hold the key until the task is claimed (waiting) or has finished (unfinished, the default)",
    ),
  ),
  uniqueSeconds: Optional(apiField.duration("Minimum number of seconds to hold the key")),
  onDuplicate: Optional(
    apiField.oneOf(
      duplicateRules,
      "What to do if the key is held: keep the existing task (default), replace it, postpone it, " +
        "or reject the request",
    ),
  ),
  maxDelaySeconds: Optional(
    apiField.duration("Maximum seconds that duplicates may delay the first task"),
  ),
};

export const createTaskBody = strictObject(
  {
    ...newTaskFields,
    runAt: Optional(apiField.timeInput("Earliest time at which the task can be claimed")),
    idempotencyKey: Optional(
      naming(
        "idempotencyKey",
        apiField.nonEmpty(
          constants.idempotencyKeyBytes,
          "A repeat with this key returns the same task; another queue or payload gets 409",
        ),
      ),
    ),
    uniqueKey: Optional(uniqueKeyField),
    ...uniqueOptionFields,
    ...inputFields,
  },
  "CreateTask",
);

/** Each item is validated with `createTaskBody`, so an invalid one does not fail the others. */
export const createTasksBody = strictObject({
  tasks: apiField.items(constants.batchItems, "The tasks to create"),
});

export const queueOfKeyField = apiField.queue(
  "Queue of the task; needed if it has the setting keysAreExternalIds",
);

export const cancelTaskBody = strictObject({
  force: Optional(apiField.boolean("Skip or end the cleanup of a task with steps")),
});

export const updateTaskBody = strictObject({
  payload: Optional(apiField.raw("The new payload, other than null")),
  attributes: Optional(
    apiField.objectText("Members that replace the attributes of the same name; null removes one"),
  ),
});

export const linkTaskBody = strictObject({
  seconds: Optional(
    apiField.integer(`Seconds until the link expires; default ${constants.linkSeconds}`, {
      minimum: 1,
      maximum: constants.linkSecondsMax,
    }),
  ),
  scope: Optional(
    apiField.oneOf(
      ["task", "progress"],
      "task (default): the whole task; progress: only its events and output, without payload and result",
    ),
  ),
});

export const taskIdField = apiField.uuid(
  "Task ID: UUID version 7, or 8 with an idempotency key, unique key or external ID",
);

export const failureReasonField = apiField.oneOf(
  failureReasons,
  "Why the task has failed. out_of_attempts: its last attempt was nacked or its lease expired; permanent: its handler failed it; crashed: its lease expired maxCrashes times in a row",
);

export const exampleTask = {
  id: "01890a5d-ac96-774b-bcce-b30209900000",
  queue: "mail",
  payload: { to: "ada@example.org" },
  priority: 0,
  state: "leased",
  attempts: 1,
  maxAttempts: 5,
  workerId: "sender-1",
  leaseUntil: "2026-03-05T08:14:10.011Z",
  tenant: "acme",
  createdAt: exampleTime,
  updatedAt: exampleTime,
};

export const exampleResult = {
  taskId: exampleTask.id,
  state: "completed",
  result: { sent: true },
  finishedAt: exampleTime,
};

const errorTexts = {
  type: Optional(plain(apiField.string("The error's class, such as TypeError"))),
  message: Optional(plain(apiField.string("The error's message"))),
  stack: Optional(plain(apiField.string("The stack trace, as the worker's runtime formats it"))),
};

const causesText = `The errors that led to this one, outermost first; ${exceptionBounds.causes} are kept`;

export const exceptionBody = Type.Object(
  { ...errorTexts, causes: Optional(apiField.list(strictObject(errorTexts), causesText)) },
  { additionalProperties: false, description: "What the handler threw; long texts are truncated" },
);

export const exceptionSchema = namedObject(
  "Exception",
  { ...errorTexts, causes: Optional(apiField.list(Type.Object(errorTexts), causesText)) },
  {
    type: "TypeError",
    message: "no such user",
    stack: "TypeError: no such user\n    at greet (/app/mail.js:7:9)",
  },
);

export const attemptSchema = namedObject("Attempt", {
  number: apiField.count("Number of the attempt, or of the failed step's, starting at 1"),
  workerId: apiField.string("The worker that held the lease"),
  startedAt: apiField.time(
    "When the task was claimed, or the step's previous attempt finished, if later",
  ),
  finishedAt: apiField.time("When the attempt finished"),
  outcome: apiField.oneOf(
    ["completed", "failed", "nacked", "lease_expired", "canceled"],
    "How the attempt finished",
  ),
  step: Optional(apiField.string("The step with whose error the attempt finished")),
  stepAttempt: Optional(apiField.count("Number of the step's attempt, if this entry is one")),
  error: Optional(apiField.string("The first 512 bytes of the attempt's error")),
  exception: Optional(exceptionSchema),
});

export const taskSchema = namedObject(
  "Task",
  {
    id: taskIdField,
    queue: apiField.name("Name of the queue"),
    payload: Optional(apiField.json("The payload as it was sent")),
    payloadBase64: Optional(
      apiField.string("Replaces a payload that is not JSON (sent over gRPC)"),
    ),
    payloadBytes: Optional(apiField.count("Size in bytes of a payload that a list omits")),
    priority: apiField.integer("Higher priorities are claimed first", { minimum: 0, maximum: 9 }),
    state: apiField.oneOf(taskStates, "Lifecycle state"),
    failureReason: Optional(failureReasonField),
    attempts: apiField.count(
      "Number of attempts so far; if a step has failed the task, those of that step",
    ),
    maxAttempts: Type.Integer({ minimum: 1, description: "Maximum number of attempts" }),
    workerId: Optional(apiField.string("The worker that last claimed the task")),
    leaseUntil: Optional(apiField.time("When the lease expires")),
    runAt: Optional(
      apiField.time(
        "When a delayed task becomes ready, or the sleep or timeout of a waiting one ends",
      ),
    ),
    error: Optional(apiField.string("The most recent error")),
    exception: Optional(exceptionSchema),
    waitsFor: Optional(
      apiField.string(
        "Name of the limit that holds back a ready task; for a delayed task, `earlier task` in an " +
          "ordered queue, or `parent` after the retry of a child; for a waiting task, `sleep`, `signal`, `child` or `batch`",
      ),
    ),
    hasSteps: Optional(apiField.boolean("True if the task has stored steps or signals")),
    step: Optional(
      apiField.string(
        "The step that a waiting task waits for, that a delayed task retries, or with which a task failed",
      ),
    ),
    stepAttempts: Optional(apiField.count("Number of attempts of that step so far")),
    unreadSignals: Optional(apiField.count("Number of signals that no step has consumed")),
    ending: Optional(
      apiField.oneOf(taskEndings, "The state in which the task ends once its cleanup has run"),
    ),
    rank: Optional(
      apiField.count("Experimental. Within a priority, smaller ranks are claimed first; default 0"),
    ),
    startedAt: Optional(apiField.time("In a single-shard queue: when the task was last claimed")),
    expiredLeases: Optional(
      apiField.count("In a single-shard queue: the leases that expired since the last retry"),
    ),
    tenant: apiField.string("The tenant that owns the task"),
    createdAt: apiField.time("When the task was created"),
    updatedAt: apiField.time("When the task last changed"),
    ...taskFieldSchemas,
    attributes: Optional(
      Type.Unsafe<TaskAttributes>({ type: "object", description: taskFields.attributes.doc }),
    ),
    tags: Optional(
      apiField.list(
        Type.String(),
        "Labels for finding tasks; a copy in a dead-letter queue also has the failed task's ID",
      ),
    ),
    duplicate: Optional(
      apiField.boolean("True if the idempotency or unique key matched an existing task"),
    ),
    outcome: Optional(
      apiField.oneOf(
        ["created", "kept", "replaced", "postponed"],
        "What a create with a `uniqueKey` did",
      ),
    ),
  },
  exampleTask,
);

export const taskDetailsSchema = namedObject(
  "TaskDetails",
  {
    ...taskSchema.properties,
    progress: Optional(
      apiField.number("Fraction done, as reported by the worker", { minimum: 0, maximum: 1 }),
    ),
    progressText: Optional(apiField.string("The worker's description of its progress")),
    progressAt: Optional(apiField.time("When the worker last reported progress")),
    attemptHistory: apiField.list(
      attemptSchema,
      "The last 20 attempts; empty if the first one succeeded, except in a workflow",
    ),
  },
  { ...exampleTask, attemptHistory: [] },
);

const dependencyOutcomeSchema = namedObject("DependencyOutcome", {
  taskId: taskIdField,
  state: apiField.oneOf(taskStates, "The state in which the dependency finished"),
  result: Optional(apiField.json("The result as it was sent")),
  resultBase64: Optional(apiField.string("Replaces a result that is not JSON (sent over gRPC)")),
  error: Optional(apiField.string("Why the dependency failed")),
  omitted: Optional(apiField.boolean("True if the results together are too large to include it")),
});

export const exampleClaimedTask = { ...exampleTask, leaseToken: "4096" };

export const claimedTaskSchema = namedObject(
  "ClaimedTask",
  {
    ...taskSchema.properties,
    leaseUntil: apiField.time("When the lease expires"),
    leaseToken: apiField.string(
      "A decimal number that increases with every claim. Settles and heartbeats send it to prove " +
        "that this claim is the latest",
    ),
    results: Optional(
      Type.Object(
        {},
        {
          additionalProperties: dependencyOutcomeSchema,
          description: "For a workflow task: the outcomes of its dependencies, by name",
        },
      ),
    ),
  },
  exampleClaimedTask,
);

export const resultSchema = namedObject(
  "Result",
  {
    taskId: taskIdField,
    state: apiField.oneOf(finalStates, "The task's final state"),
    result: Optional(apiField.json("The result as it was sent")),
    resultBase64: Optional(apiField.string("Replaces a result that is not JSON (sent over gRPC)")),
    artifacts: Optional(apiField.list(apiField.json("An artifact"), "The worker's artifacts")),
    error: Optional(apiField.string("Why the task failed")),
    finishedAt: apiField.time("When the task finished"),
  },
  exampleResult,
);

export const createResultsSchema = namedObject(
  "CreateResults",
  {
    results: apiField.list(
      Type.Union([Type.Object({ task: taskSchema }), itemErrorSchema]),
      "One result per task, in request order",
    ),
  },
  { results: [{ task: exampleTask }] },
);

export const taskPageSchema = namedObject(
  "TaskPage",
  {
    tasks: apiField.list(taskSchema, "May be empty even if more pages follow"),
    cursor: nextCursorField,
    missingShards: missingShardsField,
    isExact: Optional(
      apiField.boolean("With order=newest: false if a bounded scan may have missed tasks"),
    ),
  },
  { tasks: [exampleTask], cursor: "AVx1Yb0u4gx1AYkKXayWd0u8zrMCCZAAAA" },
);

export const errorGroupSchema = namedObject("ErrorGroup", {
  fingerprint: apiField.string("Identifies the group; the value for the filter `errorFingerprint`"),
  queue: apiField.string("Name of the queue"),
  step: Optional(apiField.string("The step that failed in the last occurrence")),
  type: Optional(apiField.string("The error's class")),
  message: apiField.string("The start of the last occurrence's message"),
  location: Optional(apiField.string("The innermost application frame, as `function (file:line)`")),
  count: apiField.count("Number of tasks whose last attempt failed with this error"),
  firstAt: apiField.time("When the earliest of these attempts failed"),
  lastAt: apiField.time("When the latest of these attempts failed"),
  taskId: apiField.uuid("ID of the task that failed last"),
});

export const errorGroupsSchema = namedObject(
  "ErrorGroups",
  {
    groups: apiField.list(errorGroupSchema, "The group that occurred last is first"),
    missingShards: missingShardsField,
    isExact: apiField.boolean("False if older groups may be missing, and counts may be too low"),
  },
  {
    groups: [
      {
        fingerprint: "9c1185a5c5e9fc54",
        queue: "mail",
        type: "TypeError",
        message: "no such user",
        location: "greet (/app/mail.js:7)",
        count: 300,
        firstAt: exampleTime,
        lastAt: exampleTime,
        taskId: exampleTask.id,
      },
    ],
    isExact: true,
  },
);

export const taskResultSchema = namedObject(
  "TaskResult",
  {
    task: taskSchema,
    result: Type.Union([resultSchema, Type.Null()], {
      description: "null until the task finishes",
    }),
  },
  { task: exampleTask, result: null },
);

export const taskLinkSchema = namedObject(
  "TaskLink",
  {
    link: apiField.string("Grants read access to the task as the query parameter `link`"),
    expiresAt: apiField.time("When the link expires"),
  },
  { link: "AVx1Yb0u4gx1AYkKXayWd0u8", expiresAt: "2026-03-05T08:19:10.011Z" },
);

export const taskLogSchema = namedObject(
  "TaskLog",
  {
    lines: apiField.list(
      Type.Object({
        at: apiField.time("When the line arrived"),
        text: apiField.string("The line"),
      }),
      "Log lines, oldest first",
    ),
    dropped: apiField.count("Number of older lines that were discarded"),
  },
  { lines: [{ at: exampleTime, text: "page 7 of 12" }], dropped: 0 },
);
