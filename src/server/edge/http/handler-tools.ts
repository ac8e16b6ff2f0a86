/** What handlers have in common: time slices, pagination, long polling and the audit log. */

import { apiField, plain } from "../../../common/api/schemas/common.ts";
import { toQueueError } from "../../../common/api/wire-errors.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import type { LogFields } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import { runSliced } from "../../router/scheduled-work.ts";
import type { PageBounds } from "../../router/shard-client.ts";
import { isDisconnected, tooManyBodies, tryHoldBody } from "./context.ts";
import { clampOrDefault } from "./fields.ts";
import { offHeap } from "./response-batch.ts";
import { type HttpCall, JsonText } from "./route.ts";
import { fieldError } from "./validation.ts";

/** Runs work whose size the client controls in its tenant's time slices. */
export function inSlices<Result>(
  { deps, tenant }: HttpCall,
  steps: Slices<Result>,
): Promise<Result> {
  return runSliced(deps.router.scheduler, tenant, steps);
}

/**
 * Reserves memory for a response. Nothing fits if the client has disconnected.
 * @throws QueueError overloaded
 */
export function holdResponse({ context, request, reply }: HttpCall, bytes: number): void {
  if (isDisconnected(reply) || !tryHoldBody(context, request, reply, bytes)) throw tooManyBodies;
}

/**
 * Serializes a response with a stored payload, unless the tenant has no capacity for it. One commit
 * or read can complete hundreds of requests, whose responses would otherwise all exist at once.
 * @param bytesMin - the size of the payload and the result
 * @throws QueueError overloaded
 */
export function heldJson(call: HttpCall, bytesMin: number, serialize: () => string): JsonText {
  holdResponse(call, bytesMin);
  const text = offHeap(serialize());
  holdResponse(call, text.length);
  return new JsonText(text);
}

/** The length of JSON that is encoded at once. */
const chunkChars = 64 * KiB;

/**
 * Serializes a response body, with one step per item of its lists. An item that is a `JsonText` is
 * copied.
 */
export function* serializeBody(body: object): Slices<JsonText> {
  if (Array.isArray(body)) return new JsonText(JSON.stringify(body));
  const chunks: Buffer[] = [];
  let text = "{";
  let comma = "";
  for (const [name, value] of Object.entries(body)) {
    if (value === undefined) continue;
    text += `${comma}${JSON.stringify(name)}:`;
    comma = ",";
    if (!Array.isArray(value)) {
      text += JSON.stringify(value);
      continue;
    }
    text += "[";
    for (const [i, item] of value.entries()) {
      text += (i > 0 ? "," : "") + (item instanceof JsonText ? item.text : JSON.stringify(item));
      if (text.length >= chunkChars) {
        chunks.push(Buffer.from(text));
        text = "";
      }
      yield;
    }
    text += "]";
  }
  text += "}";
  return new JsonText(chunks.length === 0 ? text : Buffer.concat([...chunks, Buffer.from(text)]));
}

/** Declares the parameter `limit`, which `limitOf` parses. */
export function limitParameter(fallback: number, maximum: number = constants.listPage) {
  const description = "Maximum number of entries to return";
  return { type: "integer", minimum: 1, maximum, default: fallback, description };
}

/** Declares the parameters of a paginated list. */
export function pageQuery(defaultLimit: number) {
  const cursor = plain(
    apiField.string("Cursor from the previous page; valid for its tenant and filter"),
  );
  return { limit: limitParameter(defaultLimit), cursor };
}

/** @throws QueueError invalid_argument if it is not an integer or, in `v1`, is out of range */
export function limitOf({ route, query, dialect }: HttpCall<unknown, unknown, "limit">): number {
  const declared = route.query?.["limit"] as ReturnType<typeof limitParameter>;
  const { default: fallback, maximum } = declared;
  if (query.limit === undefined) return fallback;
  const value = /^\d{1,9}$/u.test(query.limit) ? Number(query.limit) : Number.NaN;
  if (Number.isNaN(value) || (dialect === "v1" && (value < 1 || value > maximum))) {
    throw fieldError("limit", `must be an integer from 1 to ${maximum}`);
  }
  return clampOrDefault(value, maximum, fallback);
}

/**
 * Returns the position in a cursor, or null if no cursor was sent.
 * @param scope - the tenant, list and filter for which the cursor must have been issued
 * @throws QueueError invalid_argument
 */
export function cursorPosition(
  { context, missing }: HttpCall,
  scope: readonly string[],
  cursor: string | undefined,
): Buffer | null {
  if (cursor === undefined) return null;
  const [encrypted = "", ...skipped] = cursor.split(".");
  const position = context.cursors.decode(scope, encrypted);
  if (position === null || !skipped.every((shard) => missing && /^\d{1,3}$/u.test(shard))) {
    throw fieldError("cursor", "was not issued for this request; start again without a cursor");
  }
  for (const shard of skipped) missing?.add(Number(shard));
  return position;
}

/**
 * Returns the cursor of a position. It ends with the missing shards, so that the later pages name
 * them too: a shard that returns meanwhile has lost its items before the position.
 */
export function cursorOf(
  { context, missing = new Set() }: HttpCall,
  scope: readonly string[],
  position: Buffer,
): string {
  return [context.cursors.encode(scope, position), ...missing].join(".");
}

/** Returns the option with which a read omits unavailable shards, if the response can name them. */
export function partialOptions({ missing }: HttpCall): Pick<PageBounds, "missing"> {
  return missing ? { missing } : {};
}

/**
 * Fetches one page of a list that is ordered by name.
 * @returns the page, and an object with the `cursor` field to spread into the response
 */
export async function paginate<Page extends { readonly next: string | null }>(
  call: HttpCall<unknown, unknown, "limit" | "cursor">,
  list: string,
  fetchPage: (range: PageBounds) => Promise<Page>,
): Promise<[Page, { readonly cursor?: string }]> {
  const limit = limitOf(call);
  const scope = [call.tenant, list];
  const after = cursorPosition(call, scope, call.query.cursor)?.toString("latin1") ?? "";
  const page = await fetchPage({ after, limit, ...partialOptions(call) });
  if (page.next === null) return [page, {}];
  return [page, { cursor: cursorOf(call, scope, Buffer.from(page.next, "latin1")) }];
}

/**
 * Runs `work` as a long poll. Its signal is aborted when the client disconnects or the node drains.
 * @throws QueueError overloaded if too many requests are waiting
 */
export async function longPoll<T>(
  { context: { waits, longPolls }, tenant, request, reply }: HttpCall,
  waitMs: number,
  work: (wait: { readonly waitMs: number; readonly signal: AbortSignal }) => Promise<T>,
): Promise<T> {
  if (!longPolls.tryAdd(tenant)) {
    throw new QueueError("overloaded", `${longPolls.total} reads are already waiting`, {
      retryAfterSeconds: 1,
    });
  }
  const wait = new AbortController();
  waits.add(wait);
  request.waitMs = waitMs;
  request.endBatch?.();
  reply.raw.once("close", () => wait.abort());
  try {
    return await work({ waitMs, signal: wait.signal });
  } finally {
    waits.delete(wait);
    longPolls.add(tenant, -1);
  }
}

/** Logs who performed an admin action. */
export function audit(call: HttpCall, action: string, fields: LogFields = {}): void {
  const { subject, tenant } = call.identity;
  const requestId = call.request.id;
  call.deps.logger.info("admin action", { requestId, subject, tenant, action, ...fields });
}

/** Runs an admin action and logs it, with the error code or with `describe`'s fields. */
export async function audited<T>(
  call: HttpCall,
  action: string,
  target: LogFields,
  run: () => Promise<T>,
  describe?: (result: T) => LogFields,
): Promise<T> {
  try {
    const result = await run();
    audit(call, action, { ...target, ...describe?.(result) });
    return result;
  } catch (thrown) {
    const error = toQueueError(thrown);
    audit(call, action, { ...target, code: (call.writes?.errorFor(error) ?? error).code });
    throw thrown;
  }
}

/**
 * Runs an audited action that may affect many tasks. The signal is aborted when the time limit
 * passes, the client disconnects or the node drains; the response then has `more: true`.
 */
export async function runQueueAction<T extends object>(
  call: HttpCall,
  action: string,
  queue: string | undefined,
  run: (signal: AbortSignal) => Promise<T>,
): Promise<T & { more: boolean }> {
  const { waits } = call.context;
  const stop = new AbortController();
  const timeout = call.deps.timers.after(constants.actionMs, () => stop.abort());
  waits.add(stop);
  call.reply.raw.once("close", () => stop.abort());
  try {
    const target = queue === undefined ? {} : { queue };
    const result = await audited(call, action, target, () => run(stop.signal), loggableFields);
    return { ...result, more: stop.signal.aborted };
  } finally {
    timeout.cancel();
    waits.delete(stop);
  }
}

function loggableFields(result: object): LogFields {
  return Object.fromEntries(
    Object.entries(result).filter(
      ([name, value]) => typeof value !== "object" && name !== "cursor",
    ),
  );
}
