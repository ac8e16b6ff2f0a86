/**
 * The public keys (JWKS) of one issuer. They are fetched for the first token, refreshed
 * periodically, and refreshed when a token names an unknown key. Cached keys stay valid while the
 * issuer is unreachable. Keys in a file are read at the same times.
 */
import {
  type CompactJWSHeaderParameters,
  type CryptoKey,
  createLocalJWKSet,
  errors,
  type FlattenedJWSInput,
  type JWK,
  type JWTVerifyGetKey,
} from "jose";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { discoveryUrlOf, type Issuer, type IssuerAccess } from "./issuers.ts";

export interface KeysDeps extends Pick<Effects, "clock" | "logger"> {
  /** Fetches a JSON document. Rejects with a user-readable Error. */
  readonly readJson: (url: string, access: IssuerAccess) => Promise<unknown>;
  /** Reads a JSON file. Rejects with a user-readable Error. */
  readonly readJsonFile: (path: string) => Promise<unknown>;
}

type KeysLocation = Pick<Issuer, "issuer" | "keys">;

/** A problem with an issuer's document or file. The message adds the location to `summary`. */
export class IssuerDocumentError extends Error {
  /** The problem without the location, which may be internal, for unauthenticated callers. */
  readonly summary: string;

  constructor(location: string, summary: string) {
    super(`${location}: ${summary}`);
    this.summary = summary;
  }
}

export class IssuerKeys {
  private readonly deps: KeysDeps;
  private readonly location: KeysLocation;
  private keys: JWTVerifyGetKey | null = null;
  /** Why the last fetch failed, or null if it succeeded. */
  private failure: string | null = null;
  /** Monotonic time of the last fetch. */
  private attemptedMs = Number.NEGATIVE_INFINITY;
  private reading: Promise<void> | null = null;

  constructor(deps: KeysDeps, location: KeysLocation) {
    this.deps = deps;
    this.location = location;
  }

  /**
   * Returns the key that a token's header names.
   * @throws QueueError issuer_unavailable if the keys cannot be fetched, or if the key is unknown
   *   and they were fetched too recently; JWKSNoMatchingKey, JWKSMultipleMatchingKeys
   */
  readonly find = async (
    header: CompactJWSHeaderParameters,
    token: FlattenedJWSInput,
  ): Promise<CryptoKey> => {
    const nowMs = this.deps.clock.monotonicMs();
    const isFirst = this.keys === null;
    if (isFirst) await this.read();
    else if (nowMs - this.attemptedMs >= constants.keysFreshMs) {
      this.read().catch(() => undefined);
    }
    try {
      return await this.lookUp(header, token);
    } catch (error) {
      if (isFirst || !(error instanceof errors.JWKSNoMatchingKey)) throw error;
      // The key may have been added since the last fetch.
      await this.read();
      return this.lookUp(header, token);
    }
  };

  /**
   * Refetches the keys after a signature failure, because some issuers reuse a key id for a new
   * key.
   * @returns false if they were fetched too recently or cannot be fetched
   */
  async refresh(): Promise<boolean> {
    try {
      await this.read();
      return true;
    } catch {
      return false;
    }
  }

  /**
   * Reports the failure of the last fetch. It also repeats that fetch from time to time, so that the
   * warning clears even if no token needs the keys.
   */
  checkHealth(): HealthWarning[] {
    const { failure, location } = this;
    if (failure === null) return [];
    const sinceMs = this.deps.clock.monotonicMs() - this.attemptedMs;
    if (sinceMs >= constants.keysRetryMs) void this.refresh();
    const rejected = this.keys === null ? "its tokens" : "tokens with new keys";
    const text = `the keys of token issuer ${location.issuer} cannot be fetched (${failure}), so ${rejected} are rejected: check the issuer, and the nodes' network and proxy settings`;
    return [{ kind: "unreachable_issuer", about: location.issuer, text }];
  }

  private lookUp(header: CompactJWSHeaderParameters, token: FlattenedJWSInput): Promise<CryptoKey> {
    if (this.keys === null) throw this.unavailable();
    return this.keys(header, token) as Promise<CryptoKey>;
  }

  /** Concurrent callers share one fetch. */
  private read(): Promise<void> {
    if (this.reading !== null) return this.reading;
    const nowMs = this.deps.clock.monotonicMs();
    if (nowMs - this.attemptedMs < constants.keysCooldownMs)
      return Promise.reject(this.unavailable());
    this.attemptedMs = nowMs;
    this.reading = this.fetch().finally(() => {
      this.reading = null;
    });
    return this.reading;
  }

  private async fetch(): Promise<void> {
    const { logger, readJson, readJsonFile } = this.deps;
    const { issuer, keys: source } = this.location;
    try {
      const document = await (source.file === null
        ? readJson(source.url ?? (await this.discover()), source)
        : readJsonFile(source.file));
      this.keys = createLocalJWKSet({ keys: usableKeys(document) });
      this.failure = null;
    } catch (error) {
      const { message: reason, code } = error as Error & { readonly code?: string };
      // The message of a system error has an address, and its code does not.
      this.failure = error instanceof IssuerDocumentError ? error.summary : (code ?? reason);
      const suffix = this.keys === null ? "" : "; using the cached keys";
      logger.warn(`cannot fetch a token issuer's keys${suffix}`, { issuer, reason });
      throw this.unavailable();
    }
  }

  private async discover(): Promise<string> {
    const { issuer, keys: source } = this.location;
    const url = discoveryUrlOf(issuer);
    const found = await this.deps.readJson(url, source);
    const { issuer: named, jwks_uri: keysUrl } = (found ?? {}) as Record<string, unknown>;
    const invalid = (why: string) => new IssuerDocumentError(url, `the discovery document ${why}`);
    if (named !== issuer) throw invalid(`belongs to another issuer: ${JSON.stringify(named)}`);
    if (typeof keysUrl !== "string") throw invalid("has no jwks_uri");
    if (source.tokenFile !== null && url.startsWith("https:") && !keysUrl.startsWith("https:")) {
      throw invalid("has a jwks_uri without https, which would expose jwksTokenFile");
    }
    return keysUrl;
  }

  private unavailable(): QueueError {
    const why =
      this.failure === null
        ? "were just fetched and do not include this token's key"
        : `cannot be fetched (${this.failure})`;
    const pauseMs = this.attemptedMs + constants.keysCooldownMs - this.deps.clock.monotonicMs();
    const retryAfterSeconds = Math.max(1, Math.ceil(pauseMs / 1000) || 1);
    const text = `the keys of the token's issuer ${why}: try again`;
    return new QueueError("issuer_unavailable", text, { retryAfterSeconds });
  }
}

/**
 * Returns the supported keys, so that one of an unknown type does not invalidate the others.
 * @throws Error if the document has no key list
 */
function usableKeys(document: unknown): JWK[] {
  const { keys } = (document ?? {}) as { readonly keys?: unknown };
  if (!Array.isArray(keys)) throw new Error("the document has no list of keys");
  return keys.map(withoutEdDsaAlg).filter((key) => {
    try {
      createLocalJWKSet({ keys: [key] });
      return true;
    } catch {
      return false;
    }
  });
}

/**
 * Drops `alg` from Ed25519 keys. "EdDSA" and "Ed25519" name the same algorithm (RFC 9864), and a
 * token may use either.
 */
function withoutEdDsaAlg(key: JWK): JWK {
  if (key?.kty !== "OKP" || key.crv !== "Ed25519") return key;
  const { alg: _alg, ...rest } = key;
  return rest;
}
