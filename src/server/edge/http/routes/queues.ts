/** Routes that inspect, configure, pause and close queues. */

import { emptyBody } from "../../../../common/api/schemas/common.ts";
import {
  closedSchema,
  pauseBody,
  pausedSchema,
  queuePageSchema,
  queueRulesSchema,
  queueSchema,
  queueSettingsBody,
  queueSettingsSchema,
} from "../../../../common/api/schemas/queues.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import type { LogFields } from "../../../../common/base/effects.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import { mapInSlices } from "../../../../common/base/fair-scheduler.ts";
import { missingLimitsText } from "../../../../common/base/health-warning.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import {
  type Precondition,
  queueSettingsETag,
  satisfies,
  staleETagMessage,
} from "../../../../common/base/settings-etag.ts";
import {
  type DeclaredSettings,
  declarationOf,
  overriddenSettings,
  withDeclared,
} from "../../../../common/base/task/declared-settings.ts";
import {
  keepsKeyOrder,
  pickQueueSettings,
  type QueueSettings,
  retainsByCount,
} from "../../../../common/base/task/queue-settings.ts";
import type { TopicSettings } from "../../../../common/base/topics.ts";
import type { WebhookQueueSettings } from "../../../../common/base/webhook-secrets.ts";
import type { QueueView } from "../../../router/admin/admin.ts";
import { missingShardsOf } from "../../../router/shard-survey.ts";
import {
  consistencyOf,
  consistencyQuery,
  delayMsOf,
  publicQueueName,
  queueParameter,
  queueRestriction,
  requestedQueue,
} from "../fields.ts";
import { audited, inSlices, pageQuery, paginate } from "../handler-tools.ts";
import { preconditionHeaders, preconditionOf, sendETag } from "../preconditions.ts";
import { checkSettings, checkSettingsChange, editQueueSettings } from "../queue-settings.ts";
import { adminWrite, type HttpCall, type ResponseOf, routeFactory, routeTags } from "../route.ts";

const route = routeFactory(routeTags.admin, queueParameter);

export const queueRoutes = [
  route({
    id: "listQueues",
    endpoint: "GET /queues",
    summary: "List the tenant's queues, ordered by name",
    role: "admin",
    queues: "allowed",
    query: { ...pageQuery(constants.listPage), ...consistencyQuery },
    response: [200, queuePageSchema, "A page of queues"],
    async handle(call) {
      const [{ queues }, cursor] = await paginate(call, "queues", (range) => {
        const options = { ...range, consistency: consistencyOf(call), ...queueRestriction(call) };
        return call.deps.admin.queues(call.tenant, options);
      });
      const stats = mapInSlices(queues, (view) => queueStats(call, view));
      return { queues: await inSlices(call, stats), ...cursor };
    },
  }),
  route({
    id: "getQueueStats",
    endpoint: "GET /queues/:queue/stats",
    summary: "Get a queue's statistics; an unused queue reports zeros",
    role: "admin",
    query: consistencyQuery,
    response: [200, queueSchema, "The queue's statistics"],
    async handle(call) {
      const queue = requestedQueue(call);
      const { deps, tenant, missing } = call;
      const view = await deps.admin.queue(tenant, queue, consistencyOf(call), missing);
      return queueResponse(call, { ...view, ...missingShardsOf(missing) });
    },
  }),
  route({
    id: "getQueueSettings",
    endpoint: "GET /queues/:queue",
    summary: "Get a queue's settings, including its default task options",
    ...adminWrite,
    response: [200, queueSettingsSchema, "The settings that were set explicitly"],
    async handle(call) {
      const queue = requestedQueue(call);
      const stored: TopicSettings & WebhookQueueSettings = await call.deps.admin.queueSettings(
        call.tenant,
        queue,
      );
      const { topic, secretGeneration, ...settings } = stored;
      return settingsResponse(call, queue, settings);
    },
  }),
  route({
    id: "getQueueRules",
    endpoint: "GET /queues/:queue/rules",
    summary:
      "Get what a producer must know to create tasks later: a queue's order, retention and bounds",
    role: "producer",
    response: [200, queueRulesSchema, "The rules, as this node has applied them"],
    async handle(call) {
      const queue = requestedQueue(call);
      const settingsOf = (name: string) => call.deps.router.queueSettings(call.tenant, name);
      const { doneRetentionSeconds, failedRetentionSeconds, startWithinSeconds } =
        settingsOf(queue) ?? {};
      const { doneSeconds, failedSeconds } = call.context.options.retentionDefault;
      return {
        ordered: keepsKeyOrder(queue, settingsOf),
        retainsByCount: retainsByCount(settingsOf(queue)),
        ...(doneRetentionSeconds !== undefined && { doneRetentionSeconds }),
        ...(failedRetentionSeconds !== undefined && { failedRetentionSeconds }),
        ...(startWithinSeconds !== undefined && { startWithinSeconds }),
        payloadBytes: call.context.options.payloadBytes,
        server: { doneRetentionSeconds: doneSeconds, failedRetentionSeconds: failedSeconds },
      };
    },
  }),
  route({
    id: "setQueue",
    endpoint: "PUT /queues/:queue",
    summary: "Replace all settings of a queue; omitted ones follow its definition or the server",
    ...adminWrite,
    replacesSettings: true,
    headers: preconditionHeaders,
    body: queueSettingsBody,
    example: { maxAttempts: 8, backoffSeconds: 30 },
    response: [200, queueSettingsSchema, "The new settings, which every shard has applied"],
    async handle(call) {
      const queue = requestedQueue(call);
      const settings = pickQueueSettings(call.body) ?? {};
      const next = withDeclared(settings, call.deps.router.queueSettings(call.tenant, queue)) ?? {};
      checkSettings(call, queue, next);
      const precondition = preconditionOf(call);
      const apply = () => replaceSettings(call, queue, settings, precondition);
      await audited(call, "set queue", { queue }, apply, () => settingsForLog(settings));
      return settingsResponse(call, queue, next);
    },
  }),
  route({
    id: "pauseQueue",
    endpoint: "POST /queues/:queue/pause",
    summary: "Pause a queue, so that none of its tasks can be claimed",
    ...adminWrite,
    body: pauseBody,
    example: { seconds: 600 },
    response: [200, pausedSchema, "The queue is paused"],
    handle: (call) => setPaused(call, "pause", delayMsOf(call.body.seconds ?? 0)),
  }),
  route({
    id: "resumeQueue",
    endpoint: "POST /queues/:queue/resume",
    summary: "Resume a paused queue",
    ...adminWrite,
    body: emptyBody,
    response: [200, pausedSchema, "The queue is not paused"],
    handle: (call) => setPaused(call, "resume", 0),
  }),
  ...closeRoutes("close", "Reject new tasks, while workers finish the existing ones,"),
  ...closeRoutes("open", "Accept new tasks again"),
];

/** Declares the routes that close or open one queue and all queues. */
function closeRoutes(action: "close" | "open", summary: string) {
  const closed = action === "close";
  const response = [200, closedSchema, "Whether new tasks are now rejected"] as const;
  const apply = (call: HttpCall, queue?: string) =>
    audited(
      call,
      queue === undefined ? `${action} all` : action,
      queue === undefined ? {} : { queue },
      async () => {
        await call.deps.admin.close(call.tenant, queue ?? null, closed);
        return { closed };
      },
      (result) => result,
    );
  return [
    route({
      id: `${action}Queue`,
      endpoint: `POST /queues/:queue/${action}`,
      summary: `${summary} in one queue`,
      ...adminWrite,
      body: emptyBody,
      response,
      handle: (call) => apply(call, requestedQueue(call)),
    }),
    route({
      id: `${action}Tenant`,
      endpoint: `POST /tenant/${action}`,
      summary: `${summary} in all queues`,
      ...adminWrite,
      queues: "all",
      body: emptyBody,
      response,
      handle: (call) => apply(call),
    }),
  ];
}

function setPaused(call: HttpCall, action: "pause" | "resume", forMs: number) {
  const queue = requestedQueue(call);
  const pause = async () => ({
    paused: await call.deps.admin.pause(call.tenant, queue, action === "pause", forMs),
  });
  return audited(call, action, { queue }, pause, (result) => result);
}

/** @throws QueueError permission_denied, precondition_failed */
async function replaceSettings(
  call: HttpCall,
  queue: string,
  settings: QueueSettings,
  precondition: Precondition,
): Promise<void> {
  const set = (tags: Precondition) => call.deps.admin.setQueue(call.tenant, queue, settings, tags);
  if (call.identity.queues === null) {
    // Such a token may remove anything, so the current settings need not be read.
    checkSettingsChange(call, {}, settings);
    return set(precondition);
  }
  const isApplied = await editQueueSettings(call, queue, async (current, unchanged) => {
    if (!satisfies(queueSettingsETag(current), precondition)) return false;
    checkSettingsChange(call, current, withDeclared(settings, current) ?? {});
    await set(unchanged.length > 0 ? unchanged : precondition);
    return true;
  });
  if (!isApplied) throw new QueueError("precondition_failed", staleETagMessage);
}

export async function settingsResponse(call: HttpCall, queue: string, stored: DeclaredSettings) {
  const { declared, ...settings } = stored;
  const missing = settings.limits ? await call.deps.admin.missingLimits(call.tenant, queue) : [];
  const name = publicQueueName(call, queue);
  sendETag(call, queueSettingsETag(stored));
  const texts = overriddenSettings(stored).map((field) => {
    const value = JSON.stringify(Reflect.get(declarationOf(stored)?.settings ?? {}, field));
    return `${field} overrides the definition's ${value}; remove the setting to follow the definition`;
  });
  if (missing.length > 0) texts.push(missingLimitsText(name, missing));
  const warnings = texts.length > 0 && { warnings: texts };
  return { queue: name, ...settings, ...warnings };
}

function settingsForLog(settings: QueueSettings): LogFields {
  const flatten = (value: unknown) => (Array.isArray(value) ? value.join(" ") : value);
  const entries = Object.entries(settings).map(([name, value]) => [name, flatten(value)]);
  return Object.fromEntries(entries);
}

function queueStats(call: HttpCall, view: QueueView) {
  const { queue, suspension, deadLetters, meanWaitingMs, meanDurationMs, ...counters } = view;
  const isV1 = call.dialect === "v1";
  const {
    pausedUntilMs = 0,
    breakerOpenUntilMs = 0,
    openKeyBreakers = [],
    blockedKeys = [],
  } = suspension ?? {};
  return {
    queue: publicQueueName(call, queue),
    ...counters,
    ...(call.dialect === "codeq" && {
      dlq: deadLetters,
      delayed: counters.delayed + counters.waiting,
      waiting: 0,
    }),
    ...(isV1 && meanWaitingMs !== undefined && { meanWaitingMs }),
    ...(isV1 && meanDurationMs !== undefined && { meanDurationMs }),
    ...(pausedUntilMs > 0 && { pausedUntil: formatTime(pausedUntilMs) }),
    ...(breakerOpenUntilMs > 0 && { breakerOpenUntil: formatTime(breakerOpenUntilMs) }),
    openKeyBreakers,
    blockedKeys,
  };
}

/** Returns the statistics of a single queue. */
export function queueResponse(call: HttpCall, view: QueueView): ResponseOf<typeof queueSchema> {
  // An autoscaler reads only the demand, and keeps its workers while there is none to read.
  if (view.missingShards) return queueStats(call, view);
  const demand = view.leased + (view.paused ? 0 : view.ready);
  return { ...queueStats(call, view), demand };
}
