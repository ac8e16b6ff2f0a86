/**
 * `quorumq certs`: creates a CA and certificates for nodes and clients, for testing or for a
 * private network.
 *
 *   <folder>/ca.pem, ca-key.pem           created once
 *   <folder>/<name>.pem, <name>-key.pem   one pair for each name
 */
// @peculiar/x509 needs this polyfill for its dependency injection.
import "reflect-metadata";
import type { webcrypto } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { isIP } from "node:net";
import { join } from "node:path";
import {
  AuthorityKeyIdentifierExtension,
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  KeyUsageFlags,
  KeyUsagesExtension,
  PemConverter,
  SubjectAlternativeNameExtension,
  SubjectKeyIdentifierExtension,
  X509Certificate,
  X509CertificateGenerator,
} from "@peculiar/x509";
import { makeDirectories } from "../../common/platform/directories.ts";
import { dataError, usageError } from "../exit-codes.ts";
import { parseCount } from "../flags.ts";
import type { CliSession } from "../session.ts";

export interface CertsFlags {
  readonly out?: string;
  readonly days?: string;
}

type CryptoKey = webcrypto.CryptoKey;

interface Issuer {
  readonly certificate: X509Certificate;
  readonly key: CryptoKey;
}

/** Universally supported by TLS 1.2 and 1.3, and fast to verify. */
const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;
const dayMs = 86_400_000;
const caDays = 3650;
const namePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/u;
const hostPattern = /^[A-Za-z0-9*]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?$/u;

/**
 * @param names - each `name` or `name=host,host`, with the subject alternative names
 */
export async function runCerts(
  session: CliSession,
  names: readonly string[],
  flags: CertsFlags,
): Promise<void> {
  const folder = flags.out ?? "certs";
  const days = parseCount("--days", flags.days ?? "397", { min: 1, max: caDays });
  const wanted = names.map(parseName);
  for (const { name } of wanted) {
    const path = join(folder, `${name}.pem`);
    if (existsSync(path))
      throw dataError(`${path}: already exists; move it away to create a new one`);
  }
  makeDirectories(folder, 0o700);
  const now = session.effects.clock.wallMs();
  const issuer = await readOrCreateCa(folder, now);
  const created: string[] = [join(folder, "ca.pem")];
  for (const { name, hosts } of wanted) {
    created.push(await issueCertificate(folder, { name, hosts, issuer, now, days }));
  }
  session.output.print({ files: created }, () => [
    ...created,
    "",
    "A node: --tls.cert <name>.pem --tls.key <name>-key.pem --tls.ca ca.pem",
    "A client: --tls-ca ca.pem; ca-key.pem is the signing key: keep it off the servers",
  ]);
}

function parseName(text: string): { readonly name: string; readonly hosts: readonly string[] } {
  const [name = "", list = ""] = text.split("=");
  if (!namePattern.test(name) || name === "ca") {
    throw usageError(`${name}: a name is 1 to 64 letters, digits, dots, dashes and underscores`);
  }
  const hosts = list.split(",").filter((host) => host !== "");
  const bad = hosts.find((host) => isIP(host) === 0 && !hostPattern.test(host));
  if (bad !== undefined) throw usageError(`${bad}: is neither a host name nor an IP address`);
  // Local tests and a node's health checks connect over loopback.
  return { name, hosts: [...new Set([name, ...hosts, "localhost", "127.0.0.1", "::1"])] };
}

async function readOrCreateCa(folder: string, now: number): Promise<Issuer> {
  const path = join(folder, "ca.pem");
  const keyPath = join(folder, "ca-key.pem");
  if (existsSync(path)) {
    const pkcs8 = PemConverter.decodeFirst(readFileSync(keyPath, "utf8"));
    const key = await crypto.subtle.importKey("pkcs8", pkcs8, algorithm, true, ["sign"]);
    return { certificate: new X509Certificate(readFileSync(path, "utf8")), key };
  }
  const keys = await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
  const certificate = await X509CertificateGenerator.createSelfSigned({
    name: "CN=QuorumQ CA",
    notBefore: new Date(now - dayMs),
    notAfter: new Date(now + caDays * dayMs),
    signingAlgorithm: algorithm,
    keys,
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  writeFileSync(keyPath, await pemOf(keys.privateKey), { mode: 0o600 });
  writeFileSync(path, certificate.toString("pem"));
  return { certificate, key: keys.privateKey };
}

interface CertificateRequest {
  readonly name: string;
  readonly hosts: readonly string[];
  readonly issuer: Issuer;
  readonly now: number;
  readonly days: number;
}

async function issueCertificate(
  folder: string,
  { name, hosts, issuer, now, days }: CertificateRequest,
): Promise<string> {
  const keys = await crypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
  const certificate = await X509CertificateGenerator.create({
    subject: `CN=${name}`,
    issuer: issuer.certificate.subject,
    notBefore: new Date(now - dayMs),
    notAfter: new Date(now + days * dayMs),
    publicKey: keys.publicKey,
    signingKey: issuer.key,
    signingAlgorithm: algorithm,
    extensions: [
      new BasicConstraintsExtension(false, undefined, true),
      new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
      // Python 3.13 and later require both identifiers.
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
      await AuthorityKeyIdentifierExtension.create(issuer.certificate),
      // A node is a server, and a client of the other nodes.
      new ExtendedKeyUsageExtension([ExtendedKeyUsage.serverAuth, ExtendedKeyUsage.clientAuth]),
      new SubjectAlternativeNameExtension(
        hosts.map((value) => ({ type: isIP(value) === 0 ? "dns" : "ip", value })),
      ),
    ],
  });
  writeFileSync(join(folder, `${name}-key.pem`), await pemOf(keys.privateKey), { mode: 0o600 });
  const path = join(folder, `${name}.pem`);
  writeFileSync(path, certificate.toString("pem"));
  return path;
}

async function pemOf(key: CryptoKey): Promise<string> {
  return `${PemConverter.encode(await crypto.subtle.exportKey("pkcs8", key), "PRIVATE KEY")}\n`;
}
