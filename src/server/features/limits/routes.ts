/** HTTP routes of concurrency and rate limits. */

import { apiField, deletedSchema, naming, plain } from "../../../common/api/schemas/common.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import {
  fieldsOfLimit,
  keyFieldOf,
  type LimitFields,
  type LimitRule,
  type LimitSettings,
  limitOfFields,
  pickLimitRule,
  validateLimitRule,
} from "../../../common/base/limit-rules.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { limitETag } from "../../../common/base/settings-etag.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { pathParameter, rejectDotSegment } from "../../edge/http/fields.ts";
import { audited, inSlices, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import { preconditionHeaders, preconditionOf, sendETag } from "../../edge/http/preconditions.ts";
import { adminWrite, type HttpCall, routeFactory, routeTags } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { type MissingShards, missingShardsOf } from "../../router/shard-survey.ts";
import {
  limitKeySchema,
  limitPageSchema,
  limitSchema,
  setLimitBody,
  setLimitKeyBody,
} from "./schema.ts";
import type { LimitKeyView, LimitService, LimitView } from "./service.ts";

const keyPattern = new RegExp(taskFields.fairnessKey.pattern, "u");

const route = routeFactory<LimitService>(routeTags.admin, {
  name: naming("limit", apiField.name("Name of the limit")),
  fairnessKey: plain(apiField.string("The fairness key")),
});

export const limitRoutes = [
  route({
    id: "setLimit",
    endpoint: "PUT /limits/:name",
    summary: "Create or replace a limit; running tasks are not affected",
    ...adminWrite,
    headers: preconditionHeaders,
    body: setLimitBody,
    example: { concurrency: 25, rate: 100, keyConcurrency: 2 },
    requiresBody: true,
    response: [200, limitSchema, "The limit, and its usage in the available shards"],
    async handle(call) {
      const name = requestedLimit(call);
      const settings = checkedLimit(name, call.body);
      const set = () => call.service.set(call.tenant, name, settings, preconditionOf(call));
      const target = { limit: name, ...fieldsOfLimit(settings) };
      await audited(call, "set limit", target, set);
      return responseWithETag(call, await call.service.get(call.tenant, name));
    },
  }),
  route({
    id: "getLimit",
    endpoint: "GET /limits/:name",
    summary: "Get a limit and its usage",
    role: "admin",
    response: [200, limitSchema, "The limit and its usage"],
    async handle(call) {
      const missing: MissingShards = new Set();
      const view = await call.service.get(call.tenant, requestedLimit(call), missing);
      return { ...responseWithETag(call, view), ...missingShardsOf(missing) };
    },
  }),
  route({
    id: "listLimits",
    endpoint: "GET /limits",
    summary: "List limits, ordered by name",
    role: "admin",
    queues: "all",
    query: pageQuery(100),
    response: [200, limitPageSchema, "A page of limits"],
    async handle(call) {
      const { service, tenant } = call;
      const [page, cursor] = await paginate(call, "limits", (range) => service.list(tenant, range));
      return { limits: await inSlices(call, mapInSlices(page.limits, limitResponse)), ...cursor };
    },
  }),
  route({
    id: "deleteLimit",
    endpoint: "DELETE /limits/:name",
    summary: "Delete a limit; its queues continue without it",
    role: "admin",
    headers: preconditionHeaders,
    response: [200, deletedSchema, "The limit was deleted"],
    async handle(call) {
      const limit = requestedLimit(call);
      const remove = () => call.service.remove(call.tenant, limit, preconditionOf(call));
      await audited(call, "delete limit", { limit }, remove);
      return { deleted: true };
    },
  }),
  route({
    id: "setLimitKey",
    endpoint: "PUT /limits/:name/keys/:fairnessKey",
    summary: "Override fields of the per-key rule for one key, temporarily or permanently",
    ...adminWrite,
    body: setLimitKeyBody,
    example: { concurrency: 0, forSeconds: 60 },
    requiresBody: true,
    response: [200, limitKeySchema, "The key's rule and usage"],
    async handle(call) {
      const [limit, key] = [requestedLimit(call), requestedKey(call)];
      const { forSeconds = 0 } = call.body;
      const rule = pickLimitRule(call.body);
      checkRule(rule);
      const set = () =>
        call.service.setKey(call.tenant, limit, key, rule, Math.ceil(forSeconds * 1000));
      const target = { limit, key, ...rule, forSeconds };
      return keyResponse(await audited(call, "set limit of a key", target, set));
    },
  }),
  route({
    id: "getLimitKey",
    endpoint: "GET /limits/:name/keys/:fairnessKey",
    summary: "Get one key's usage of a limit",
    role: "admin",
    response: [200, limitKeySchema, "The key's rule and usage"],
    handle: async (call) =>
      keyResponse(await call.service.key(call.tenant, requestedLimit(call), requestedKey(call))),
  }),
  route({
    id: "resetLimitKey",
    endpoint: "DELETE /limits/:name/keys/:fairnessKey",
    summary: "Remove all of a key's overrides, so that the per-key rule applies again",
    role: "admin",
    response: [200, limitKeySchema, "The key's rule and usage"],
    async handle(call) {
      const [limit, key] = [requestedLimit(call), requestedKey(call)];
      const reset = () => call.service.setKey(call.tenant, limit, key, null, 0);
      return keyResponse(await audited(call, "reset limit of a key", { limit, key }, reset));
    },
  }),
];

/** @throws QueueError invalid_argument */
export function checkedLimit(name: string, fields: LimitFields): LimitSettings {
  rejectDotSegment("name", name);
  const settings = limitOfFields(fields);
  checkRule(settings);
  checkRule(settings.perKey ?? {}, keyFieldOf);
  if (Object.keys(settings).length === 0) throw fieldError("concurrency", "or rate is required");
  return settings;
}

function requestedLimit(call: HttpCall): string {
  return pathParameter(call, "name");
}

/** @throws QueueError invalid_argument */
function requestedKey(call: HttpCall): string {
  const key = pathParameter(call, "fairnessKey");
  const { charsMax, kind } = taskFields.fairnessKey;
  if (key.length <= charsMax && keyPattern.test(key)) return key;
  throw fieldError("fairnessKey", `must be ${kind}, at most ${charsMax} characters`);
}

/** @throws QueueError invalid_argument */
function checkRule(rule: LimitRule, wireName = (field: string) => field): void {
  const error = validateLimitRule(rule);
  if (error) throw fieldError(wireName(error.field), error.text);
}

/** The ETag covers the limit's settings, but neither its usage nor its key overrides. */
function responseWithETag(call: HttpCall, view: LimitView) {
  sendETag(call, limitETag(view.settings));
  return limitResponse(view);
}

function limitResponse({
  name,
  settings,
  running,
  used,
  waiting,
  isFull,
  queues,
  keys,
}: LimitView) {
  const usage = { running, used, waiting, full: isFull };
  return { name, ...fieldsOfLimit(settings), ...usage, queues, keys: keys.map(keyResponse) };
}

function keyResponse({ key, rule, untilMs, layers, running, used, isFull }: LimitKeyView) {
  const overrides = layers.map((layer) => ({ ...layer.rule, ...expiryOf(layer.untilMs) }));
  return {
    fairnessKey: key,
    ...rule,
    ...expiryOf(untilMs),
    overrides,
    running,
    used,
    full: isFull,
  };
}

function expiryOf(untilMs: number) {
  return untilMs > 0 ? { expiresAt: formatTime(untilMs) } : {};
}
