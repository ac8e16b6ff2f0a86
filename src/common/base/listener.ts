/** What the HTTP, gRPC and peer listeners have in common. */

/**
 * Sits between a listener and its server. It passes plaintext connections on immediately, and TLS
 * connections after the handshake.
 * @param ready - receives each connection that is ready for the server
 * @param rejected - receives the address and reason of each rejected connection
 * @returns the handler for accepted connections
 */
export type Acceptor<Connection> = (
  ready: (connection: Connection) => void,
  rejected: (address: string, reason: string) => void,
) => (connection: Connection) => void;

/**
 * Returns the host to try after listening on `host` failed. The wildcard `::` accepts both IPv6 and
 * IPv4, and is replaced by `0.0.0.0` if the kernel has no IPv6, so one setting works everywhere.
 * @throws the error in every other case
 */
export function fallbackHost(host: string, error: unknown): string {
  if (host === "::" && (error as { code?: unknown }).code === "EAFNOSUPPORT") return "0.0.0.0";
  throw error;
}

/** Returns an IPv4 client of a dual-stack listener as `10.0.0.1` instead of `::ffff:10.0.0.1`. */
export function unmapAddress(address = ""): string {
  return address.startsWith("::ffff:") ? address.slice("::ffff:".length) : address;
}
