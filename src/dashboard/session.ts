/**
 * The tab's token, and single sign-on through a token issuer. The node talks to the issuer, but the
 * tab stores the sign-in state, so any node of the cluster can handle the next step.
 */
import { signal } from "@preact/signals";
import { ApiError, toApiError } from "./api-error.ts";

/** Session storage keys: private to this tab, and copied when the tab is duplicated. */
const tokenKey = "quorumq-token";
const sourceKey = "quorumq-source";
const pendingKey = "quorumq-away";
/** Local storage key of the last used issuer, which is not a secret. */
const lastIssuerKey = "quorumq-issuer";

export interface IssuerOption {
  readonly issuer: string;
  readonly label: string;
}

/** The issuer and refresh state of a signed token. */
interface Source {
  readonly issuer: string;
  readonly refreshToken: string;
  /** In ms since 1970, by the local clock. */
  readonly renewAtMs: number;
  readonly endsAtMs: number;
}

/** The state of a sign-in while the browser is at the issuer. */
interface PendingSignIn {
  readonly issuer: string;
  readonly state: string;
  readonly nonce: string;
  readonly verifier: string;
  /** The URL fragment to return to. */
  readonly hash: string;
}

interface SignedIn {
  readonly token: string;
  readonly endsInSeconds: number;
  readonly refreshToken: string;
}

/** A token is renewed after this fraction of its lifetime. */
const renewFraction = 0.75;
/** Retry delay after a failed renewal, while the token is still valid. */
const renewRetryMs = 10_000;

let token = sessionStorage.getItem(tokenKey);

/** The issuers that users can sign in with. */
export const issuers = signal<readonly IssuerOption[]>([]);
/** The message on the sign-in page that explains why it is shown. */
export const notice = signal("");
/** After signing out: the URL that also ends the session at the issuer. */
export const issuerSignOut = signal<{ readonly issuer: string; readonly url: string } | null>(null);

export function currentToken(): string | null {
  return token;
}

export function setToken(given: string | null): void {
  token = given;
  sessionStorage.removeItem(sourceKey);
  if (given === null) sessionStorage.removeItem(tokenKey);
  else sessionStorage.setItem(tokenKey, given);
}

function read<T>(key: string): T | null {
  const text = sessionStorage.getItem(key);
  return text === null ? null : (JSON.parse(text) as T);
}

/** Returns the dashboard's public URL, which a node behind a proxy does not know. */
const page = (): string => location.origin + location.pathname;

/** @throws ApiError */
async function request<T>(step: string, body?: object): Promise<T> {
  let response: Response;
  try {
    response = await fetch(`dashboard/sign-in${step}`, {
      ...(body && {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body),
      }),
    });
  } catch {
    throw new ApiError("unreachable", 0, "The node does not respond.");
  }
  const parsed: unknown = await response.json().catch(() => null);
  if (!response.ok) throw toApiError(response.status, parsed);
  return parsed as T;
}

/** Loads the list of issuers. If that fails, only a token can be entered. */
export async function loadIssuers(): Promise<void> {
  const found = await request<{ issuers: readonly IssuerOption[] }>("").catch(() => ({
    issuers: [],
  }));
  issuers.value = found.issuers;
}

/**
 * Redirects the browser to the issuer.
 * @param isAutomatic - whether this happens without a click; the history entry is then replaced
 * @throws ApiError
 */
export async function redirectToIssuer(issuer: string, isAutomatic = false): Promise<void> {
  const begun = await request<Omit<PendingSignIn, "issuer" | "hash"> & { url: string }>("/begin", {
    issuer,
    page: page(),
  });
  const { state, nonce, verifier, url } = begun;
  const pending: PendingSignIn = { issuer, state, nonce, verifier, hash: location.hash };
  sessionStorage.setItem(pendingKey, JSON.stringify(pending));
  if (isAutomatic) location.replace(url);
  else location.assign(url);
}

/**
 * In a new tab, redirects to the last used issuer, where the user probably still has a session.
 * @returns whether the browser is redirected
 */
export async function redirectToLastIssuer(): Promise<boolean> {
  const issuer = localStorage.getItem(lastIssuerKey);
  if (notice.value !== "" || !issuers.value.some((one) => one.issuer === issuer)) return false;
  // If this fails, show the sign-in page next time instead of redirecting again.
  localStorage.removeItem(lastIssuerKey);
  return redirectToIssuer(issuer as string, true).then(
    () => true,
    () => false,
  );
}

/** Completes a sign-in when the issuer has redirected the browser back. */
export async function completeSignIn(): Promise<void> {
  const params = new URLSearchParams(location.search);
  const state = params.get("state");
  if (state === null || !(params.has("code") || params.has("error"))) return;
  history.replaceState(null, "", location.pathname + location.hash);
  const pending = read<PendingSignIn>(pendingKey);
  sessionStorage.removeItem(pendingKey);
  // The back button repeats the callback URL of a completed sign-in.
  if (pending === null && token !== null) return;
  if (pending?.state !== state) {
    notice.value = "This sign-in was started in another tab, or has expired. Sign in again.";
    return;
  }
  const { issuer, nonce, verifier, hash } = pending;
  location.replace(hash === "" ? "#/" : hash);
  try {
    const given = { issuer, callbackQuery: String(params), state, nonce, verifier, page: page() };
    storeToken(issuer, await request<SignedIn>("/finish", given));
    localStorage.setItem(lastIssuerKey, issuer);
    // Cleared when a node accepts the token. This prevents a redirect loop.
    notice.value =
      "You have signed in, but a node does not accept your token. All nodes need the same auth.issuersFile and correct clocks.";
  } catch (thrown) {
    notice.value = (thrown as Error).message;
  }
}

function storeToken(issuer: string, signedIn: SignedIn): void {
  setToken(signedIn.token);
  const { refreshToken, endsInSeconds } = signedIn;
  const nowMs = Date.now();
  const renewAtMs = nowMs + endsInSeconds * 1000 * renewFraction;
  // The node reports whole seconds, and part of the last one may have passed.
  const endsAtMs = nowMs + (endsInSeconds - 1) * 1000;
  const source: Source = { issuer, refreshToken, renewAtMs, endsAtMs };
  sessionStorage.setItem(sourceKey, JSON.stringify(source));
}

let renewing: Promise<boolean> | null = null;

/**
 * Renews the token. Concurrent callers share one request.
 * @returns false if the user must sign in again
 * @throws ApiError if the renewal may succeed later
 */
export function renewToken(): Promise<boolean> {
  renewing ??= renewNow().finally(() => {
    renewing = null;
  });
  return renewing;
}

async function renewNow(): Promise<boolean> {
  const source = read<Source>(sourceKey);
  if (source === null || source.refreshToken === "") return false;
  const { issuer, refreshToken } = source;
  try {
    const signedIn = await request<SignedIn>("/renew", { issuer, refreshToken });
    // Discard the result if the user has signed out or switched tokens in the meantime.
    if (read<Source>(sourceKey)?.refreshToken === refreshToken) storeToken(issuer, signedIn);
    return token !== null;
  } catch (thrown) {
    const { status, code } = thrown as ApiError;
    if (status >= 400 && status < 500 && code !== "rate_limited") return false;
    throw thrown;
  }
}

/** Renews the token if it is about to expire. */
export async function renewIfDue(): Promise<void> {
  const source = read<Source>(sourceKey);
  if (source === null || source.refreshToken === "") return;
  const nowMs = Date.now();
  if (renewing === null) {
    if (nowMs < source.renewAtMs) return;
    const later = { ...source, renewAtMs: nowMs + renewRetryMs };
    sessionStorage.setItem(sourceKey, JSON.stringify(later));
  }
  const renewed = renewToken().catch(() => false);
  // The issuer may be slow, so requests wait only if the token has already expired.
  if (nowMs >= source.endsAtMs) await renewed;
}

/** Deletes the token, and revokes the refresh token at the issuer. */
export function endSession(): void {
  const source = read<Source>(sourceKey);
  setToken(null);
  localStorage.removeItem(lastIssuerKey);
  issuerSignOut.value = null;
  notice.value = "";
  if (source === null) return;
  const { issuer, refreshToken } = source;
  request<{ url: string }>("/end", { issuer, refreshToken }).then(
    ({ url }) => {
      if (url !== "") issuerSignOut.value = { issuer, url };
    },
    // The token is already deleted locally.
    () => undefined,
  );
}
