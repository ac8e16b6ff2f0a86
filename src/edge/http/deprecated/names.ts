/**
 * The table of old names: how release 0.1 and codeQ spell paths, parameters, fields and values. It
 * describes where each name occurs, so payloads, results and the keys of maps are never touched.
 */

/** The fields of one object that have or contain an old spelling, by their current name. */
export type OldNames = Readonly<Record<string, OldName>>;

export interface OldName {
  /** The old name, if it differs. */
  readonly oldName?: string;
  /** The old values by the current ones, if they differ. */
  readonly values?: Readonly<Record<string, string>>;
  /** The request field or parameter did not exist. */
  readonly isNew?: true;
  /** The old response had both names. */
  readonly keepsBoth?: true;
  /** The fields of the value, which is an object or a list of objects. */
  readonly fields?: OldNames;
  /** The value is an object with names of the user's choice, and `fields` describes its values. */
  readonly isMap?: true;
  /** The field occurs only in a failed item of a batch, and names the invalid field. */
  readonly marksError?: true;
}

export interface OldRoute {
  readonly path?: string;
  /** Path parameters, whose names appear only in errors. */
  readonly params?: OldNames;
  readonly query?: OldNames;
  readonly body?: OldNames;
  /** The fields of the response, or of each event of a stream. */
  readonly response?: OldNames;
}

const queue = { oldName: "command" };
const fairnessKey = { oldName: "key" };
const finishedAt = { oldName: "endedAt" };
const expiresAt = { oldName: "until" };
const rejected = { oldName: "refused" };
const eventTypes = { queues: { oldName: "eventTypes" } };
const itemError = { field: { marksError: true } } as const;
const added = { isNew: true } as const;
const settledStatus = { completed: "COMPLETED", failed: "FAILED" };
const finalStatus = { ...settledStatus, dead: "FAILED", canceled: "FAILED", expired: "FAILED" };

const taskOptions = { queue, fairnessKey };
const uniqueTask: OldNames = {
  ...taskOptions,
  uniqueFor: { values: { unfinished: "unended" } },
  onDuplicate: {
    oldName: "onRepeat",
    values: { keep: "first", replace: "replace", postpone: "postpone", reject: "refuse" },
  },
  maxDelaySeconds: { oldName: "latestSeconds" },
};
const workflowFields = { workflowId: { oldName: "workflow" }, workflowTask: { oldName: "step" } };
const newTask: OldNames = { ...uniqueTask, ...workflowFields, batchId: added };
const task: OldNames = {
  ...taskOptions,
  ...workflowFields,
  state: {
    oldName: "status",
    keepsBoth: true,
    values: { delayed: "PENDING", ready: "PENDING", leased: "IN_PROGRESS", ...finalStatus },
  },
  attemptHistory: { oldName: "attemptList", fields: { finishedAt } },
  outcome: { values: { kept: "first" } },
  results: { isMap: true, fields: { omitted: { oldName: "leftOut" } } },
};
const tasks = { tasks: { fields: task } };
const claim = { queues: { oldName: "commands" } };
const settlement = { state: { oldName: "status", values: settledStatus }, exception: added };
const taskFilter = { queue, errorFingerprint: added };
const result = {
  state: { oldName: "status", values: finalStatus },
  finishedAt: { oldName: "completedAt" },
};
const requeued = {
  state: { oldName: "status", values: { ready: "requeued", delayed: "requeued", dead: "dlq" } },
};

const listedQueue: OldNames = {
  queue,
  breakerOpenUntil: { oldName: "restsUntil" },
  openKeyBreakers: { oldName: "restingKeys" },
};
const queueStats: OldNames = {
  ...listedQueue,
  leased: { oldName: "inProgress", keepsBoth: true },
  dead: { oldName: "dlq", keepsBoth: true },
};
const settings = { webhookStates: { oldName: "webhookEnds" } };
const ofQueue = { fields: { queue } };

const run = { manual: { oldName: "asked" } };
const schedule: OldNames = {
  ...taskOptions,
  state: { values: { finished: "ended" } },
  runCount: { oldName: "runsMade" },
  lastRuns: { fields: run },
};

const workflowKey = { id: { oldName: "key" } };
const workflow: OldNames = { ...workflowKey, finishedAt, tasks: { fields: { queue } } };
const workflowTasks = { tasks: { fields: taskOptions } };

const limitKey: OldNames = { fairnessKey, expiresAt, overrides: { fields: { expiresAt } } };
const limit = { keys: { fields: limitKey } };
const limitKeyRoute = { params: { fairnessKey }, response: limitKey };

const notifications = { notifications: { oldName: "notices" } };
const election: OldNames = {
  ...notifications,
  deadNotifications: { oldName: "deadNotices" },
};

/** Describes a route that was under /admin. */
function admin(endpoint: string, names: OldRoute = {}): Record<string, OldRoute> {
  return { [endpoint]: { path: endpoint.replace(/^\w+ /u, "/admin"), ...names } };
}

/** Names that apply to every route: `$webhook` in a query is checked on all of them. */
export const oldCommonNames: OldNames = { queue };

/** By the route's current method and path. */
export const oldRoutes: Readonly<Record<string, OldRoute>> = {
  "POST /tasks": { body: newTask, response: task },
  "POST /tasks/unique": { body: uniqueTask, response: task },
  "POST /tasks/batch": {
    body: { tasks: { fields: newTask } },
    response: { results: { fields: { task: { fields: task }, ...itemError } } },
  },
  "GET /tasks": {
    query: { order: added, shortId: added, errorFingerprint: added },
    response: tasks,
  },
  "GET /tasks/by-idempotency-key": {
    path: "/tasks/by-key",
    query: { idempotencyKey: { oldName: "key" } },
    response: task,
  },
  "GET /tasks/:id": { response: task },
  "GET /tasks/:id/result": { response: { task: { fields: task }, result: { fields: result } } },
  "GET /tasks/:id/events": { response: { queue } },
  "POST /tasks/:id/cancel": { response: task },
  "POST /tasks/:id/link": { body: { scope: { oldName: "shows" } }, response: { expiresAt } },
  "POST /tasks/claim": { body: claim, response: task },
  "POST /tasks/claim/batch": { body: claim, response: tasks },
  "POST /tasks/:id/abandon": { response: requeued },
  "POST /tasks/:id/nack": {
    body: { error: { oldName: "reason" }, exception: added },
    response: requeued,
  },
  "POST /tasks/:id/result": { body: settlement, response: result },
  "POST /tasks/batch/results": {
    body: { results: { fields: settlement } },
    response: { results: { fields: { result: { fields: result }, ...itemError } } },
  },
  ...admin("POST /tasks/cleanup"),
  ...admin("POST /tasks/count", { body: taskFilter }),
  ...admin("POST /tasks/change", { body: taskFilter }),

  ...admin("GET /queues", { response: { queues: { fields: listedQueue } } }),
  "GET /queues/:queue/stats": { path: "/admin/queues/:queue", response: queueStats },
  "GET /queues/:queue": { response: { queue, ...settings } },
  "PUT /queues/:queue": { body: settings, response: { queue, ...settings } },
  ...admin("POST /queues/:queue/pause"),
  ...admin("POST /queues/:queue/resume"),
  ...admin("POST /queues/:queue/close"),
  ...admin("POST /queues/:queue/open"),
  ...admin("POST /queues/:queue/purge"),
  ...admin("POST /queues/:queue/replay", { response: { rejected } }),
  ...admin("POST /queues/:queue/redrive", {
    response: { rejected, notRedriven: { fields: { rejected } } },
  }),
  ...admin("GET /queues/:queue/blocked-keys", { response: { keys: { fields: { fairnessKey } } } }),
  ...admin("POST /queues/:queue/skip", { body: { fairnessKey }, response: { fairnessKey } }),
  "POST /tenant/close": { path: "/admin/close" },
  "POST /tenant/open": { path: "/admin/open" },
  // These are now served only under /v1/codeq.
  "PUT /admin/topics/:queue": { path: "/admin/topics/:queue" },
  "GET /admin/topics/:queue": { path: "/admin/topics/:queue" },
  "DELETE /admin/topics/:queue": { path: "/admin/topics/:queue" },

  "GET /admin/events": { response: queueStats },
  "GET /admin/overview": { response: { oldest: ofQueue, failing: ofQueue, unserved: ofQueue } },
  "GET /admin/workers": { response: { workers: { fields: { oldest: ofQueue } } } },
  "GET /identity": { response: eventTypes },
  "GET /health": { response: { warnings: { oldName: "findings" } } },
  "POST /workers/subscriptions": { body: eventTypes },

  "GET /schedules": { response: { schedules: { fields: schedule } } },
  "GET /schedules/:name": { response: schedule },
  "PUT /schedules/:name": { body: taskOptions, response: schedule },
  "POST /schedules/:name/pause": { response: schedule },
  "POST /schedules/:name/resume": { response: schedule },
  "POST /schedules/:name/run": { response: run },
  "POST /schedules/:name/backfill": { response: { runs: { fields: run } } },

  "POST /workflows": {
    body: { ...workflowKey, retentionSeconds: { oldName: "keepSeconds" }, ...workflowTasks },
    response: workflow,
  },
  "GET /workflows": {
    query: { state: added, text: added, order: added },
    response: { workflows: { fields: { ...workflowKey, finishedAt } } },
  },
  "GET /workflows/:id": { response: workflow },
  "POST /workflows/:id/tasks": { body: workflowTasks },
  "POST /workflows/:id/cancel": { response: workflow },
  "POST /workflows/:id/redrive": { response: workflow },

  "GET /limits": { response: { limits: { fields: limit } } },
  "GET /limits/:name": { response: limit },
  "PUT /limits/:name": { response: limit },
  "GET /limits/:name/keys/:fairnessKey": limitKeyRoute,
  "PUT /limits/:name/keys/:fairnessKey": limitKeyRoute,
  "DELETE /limits/:name/keys/:fairnessKey": limitKeyRoute,

  "GET /elections": { response: { elections: { fields: election } } },
  "GET /elections/:election": { response: election },
  "POST /elections/campaign": {
    response: { elections: { fields: { retryAfterMs: { oldName: "askAgainMs" } } } },
  },
  "POST /elections/watch": {
    body: { elections: { fields: { notificationsAfter: { oldName: "noticesAfter" } } } },
    response: {
      elections: { fields: { ...election, newNotifications: { oldName: "newNotices" } } },
    },
  },
  "POST /elections/:election/notifications": { path: "/elections/:election/notices" },
  "GET /elections/:election/notifications": {
    path: "/elections/:election/notices",
    response: notifications,
  },
  "POST /elections/:election/notifications/settle": {
    path: "/elections/:election/notices/settle",
    body: notifications,
  },
  ...admin("POST /elections/:election/depose"),
  ...admin("POST /elections/:election/redrive"),
  ...admin("POST /groups/:group/add"),
  ...admin("POST /groups/:group/remove"),
  ...admin("POST /groups/:group/pause"),
  ...admin("POST /groups/:group/resume"),
};

/** Parts of error messages that name a second field, and their old wording. */
export const oldPhrases: readonly (readonly [current: string, old: string])[] = [
  ["when state is completed", "when status is COMPLETED"],
  ["when state is failed", "when status is FAILED"],
  ["requires onDuplicate", "requires onRepeat"],
];

/** The User-Agent of earlier SDKs and CLIs. Those of 0.1.0 send Node's: see `http.legacyUserAgents`. */
export const oldUserAgent = "quorumq-sdk/";

/** The `Deprecation` header (RFC 9745): when the names were deprecated, in Unix seconds. */
export const deprecationDate = "@1798243200";
