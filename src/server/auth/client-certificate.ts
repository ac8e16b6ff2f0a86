/**
 * Authentication by client certificate. A certificate is mapped to a pseudo-token that no header or
 * message can carry, so permissions are looked up the same way for both.
 */
import { type PeerCertificate, TLSSocket } from "node:tls";

/** Returns the pseudo-token for a certificate with this name. */
export function tokenOfName(name: string): string {
  return `certificate\n${name}`;
}

/**
 * Returns a certificate's common name, or else its first alternative name, or null.
 * @param certificate - as returned by Node; {} if the peer presented none
 */
export function certificateNameOf(certificate: Partial<PeerCertificate>): string | null {
  const common: string | string[] | undefined = certificate.subject?.CN;
  const name = typeof common === "string" ? common : common?.[0];
  if (name !== undefined && name !== "") return name;
  // "DNS:jobs.example, URI:spiffe://example/jobs"
  const [, alternative] = /^[^:]+:([^,"]+)/u.exec(certificate.subjectaltname ?? "") ?? [];
  return alternative ?? null;
}

const tokens = new WeakMap<object, string | null>();

/** Returns the pseudo-token of a connection, or null if it has no certificate from a trusted CA. */
export function tokenOfSocket(socket: object): string | null {
  if (!(socket instanceof TLSSocket) || !socket.authorized) return null;
  let token = tokens.get(socket);
  if (token === undefined) {
    const name = certificateNameOf(socket.getPeerCertificate());
    token = name === null ? null : tokenOfName(name);
    tokens.set(socket, token);
  }
  return token;
}
