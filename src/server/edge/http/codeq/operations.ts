/**
 * codeQ's HTTP operations, which are all that /v1/codeq serves, and how codeQ spells their paths,
 * fields and values. The table says where each name occurs, so payloads, results and the keys of
 * maps are never touched.
 */

/** The fields of one object that codeQ spells differently, or that contain such fields. */
export type Spellings = Readonly<Record<string, Spelling>>;

export interface Spelling {
  /** codeQ's name of the field, if it differs. */
  readonly name?: string;
  /** codeQ's values by the native ones, if they differ. */
  readonly values?: Readonly<Record<string, string>>;
  /** A response has the field under both names. */
  readonly keepsBoth?: true;
  /** The JSON of a value with which a response omits the field. It is never the first field. */
  readonly omits?: string;
  /** The fields of the value, which is an object or a list of objects. */
  readonly fields?: Spellings;
  /** The field occurs only in a failed item of a list, and names the invalid field. */
  readonly marksError?: true;
}

export interface CodeqOperation {
  /** codeQ's path, if it differs. */
  readonly path?: string;
  /** The fields that codeQ reads from the body, at any depth. It ignores all others. */
  readonly accepts?: readonly string[];
  readonly body?: Spellings;
  readonly response?: Spellings;
}

const queue = { name: "command" };
const itemError = { field: { marksError: true } } as const;
const settledStatus = { completed: "COMPLETED", failed: "FAILED" };
const finalStatus = { ...settledStatus, canceled: "FAILED", expired: "FAILED" };

const task: Spellings = {
  queue,
  tenant: { name: "tenantId" },
  state: {
    name: "status",
    keepsBoth: true,
    values: {
      delayed: "PENDING",
      waiting: "PENDING",
      ready: "PENDING",
      leased: "IN_PROGRESS",
      ...finalStatus,
    },
  },
};
const claim = { queues: { name: "commands" } };
const settlement = { state: { name: "status", values: settledStatus } };
const result = {
  state: { name: "status", values: finalStatus },
  finishedAt: { name: "completedAt" },
};
const requeued = {
  state: { name: "status", values: { ready: "requeued", delayed: "requeued", failed: "dlq" } },
};
/** Waiting tasks are counted as delayed (routes/queues.ts). */
const omittedStats = {
  waiting: { omits: "0" },
  openKeyBreakers: { omits: "[]" },
  blockedKeys: { omits: "[]" },
};
const isLeader = { name: "is_leader" };
const queueStats: Spellings = {
  queue,
  ...omittedStats,
  leased: { name: "inProgress", keepsBoth: true },
};

const taskFields = [
  ...["command", "payload", "priority", "webhook"],
  ...["maxAttempts", "idempotencyKey", "runAt", "delaySeconds"],
];
const claimFields = ["commands", "leaseSeconds", "waitSeconds"];
const resultFields = [
  ...["status", "result", "error", "artifacts"],
  ...["name", "url", "contentBase64", "contentType"],
];
const topicFields = [
  ...["priorityTiers", "maxAttempts", "deadLetterTopicRef"],
  ...["retentionSeconds", "maxConsumers"],
];
const subscriptionFields = [
  ...["callbackUrl", "eventTypes", "ttlSeconds"],
  ...["deliveryMode", "groupId", "minIntervalSeconds"],
];

/** By the method and path of the route that serves the operation. */
export const codeqOperations: Readonly<Record<string, CodeqOperation>> = {
  "POST /tasks": { accepts: taskFields, body: { queue }, response: task },
  "POST /tasks/bulk": {
    path: "/tasks/batch",
    accepts: ["tasks", ...taskFields],
    body: { tasks: { fields: { queue } } },
    response: { results: { fields: { task: { fields: task }, ...itemError } } },
  },
  "GET /tasks/:id": { response: { ...task, attemptHistory: { omits: "[]" } } },
  "GET /tasks/:id/result": { response: { task: { fields: task }, result: { fields: result } } },

  "POST /tasks/claim": { accepts: claimFields, body: claim, response: task },
  "POST /tasks/claim/bulk": {
    path: "/tasks/claim/batch",
    accepts: ["count", ...claimFields],
    body: claim,
    response: { tasks: { fields: task } },
  },
  "POST /tasks/:id/heartbeat": { accepts: ["extendSeconds"] },
  "POST /tasks/:id/abandon": { response: requeued },
  "POST /tasks/:id/nack": {
    accepts: ["delaySeconds", "reason"],
    body: { error: { name: "reason" } },
    response: requeued,
  },
  "POST /tasks/:id/result": { accepts: resultFields, body: settlement, response: result },
  "POST /tasks/bulk/results": {
    path: "/tasks/batch/results",
    accepts: ["results", "taskId", ...resultFields],
    body: { results: { fields: settlement } },
    response: { results: { fields: { result: { fields: result }, ...itemError } } },
  },
  "POST /workers/subscriptions": {
    accepts: subscriptionFields,
    body: { queues: { name: "eventTypes" } },
  },
  "POST /workers/subscriptions/:id/heartbeat": { accepts: ["ttlSeconds"] },

  "GET /raft/status": {
    response: {
      groups: { fields: { shard: { name: "shardIdx" }, leaderHttp: { name: "leaderHTTPAddr" } } },
    },
  },
  "POST /tasks/cleanup": {
    path: "/admin/tasks/cleanup",
    accepts: ["limit", "before"],
    response: { more: { omits: "false" } },
  },
  "GET /queues": {
    path: "/admin/queues",
    response: { queues: { fields: { queue, ...omittedStats } } },
  },
  "GET /queues/:queue/stats": { path: "/admin/queues/:queue", response: queueStats },
  "PUT /admin/topics/:queue": { accepts: topicFields },
  "GET /admin/topics/:queue": {},
  "DELETE /admin/topics/:queue": {},
};

/** The monitoring routes that have codeQ's spelling at the root, and the native one under /v1. */
export const rootOperations: Readonly<Record<string, CodeqOperation>> = {
  "GET /health": {
    response: {
      nodeId: { name: "node_id" },
      isLeader,
      uptimeSeconds: { name: "uptime_seconds" },
      shards: { fields: { leaderId: { name: "leader_id" } } },
    },
  },
  "GET /cluster/nodes": {
    response: {
      clusterId: { name: "cluster_id" },
      nodes: {
        fields: {
          isLeader,
          lastContactMs: { name: "last_contact_ms" },
          featureLevel: { name: "feature_level" },
          timeZones: { name: "time_zones" },
          shardsLed: { name: "shards_led" },
        },
      },
    },
  },
};

/** The spellings of path parameters, whose names appear only in errors. */
export const parameterSpellings: Spellings = { queue };

/** Parts of error messages that name a second field, and their wording for codeQ. */
export const codeqPhrases: readonly (readonly [native: string, codeq: string])[] = [
  ["when state is completed", "when status is COMPLETED"],
  ["when state is failed", "when status is FAILED"],
];
