/** Caches the client's token and refreshes it before it expires. */

import { constants } from "../../common/base/constants/index.ts";
import type { Clock } from "../../common/base/effects.ts";
import { invalidArgument } from "./errors.ts";

/**
 * A token, or a function that returns one. The function is called when the first token is needed,
 * when 80% of a JWT's lifetime has passed, and when a server rejects the current token.
 */
export type TokenSource = string | (() => string | Promise<string>);

/** Fraction of a token's lifetime after which it is refreshed. */
const refreshFraction = 0.8;

export class TokenCache {
  private readonly source: TokenSource;
  private readonly clock: Clock;
  private token: string | null;
  /** When the token was fetched, is due for refresh and expires, in monotonic ms. */
  private fetchedMs = 0;
  private renewMs = Number.POSITIVE_INFINITY;
  private expiresMs = Number.POSITIVE_INFINITY;
  private fetching: Promise<string> | null = null;

  constructor(source: TokenSource, clock: Clock) {
    if (typeof source !== "function") checkToken(source);
    this.source = source;
    this.clock = clock;
    this.token = typeof source === "string" ? source : null;
  }

  /** Time in ms until the token is due for refresh; infinite if its expiry is unknown. */
  get leftMs(): number {
    return Math.max(this.renewMs - this.clock.monotonicMs(), 0);
  }

  /** Returns the token, or "" for none. Errors of the source are passed through. */
  get(): string | Promise<string> {
    if (this.token !== null && this.leftMs > 0) return this.token;
    if (typeof this.source === "string") return this.source;
    this.fetching ??= this.fetch(this.source).finally(() => {
      this.fetching = null;
    });
    return this.fetching;
  }

  /** Records that a server rejected the token, and returns whether a new one may help. */
  invalidate(token: string): boolean {
    if (typeof this.source === "string") return false;
    if (token !== this.token) return true;
    // A token this fresh was rejected as invalid, not as expired.
    if (this.clock.monotonicMs() - this.fetchedMs < constants.clientTokenMs) return false;
    this.token = null;
    return true;
  }

  private async fetch(source: () => string | Promise<string>): Promise<string> {
    let token: string;
    try {
      token = await source();
    } catch (error) {
      const failedMs = this.clock.monotonicMs();
      if (this.token === null || failedMs >= this.expiresMs) throw error;
      this.renewMs = failedMs + constants.clientTokenMs;
      return this.token;
    }
    if (typeof token !== "string") throw new Error("the token function did not return a string");
    checkToken(token);
    const nowMs = this.clock.monotonicMs();
    this.token = token;
    this.fetchedMs = nowMs;
    const leftMs = expiryOf(token) - this.clock.wallMs();
    this.expiresMs = nowMs + leftMs;
    this.renewMs = nowMs + Math.max(leftMs * refreshFraction, constants.clientTokenMs);
    return token;
  }
}

/** No header can carry such a token, so no retry would help. @throws QuorumQError invalid_argument */
function checkToken(token: unknown): void {
  if (typeof token !== "string") throw invalidArgument("token: must be a string or a function");
  if (!/[^\x20-\x7e\x80-\xff]/u.test(token)) return;
  throw invalidArgument(
    "token: has a line break or another character that no header can carry; trim a file's contents",
  );
}

/** Returns a JWT's expiry as Unix time in ms, or infinity for any other token. */
function expiryOf(token: string): number {
  try {
    const base64 = (token.split(".")[1] ?? "").replaceAll("-", "+").replaceAll("_", "/");
    const claims: unknown = JSON.parse(atob(base64));
    const { exp } = claims as { readonly exp?: unknown };
    return typeof exp === "number" ? exp * 1000 : Number.POSITIVE_INFINITY;
  } catch {
    return Number.POSITIVE_INFINITY;
  }
}

const numbers = new WeakMap<object, number>();
let functions = 0;

/** Returns a key that is equal for equal sources, so that sessions can be shared. */
export function keyOfSource(source: string | (() => unknown)): string | number {
  if (typeof source === "string") return source;
  const known = numbers.get(source) ?? ++functions;
  numbers.set(source, known);
  return known;
}
