/**
 * Verifies signed tokens (JWT, RFC 7519) against the trusted issuers. A token's permissions are
 * determined by its issuer's entry (issuers.ts).
 */
import { decodeJwt, errors, type JWTPayload, type JWTVerifyOptions, jwtVerify } from "jose";
import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { IssuerKeys, type KeysDeps } from "./issuer-keys.ts";
import type { Issuer, Permissions } from "./issuers.ts";

export interface SignedToken {
  /** One element per issuer entry that accepts the token. */
  readonly permissions: readonly Permissions[];
  /** Expiry including the allowed clock skew, in Unix ms. */
  readonly expiresMs: number;
}

/** A JSON header, a payload and a signature. */
const jwtPattern = /^eyJ[\w-]*\.[\w-]+\.[\w-]+$/u;

// biome-ignore lint/style/noRestrictedGlobals: the library needs a Date; the time comes from the clock
const DateOf = Date;

export class SignedTokens {
  private readonly clock: KeysDeps["clock"];
  private readonly issuers: readonly (readonly [Issuer, IssuerKeys])[];

  constructor(deps: KeysDeps, issuers: readonly Issuer[]) {
    this.clock = deps.clock;
    const keys = new Map<string, IssuerKeys>();
    this.issuers = issuers.map((one) => {
      const location = JSON.stringify([one.issuer, one.keys]);
      const shared = keys.get(location) ?? new IssuerKeys(deps, one);
      keys.set(location, shared);
      return [one, shared] as const;
    });
  }

  checkHealth(): HealthWarning[] {
    return this.issuers.flatMap(([, keys]) => keys.checkHealth());
  }

  /** Returns whether the string has the syntax of a JWT. */
  static isJwt(token: string): boolean {
    return jwtPattern.test(token);
  }

  /**
   * @throws QueueError unauthenticated, permission_denied, or issuer_unavailable
   */
  async verifyToken(token: string): Promise<SignedToken> {
    const named = issuerOf(token);
    const permissions: Permissions[] = [];
    let expiresMs = Number.POSITIVE_INFINITY;
    // An entry for the token's audience has the more specific reason, whatever the order.
    let rejection: QueueError | null = null;
    let mismatch = `the token's issuer is not known here: ${quoted(named)}`;
    for (const [issuer, keys] of this.issuers) {
      if (issuer.issuer !== named) continue;
      try {
        const claims = await this.verifyWithRefresh(token, issuer, keys);
        const audience = audienceOf(claims);
        if (!issuer.audience.some((one) => audience.includes(one))) {
          mismatch =
            audience.length === 0
              ? "the token names no audience: it has neither aud nor client_id"
              : `the token is for another audience: ${quoted(audience)}`;
          continue;
        }
        permissions.push(issuer.permissionsOf(claims));
        expiresMs = Math.min(expiresMs, ((claims.exp ?? 0) + issuer.skewSeconds) * 1000);
      } catch (thrown) {
        rejection = toAuthError(thrown);
      }
    }
    if (permissions.length > 0) return { permissions, expiresMs };
    throw rejection ?? new QueueError("unauthenticated", mismatch);
  }

  private async verifyWithRefresh(
    token: string,
    issuer: Issuer,
    keys: IssuerKeys,
  ): Promise<JWTPayload> {
    try {
      return await this.verify(token, issuer, keys);
    } catch (error) {
      const isForged = error instanceof errors.JWSSignatureVerificationFailed;
      if (!isForged || !(await keys.refresh())) throw error;
      return this.verify(token, issuer, keys);
    }
  }

  private async verify(token: string, issuer: Issuer, keys: IssuerKeys): Promise<JWTPayload> {
    const options: JWTVerifyOptions = {
      issuer: issuer.issuer,
      clockTolerance: issuer.skewSeconds,
      currentDate: new DateOf(this.clock.wallMs()),
      // A token without an expiry could never be revoked.
      requiredClaims: ["exp"],
    };
    try {
      return (await jwtVerify(token, keys.find, options)).payload;
    } catch (error) {
      if (!(error instanceof errors.JWKSMultipleMatchingKeys)) throw error;
      // The header has no key id, and several keys match.
      for await (const key of error) {
        try {
          return (await jwtVerify(token, key, options)).payload;
        } catch (failure) {
          if (!(failure instanceof errors.JWSSignatureVerificationFailed)) throw failure;
        }
      }
      throw new errors.JWSSignatureVerificationFailed();
    }
  }
}

/** Returns the unverified `iss` claim, which only selects the keys to verify with. */
function issuerOf(token: string): string | undefined {
  try {
    return decodeJwt(token).iss;
  } catch {
    throw new QueueError("unauthenticated", "the token is not valid");
  }
}

/**
 * Returns whom a token is for. Amazon Cognito's access tokens have no `aud`, only the client that
 * they were issued to. A token with `aud` is for that service, whichever client obtained it.
 */
function audienceOf({ aud, client_id: clientId }: JWTPayload): readonly unknown[] {
  return [aud ?? clientId ?? []].flat();
}

/** Formats a claim that is not a secret for an error message. */
function quoted(claim: unknown): string {
  return JSON.stringify(claim ?? null).slice(0, constants.claimChars);
}

function toAuthError(thrown: unknown): QueueError {
  if (thrown instanceof QueueError) return thrown;
  return new QueueError("unauthenticated", textOf(thrown), { cause: thrown });
}

function textOf(thrown: unknown): string {
  if (thrown instanceof errors.JWTExpired) return "the token has expired";
  if (thrown instanceof errors.JWTClaimValidationFailed) {
    if (thrown.claim === "nbf") return "the token is not valid yet";
    return `the token's claim ${thrown.claim} is missing or wrong`;
  }
  if (thrown instanceof errors.JWKSNoMatchingKey)
    return "the token's key does not belong to its issuer";
  if (thrown instanceof errors.JWSSignatureVerificationFailed) {
    return "the token is not valid: its signature is wrong";
  }
  if (thrown instanceof errors.JOSENotSupported) {
    return "the token is not valid: it must be signed with a public-key algorithm, such as RS256";
  }
  return "the token is not valid";
}
