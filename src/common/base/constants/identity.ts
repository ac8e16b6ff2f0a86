/** Constants for signed tokens and their verification keys (see index.ts). */
const KiB = 1024;

export const identityConstants = {
  /** Trusted token issuers per node. */
  issuers: 16,
  /** Verified tokens that a node caches; about 10 MB. Others are verified again. */
  signedTokens: 10_000,
  /**
   * How long a verified token is trusted before it is checked against its issuer's keys again, ms.
   */
  signedTrustMs: 300_000,
  /** Age at which an issuer's keys are refreshed. The old keys stay valid during the refresh. */
  keysFreshMs: 300_000,
  /** Minimum interval between refreshes caused by an unknown key id, which anyone can send. */
  keysCooldownMs: 10_000,
  /** Interval at which keys that could not be fetched are tried again without a token. */
  keysRetryMs: 10_000,
  /** Timeout and size limit of one key fetch: about 500 keys. */
  keysFetchMs: 5_000,
  keysBytes: 512 * KiB,
  /** Concurrent dashboard sign-in requests that wait for an issuer. They need no authentication. */
  concurrentSignIns: 32,
  /** Length of a string in a sign-in request. Refresh tokens can be long. */
  signInChars: 12 * KiB,
  /** Default and maximum clock skew between an issuer and a node. */
  issuerSkewSeconds: 30,
  issuerSkewSecondsMax: 600,
  /** Tokens, tenants and addresses that the client rate limiter tracks. */
  rateLimitedClients: 10_000,
  /** Length of a JWT claim that holds a name. */
  claimChars: 256,
};
