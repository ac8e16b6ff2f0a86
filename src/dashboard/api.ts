/** Calls the HTTP API of the node that served the page. */
import { signal } from "@preact/signals";
import { ApiError, toApiError } from "./api-error.ts";
import { parseExact, writeExact } from "./pure/exact-json.ts";
import type { IdentityJson } from "./pure/types.ts";
import { currentToken, endSession, notice, renewIfDue, renewToken, setToken } from "./session.ts";

export interface FetchOptions {
  readonly method?: "GET" | "POST" | "PUT" | "DELETE";
  readonly query?: Readonly<Record<string, string | number | undefined>>;
  /** A value, or a string that is already JSON. */
  readonly body?: unknown;
  /** Returns the text of a successful response instead of parsing it. */
  readonly isRaw?: boolean;
  readonly signal?: AbortSignal;
  readonly headers?: Readonly<Record<string, string>>;
  /** Receives the `ETag` of a successful response, or null if it has none. */
  readonly onETag?: (tag: string | null) => void;
  /** Whether this is the retry after a token renewal. */
  readonly isRepeated?: boolean;
}

/** Errors that are retried, because they end with a failover. */
const transientCodes = new Set([
  "no_leader",
  "unreachable",
  "draining",
  "overloaded",
  "issuer_unavailable",
]);
const retryMs = 250;
/** How long a call is retried. A failover takes about a second. */
const retryTimeoutMs = 5_000;

/** Responses that `early.ts` prefetched, by URL. */
const prefetched = globalThis.prefetched ?? new Map<string, Promise<Response | null>>();
globalThis.prefetched = prefetched;

/**
 * A share link's token, which gives access to one task for a few minutes. It is the only secret
 * allowed in a URL. It is in the fragment, which browsers do not send to servers.
 */
export const link = signal<string | null>(null);

/** Returns the link token as a query parameter; "" if there is none. */
export function linked(before: "?" | "&"): string {
  return link.value === null ? "" : `${before}link=${encodeURIComponent(link.value)}`;
}

/** The signed-in user; null if the node requires a token and there is none yet. */
export const identity = signal<IdentityJson | null>(null);

export function hasRole(role: string): boolean {
  return identity.value?.roles.some((one) => one === role) ?? false;
}

/** Returns whether the user may stop, resume and delete work that a producer has started. */
export function canManage(): boolean {
  return hasRole("producer") || hasRole("admin");
}

/**
 * @param given - null to use the tab's stored token, if any
 * @throws ApiError unauthenticated if the node rejects the token
 */
export async function signIn(given: string | null): Promise<void> {
  const before = currentToken();
  if (given !== null) {
    setToken(given);
    // The prefetched responses belong to the previous token.
    prefetched.clear();
  }
  try {
    identity.value = await call<IdentityJson>("identity");
    notice.value = "";
  } catch (thrown) {
    if (given !== null) setToken(before);
    throw thrown;
  }
}

export function signOut(): void {
  endSession();
  identity.value = null;
}

/** Whether there is a token to sign out of. */
export function hasToken(): boolean {
  return currentToken() !== null;
}

/** Returns the headers for a request, after renewing the token if necessary. */
export async function headers(): Promise<Record<string, string>> {
  await renewIfDue();
  const token = currentToken();
  return {
    // Ask the node to forward instead of redirecting: a redirect would drop the token.
    "quorumq-forward": "yes",
    ...(token !== null && { authorization: `Bearer ${token}` }),
  };
}

/**
 * Sends one request. Numbers in the response keep their precision (pure/exact-json.ts).
 * @param path - URL-encoded, relative to /v1
 * @throws ApiError
 */
export async function call<T>(path: string, options: FetchOptions = {}): Promise<T> {
  const { method = "GET", query = {}, body, signal: stop } = options;
  const all = { ...query, link: link.value ?? undefined };
  const given = Object.entries(all).filter(([, value]) => value !== undefined && value !== "");
  const search = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  const url = `v1/${path}${given.length === 0 ? "" : `?${search}`}`;
  const json: Record<string, string> =
    body === undefined ? {} : { "content-type": "application/json" };
  const first = method === "GET" ? prefetched.get(url) : undefined;
  prefetched.delete(url);
  let response: Response;
  let text: string;
  try {
    response =
      (await first) ??
      (await fetch(url, {
        method,
        headers: { ...(await headers()), ...json, ...options.headers },
        body: body === undefined || typeof body === "string" ? body : writeExact(body, 0),
        signal: stop ?? null,
      }));
    text = await response.text();
  } catch (thrown) {
    if (stop?.aborted) throw thrown;
    throw new ApiError("unreachable", 0, "The node does not respond.");
  }
  if (response.ok) {
    options.onETag?.(response.headers.get("etag"));
    if (options.isRaw) return text as T;
    const parsed = parseBody(text);
    recordMissingShards(path, parsed);
    return parsed as T;
  }
  const failure = toApiError(response.status, parseBody(text));
  if (failure.code !== "unauthenticated" || link.value !== null) throw failure;
  // The token may have expired while the machine was suspended.
  if (options.isRepeated !== true && (await hasNextToken())) {
    // The prefetched responses were rejected too, and each would trigger another renewal.
    prefetched.clear();
    return call(path, { ...options, isRepeated: true });
  }
  if (identity.value !== null)
    notice.value = "Your session has expired. Sign in again to continue.";
  identity.value = null;
  throw failure;
}

/** The shards that the latest response of any path lacks. */
export const missingShards = signal<readonly number[]>([]);
/** A path that is no longer polled counts for this long. */
const missingShardsMs = 15_000;
const partialResponses = new Map<string, { readonly shards: number[]; readonly atMs: number }>();

function recordMissingShards(path: string, body: unknown): void {
  const shards = (body as { readonly missingShards?: number[] } | null)?.missingShards;
  if (shards) partialResponses.set(path, { shards, atMs: Date.now() });
  else partialResponses.delete(path);
  for (const [other, { atMs }] of partialResponses) {
    if (Date.now() - atMs > missingShardsMs) partialResponses.delete(other);
  }
  const all = new Set([...partialResponses.values()].flatMap((one) => one.shards));
  const sorted = [...all].sort((a, b) => a - b);
  if (sorted.join() !== missingShards.value.join()) missingShards.value = sorted;
}

/**
 * Renews the token, and returns whether a rejected request can be retried.
 * @throws ApiError if the renewal may succeed later
 */
async function hasNextToken(): Promise<boolean> {
  try {
    return await renewToken();
  } catch (thrown) {
    const { code, message } = thrown as ApiError;
    const isIssuerDown = code === "issuer_unavailable" || code === "overloaded";
    if (identity.value !== null || !isIssuerDown) throw thrown;
    // No page is shown yet. While the issuer is down, users can still sign in with a token.
    notice.value = message;
    return false;
  }
}

/** Sends an idempotent request, and retries it during a failover. @throws ApiError */
export async function send<T>(
  path: string,
  body: unknown = {},
  method?: "PUT" | "DELETE",
  conditions: Readonly<Record<string, string>> = {},
): Promise<T> {
  const untilMs = Date.now() + retryTimeoutMs;
  for (;;) {
    try {
      const sent = method === "DELETE" ? {} : { body };
      return await call<T>(path, { method: method ?? "POST", headers: conditions, ...sent });
    } catch (thrown) {
      const isTransient = thrown instanceof ApiError && transientCodes.has(thrown.code);
      if (!isTransient || Date.now() > untilMs) throw thrown;
      await new Promise((resolve) => setTimeout(resolve, retryMs));
    }
  }
}

/** Settings as they are now, and a function that replaces them unless they have changed since. */
export interface Editable<T> {
  readonly current: T;
  /** @throws ApiError precondition_failed */
  save(body: unknown): Promise<unknown>;
}

/** Reads settings for a form. @throws ApiError */
export async function readForEdit<T>(path: string): Promise<Editable<T>> {
  const conditions: Record<string, string> = {};
  const onETag = (tag: string | null) => {
    if (tag !== null) conditions["if-match"] = tag;
  };
  const current = await call<T>(path, { onETag });
  const explain = (thrown: unknown) => {
    if (!(thrown instanceof ApiError && thrown.code === "precondition_failed")) throw thrown;
    const text = "Someone else has changed these settings. Close this form and open it again.";
    throw new ApiError(thrown.code, 412, text);
  };
  return { current, save: (body) => send(path, body, "PUT", conditions).catch(explain) };
}

function parseBody(text: string): unknown {
  try {
    return text === "" ? null : parseExact(text);
  } catch {
    return null;
  }
}

/** Joins and URL-encodes path segments. */
export function pathOf(...parts: readonly string[]): string {
  return parts.map(encodeURIComponent).join("/");
}
