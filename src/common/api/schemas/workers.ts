/** Schemas for claiming and settling tasks. */
import Type, { Optional } from "typebox";
import { constants } from "../../base/constants/index.ts";
import { taskFields } from "../../base/task/fields.ts";
import {
  apiField,
  exampleTime,
  itemErrorSchema,
  namedObject,
  naming,
  plain,
  strictObject,
} from "./common.ts";
import {
  claimedTaskSchema,
  exampleClaimedTask,
  exampleResult,
  exampleTask,
  exceptionBody,
  resultSchema,
} from "./tasks.ts";

const workerId = Optional(
  plain(
    apiField.label(constants.workerIdChars, "Name of the worker; default: the token's subject"),
  ),
);

/** The fields that identify the holder of a lease. */
const holderFields = {
  leaseToken: Optional(apiField.token("The lease token that the claim returned")),
  workerId,
};

export const claimTaskBody = strictObject({
  queues: Optional(
    Type.Array(apiField.queue("Name of a queue"), {
      maxItems: constants.claimQueues,
      description: "Queues to claim from; default: all that the token allows",
    }),
  ),
  leaseSeconds: Optional(
    apiField.clamped(
      constants.leaseSecondsMin,
      constants.leaseSecondsMax,
      "Lease duration in seconds; default: the task's, the queue's or the server's setting",
    ),
  ),
  waitSeconds: Optional(
    apiField.clamped(0, constants.claimWaitSecondsMax, "Seconds to wait for a task; default 0"),
  ),
  workerId,
});

export const claimTasksBody = strictObject({
  ...claimTaskBody.properties,
  count: Optional(apiField.clamped(1, constants.claimTasks, "Maximum number of tasks; default 10")),
});

export const heartbeatBody = strictObject({
  extendSeconds: Optional(
    apiField.clamped(
      1,
      constants.leaseSecondsMax,
      "Seconds from now until the lease expires; default: its original duration",
    ),
  ),
  progress: Optional(apiField.number("Fraction of the work done", { minimum: 0, maximum: 1 })),
  progressText: Optional(
    plain(
      Type.String({
        maxLength: constants.progressTextChars,
        description: "Description of the current work; requires progress",
      }),
    ),
  ),
  log: Optional(
    Type.Array(plain(Type.String({ maxLength: constants.taskLogLineChars })), {
      maxItems: constants.taskLogLines,
      description: "Lines to append to the task's log, which keeps the most recent ones",
    }),
  ),
  ...holderFields,
});

export const abandonBody = strictObject(holderFields);

export const recoverWorkerBody = strictObject({
  workerId: plain(apiField.label(constants.workerIdChars, "Name of the worker that has died")),
  key: plain(
    apiField.nonEmpty(128, "The name must end with # and 16 hex digits of this text's SHA-256"),
  ),
  signaled: Optional(
    apiField.boolean("Whether a signal ended the worker, so that the attempts do not count"),
  ),
  dryRun: Optional(
    apiField.boolean("Only list the leases, so that a running worker finds those of a lost claim"),
  ),
});

export const nackBody = strictObject({
  delaySeconds: Optional(apiField.delay("Seconds until the retry; default: the task's backoff")),
  error: Optional(
    plain(Type.String({ maxLength: constants.reasonBytes, description: "Why the attempt failed" })),
  ),
  exception: Optional(exceptionBody),
  postpone: Optional(
    apiField.boolean("Delay the task without counting the attempt; requires delaySeconds"),
  ),
  ...holderFields,
});

/** A file attached to a result, inline or by URL, as in codeQ. The server never calls the URL. */
const artifact = plain(
  Type.Object({
    name: apiField.nonEmpty(256, "File name"),
    url: Optional(Type.String({ maxLength: 2048, description: "Where the file is stored" })),
    contentBase64: Optional(apiField.string("The file's content, in base64")),
    contentType: Optional(Type.String({ maxLength: 128, description: "The file's media type" })),
  }),
);

export const settleTaskBody = strictObject({
  state: apiField.oneOf(["completed", "failed"], "Whether the task succeeded"),
  result: Optional(apiField.raw("The task's output")),
  error: Optional(
    plain(Type.String({ minLength: 1, description: "The error; required with the state failed" })),
  ),
  exception: Optional(exceptionBody),
  artifacts: Optional(
    Type.Array(artifact, { maxItems: constants.artifacts, description: "Files to attach" }),
  ),
  cost: Optional(
    apiField.integer("The task's actual cost, charged to its rate limits", {
      minimum: 1,
      maximum: taskFields.cost.maximum,
    }),
  ),
  ...holderFields,
});

export const resultItemBody = strictObject(
  { taskId: naming("leasedTask", apiField.string("ID of the task")), ...settleTaskBody.properties },
  "ResultItem",
);

/** Each item is validated with `resultItemBody`, so an invalid one does not fail the others. */
export const settleTasksBody = strictObject({
  results: apiField.items(constants.batchItems, "One result per task"),
  workerId,
});

export const taskListSchema = namedObject(
  "TaskList",
  { tasks: apiField.list(claimedTaskSchema, "The claimed tasks") },
  { tasks: [exampleClaimedTask] },
);

export const heartbeatSchema = namedObject(
  "Heartbeat",
  {
    ok: apiField.boolean("Always true"),
    leaseUntil: apiField.time("When the lease now expires"),
    canceled: Optional(
      apiField.boolean(
        "True if the task is a child without steps that was canceled. It still completes if this attempt succeeds, and its parent waits for that",
      ),
    ),
  },
  { ok: true, leaseUntil: exampleTime },
);

export const abandonedSchema = namedObject(
  "Abandoned",
  {
    state: apiField.oneOf(
      ["ready", "delayed", "canceled"],
      "delayed: the task was abandoned repeatedly; canceled: it was canceled meanwhile, or superseded",
    ),
  },
  { state: "ready" },
);

export const recoveredSchema = namedObject(
  "Recovered",
  {
    tasks: apiField.integer("The number of leases that were ended"),
    leases: Optional(
      Type.Array(
        Type.Object({
          id: apiField.uuid("ID of the task"),
          leaseToken: apiField.string("Token of the lease"),
        }),
        { description: "With dryRun: the worker's leases" },
      ),
    ),
  },
  { tasks: 3 },
);

export const nackedSchema = namedObject(
  "Nacked",
  {
    state: apiField.oneOf(
      ["ready", "delayed", "failed", "canceled"],
      "failed: no attempts are left; canceled: the task was superseded",
    ),
    delaySeconds: apiField.number("Seconds until the task is ready again"),
  },
  { state: "delayed", delaySeconds: 4.25 },
);

const taskId = apiField.string("The task ID from the request");

export const settleResultsSchema = namedObject(
  "SettleResults",
  {
    results: apiField.list(
      Type.Union([
        Type.Object({ taskId, result: resultSchema }),
        Type.Intersect([Type.Object({ taskId }), itemErrorSchema]),
      ]),
      "One entry per result, in request order",
    ),
  },
  { results: [{ taskId: exampleTask.id, result: exampleResult }] },
);
