/** Constants for requests to other services (see index.ts). */
export const outboundConstants = {
  /**
   * Concurrent DNS lookups per client. Each occupies a pool thread, which the store needs, until the
   * DNS server responds.
   */
  outboundLookups: 3,
  /** Idle connections of a client that has no bound of its own, and how long one is kept. */
  outboundIdleSockets: 16,
  outboundIdleMs: 60_000,
  /** Interim (1xx) responses to one request. A server could send them without end. */
  outboundInterimResponses: 16,
  /** Time for a proxy to open a tunnel. */
  proxyTunnelMs: 15_000,
  /** Host names whose addresses are cached for requests through a proxy, and for how long. */
  proxiedNames: 1_000,
  proxiedNameMs: 30_000,
};
