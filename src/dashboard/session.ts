/**
 * The token of this tab, and the sign-in through a token issuer. The node talks to the issuer; the tab keeps what
 * belongs to its own sign-in, so that any node of the cluster can take the next step.
 */
import { signal } from "@preact/signals";
import { ApiError, readFailure } from "./api-error.ts";

/** Kept for this tab alone: other pages and later visitors cannot read it. A duplicate of the tab gets a copy. */
const tokenKey = "quorumq-token";
const sourceKey = "quorumq-source";
const awayKey = "quorumq-away";
/** For all tabs: the issuer with which somebody has signed in. It is no secret. */
const habitKey = "quorumq-issuer";

export interface Offer {
  readonly issuer: string;
  readonly label: string;
}

/** Where the token came from, if an issuer has signed it. */
interface Source {
  readonly issuer: string;
  readonly refreshToken: string;
  /** Ms since 1970, by the clock of this machine. */
  readonly renewAtMs: number;
  readonly endsAtMs: number;
}

/** What waits for the way back from the issuer's page. */
interface Away {
  readonly issuer: string;
  readonly state: string;
  readonly nonce: string;
  readonly verifier: string;
  /** Part of the address behind the #: the page to which somebody wanted. */
  readonly hash: string;
}

interface SignedIn {
  readonly token: string;
  readonly endsInSeconds: number;
  readonly refreshToken: string;
}

/** A token is renewed after this fraction of its lifetime. */
const renewShare = 0.75;
/** After a renewal that failed while the token still counts. */
const renewAgainMs = 10_000;

let token = sessionStorage.getItem(tokenKey);

/** With whom people can sign in, besides a token. */
export const offers = signal<readonly Offer[]>([]);
/** What the page for signing in has to say: why somebody is there again. */
export const notice = signal("");
/** Where a session with the issuer itself can be ended, after a sign-out. */
export const farewell = signal<{ readonly issuer: string; readonly url: string } | null>(null);

export function currentToken(): string | null {
  return token;
}

export function keepToken(given: string | null): void {
  token = given;
  sessionStorage.removeItem(sourceKey);
  if (given === null) sessionStorage.removeItem(tokenKey);
  else sessionStorage.setItem(tokenKey, given);
}

function read<T>(key: string): T | null {
  const text = sessionStorage.getItem(key);
  return text === null ? null : (JSON.parse(text) as T);
}

/** The dashboard's address as the browser shows it. A node behind a proxy does not know it. */
const page = (): string => location.origin + location.pathname;

/** @throws ApiError */
async function ask<T>(step: string, body?: object): Promise<T> {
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
    throw new ApiError("unreachable", 0, "The node does not answer.");
  }
  const answer: unknown = await response.json().catch(() => null);
  if (!response.ok) throw readFailure(response.status, answer);
  return answer as T;
}

/** Loads the issuers that people can sign in with. Nodes of older releases have no such route, and offer none. */
export async function loadOffers(): Promise<void> {
  const found = await ask<{ issuers: readonly Offer[] }>("").catch(() => ({ issuers: [] }));
  offers.value = found.issuers;
}

/**
 * Sends the browser to the issuer's page.
 * @param isByItself - true if the page does this without a click. The browser's "back" then skips the page
 * @throws ApiError
 */
export async function leaveFor(issuer: string, isByItself = false): Promise<void> {
  const begun = await ask<Omit<Away, "issuer" | "hash"> & { url: string }>("/begin", {
    issuer,
    page: page(),
  });
  const { state, nonce, verifier, url } = begun;
  const away: Away = { issuer, state, nonce, verifier, hash: location.hash };
  sessionStorage.setItem(awayKey, JSON.stringify(away));
  if (isByItself) location.replace(url);
  else location.assign(url);
}

/**
 * In a further tab, goes to the issuer with which somebody has signed in before: that mostly knows him still.
 * @returns whether the browser leaves
 */
export async function leaveAsBefore(): Promise<boolean> {
  const issuer = localStorage.getItem(habitKey);
  if (notice.value !== "" || !offers.value.some((one) => one.issuer === issuer)) return false;
  // should anything go wrong on the way, the next time begins with a button
  localStorage.removeItem(habitKey);
  return leaveFor(issuer as string, true).then(
    () => true,
    () => false,
  );
}

/** Takes what the issuer has added to the address, when the browser comes back from there. */
export async function comeBack(): Promise<void> {
  const answer = new URLSearchParams(location.search);
  const state = answer.get("state");
  if (state === null || !(answer.has("code") || answer.has("error"))) return;
  history.replaceState(null, "", location.pathname + location.hash);
  const away = read<Away>(awayKey);
  sessionStorage.removeItem(awayKey);
  // The browser's "back" brings the same address once more. The sign-in is done already.
  if (away === null && token !== null) return;
  if (away?.state !== state) {
    notice.value = "This sign-in was begun in another tab, or is over. Sign in again.";
    return;
  }
  const { issuer, nonce, verifier, hash } = away;
  location.replace(hash === "" ? "#/" : hash);
  try {
    const given = { issuer, answer: String(answer), state, nonce, verifier, page: page() };
    take(issuer, await ask<SignedIn>("/finish", given));
    localStorage.setItem(habitKey, issuer);
    // Stays until a node takes the token. Otherwise the page would go to the issuer and back without end.
    notice.value =
      "You have signed in, but a node does not take your token. All nodes need the same auth.issuersFile and correct clocks.";
  } catch (thrown) {
    notice.value = (thrown as Error).message;
  }
}

function take(issuer: string, signedIn: SignedIn): void {
  keepToken(signedIn.token);
  const { refreshToken, endsInSeconds } = signedIn;
  const nowMs = Date.now();
  const renewAtMs = nowMs + endsInSeconds * 1000 * renewShare;
  // The node counts whole seconds. Part of the last one may be over.
  const endsAtMs = nowMs + (endsInSeconds - 1) * 1000;
  const source: Source = { issuer, refreshToken, renewAtMs, endsAtMs };
  sessionStorage.setItem(sourceKey, JSON.stringify(source));
}

let renewing: Promise<boolean> | null = null;

/**
 * Gets the next token from the issuer; one request for all who wait.
 * @returns false: there is none, and somebody has to sign in again
 * @throws ApiError: it may come later
 */
export function renew(): Promise<boolean> {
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
    const signedIn = await ask<SignedIn>("/renew", { issuer, refreshToken });
    // Not if somebody has signed out meanwhile, or in with another token.
    if (read<Source>(sourceKey)?.refreshToken === refreshToken) take(issuer, signedIn);
    return token !== null;
  } catch (thrown) {
    const { status, code } = thrown as ApiError;
    if (status >= 400 && status < 500 && code !== "rate_limited") return false;
    throw thrown;
  }
}

/** Renews the token before its end, if that is near. */
export async function keepFresh(): Promise<void> {
  const source = read<Source>(sourceKey);
  if (source === null || source.refreshToken === "") return;
  const nowMs = Date.now();
  if (renewing === null) {
    if (nowMs < source.renewAtMs) return;
    const later = { ...source, renewAtMs: nowMs + renewAgainMs };
    sessionStorage.setItem(sourceKey, JSON.stringify(later));
  }
  const renewed = renew().catch(() => false);
  // Requests wait only when the token has ended, as after a sleep of the machine: the issuer may be slow.
  if (nowMs >= source.endsAtMs) await renewed;
}

/** Forgets the token, and has the issuer forget what could bring another one. */
export function endSession(): void {
  const source = read<Source>(sourceKey);
  keepToken(null);
  localStorage.removeItem(habitKey);
  farewell.value = null;
  notice.value = "";
  if (source === null) return;
  const { issuer, refreshToken } = source;
  ask<{ url: string }>("/end", { issuer, refreshToken }).then(
    ({ url }) => {
      if (url !== "") farewell.value = { issuer, url };
    },
    // the token is forgotten here anyway
    () => undefined,
  );
}
