/** Schemas for queues: statistics, settings, and actions on many tasks. */

import Type, { Optional } from "typebox";
import { constants } from "../../base/constants/index.ts";
import { limitRanges } from "../../base/limit-rules.ts";
import { taskFields } from "../../base/task/fields.ts";
import {
  breakerRanges,
  copyToPattern,
  keyWeightPattern,
  maxAttemptsRule,
  onFailureRules,
  type QueueSettings,
  queueSettingFields,
} from "../../base/task/queue-settings.ts";
import { failureReasons, type TaskState, taskStates } from "../../base/task/state.ts";
import { finalStates } from "../../base/webhooks.ts";
import {
  apiField,
  exampleTime,
  missingShardsField,
  namedObject,
  naming,
  nextCursorField,
  plain,
  strictObject,
} from "./common.ts";
import { type OptionalFieldSchemas, schemasOfTaskFields, taskIdField } from "./tasks.ts";

const settings = {
  maxAttempts: apiField.integer("Attempts before a task fails", maxAttemptsRule),
  limits: Type.Array(naming("limit", apiField.name("Name of a limit")), {
    maxItems: constants.queueLimits,
    description: "The limits that apply to the queue",
  }),
  keyWeights: Type.Array(plain(Type.String({ pattern: keyWeightPattern })), {
    maxItems: constants.keyWeights,
    description:
      "Round-robin weights of fairness keys, as key=3; default 1. A weight of 0 pauses the key",
  }),
  breakerFailures: apiField.integer(
    "Consecutive failures that open the queue's circuit breaker",
    breakerRanges.breakerFailures,
  ),
  keyBreakerFailures: apiField.integer(
    "Consecutive failures of one key's tasks that open the key's circuit breaker",
    breakerRanges.keyBreakerFailures,
  ),
  breakerSeconds: apiField.number(
    "Seconds that a circuit breaker stays open before it admits a probe task; default 60",
    breakerRanges.breakerSeconds,
  ),
  copyTo: Type.Array(naming("queue", Type.String({ pattern: copyToPattern })), {
    maxItems: constants.copyTargets,
    description: "Queues that receive a copy of every new task; queue=tag copies only tagged tasks",
  }),
  webhook: naming(
    "webhook",
    Type.String({
      pattern: taskFields.webhook.pattern,
      maxLength: taskFields.webhook.charsMax,
      description: "URL to call when a task without its own webhook finishes",
    }),
  ),
  webhookStates: apiField.batch(
    apiField.oneOf(finalStates, "A final state"),
    finalStates.length,
    "Final states that trigger the webhook; default: all",
  ),
  priorities: apiField.batch(
    Type.Integer({ minimum: 0, maximum: constants.priorityMax }),
    constants.priorityMax + 1,
    "Priorities that new tasks may have; others are rejected. Default: all",
  ),
  deadLetterQueue: apiField.queue("Queue that receives a copy of each failed task"),
  ordered: apiField.boolean(
    "Run the tasks of each fairness key one at a time, in order of creation",
  ),
  requiresFairnessKey: apiField.boolean(
    "Reject tasks without a fairness key; an ordered definition implies it",
  ),
  onFailure: apiField.oneOf(
    onFailureRules,
    "Whether a failed task blocks its key in an ordered queue (default) or is skipped",
  ),
  singleShard: apiField.boolean(
    "Store all tasks in one shard, for a total order, transactions and an event log",
  ),
  keysAreExternalIds: apiField.boolean(
    "Experimental. Let an idempotency key name the same task as an external id; requires singleShard",
  ),
  eventLogSize: apiField.integer(
    "Experimental. Approximate number of events that the queue's log keeps; requires singleShard",
    { minimum: 1, maximum: constants.eventLogSizeMax },
  ),
  maxCompleted: apiField.integer(
    "Number of completed tasks to retain; more than 0 requires singleShard",
    { minimum: 0, maximum: constants.retainedCountMax },
  ),
  maxFailed: apiField.integer(
    "Number of other finished tasks to retain; more than 0 requires singleShard",
    { minimum: 0, maximum: constants.retainedCountMax },
  ),
  maxLeased: apiField.integer(
    "Maximum number of leased tasks; requires singleShard",
    limitRanges.concurrency,
  ),
  maxStarts: apiField.integer(
    "Maximum number of tasks that start in any startsPeriodSeconds; requires singleShard",
    limitRanges.rate,
  ),
  startsPeriodSeconds: apiField.number(
    "The period of maxStarts in seconds; default 1",
    limitRanges.periodSeconds,
  ),
  requeueExpiredLeases: apiField.boolean(
    "Make a task whose lease expires ready at once, without using an attempt",
  ),
};

const settingFields = {
  ...Object.fromEntries(Object.entries(settings).map(([name, one]) => [name, Optional(one)])),
  ...schemasOfTaskFields(queueSettingFields),
} as unknown as OptionalFieldSchemas<QueueSettings>;

const queue = apiField.name("Name of the queue");

const warnings = Optional(
  Type.Array(plain(Type.String()), {
    description:
      "Problems with the settings, such as a limit that does not exist. Ignored in a request",
  }),
);

export const queueSettingsBody = strictObject({ ...settingFields, warnings });

export const queueSettingsSchema = namedObject(
  "QueueSettings",
  { queue, ...settingFields, warnings },
  { queue: "mail", maxAttempts: 8, backoffSeconds: 30 },
);

/** The counters that exist per queue and, summed, per tenant. */
export const taskCountFields = {
  ready: apiField.count("Number of tasks that can be claimed now"),
  delayed: apiField.count("Number of tasks that become ready later"),
  waiting: apiField.count("Number of started tasks that wait for a sleep, signal or child"),
  leased: apiField.count("Number of tasks that workers hold"),
  completed: apiField.count("Number of completed tasks that are still retained"),
  failed: apiField.count("Number of failed tasks that are still retained"),
  canceled: apiField.count("Number of canceled or expired tasks that are still retained"),
  createdPerSecond: apiField.number("Tasks created per second, averaged over the last few seconds"),
  settledPerSecond: apiField.number("Tasks settled per second, averaged over the last few seconds"),
  completedPerSecond: apiField.number("Tasks completed per second, averaged in the same way"),
  failedPerSecond: apiField.number("Failed attempts per second, including those that are retried"),
};

export const queueStatsSchema = Type.Object({
  queue,
  ...taskCountFields,
  paused: apiField.boolean("True if no tasks can be claimed from the queue"),
  closed: apiField.boolean("True if the queue rejects new tasks"),
  oldestReadyAgeMs: apiField.count("Milliseconds that the oldest ready task has waited; 0 if none"),
  meanWaitingMs: Optional(
    apiField.number("Mean time from ready to claimed, over about the last ten minutes"),
  ),
  meanDurationMs: Optional(
    apiField.number("Mean time from claimed to the worker's result, over the same period"),
  ),
  pausedUntil: Optional(apiField.time("When the queue resumes automatically")),
  breakerOpenUntil: Optional(apiField.time("When the open circuit breaker admits a probe task")),
  openKeyBreakers: apiField.list(Type.String(), "Fairness keys whose circuit breaker is open"),
  blockedKeys: apiField.list(Type.String(), "Up to 100 keys that a failed task blocks"),
});

const exampleQueue = {
  queue: "mail",
  ready: 12,
  delayed: 0,
  waiting: 0,
  leased: 3,
  completed: 5120,
  failed: 2,
  canceled: 0,
  paused: false,
  closed: false,
  oldestReadyAgeMs: 140,
  createdPerSecond: 25.5,
  settledPerSecond: 24,
  completedPerSecond: 24,
  failedPerSecond: 0.1,
  openKeyBreakers: [],
  blockedKeys: [],
};

export const queueSchema = namedObject(
  "Queue",
  {
    ...queueStatsSchema.properties,
    missingShards: missingShardsField,
    demand: Optional(
      apiField.count(
        "Number of tasks that need a worker, for autoscalers: `leased`, plus `ready` unless the queue is paused; absent if a shard is missing",
      ),
    ),
  },
  { ...exampleQueue, demand: 15 },
);

export const queuePageSchema = namedObject(
  "QueuePage",
  {
    queues: apiField.list(queueSchema, "Ordered by name, without `demand`"),
    cursor: nextCursorField,
    missingShards: missingShardsField,
  },
  { queues: [exampleQueue] },
);

function statesField(states: readonly TaskState[], description: string) {
  return Optional(
    apiField.batch(apiField.oneOf(states, "A task state"), states.length, description),
  );
}

const ids = Optional(
  apiField.batch(
    naming("selectedTask", Type.String({ maxLength: 64 })),
    constants.batchItems,
    "Only tasks with these IDs",
  ),
);
const limit = Optional(
  apiField.clamped(1, constants.actionTasks, "Maximum number of tasks to change"),
);
const more = apiField.boolean("True if the action stopped early; call again to continue");

const failureReason = Optional(
  apiField.oneOf(failureReasons, "Only failed tasks with this failure reason"),
);

export const retryBody = strictObject({
  states: statesField(finalStates, "Only tasks in these states; default: failed"),
  failureReason,
  from: Optional(apiField.timeInput("Only tasks that finished at or after this time")),
  to: Optional(apiField.timeInput("Only tasks that finished at or before this time")),
  ids,
  limit,
});

const rejected = Optional(
  apiField.count(
    "Number of selected tasks that their steps, unique key, ordered key or workflow did not allow to run again",
  ),
);

export const retriedSchema = namedObject(
  "Retried",
  {
    retried: apiField.count("Number of tasks that run again"),
    rejected,
    notRetried: Optional(
      apiField.list(
        Type.Object({
          id: taskIdField,
          state: Type.Union([apiField.oneOf(taskStates, "The unchanged state"), Type.Null()], {
            description: "null if the queue has no such task",
          }),
          rejected: Optional(
            apiField.boolean(
              "True if its unique key, ordered key or workflow did not allow it to run again",
            ),
          ),
          heldBy: Optional(apiField.uuid("ID of the other task that holds its unique key")),
        }),
        "The tasks from `ids` that do not match the filter, or were rejected",
      ),
    ),
    more,
  },
  { retried: 17, more: false },
);

export const purgeBody = strictObject({
  states: statesField(
    taskStates,
    "Only tasks in these states; required without ids or failureReason",
  ),
  failureReason,
  ids,
  limit,
});

export const purgedSchema = namedObject(
  "Purged",
  { purged: apiField.count("Number of deleted tasks"), more },
  { purged: 1000, more: false },
);

export const pauseBody = strictObject({
  seconds: Optional(apiField.duration("Seconds until the queue resumes; default: never")),
});

export const pausedSchema = namedObject(
  "Paused",
  { paused: apiField.boolean("Whether the queue is now paused") },
  { paused: true },
);

const retention = {
  doneRetentionSeconds: apiField.number("Retention of completed, canceled and expired tasks"),
  failedRetentionSeconds: apiField.number("Retention of failed tasks"),
};

export const queueRulesSchema = namedObject(
  "QueueRules",
  {
    ordered: apiField.boolean("Whether the queue, or one that gets its tasks, is ordered"),
    retainsByCount: apiField.boolean("Whether it has maxCompleted or maxFailed"),
    doneRetentionSeconds: Optional(retention.doneRetentionSeconds),
    failedRetentionSeconds: Optional(retention.failedRetentionSeconds),
    startWithinSeconds: Optional(apiField.number("Time in which a ready task must start")),
    payloadBytes: apiField.number("Size of the largest payload that the node accepts"),
    server: Type.Object(retention, { description: "The retention that applies if none is set" }),
  },
  {
    ordered: false,
    retainsByCount: false,
    payloadBytes: 1_048_576,
    server: { doneRetentionSeconds: 86_400, failedRetentionSeconds: 1_209_600 },
  },
);

export const closedSchema = namedObject(
  "Closed",
  { closed: apiField.boolean("Whether new tasks are now rejected") },
  { closed: true },
);

export const cleanupBody = strictObject({
  limit,
  before: Optional(apiField.timeInput("Cutoff for the end of the retention; default: now")),
});

export const cleanedUpSchema = namedObject(
  "CleanedUp",
  {
    deleted: apiField.count("Number of deleted tasks"),
    before: apiField.time("The cutoff that was applied"),
    limit: apiField.count("The limit that was applied"),
    more,
  },
  { deleted: 250, before: exampleTime, limit: 1000, more: false },
);

/** The same filter as the query of GET /tasks. */
export const taskFilterBody = strictObject({
  queue: Optional(apiField.managedQueue("Only tasks of this queue")),
  state: Optional(apiField.oneOf(taskStates, "Only tasks in this state")),
  failureReason,
  tag: Optional(plain(apiField.nonEmpty(constants.listTextChars, "Only tasks with this tag"))),
  text: Optional(
    plain(
      apiField.nonEmpty(
        constants.listTextChars,
        "Only tasks whose ID, queue, payload, fields or last error contain this string",
      ),
    ),
  ),
  step: Optional(
    plain(
      apiField.nonEmpty(
        constants.listTextChars,
        "Only tasks whose `step`, or its part after the last slash, is this name",
      ),
    ),
  ),
  errorFingerprint: Optional(
    plain(
      Type.String({
        pattern: "^[0-9a-f]{16}$",
        description: "Only tasks in this group of GET /tasks/errors; without a state, failed ones",
      }),
    ),
  ),
  from: Optional(apiField.timeInput("Only tasks created at or after this time")),
  to: Optional(apiField.timeInput("Only tasks created before this time")),
});

export const taskCountSchema = namedObject(
  "TaskCount",
  {
    count: apiField.count("Number of matching tasks"),
    missingShards: missingShardsField,
    isExact: apiField.boolean(
      "False if more tasks may match: counting timed out, or a shard is missing",
    ),
  },
  { count: 17, isExact: true },
);

export const changeTasksBody = strictObject({
  action: apiField.oneOf(
    ["retry", "cancel", "run-now", "run-at", "priority", "delete"],
    "The action to apply to each matching task",
  ),
  runAt: Optional(apiField.timeInput("The new run time, for the action run-at")),
  priority: Optional(
    apiField.integer("The new priority, for the action priority", { minimum: 0, maximum: 9 }),
  ),
  force: Optional(
    apiField.boolean("For the action cancel: whether tasks with steps skip or end their cleanup"),
  ),
  ids,
  ...taskFilterBody.properties,
  limit: Optional(
    apiField.integer("Maximum number of tasks in this request; default: the maximum", {
      minimum: 1,
      maximum: constants.sliceTasks,
    }),
  ),
  cursor: Optional(
    plain(Type.String({ maxLength: 5000, description: "Cursor from the previous response" })),
  ),
});

export const changedTasksSchema = namedObject(
  "Changed",
  {
    changed: apiField.count("Number of tasks that this request changed"),
    rejected,
    cursor: Optional(apiField.string("Cursor of the next request; absent after the last one")),
    more,
  },
  { changed: 1000, more: false },
);
