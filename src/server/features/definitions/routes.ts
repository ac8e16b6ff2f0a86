/** HTTP routes of definitions, through which code declares a queue's settings, limits and schedules. */

import { hash } from "node:crypto";
import type Type from "typebox";
import { apiField, deletedSchema, emptyBody } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { declarationOf } from "../../../common/base/task/declared-settings.ts";
import {
  deadLetterCycleMessage,
  hasDeadLetterCycle,
  pickQueueSettings,
  type QueueSettings,
} from "../../../common/base/task/queue-settings.ts";
import type { Identity } from "../../auth/authenticator.ts";
import { rights } from "../../auth/rights.ts";
import { identityAs } from "../../edge/http/authorize.ts";
import { checkAnyShardAllowed, checkPayload, pathParameter } from "../../edge/http/fields.ts";
import { audited, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import { checkNamedFields, namedFieldsOf } from "../../edge/http/named-fields.ts";
import { checkSettings } from "../../edge/http/queue-settings.ts";
import { adminWrite, type HttpCall, routeFactory } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { checkedLimit } from "../limits/routes.ts";
import { toSchedule } from "../schedules/routes.ts";
import {
  fieldsOfParts,
  isEqual,
  type LimitParts,
  ownLimitName,
  parseContent,
  partsOfLimit,
  type ScheduleParts,
} from "./content.ts";
import {
  definitionBody,
  definitionPageSchema,
  definitionSchema,
  publishBody,
  publishedSchema,
} from "./schema.ts";
import type { DefinitionService, DefinitionStatus, OfferedDefinition } from "./service.ts";
import { emptyVersion } from "./state.ts";

type DefinitionCall = HttpCall<DefinitionService>;
type DefinitionBody = Type.Static<typeof definitionBody>;

const nameCharsMax = 128;
const contentBytesMax = 4 * constants.schedulePayloadBytes;
const namedFields = namedFieldsOf(definitionBody, "definition");

const tag = { name: "definitions", description: "Settings, limits and schedules from code" };
const route = routeFactory<DefinitionService>(tag, { queue: apiField.queue("Name of the queue") });

export const definitionRoutes = [
  route({
    id: "publishDefinitions",
    endpoint: "POST /definitions",
    summary: "Publish definitions; a new version needs the role publisher or admin",
    role: "known",
    anyOf: { roles: ["publisher", "admin", "worker", "producer"] },
    body: publishBody,
    nestedRawFields: ["payload"],
    bodyBytes: 8 * contentBytesMax,
    example: {
      definitions: [
        {
          queue: "mail",
          settings: { maxAttempts: 8 },
          schedules: [{ name: "greet", cron: "@yearly", payload: {} }],
        },
      ],
    },
    response: [200, publishedSchema, "The versions in force have been applied"],
    async handle(call) {
      const { service, tenant, deps } = call;
      const { definitions, mode = "deploy" } = call.body;
      if (new Set(definitions.map(({ queue }) => queue)).size < definitions.length)
        throw fieldError("definitions", "names a queue twice");
      checkSharedLimits(definitions);
      for (const [i, { schedules = [] }] of definitions.entries()) {
        for (const [k, { payload }] of schedules.entries())
          checkPayload(
            payload,
            constants.schedulePayloadBytes,
            `definitions[${i}].schedules[${k}]`,
          );
      }
      const offers = definitions.map((body) => offerOf(call, body));
      const { renewSeconds } = service;
      if (mode === "ensure") {
        const unordered = offers.filter(
          ({ queue }) => deps.router.queueSettings(tenant, queue)?.ordered === undefined,
        );
        const missing = unordered.length > 0 ? await service.ensureKnown(tenant, unordered) : [];
        if (missing.length > 0) await publish(call, "start", missing);
        return {
          definitions: offers.map(({ queue }) => ({ queue, inForce: true, overrides: [] })),
          renewSeconds,
        };
      }
      return { definitions: await publish(call, mode, offers), renewSeconds };
    },
  }),
  route({
    id: "getDefinition",
    endpoint: "GET /definitions/:queue",
    summary: "Get the definition in force, and what operators have overridden",
    role: "admin",
    response: [200, definitionSchema, "The definition"],
    handle: async (call) =>
      responseOf(await call.service.get(call.tenant, queueOf(call), call.missing)),
  }),
  route({
    id: "listDefinitions",
    endpoint: "GET /definitions",
    summary: "List the definitions in force, ordered by queue",
    role: "admin",
    queues: "allowed",
    query: pageQuery(100),
    response: [200, definitionPageSchema, "A page of definitions"],
    async handle(call) {
      const { service, tenant, identity } = call;
      const [page, next] = await paginate(call, "definitions", (range) =>
        service.list(tenant, range),
      );
      const allowed = page.definitions.filter(({ queue }) => identity.mayUse(queue));
      return { definitions: allowed.map(responseOf), ...next };
    },
  }),
  route({
    id: "resetDefinition",
    endpoint: "POST /definitions/:queue/reset",
    summary: "Discard the overrides, so that the definition applies as it was published",
    ...adminWrite,
    body: emptyBody,
    response: [200, definitionSchema, "The definition"],
    async handle(call) {
      const queue = queueOf(call);
      requireSharedLimits(call.identity, queue, call.deps.router.queueSettings(call.tenant, queue));
      const reset = () => call.service.reset(call.tenant, queue);
      return responseOf(await audited(call, "reset definition", { queue }, reset));
    },
  }),
  route({
    id: "deleteDefinition",
    endpoint: "DELETE /definitions/:queue",
    summary: "Delete a definition with its settings, its own limit and its schedules",
    ...adminWrite,
    response: [200, deletedSchema, "The definition was deleted"],
    async handle(call) {
      const queue = queueOf(call);
      requireSharedLimits(call.identity, queue, call.deps.router.queueSettings(call.tenant, queue));
      await audited(call, "delete definition", { queue }, () =>
        call.service.remove(call.tenant, queue),
      );
      return { deleted: true };
    },
  }),
];

const queueOf = (call: HttpCall) => pathParameter(call, "queue");

function publish(
  call: DefinitionCall,
  mode: Parameters<DefinitionService["publish"]>[1],
  offers: readonly OfferedDefinition[],
) {
  const worker = identityAs(call, "worker");
  for (const offer of offers) {
    const denial = worker?.mayUse(offer.queue) ? null : offer.denial();
    if (denial) throw denial;
  }
  const run = () => call.service.publish(call.tenant, mode, offers);
  if (mode !== "deploy") return run();
  return audited(
    call,
    "publish definitions",
    { queues: offers.map(({ queue }) => queue).join() },
    run,
  );
}

/** A token that may not name a shared limit may not change it or leave it either. @throws QueueError */
function requireSharedLimits(
  identity: Identity,
  queue: string,
  settings: QueueSettings | null | undefined,
): void {
  const isShared = settings?.limits?.some((name) => name !== ownLimitName(queue));
  if (isShared && !rights.limit.allows(identity))
    throw new QueueError("permission_denied", rights.limit.denial());
}

/** @throws QueueError invalid_argument if two definitions disagree on a limit */
function checkSharedLimits(definitions: readonly DefinitionBody[]): void {
  const declared = new Map<string, LimitParts>();
  for (const { name, ...fields } of definitions.flatMap(({ limits = [] }) => limits)) {
    if (name === undefined || Object.keys(fields).length === 0) continue;
    const parts = partsOfLimit(fields);
    if (!isEqual(declared.get(name) ?? parts, parts))
      throw fieldError("definitions", `declare the limit ${name} with different values`);
    declared.set(name, parts);
  }
}

function offerOf(call: DefinitionCall, body: DefinitionBody): OfferedDefinition {
  const { queue } = body;
  return {
    queue,
    version: versionOf(body),
    content: () =>
      contentOf(call, body).catch((error: unknown) => {
        if (!(error instanceof QueueError)) throw error;
        const message = `the definition of ${queue}: ${error.message}`;
        throw new QueueError(error.code, message, { field: "definitions" });
      }),
    denial() {
      const identities = [identityAs(call, "publisher"), identityAs(call, "admin")];
      const identity = identities.find((one) => one?.mayUse(queue));
      if (identity) {
        checkNamedFields(identity, namedFields, body);
        const current = declarationOf(call.deps.router.queueSettings(call.tenant, queue));
        requireSharedLimits(identity, queue, current?.settings);
        return null;
      }
      const remedy = "give it that role, or publish the definition before this program starts";
      const message = `the definition of ${queue} is new, and the token has no role publisher for it: ${remedy}`;
      return new QueueError("permission_denied", message);
    },
  };
}

/** Returns a hash that does not depend on the order of fields. */
function versionOf({ settings = {}, limits = [], schedules = [] }: DefinitionBody): string {
  if (Object.keys(settings).length + limits.length + schedules.length === 0) return emptyVersion;
  const sorted = (object: object) => Object.entries(object).sort(([a], [b]) => (a < b ? -1 : 1));
  const runs = schedules.map(({ payload: { bytes, from, to }, ...rest }) =>
    JSON.stringify(sorted({ ...rest, payload: hash("sha256", bytes.subarray(from, to)) })),
  );
  const text = JSON.stringify([sorted(settings), limits.map(sorted), runs.sort()]);
  return hash("sha256", text).slice(0, 16);
}

/** @throws QueueError invalid_argument, payload_too_large */
async function contentOf(call: DefinitionCall, body: DefinitionBody): Promise<string> {
  const { queue } = body;
  const names: string[] = [];
  const limits: Record<string, LimitParts> = Object.create(null);
  for (const { name: given, ...fields } of body.limits ?? []) {
    const name = checkedName("limits", given ?? ownLimitName(queue), names);
    names.push(name);
    if (given !== undefined && Object.keys(fields).length === 0) continue;
    checkedLimit(name, fields);
    limits[name] = partsOfLimit(fields);
  }
  const settings =
    pickQueueSettings({
      // A producer without the definition does not derive the key, and its tasks would be in no order.
      ...(body.settings?.ordered && { requiresFairnessKey: true }),
      ...body.settings,
      ...(names.length > 0 && { limits: names }),
    }) ?? {};
  checkSettings(call, queue, settings);
  if (hasDeadLetterCycle(queue, settings, (to) => call.deps.router.queueSettings(call.tenant, to)))
    throw new QueueError("invalid_argument", deadLetterCycleMessage);
  const schedules: Record<string, ScheduleParts> = {};
  for (const { name: key, ...fields } of body.schedules ?? []) {
    const name = checkedName("schedules", `${queue}.${key}`, Object.keys(schedules));
    const task = { ...fields, queue };
    checkAnyShardAllowed(call, task, "scheduled tasks");
    if (settings.priorities?.includes(task.priority ?? 0) === false)
      throw fieldError("schedules", "has a priority that the queue does not allow");
    if (settings.ordered && task.fairnessKey !== undefined)
      throw fieldError("schedules", "must not have a fairnessKey, because the queue is ordered");
    schedules[name] = await call.service.partsOf(call.tenant, toSchedule(call, task, name));
  }
  const content = JSON.stringify({ settings, limits, schedules });
  if (content.length <= contentBytesMax) return content;
  throw new QueueError("payload_too_large", `it is larger than ${contentBytesMax} bytes`);
}

function checkedName(field: string, name: string, others: readonly string[]): string {
  if (others.includes(name)) throw fieldError(field, `names ${name} twice`);
  if (name.length <= nameCharsMax) return name;
  throw fieldError(field, `has the name ${name}, which is longer than ${nameCharsMax} characters`);
}

function responseOf(status: DefinitionStatus) {
  const { queue, version, overrides, seenAtMs, baselines, isUnserved } = status;
  const { settings, limits, schedules } = parseContent(status.content);
  return {
    queue,
    version,
    settings,
    limits: Object.entries(limits).map(([name, parts]) => ({ name, ...fieldsOfParts(parts) })),
    schedules: Object.keys(schedules),
    overrides,
    state: baselines.length > 0 ? "applying" : isUnserved ? "unserved" : "applied",
    ...(seenAtMs !== null && { workerSeenAt: formatTime(seenAtMs) }),
  } as const;
}
