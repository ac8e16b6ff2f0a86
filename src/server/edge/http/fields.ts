/** Validates the fields and parameters that several routes share, and converts them for the router. */

import type { RawJson } from "../../../common/api/json/reader.ts";
import { apiField } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes, QueueError } from "../../../common/base/errors.ts";
import { parseTime } from "../../../common/base/rfc3339.ts";
import { exceedsAttributeBytes } from "../../../common/base/task/attributes.ts";
import {
  homeShardPrefix,
  homeShardSetting,
  requiresHomeShard,
} from "../../../common/base/task/home-shard.ts";
import { parseTaskId } from "../../../common/base/task/id.ts";
import {
  inheritedAttempts,
  keepsKeyOrder,
  resolveMaxAttempts,
} from "../../../common/base/task/queue-settings.ts";
import { systemTenant, webhookQueue } from "../../../common/base/webhooks.ts";
import type { CreateResults, ReadConsistency, SettleResults } from "../../router/router.ts";
import type { HttpCall } from "./route.ts";
import { fieldError, fieldPath } from "./validation.ts";

/** Returns `value` capped at `maximum`. A value below 1 means the default: codeQ's clients send 0. */
export function clampOrDefault(
  value: number | undefined,
  maximum: number,
  fallback: number,
): number {
  return value === undefined || value < 1 ? fallback : Math.min(value, maximum);
}

/** Converts a delay to milliseconds, rounding up so that nothing happens early. */
export function delayMsOf(seconds: number): number {
  return Math.ceil(Math.min(Math.max(seconds, 0), constants.delaySecondsMax) * 1000);
}

/** Converts a wait to milliseconds, less a margin so that the response arrives in time. */
export function waitMsOf(seconds: number, secondsMax: number): number {
  const ms = Math.min(Math.max(seconds, 0), secondsMax) * 1000;
  return ms === 0 ? 0 : ms - constants.waitMarginMs;
}

/** Declares the query parameter `waitSeconds`, which `requestedWaitMs` parses. */
export function waitSecondsParameter(description: string) {
  return { ...apiField.count(description), maximum: constants.resultWaitSecondsMax, default: 0 };
}

/** @throws QueueError invalid_argument */
export function requestedWaitMs(call: HttpCall<unknown, unknown, "waitSeconds">): number {
  const { waitSeconds = "0" } = call.query;
  const secondsMax = constants.resultWaitSecondsMax;
  if (
    !/^\d{1,9}$/u.test(waitSeconds) ||
    (call.dialect === "v1" && Number(waitSeconds) > secondsMax)
  ) {
    throw fieldError(
      "waitSeconds",
      `must be an integer from 0 to ${secondsMax}, or a duration such as "5s"`,
    );
  }
  return waitMsOf(Number(waitSeconds), secondsMax);
}

/** Converts the lease duration of an election or a group membership to milliseconds. */
export function ttlMsOf(ttlSeconds: number = constants.holdSeconds): number {
  const seconds = Math.max(ttlSeconds, constants.holdSecondsMin);
  return Math.ceil(Math.min(seconds, constants.holdSecondsMax) * 1000);
}

/** Parses a lease token; 0 means none. Tokens above 2^53 are never issued, so they are capped. */
export function leaseTokenOf(text: string | undefined): number {
  return text === undefined ? 0 : Math.min(Number(text), Number.MAX_SAFE_INTEGER);
}

/** @throws QueueError invalid_argument unless `text` is an RFC 3339 time at or after `minMs` */
export function timeFieldMs(field: string, text: string, minMs = Number.NEGATIVE_INFINITY): number {
  const ms = parseTime(text);
  if (ms === undefined || ms < minMs) throw fieldError(field, "must be an RFC 3339 time");
  return ms;
}

export const consistencyQuery = {
  consistency: apiField.oneOf(
    ["linearizable", "stale", "leader"],
    "linearizable (default): the current state, from any node; stale: this node's state, without " +
      "waiting; leader: read only on the leader (other nodes respond with 307)",
  ),
};

/** @throws QueueError invalid_argument for an unknown value, which codeQ's dialect ignores */
export function consistencyOf(call: HttpCall<unknown, unknown, "consistency">): ReadConsistency {
  const { consistency = "linearizable" } = call.query;
  if (consistency === "stale" || consistency === "leader") return consistency;
  if (consistency === "linearizable" || call.dialect === "codeq") return "linearizable";
  throw fieldError("consistency", "must be linearizable, stale or leader");
}

export function pathParameter({ request }: HttpCall, name: string): string {
  return (request.params as Readonly<Record<string, string>>)[name] as string;
}

/**
 * Checks the name of an object that is being created. URL parsers remove the path segments `.` and
 * `..`, also if they are percent-encoded, so clients could not address the object.
 * @throws QueueError invalid_argument
 */
export function rejectDotSegment(field: string, name: string): void {
  if (name !== "." && name !== "..") return;
  throw fieldError(field, 'must not be "." or "..", which a URL path cannot contain');
}

/** Returns the task ID in the path, in its canonical lowercase form. */
export function pathTaskId(call: HttpCall): string {
  return (call.request.params as { readonly id: string }).id.toLowerCase();
}

/** Returns the task ID in the path as 16 bytes. @throws QueueError not_found if it is malformed */
export function requestedId(call: HttpCall): Buffer {
  const id = Buffer.allocUnsafe(16);
  if (!parseTaskId(pathTaskId(call), id)) throw taskNotFound();
  return id;
}

export function taskNotFound(): QueueError {
  return new QueueError("not_found", "no such task");
}

export function isNotFoundError(error: unknown): boolean {
  return error instanceof QueueError && error.code === "not_found";
}

/** The path parameter of the routes that manage one queue. */
export const queueParameter = { queue: apiField.managedQueue("Name of the queue") };

/** Returns the queue in the path. */
export function requestedQueue(call: HttpCall): string {
  return pathParameter(call, "queue");
}

/** Returns the name under which the caller knows a queue; see `resolveWebhookQueue`. */
export function publicQueueName({ tenant }: HttpCall, queue: string): string {
  return tenant === systemTenant ? webhookQueue : queue;
}

/** Returns the token's queue restriction in the form that `Admin` accepts. */
export function queueRestriction({ identity: { queues } }: HttpCall) {
  return queues === null ? {} : { allowed: queues };
}

export function fieldTooLarge(field: string, bytesMax: number, name = field): QueueError {
  return new QueueError("payload_too_large", `${name} is larger than ${bytesMax} bytes`, { field });
}

/** @throws QueueError payload_too_large, or invalid_argument if the payload is `null` */
export function checkPayload({ bytes, from, to }: RawJson, bytesMax: number, path: string): void {
  if (to - from > bytesMax) throw fieldTooLarge(fieldPath(path, "payload"), bytesMax, "payload");
  // The range has no surrounding whitespace, so four bytes that start with "n" are `null`.
  if (to - from === 4 && bytes[from] === 110) {
    throw fieldError(fieldPath(path, "payload"), "is required and must not be null");
  }
}

/** @throws QueueError invalid_argument if the node can never call the URL */
export function requireCallableUrl(
  { context }: HttpCall,
  url: string | undefined,
  field: string,
): void {
  const fault = url === undefined ? null : context.options.checkWebhookUrl(url);
  if (fault !== null) throw fieldError(field, fault);
}

interface NewTaskBody {
  readonly queue: string;
  readonly payload: RawJson;
  readonly priority?: number;
  readonly maxAttempts?: number;
  readonly defaultMaxAttempts?: number;
  readonly webhook?: string;
  readonly attributes?: string;
}

/**
 * Checks the text of a field `attributes`, which the JSON reader has validated.
 * @throws QueueError invalid_argument, payload_too_large
 */
export function checkAttributes(text: string, path: string): void {
  const field = fieldPath(path, "attributes");
  if (!text.startsWith("{")) throw fieldError(field, "must be a JSON object");
  if (exceedsAttributeBytes(text)) {
    throw fieldTooLarge(field, constants.attributesBytes, "attributes");
  }
}

/**
 * Checks the payload, the attributes and the webhook of a new task.
 * @param path - the task's path in its batch, or ""
 */
export function validateNewTask(
  call: HttpCall,
  { payload, webhook, attributes }: NewTaskBody,
  path: string,
): void {
  checkPayload(payload, call.context.options.payloadBytes, path);
  if (attributes !== undefined) checkAttributes(attributes, path);
  if (webhook !== undefined) requireCallableUrl(call, webhook, fieldPath(path, "webhook"));
}

/**
 * Rejects a `fairnessKey` on a task that cannot be stored in its key's home shard, if its queue needs that.
 * @param what - the kind of task, in the plural
 * @param path - the task's path in its request, or ""
 */
export function rejectOrderedKey(
  { deps, tenant }: HttpCall,
  { queue, fairnessKey }: { readonly queue: string; readonly fairnessKey?: string },
  what: string,
  path = "",
): void {
  if (fairnessKey === undefined) return;
  if (!keepsKeyOrder(queue, (name) => deps.router.queueSettings(tenant, name))) return;
  const rule = `is not allowed for ${what}, because the queue ${queue} is ordered or feeds one that is`;
  throw fieldError(fieldPath(path, "fairnessKey"), `${rule}: omit it, or create an ordinary task`);
}

/**
 * Checks a task that is stored with an object of a feature, in a shard that its queue does not
 * determine.
 * @param what - the kind of task, in the plural
 * @throws QueueError invalid_argument if the queue needs its tasks in a certain shard
 */
export function checkAnyShardAllowed(
  call: HttpCall,
  task: { readonly queue: string; readonly fairnessKey?: string },
  what: string,
  path = "",
): void {
  const { router } = call.deps;
  if (
    router.shardCount > 1 &&
    requiresHomeShard(task.queue, router.queueSettings(call.tenant, task.queue))
  ) {
    const rule = `must not have the setting ${homeShardSetting} or begin with "${homeShardPrefix}", because ${what} may be stored in any shard`;
    throw fieldError(fieldPath(path, "queue"), `${rule}: use another queue, or an ordinary task`);
  }
  rejectOrderedKey(call, task, what, path);
}

export function priorityOf({ priority = 0 }: NewTaskBody): number {
  return Math.min(Math.max(priority, 0), constants.priorityMax);
}

/** Returns the `maxAttempts` of the task's record; see `resolveMaxAttempts`. */
export function maxAttemptsOf({ context }: HttpCall, body: NewTaskBody): number {
  const { maxAttemptsDefault } = context.options;
  const inherited = inheritedAttempts(
    clampOrDefault(body.defaultMaxAttempts, constants.maxAttemptsMax, maxAttemptsDefault),
  );
  return clampOrDefault(body.maxAttempts, constants.maxAttemptsMax, inherited);
}

/** Returns the number of attempts that a task with this recorded value gets if it is created now. */
export function effectiveAttempts({ deps, tenant }: HttpCall, queue: string, recorded: number) {
  return resolveMaxAttempts(recorded, deps.router.queueSettings(tenant, queue));
}

/** Parses the field `ids`; null if it is absent. @throws QueueError invalid_argument */
export function taskIdsOf(ids: readonly string[] | undefined): Buffer[] | null {
  if (ids === undefined) return null;
  return ids.map((text, i) => {
    const id = Buffer.allocUnsafe(16);
    if (!parseTaskId(text, id)) throw fieldError(`ids[${i}]`, "is not a task ID");
    return id;
  });
}

/** Errors with which a node rejects a batch before it has done anything. */
const wholeBatchCodes: readonly number[] = (
  ["not_leader", "no_leader", "overloaded", "draining", "insufficient_storage"] as const
).map((code) => errorCodes[code].number);

/**
 * Returns the error that all items of a batch share, if any. It then becomes the response, so that
 * the client retries the whole batch at the leader or later. Invalid items are ignored.
 */
export function wholeBatchError(
  batches: readonly (CreateResults | SettleResults)[],
): QueueError | undefined {
  let first: QueueError | undefined;
  let shared = 0;
  for (const results of batches) {
    for (let i = 0; i < results.count; i++) {
      const code = results.codes[i] as number;
      if (code === errorCodes.invalid_argument.number) continue;
      if (!wholeBatchCodes.includes(code) || (shared !== 0 && shared !== code)) return undefined;
      shared = code;
      first ??= results.error(i);
    }
  }
  return first;
}

/** Parses a query parameter with fixed values; null if it is absent. @throws QueueError invalid_argument */
export function choiceOf<const T extends string>(
  field: string,
  text: string | undefined,
  values: readonly T[],
): T | null {
  const value = values.find((one) => one === text) ?? null;
  if (value === null && text !== undefined)
    throw fieldError(field, `must be one of ${values.join()}`);
  return value;
}
