/**
 * codeQ's topics: another view of a queue's settings. Each field of a topic's policy maps to a
 * setting that applies to all clients. `maxConsumers` becomes a concurrency limit, because a codeQ
 * worker processes one task at a time.
 */

import type Type from "typebox";
import { apiField } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import type { Precondition } from "../../../common/base/settings-etag.ts";
import {
  deadLetterCycleMessage,
  hasDeadLetterCycle,
} from "../../../common/base/task/queue-settings.ts";
import { noTopic, type TopicSettings } from "../../../common/base/topics.ts";
import { UnprocessableError } from "../../edge/http/context.ts";
import { isNotFoundError, requestedQueue } from "../../edge/http/fields.ts";
import { audit } from "../../edge/http/handler-tools.ts";
import { checkChangedFields } from "../../edge/http/named-fields.ts";
import { checkSettingsChange, editQueueSettings } from "../../edge/http/queue-settings.ts";
import { adminWrite, type HttpCall, routeFactory, routeTags } from "../../edge/http/route.ts";
import type { LimitService } from "../limits/service.ts";
import { exampleTopicPolicy, topicPolicyBody, topicSchema } from "./schema.ts";

type TopicCall<Body = unknown> = HttpCall<LimitService, Body>;
type PolicyBody = Type.Static<typeof topicPolicyBody>;

interface Policy {
  readonly priorityTiers: readonly number[];
  readonly maxAttempts: number;
  readonly deadLetterTopicRef: string;

  /** If absent, the server's setting applies. */
  readonly retentionSeconds?: number;

  /** If absent, there is no limit. */
  readonly maxConsumers?: number;
}

const allPriorities = Array.from({ length: constants.priorityMax + 1 }, (_, priority) => priority);
const dnsLabel = /^(?=.{1,63}$)[a-z0-9]([-a-z0-9]*[a-z0-9])?$/u;

const route = routeFactory<LimitService>(routeTags.admin, {
  queue: apiField.queue("Name of the topic's queue"),
});

export const topicRoutes = [
  route({
    id: "setTopic",
    endpoint: "PUT /admin/topics/:queue",
    mount: "codeq",
    summary: "Create or update a codeQ topic; its policy becomes the queue's settings",
    ...adminWrite,
    replacesSettings: true,
    body: topicPolicyBody,
    example: exampleTopicPolicy,
    response: [200, topicSchema, "The topic already existed; an identical policy changes nothing"],
    alternative: [201, "The topic was created"],
    handle: (call) =>
      editQueueSettings(call, requestedQueue(call), (current, unchanged) =>
        setTopic(call, current, unchanged),
      ),
  }),
  route({
    id: "getTopic",
    endpoint: "GET /admin/topics/:queue",
    mount: "codeq",
    summary: "Get a codeQ topic",
    ...adminWrite,
    response: [200, topicSchema, "The queue's settings under codeQ's names"],
    async handle(call) {
      const name = requestedQueue(call);
      const settings: TopicSettings = await call.deps.admin.queueSettings(call.tenant, name);
      if (!settings.topic) throw new QueueError("not_found", `topic ${name} not found`);
      return topicResponse(call, name, settings, await policyOf(call, name, settings));
    },
  }),
  route({
    id: "deleteTopic",
    endpoint: "DELETE /admin/topics/:queue",
    mount: "codeq",
    summary: "Remove a topic's policy from the settings of its queue; the tasks remain",
    ...adminWrite,
    query: {
      deletionPolicy: { ...apiField.oneOf(["Delete"], "Confirms the deletion"), required: true },
    },
    ignoresUnknownQuery: true,
    response: [204, null, "The queue is no longer a topic"],
    async handle(call) {
      const { deps, tenant } = call;
      const name = requestedQueue(call);
      if (call.query.deletionPolicy !== "Delete") {
        const message = "deletionPolicy=Delete is required";
        throw new QueueError("invalid_argument", message, { field: "deletionPolicy" });
      }
      const wasTopic = await editQueueSettings(
        call,
        name,
        async (current: TopicSettings, unchanged) => {
          if (!current.topic) return false;
          await checkPolicyChange(call, name, current, {});
          const settings: TopicSettings = { ...withoutPolicy(current, name), topic: noTopic };
          await deps.admin.setQueue(tenant, name, settings, unchanged);
          return true;
        },
      );
      if (!wasTopic) return;
      await unlessNotFound(call.service.remove(tenant, limitName(name)));
      audit(call, "delete topic", { queue: name });
    },
  }),
];

/**
 * Checks that a restricted token may remove the current dead-letter queue, and that the topic's
 * limit, which any policy change writes, applies to no other queue.
 * @throws QueueError permission_denied
 */
async function checkPolicyChange(
  call: TopicCall,
  name: string,
  { deadLetterQueue }: TopicSettings,
  next: Pick<TopicSettings, "deadLetterQueue">,
): Promise<void> {
  if (call.identity.queues === null) return;
  checkSettingsChange(call, deadLetterQueue === undefined ? {} : { deadLetterQueue }, next);
  const limit = await unlessNotFound(call.service.get(call.tenant, limitName(name)));
  if (limit?.queues.some((queue) => queue !== name)) {
    const message = `other queues use the limit ${limitName(name)}, which needs a token for all queues`;
    throw new QueueError("permission_denied", message, { field: "maxConsumers" });
  }
}

async function setTopic(
  call: TopicCall<PolicyBody>,
  current: TopicSettings,
  unchanged: Precondition,
) {
  const { deps, tenant } = call;
  const name = requestedQueue(call);
  const before = { deadLetterTopicRef: current.deadLetterQueue };
  checkChangedFields(call.identity, call.route.named.body, before, call.body);
  const policy = checkPolicy(name, call.body);
  const isUnchanged =
    JSON.stringify(await policyOf(call, name, current)) === JSON.stringify(policy);
  if (current.topic && isUnchanged) return topicResponse(call, name, current, policy);

  const own = { deadLetterQueue: policy.deadLetterTopicRef };
  await checkPolicyChange(call, name, current, own);
  // `setQueue` checks this too, but only after the limit has been written.
  if (hasDeadLetterCycle(name, own, (queue) => deps.router.queueSettings(tenant, queue))) {
    throw new QueueError("invalid_argument", deadLetterCycleMessage, { field: "deadLetterQueue" });
  }

  const now = deps.clock.wallMs();
  const [version, createdMs] = current.topic ?? [0, now];
  const { retentionSeconds: seconds } = policy;
  const limits = await applyConsumerLimit(call, name, current, policy);
  const settings: TopicSettings = {
    ...withoutPolicy(current, name),
    priorities: prioritiesOf(policy.priorityTiers),
    maxAttempts: policy.maxAttempts,
    deadLetterQueue: policy.deadLetterTopicRef,
    ...(seconds !== undefined && {
      doneRetentionSeconds: seconds,
      failedRetentionSeconds: seconds,
    }),
    ...(limits.length > 0 && { limits }),
    topic: [version + 1, createdMs, now, policy.priorityTiers],
  };
  await deps.admin.setQueue(tenant, name, settings, unchanged);
  audit(call, "set topic", { queue: name, policy: JSON.stringify(policy) });
  if (!current.topic) call.reply.code(201);
  return topicResponse(call, name, settings, policy);
}

function topicResponse(
  { tenant }: HttpCall,
  name: string,
  { topic }: TopicSettings,
  policy: Policy,
) {
  const [version, createdMs, updatedMs] = topic ?? noTopic;
  return {
    topicId: `${tenant}.${name}`,
    tenantId: tenant,
    topicName: name,
    policy,
    version,
    createdAt: formatTime(createdMs),
    updatedAt: formatTime(updatedMs),
  };
}

/** Derives a policy from settings. The fields are in codeQ's order, so equal policies give equal JSON. */
async function policyOf(call: TopicCall, name: string, settings: TopicSettings): Promise<Policy> {
  // The limit may have been deleted separately; the topic then has no maximum.
  const limit = settings.limits?.includes(limitName(name))
    ? await unlessNotFound(call.service.get(call.tenant, limitName(name)))
    : undefined;
  const maxConsumers = limit?.settings.concurrency;
  const { doneRetentionSeconds: retentionSeconds, priorities = allPriorities } = settings;
  const [, , , tiers] = settings.topic ?? noTopic;
  return {
    priorityTiers: prioritiesOf(tiers).join() === priorities.join() ? tiers : priorities,
    maxAttempts: settings.maxAttempts ?? call.context.options.maxAttemptsDefault,
    deadLetterTopicRef: settings.deadLetterQueue ?? "",
    ...(retentionSeconds !== undefined && { retentionSeconds }),
    ...(maxConsumers !== undefined && { maxConsumers }),
  };
}

/** Returns a queue's settings without those that a policy controls. */
function withoutPolicy(settings: TopicSettings, name: string): TopicSettings {
  const { topic, priorities, maxAttempts, deadLetterQueue, ...rest } = settings;
  const { doneRetentionSeconds, failedRetentionSeconds, limits: names = [], ...others } = rest;
  const limits = names.filter((one) => one !== limitName(name));
  return { ...others, ...(limits.length > 0 && { limits }) };
}

/** Returns the name of the limit that implements `maxConsumers`. */
function limitName(topic: string): string {
  return `topic:${topic}`;
}

function prioritiesOf(tiers: readonly number[]): number[] {
  return [...new Set(tiers.map((tier) => Math.min(tier, constants.priorityMax)))];
}

/** Sets or deletes the limit for `maxConsumers`, and returns the names of all the queue's limits. */
async function applyConsumerLimit(
  { service, tenant }: TopicCall,
  name: string,
  current: TopicSettings,
  { maxConsumers }: Policy,
): Promise<readonly string[]> {
  const limit = limitName(name);
  const { limits: others = [] } = withoutPolicy(current, name);
  if (maxConsumers === undefined) {
    if (current.limits?.includes(limit)) await unlessNotFound(service.remove(tenant, limit));
    return others;
  }
  if (others.length >= constants.queueLimits) {
    throw invalidPolicy("maxConsumers", `the queue already has ${others.length} limits`);
  }
  await service.set(tenant, limit, { concurrency: maxConsumers });
  return [...others, limit];
}

function unlessNotFound<T>(promise: Promise<T>): Promise<T | undefined> {
  return promise.catch((error) => (isNotFoundError(error) ? undefined : Promise.reject(error)));
}

function invalidPolicy(field: keyof Policy | "topicName", rule: string): QueueError {
  return new UnprocessableError("invalid_argument", `invalid ${field}: ${rule}`, { field });
}

/** Applies codeQ's rules, with its exact messages. Its highest priority is one above ours. */
function checkPolicy(name: string, body: PolicyBody): Policy {
  const { priorityTiers: tiers = [], maxAttempts = 0, deadLetterTopicRef = "" } = body;
  const { retentionSeconds = 0, maxConsumers = 0 } = body;
  const check = (isValid: boolean, field: keyof Policy | "topicName", rule: string) => {
    if (!isValid) throw invalidPolicy(field, rule);
  };
  const checkRange = (field: keyof Policy, value: number, min: number, max: number) =>
    check(value >= min && value <= max, field, `must be between ${min} and ${max}`);
  const labelRule = "must be a DNS label with at most 63 characters";
  const hasValidCount = tiers.length >= 1 && tiers.length <= 10;
  const areInRange = tiers.every((priority) => priority >= 0 && priority <= 10);

  check(dnsLabel.test(name), "topicName", labelRule);
  check(hasValidCount, "priorityTiers", "must contain between 1 and 10 priorities");
  check(areInRange, "priorityTiers", "priorities must be integers from 0 through 10");
  check(new Set(tiers).size === tiers.length, "priorityTiers", "priorities must be unique");
  checkRange("maxAttempts", maxAttempts, 1, 100);
  check(dnsLabel.test(deadLetterTopicRef), "deadLetterTopicRef", labelRule);
  check(deadLetterTopicRef !== name, "deadLetterTopicRef", "must differ from topicName");
  checkRange("retentionSeconds", retentionSeconds, 0, 2 ** 31 - 1);
  checkRange("maxConsumers", maxConsumers, 0, 10_000);

  const seconds = Math.min(retentionSeconds, constants.delaySecondsMax);
  return {
    priorityTiers: [...tiers].sort((a, b) => a - b),
    maxAttempts,
    deadLetterTopicRef,
    ...(seconds > 0 && { retentionSeconds: seconds }),
    ...(maxConsumers > 0 && { maxConsumers }),
  };
}
