/**
 * Static tokens, parsed from the tokens file or from codeQ's PRODUCER_AUTH_CONFIG and
 * WORKER_AUTH_CONFIG. Only a token's SHA-256 is retained.
 */

import { hash } from "node:crypto";
import { latin1Bytes } from "../../common/base/bytes.ts";
import type { RateRule } from "../../common/base/client-rate-limiter.ts";
import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import { tokenOfName } from "./client-certificate.ts";
import { queuesOfClaims } from "./queue-claims.ts";

/**
 * - producer, worker, admin: access to the tasks and queues of the token's tenant.
 * - publisher: publishes definitions, which set the options, limits and schedules of queues.
 * - operator: changes the cluster, which affects all tenants, and reads the metrics.
 * - monitor: reads the metrics, which include the queue names of all tenants.
 */
export type TokenRole = (typeof allRoles)[number];

export interface TokenEntry {
  readonly sha256: Buffer;
  readonly subject: string;
  readonly tenant: string;
  readonly roles: readonly TokenRole[];
  /** Null means all scopes of its roles. */
  readonly scopes: readonly string[] | null;
  /** Queues whose tasks it may create, read, claim and change; null means all of the tenant's. */
  readonly queues: readonly string[] | null;
  /** The token's rate limit. If absent, only the tenant's limit applies. */
  readonly rate?: RateRule;
  /** Explains where a signed token's roles came from, to a caller that lacks one. */
  readonly rolesHint?: string;
}

export interface TokenRules {
  /** Minimum token length: 32, or 1 if all listeners are on loopback. */
  readonly tokenBytesMin: number;
}

export const defaultTenant = "default";

export const allRoles = [
  "producer",
  "worker",
  "admin",
  "publisher",
  "operator",
  "monitor",
] as const;
const rolesRule = `one of ${allRoles.join(", ")}`;
const fileFields = new Set([
  "token",
  "tokenSha256",
  "certificate",
  "subject",
  "tenantId",
  "roles",
  "scopes",
  "queues",
  "requestsPerSecond",
  "bytesPerSecond",
]);
export const tenantPattern = /^[a-z0-9][a-z0-9-]{0,62}$/u;
export const queuePattern = /^[A-Za-z0-9._:-]{1,128}$/u;
const namePattern = /^[^\p{Cc}]{1,128}$/u;
const certificatePattern = /^[^\p{Cc}]{1,256}$/u;
const sha256Pattern = /^[0-9a-f]{64}$/u;
/** The characters that an Authorization header can carry. */
const tokenPattern = /^[\x21-\x7e]+$/u;

export type EntryFields = Readonly<Record<string, unknown>>;

/**
 * Validates the parsed content of a tokens file.
 * @throws QueueError invalid_argument, naming the entry and field
 */
export function parseTokensFile(value: unknown, rules: TokenRules): TokenEntry[] {
  if (!Array.isArray(value)) throw invalidField("tokens file", "must be a list of tokens");
  if (value.length > constants.tokens) {
    throw invalidField("tokens file", `must have at most ${constants.tokens} entries`);
  }
  return value.map((entry: unknown, i) => parseFileEntry(entry, `tokens[${i}]`, rules));
}

function parseFileEntry(value: unknown, where: string, rules: TokenRules): TokenEntry {
  const fields = toFields(value, where, fileFields);
  const entryRoles = parseStrings(fields["roles"], `${where}.roles`);
  if (entryRoles === null || entryRoles.length === 0) {
    throw invalidField(`${where}.roles`, `is required: a list with at least ${rolesRule}`);
  }
  const { token, tokenSha256, certificate } = fields;
  if ([token, tokenSha256, certificate].filter((one) => one !== undefined).length !== 1) {
    throw invalidField(where, "must have exactly one of token, tokenSha256 and certificate");
  }
  return {
    sha256: parseCredential(fields, where, rules),
    subject: parseName(fields["subject"], `${where}.subject`),
    tenant: parseTenant(fields["tenantId"], `${where}.tenantId`),
    roles: entryRoles.map((role, i) => parseRole(role, `${where}.roles[${i}]`)),
    scopes: parseStrings(fields["scopes"], `${where}.scopes`),
    queues: parseQueues(fields["queues"], `${where}.queues`),
    ...rateOf(fields, where),
  };
}

function rateOf({ requestsPerSecond, bytesPerSecond }: EntryFields, where: string) {
  const requests = parseRate(requestsPerSecond, `${where}.requestsPerSecond`);
  const bytes = parseRate(bytesPerSecond, `${where}.bytesPerSecond`);
  return requests + bytes === 0 ? {} : { rate: { requests, bytes } };
}

/** Parses a rate per second. Returns 0 (unlimited) if it is absent. */
function parseRate(value: unknown, where: string): number {
  if (value === undefined) return 0;
  if (typeof value === "number" && Number.isSafeInteger(value) && value > 0) return value;
  throw invalidField(where, "must be a positive integer");
}

/** Returns the hash of the entry's credential: a token, or the name in a client certificate. */
function parseCredential(
  { token, tokenSha256, certificate }: EntryFields,
  where: string,
  rules: TokenRules,
): Buffer {
  if (token !== undefined) return hashOfToken(token, `${where}.token`, rules);
  if (tokenSha256 !== undefined) return parseSha256(tokenSha256, `${where}.tokenSha256`);
  if (typeof certificate !== "string" || !certificatePattern.test(certificate)) {
    throw invalidField(
      `${where}.certificate`,
      "must be the name in a certificate, 1 to 256 characters",
    );
  }
  return sha256OfToken(tokenOfName(certificate));
}

/**
 * Parses the token of PRODUCER_AUTH_CONFIG or WORKER_AUTH_CONFIG, ignoring unknown fields. A
 * `raw.role` of ADMIN adds the admin role.
 * @param where - the variable's name, for errors
 * @throws QueueError invalid_argument, naming the variable and field
 */
export function parseCodeqToken(
  role: "producer" | "worker",
  value: unknown,
  where: string,
  rules: TokenRules,
): TokenEntry {
  const fields = toFields(value, where);
  const raw = fields["raw"] === undefined ? {} : toFields(fields["raw"], `${where}.raw`);
  const isAdmin = typeof raw["role"] === "string" && raw["role"].toUpperCase() === "ADMIN";
  return {
    sha256: hashOfToken(fields["token"], `${where}.token`, rules),
    subject: parseName(fields["subject"] ?? role, `${where}.subject`),
    tenant: parseTenant(raw["tenantId"], `${where}.raw.tenantId`),
    roles: isAdmin ? [role, "admin"] : [role],
    scopes: parseStrings(fields["scopes"], `${where}.scopes`),
    queues: queuesOfClaims((name) => parseQueues(fields[name], `${where}.${name}`)),
  };
}

export function sha256OfToken(token: string): Buffer {
  // A Hash object and a separate buffer would cost more than the hashing.
  return latin1Bytes(hash("sha256", token, "binary"));
}

function hashOfToken(value: unknown, where: string, rules: TokenRules): Buffer {
  if (typeof value !== "string" || !tokenPattern.test(value)) {
    throw invalidField(where, "must be a string of printable ASCII characters without spaces");
  }
  if (value.length < rules.tokenBytesMin) {
    throw invalidField(where, `must have at least ${rules.tokenBytesMin} bytes`);
  }
  if (value.length > constants.tokenBytes) {
    throw invalidField(where, `must have at most ${constants.tokenBytes} bytes`);
  }
  return sha256OfToken(value);
}

function parseSha256(value: unknown, where: string): Buffer {
  if (typeof value !== "string" || !sha256Pattern.test(value)) {
    throw invalidField(where, "must be 64 lower-case hex digits");
  }
  return Buffer.from(value, "hex");
}

function parseName(value: unknown, where: string): string {
  if (typeof value !== "string" || !namePattern.test(value)) {
    throw invalidField(where, "must be a string of 1 to 128 characters");
  }
  return value;
}

export function parseTenant(value: unknown, where: string): string {
  if (value === undefined) return defaultTenant;
  if (typeof value !== "string" || !tenantPattern.test(value)) {
    throw invalidField(where, "must be of the form [a-z0-9][a-z0-9-]{0,62}");
  }
  return value;
}

export function parseRole(value: string, where: string): TokenRole {
  const role = allRoles.find((one) => one === value);
  if (role === undefined) throw invalidField(where, `must be ${rolesRule}`);
  return role;
}

function parseQueues(value: unknown, where: string): readonly string[] | null {
  const queues = parseStrings(value, where);
  if (queues?.includes("*") !== false) return null;
  for (const [i, queue] of queues.entries()) {
    if (!queuePattern.test(queue)) {
      throw invalidField(`${where}[${i}]`, "must be a queue name ([A-Za-z0-9._:-]{1,128}) or *");
    }
  }
  return queues;
}

/** Parses a list of strings. Returns null if the field is absent. */
export function parseStrings(value: unknown, where: string): readonly string[] | null {
  if (value === undefined) return null;
  if (!Array.isArray(value) || value.length > constants.claimQueues) {
    throw invalidField(where, `must be a list of at most ${constants.claimQueues} strings`);
  }
  return value.map((item: unknown, i) => parseName(item, `${where}[${i}]`));
}

/** Checks that a value is an object and, if `known` is given, that it has no other fields. */
export function toFields(value: unknown, where: string, known?: ReadonlySet<string>): EntryFields {
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    throw invalidField(where, "must be an object");
  }
  const unknown = known && Object.keys(value).find((name) => !known.has(name));
  if (unknown !== undefined) throw invalidField(`${where}.${unknown}`, "is not a known field");
  return value as EntryFields;
}

/** Creates a validation error. It omits the field's value, which may be a secret. */
export function invalidField(where: string, rule: string): QueueError {
  return new QueueError("invalid_argument", `${where} ${rule}`, { field: where });
}
