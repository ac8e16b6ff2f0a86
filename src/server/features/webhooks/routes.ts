/**
 * HTTP routes of webhook signing secrets, and codeQ's routes of subscriptions: worker URLs that are
 * called while queues have ready tasks.
 */
import type Type from "typebox";
import { apiField, deletedSchema, emptyBody, naming } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import type {
  SecretGeneration,
  WebhookQueueSettings,
} from "../../../common/base/webhook-secrets.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import { clampOrDefault, pathParameter, requireCallableUrl } from "../../edge/http/fields.ts";
import { audit } from "../../edge/http/handler-tools.ts";
import { adminWrite, type HttpCall, routeFactory, routeTags } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import {
  renewSubscriptionBody,
  subscribeBody,
  subscriptionSchema,
  webhookSecretSchema,
} from "./schema.ts";
import type { SubscriptionTerms, WebhookService } from "./service.ts";

type WebhookCall<Body = unknown> = HttpCall<WebhookService, Body>;

/** The queues of a codeQ worker that names none. */
const codeqQueues = ["GENERATE_MASTER", "GENERATE_CREATIVE"];

const workerRoute = routeFactory<WebhookService>(routeTags.workers, {
  id: naming("subscription", apiField.uuid("ID of the subscription")),
});
const adminRoute = routeFactory<WebhookService>(routeTags.admin);

const asSubscriber = { role: "worker", scope: "codeq:subscribe" } as const;

export const webhookRoutes = [
  workerRoute({
    id: "subscribe",
    endpoint: "POST /workers/subscriptions",
    summary: "Register a URL that is called while queues have ready tasks",
    ...asSubscriber,
    queues: "allowed",
    body: subscribeBody,
    example: { callbackUrl: "https://worker.example/wake", queues: ["mail"] },
    response: [200, subscriptionSchema, "The subscription's ID and expiry"],
    handle: (call) => saveSubscription(call, termsOf(call), randomUuid(call)),
  }),
  workerRoute({
    id: "renewSubscription",
    endpoint: "POST /workers/subscriptions/:id/heartbeat",
    summary: "Renew a subscription",
    ...asSubscriber,
    body: renewSubscriptionBody,
    example: { ttlSeconds: 300 },
    response: [200, subscriptionSchema, "The subscription's ID and new expiry"],
    handle: (call) => saveSubscription(call, null, requestedSubscription(call)),
  }),
  workerRoute({
    id: "unsubscribe",
    endpoint: "DELETE /workers/subscriptions/:id",
    summary: "Delete a subscription",
    ...asSubscriber,
    response: [200, deletedSchema, "The URL is no longer called"],
    async handle(call) {
      await call.service.set(call.tenant, requestedSubscription(call), null, 0);
      return { deleted: true };
    },
  }),
  adminRoute({
    id: "getWebhookSecret",
    endpoint: "GET /webhooks/secret",
    summary: "Get the secret that signs the tenant's webhooks",
    role: "admin",
    queues: "all",
    response: [200, webhookSecretSchema, "The secret, in the format of Standard Webhooks"],
    async handle(call) {
      const { secretGeneration } = await readSecretSettings(call);
      audit(call, "read webhook secret");
      return secretResponse(call, secretGeneration);
    },
  }),
  adminRoute({
    id: "rotateWebhookSecret",
    endpoint: "POST /webhooks/secret/rotate",
    summary: "Rotate the signing secret; the previous secret also signs for one more day",
    ...adminWrite,
    queues: "all",
    body: emptyBody,
    response: [200, webhookSecretSchema, "The new secret and the previous one"],
    async handle(call) {
      const current = await readSecretSettings(call);
      const [generation] = current.secretGeneration ?? [0];
      const secretGeneration: SecretGeneration = [generation + 1, call.deps.clock.wallMs()];
      const settings: WebhookQueueSettings = { ...current, secretGeneration };
      await call.deps.admin.setQueue(systemTenant, call.tenant, settings);
      audit(call, "rotate webhook secret");
      return secretResponse(call, secretGeneration);
    },
  }),
];

/** @param terms - null to renew an existing subscription */
async function saveSubscription(
  { service, tenant, body }: WebhookCall<{ readonly ttlSeconds?: number }>,
  terms: SubscriptionTerms | null,
  id: string,
) {
  const { subscriptionSecondsMax, subscriptionSeconds } = constants;
  const seconds = clampOrDefault(body.ttlSeconds, subscriptionSecondsMax, subscriptionSeconds);
  const expiresMs = await service.set(tenant, id, terms, seconds * 1000);
  return { subscriptionId: id, expiresAt: formatTime(expiresMs) };
}

/** @throws QueueError invalid_argument */
function termsOf(call: WebhookCall<Type.Static<typeof subscribeBody>>): SubscriptionTerms {
  const { identity, dialect, body } = call;
  const { callbackUrl: url, deliveryMode: mode = "fanout", groupId = "" } = body;
  const allowed = identity.queues && [...identity.queues].slice(0, constants.subscriptionQueues);
  const queues = body.queues ?? allowed ?? (dialect === "codeq" ? codeqQueues : []);
  if (queues.length === 0) throw fieldError("queues", "must name at least one queue");
  requireCallableUrl(call, url, "callbackUrl");
  if (mode === "group" && groupId === "") {
    throw fieldError("groupId", "is required with deliveryMode group");
  }
  const group = mode === "group" ? groupId : "";
  const seconds = clampOrDefault(body.minIntervalSeconds, constants.subscriptionSecondsMax, 0);
  return { url, queues: [...new Set(queues)], mode, group, intervalMs: 1000 * seconds };
}

function randomUuid({ deps }: HttpCall): string {
  const bytes = Buffer.alloc(16);
  deps.random.fill(bytes);
  bytes[6] = ((bytes[6] as number) & 0x0f) | 0x40;
  bytes[8] = ((bytes[8] as number) & 0x3f) | 0x80;
  return formatTaskId(bytes);
}

/** @throws QueueError not_found if the ID is malformed */
function requestedSubscription(call: HttpCall): string {
  const id = pathParameter(call, "id");
  if (/^[0-9a-f-]{36}$/iu.test(id)) return id.toLowerCase();
  throw new QueueError("not_found", "no such subscription");
}

/**
 * Reads the settings of the tenant's webhook queue, which record the secret's generation.
 * @throws QueueError not_found if webhooks are not signed
 */
function readSecretSettings(call: WebhookCall): Promise<WebhookQueueSettings> {
  if (call.service.secrets(call.tenant, undefined).length === 0) {
    throw new QueueError("not_found", "webhooks are not signed: webhooks.secret is not set");
  }
  return call.deps.admin.queueSettings(systemTenant, call.tenant);
}

function secretResponse(
  { service, tenant }: WebhookCall,
  generation: SecretGeneration | undefined,
) {
  const [secret = "", previousSecret] = service.secrets(tenant, generation);
  return { secret, ...(previousSecret && { previousSecret }) };
}
