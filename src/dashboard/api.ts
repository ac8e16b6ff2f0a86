/** Calls of the HTTP API, at the node that the page came from. */
import { signal } from "@preact/signals";
import { ApiError, readFailure } from "./api-error.ts";
import { parseExact, writeExact } from "./pure/exact-json.ts";
import type { Identity } from "./pure/types.ts";
import { currentToken, endSession, keepFresh, keepToken, notice, renew } from "./session.ts";

export interface CallOptions {
  readonly method?: "GET" | "POST" | "PUT" | "DELETE";
  readonly query?: Readonly<Record<string, string | number | undefined>>;
  readonly body?: unknown;
  readonly signal?: AbortSignal;
  /** The call was sent before, with a token that had ended. */
  readonly isRepeated?: boolean;
}

/** Errors that pass when another leader is there. */
const passing = new Set(["no_leader", "unreachable", "draining", "overloaded"]);
const againMs = 250;
/** How long a call is retried: a cluster has its next leader within a second. */
const patienceMs = 5_000;

/** Answers to the requests that `early.ts` sent before this program ran, by address. */
const firstAnswers = globalThis.firstAnswers ?? new Map<string, Promise<Response | null>>();
globalThis.firstAnswers = firstAnswers;

/**
 * A link that shows one task without a token, and ends after some minutes. This is the only secret that an
 * address may contain. It stands behind the #, which browsers do not send: no server log contains it.
 */
export const link = signal<string | null>(null);

/** The link as a part of an address, behind ? or &; empty without one. */
export function linked(before: "?" | "&"): string {
  return link.value === null ? "" : `${before}link=${encodeURIComponent(link.value)}`;
}

/** Who is signed in; null: no token was given yet, and the node needs one. */
export const identity = signal<Identity | null>(null);

export function may(role: string): boolean {
  return identity.value?.roles.includes(role) ?? false;
}

/**
 * @param given - null: the token that the tab has, if any
 * @throws ApiError unauthenticated: the node does not know the token
 */
export async function signIn(given: string | null): Promise<void> {
  const before = currentToken();
  if (given !== null) {
    keepToken(given);
    // these answers belong to the previous token
    firstAnswers.clear();
  }
  try {
    identity.value = await call<Identity>("identity");
    notice.value = "";
  } catch (thrown) {
    if (given !== null) keepToken(before);
    throw thrown;
  }
}

export function signOut(): void {
  endSession();
  identity.value = null;
}

/** Whether the user has signed in: only then there is something to sign out of. */
export function hasToken(): boolean {
  return currentToken() !== null;
}

/** For a request that is sent now. */
export async function headers(): Promise<Record<string, string>> {
  await keepFresh();
  const token = currentToken();
  return {
    // The node passes on what another one has to do: a redirect would lose the token on its way.
    "quorumq-forward": "yes",
    ...(token !== null && { authorization: `Bearer ${token}` }),
  };
}

/**
 * One call. Numbers of the answer are exact (pure/exact-json.ts).
 * @param path - under /v1, its parts encoded
 * @throws ApiError
 */
export async function call<T>(path: string, options: CallOptions = {}): Promise<T> {
  const { method = "GET", query = {}, body, signal: stop } = options;
  const all = { ...query, link: link.value ?? undefined };
  const given = Object.entries(all).filter(([, value]) => value !== undefined && value !== "");
  const search = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  const url = `v1/${path}${given.length === 0 ? "" : `?${search}`}`;
  const json: Record<string, string> =
    body === undefined ? {} : { "content-type": "application/json" };
  const first = method === "GET" ? firstAnswers.get(url) : undefined;
  firstAnswers.delete(url);
  let response: Response;
  let text: string;
  try {
    response =
      (await first) ??
      (await fetch(url, {
        method,
        headers: { ...(await headers()), ...json },
        body: body === undefined ? null : writeExact(body, 0),
        signal: stop ?? null,
      }));
    text = await response.text();
  } catch (thrown) {
    if (stop?.aborted) throw thrown;
    throw new ApiError("unreachable", 0, "The node does not answer.");
  }
  const answer = readAnswer(text);
  if (response.ok) return answer as T;
  const failure = readFailure(response.status, answer);
  if (failure.code !== "unauthenticated" || link.value !== null) throw failure;
  // A machine that slept wakes up with a token that has ended.
  if (options.isRepeated !== true && (await hasNextToken())) {
    // They were refused like this one: each would ask for one more token.
    firstAnswers.clear();
    return call(path, { ...options, isRepeated: true });
  }
  if (identity.value !== null)
    notice.value = "Your sign-in has ended. Sign in again to go on here.";
  identity.value = null;
  throw failure;
}

/**
 * Whether there is a new token, with which a refused call can be sent again.
 * @throws ApiError: there may be one later
 */
async function hasNextToken(): Promise<boolean> {
  try {
    return await renew();
  } catch (thrown) {
    const { code, message } = thrown as ApiError;
    if (identity.value !== null || code !== "overloaded") throw thrown;
    // At the start no page is shown yet. While the issuer is away people can sign in with a token.
    notice.value = message;
    return false;
  }
}

/** An action that may be sent twice; goes on when a leader is replaced meanwhile. @throws ApiError */
export async function act<T>(
  path: string,
  body: unknown = {},
  method?: "PUT" | "DELETE",
): Promise<T> {
  const untilMs = Date.now() + patienceMs;
  for (;;) {
    try {
      const sent = method === "DELETE" ? {} : { body };
      return await call<T>(path, { method: method ?? "POST", ...sent });
    } catch (thrown) {
      const mayPass = thrown instanceof ApiError && passing.has(thrown.code);
      if (!mayPass || Date.now() > untilMs) throw thrown;
      await new Promise((resolve) => setTimeout(resolve, againMs));
    }
  }
}

function readAnswer(text: string): unknown {
  try {
    return text === "" ? null : parseExact(text);
  } catch {
    return null;
  }
}

/** Path from parts that may hold anything. */
export function pathOf(...parts: readonly string[]): string {
  return parts.map(encodeURIComponent).join("/");
}
