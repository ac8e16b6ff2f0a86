/**
 * Trusted issuers of signed tokens (JWT), and the mapping from their claims to permissions. An
 * issuer is configured either in the issuers file or as codeQ's `jwks` provider, which has fixed
 * claim names.
 */

import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import { queuesOfClaims } from "./queue-claims.ts";
import {
  allRoles,
  type EntryFields,
  invalidField,
  parseRole,
  parseStrings,
  parseTenant,
  queuePattern,
  type TokenEntry,
  type TokenRole,
  tenantPattern,
  toFields,
} from "./token-entries.ts";

export type Claims = Readonly<Record<string, unknown>>;

/** A token's permissions. */
export type Permissions = Omit<TokenEntry, "sha256">;

/** Where an issuer's keys are. Without `url` and `file`, its discovery document names the URL. */
export interface KeysSource extends IssuerAccess {
  readonly url: string | null;
  readonly file: string | null;
}

/** The files that a request to an issuer needs. They are read for each request. */
export interface IssuerAccess {
  /** A bearer token to send. */
  readonly tokenFile: string | null;
  /** PEM certificates to trust instead of the default CAs. */
  readonly caFile: string | null;
}

export interface Issuer {
  /** Must match the `iss` claim exactly. */
  readonly issuer: string;
  /** The `aud` claim, or `client_id` in a token without `aud`, must contain one of these. */
  readonly audience: readonly string[];
  readonly keys: KeysSource;
  readonly skewSeconds: number;
  /** The tenant of all its tokens, or null if a claim names the tenant. */
  readonly tenant: string | null;
  /** The client for dashboard sign-in, or null if this issuer does not offer it. */
  readonly signIn: SignInClient | null;
  /** @throws QueueError permission_denied if a required claim is missing or malformed */
  permissionsOf(claims: Claims): Permissions;
}

/** The dashboard's OpenID Connect client registration. */
export interface SignInClient {
  readonly clientId: string;
  /** Empty for a public client. */
  readonly clientSecret: string;
  /** The requested scopes, separated by spaces. */
  readonly scope: string;
  /** Extra parameters for the authorization URL, which some issuers require. */
  readonly parameters: Readonly<Record<string, string>>;
  /** The issuer's name on the sign-in button. */
  readonly label: string;
  readonly discoveryUrl: string;
}

export interface IssuerRules {
  /**
   * Whether keys may be fetched over plain HTTP from other hosts, where an attacker could replace
   * them.
   */
  readonly allowsPlain: boolean;
}

const fileFields = new Set([
  "issuer",
  "audience",
  "jwksUrl",
  "jwksFile",
  "jwksTokenFile",
  "jwksCaFile",
  "clockSkewSeconds",
  "tenantId",
  "tenantClaim",
  "roles",
  "rolesClaim",
  "roleNames",
  "queuesClaim",
  "signIn",
]);
const signInFields = new Set([
  "clientId",
  "clientSecret",
  "scope",
  "parameters",
  "label",
  "discoveryUrl",
]);
const claimPattern = /^[^\p{Cc}]+$/u;
const loopback = /^(localhost|127\.\d+\.\d+\.\d+|\[::1\])$/u;
const workerScopes = /^codeq:(claim|heartbeat|abandon|nack|result|subscribe)$/u;

/**
 * Validates the parsed content of an issuers file.
 * @throws QueueError invalid_argument, naming the entry and field
 */
export function parseIssuersFile(value: unknown, rules: IssuerRules): Issuer[] {
  if (!Array.isArray(value) || value.length === 0 || value.length > constants.issuers) {
    throw invalidField("issuers file", `must be a list of 1 to ${constants.issuers} issuers`);
  }
  const issuers = value.map((entry: unknown, i) => parseFileEntry(entry, `issuers[${i}]`, rules));
  const offered = issuers.filter(({ signIn }) => signIn !== null).map(({ issuer }) => issuer);
  const twice = offered.findIndex((issuer, i) => offered.indexOf(issuer) !== i);
  if (twice >= 0) throw invalidField("issuers file", `has signIn twice for ${offered[twice]}`);
  return issuers;
}

function parseFileEntry(value: unknown, where: string, rules: IssuerRules): Issuer {
  const fields = toFields(value, where, fileFields);
  const { tenantId, tenantClaim, rolesClaim, roleNames, queuesClaim } = fields;
  if (tenantId !== undefined && tenantClaim !== undefined) {
    throw invalidField(where, "must have at most one of tenantId and tenantClaim");
  }
  const roles = (parseStrings(fields["roles"], `${where}.roles`) ?? []).map((role, i) =>
    parseRole(role, `${where}.roles[${i}]`),
  );
  if (roles.length === 0 && rolesClaim === undefined) {
    throw invalidField(where, "must have roles, which every token gets, or rolesClaim");
  }
  const names = roleNames === undefined ? null : parseRoleNames(roleNames, `${where}.roleNames`);
  const rolesIn = optionalString(rolesClaim, `${where}.rolesClaim`);
  const tenantIn = optionalString(tenantClaim, `${where}.tenantClaim`);
  const queuesIn = optionalString(queuesClaim, `${where}.queuesClaim`);
  const tenant = tenantIn === null ? parseTenant(tenantId, `${where}.tenantId`) : null;
  const source = parseSource(fields, where, rules);
  return {
    ...source,
    signIn: parseSignIn(fields["signIn"], source.issuer, `${where}.signIn`, rules),
    skewSeconds: parseSkew(fields["clockSkewSeconds"], `${where}.clockSkewSeconds`),
    tenant,
    permissionsOf: (claims) => ({
      subject: subjectOf(claims),
      tenant: tenant ?? tenantOf(claimAt(claims, tenantIn ?? ""), tenantIn ?? ""),
      roles: [
        ...roles,
        ...(rolesIn === null ? [] : rolesOf(stringsOf(claimAt(claims, rolesIn)) ?? [], names)),
      ],
      ...(rolesIn !== null && { rolesHint: rolesHintOf(claims, rolesIn) }),
      scopes: someOrAll(scopesOf(claims).filter((scope) => workerScopes.test(scope))),
      queues: queuesAt(claims, queuesIn),
    }),
  };
}

/** @param path - null for the default claims */
function queuesAt(claims: Claims, path: string | null): Permissions["queues"] {
  if (path === null) return queuesOfClaims((name) => queuesOf(claims[name], name));
  return queuesOf(claimAt(claims, path), path);
}

/**
 * Parses codeQ's `jwks` provider for producers or workers. Durations are in nanoseconds, as in Go.
 * @throws QueueError invalid_argument
 */
export function parseCodeqIssuer(
  role: "producer" | "worker",
  value: unknown,
  where: string,
  rules: IssuerRules,
): Issuer {
  const fields = toFields(value, where);
  if (fields["jwksUrl"] === undefined) throw invalidField(`${where}.jwksUrl`, "is required");
  const skew = fields["clockSkew"];
  const skewSeconds = typeof skew === "number" ? skew / 1e9 : skew;
  return {
    ...parseSource(fields, where, rules),
    skewSeconds: parseSkew(skewSeconds, `${where}.clockSkew`),
    tenant: null,
    signIn: null,
    permissionsOf: (claims) => codeqPermissions(role, claims),
  };
}

/** The claims in which codeQ looks for the tenant. */
const tenantClaims = ["tid", "tenantId", "tenant_id", "organizationId", "organization_id"];

function codeqPermissions(role: "producer" | "worker", claims: Claims): Permissions {
  const subject = subjectOf(claims);
  const named = tenantClaims.filter((name) => claims[name] !== undefined);
  const tenants = new Set(named.map((name) => tenantOf(claims[name], name)));
  if (tenants.size > 1) throw denied(`${named.join(", ")} name different tenants`);
  const [tenant = tenantOf(subject, "sub")] = tenants;
  const isAdmin = String(claims["role"]).trim().toUpperCase() === "ADMIN";
  const scopes = scopesOf(claims);
  const queues = queuesAt(claims, null);
  const hasQueues = (claims["eventTypes"] ?? claims["queues"]) !== undefined;
  if (role === "worker" && (scopes.length === 0 || !hasQueues)) {
    throw denied("a worker token needs scope and eventTypes");
  }
  return { subject, tenant, roles: isAdmin ? [role, "admin"] : [role], scopes, queues };
}

/** Parses the issuer, the audience and the source of the keys. */
function parseSource(fields: EntryFields, where: string, rules: IssuerRules) {
  const { issuer, audience } = fields;
  const name = optionalString(issuer, `${where}.issuer`);
  if (name === null)
    throw invalidField(`${where}.issuer`, "is required: the value of the tokens' iss claim");
  const one = typeof audience === "string" ? [audience] : audience;
  const audiences = parseStrings(one, `${where}.audience`) ?? [];
  if (audiences.length === 0) {
    throw invalidField(
      `${where}.audience`,
      "is required: without it, tokens for other services would be accepted",
    );
  }
  return { issuer: name, audience: audiences, keys: parseKeysSource(fields, name, where, rules) };
}

function parseKeysSource(
  fields: EntryFields,
  issuer: string,
  where: string,
  rules: IssuerRules,
): KeysSource {
  const textOf = (name: string) => optionalString(fields[name], `${where}.${name}`);
  const [url, file] = [textOf("jwksUrl"), textOf("jwksFile")];
  const [tokenFile, caFile] = [textOf("jwksTokenFile"), textOf("jwksCaFile")];
  if (file === null) {
    checkUrl(url ?? issuer, `${where}.${url === null ? "issuer" : "jwksUrl"}`, rules);
  } else if ((url ?? tokenFile ?? caFile) !== null) {
    const rule = "cannot be used with jwksUrl, jwksTokenFile or jwksCaFile";
    throw invalidField(`${where}.jwksFile`, rule);
  }
  return { url, file, tokenFile, caFile };
}

function parseSignIn(
  value: unknown,
  issuer: string,
  where: string,
  rules: IssuerRules,
): SignInClient | null {
  if (value === undefined) return null;
  const fields = toFields(value, where, signInFields);
  const textOf = (name: string) => optionalString(fields[name], `${where}.${name}`);
  const clientId = textOf("clientId");
  if (clientId === null) throw invalidField(`${where}.clientId`, "is required");
  const discoveryUrl = textOf("discoveryUrl") ?? discoveryUrlOf(issuer);
  checkUrl(discoveryUrl, `${where}.discoveryUrl`, rules);
  const parameters = Object.entries(toFields(fields["parameters"] ?? {}, `${where}.parameters`));
  return {
    clientId,
    clientSecret: textOf("clientSecret") ?? "",
    scope: textOf("scope") ?? "openid",
    parameters: Object.fromEntries(
      parameters.map(([name, text]) => {
        return [name, optionalString(text, `${where}.parameters.${name}`) ?? ""];
      }),
    ),
    label: textOf("label") ?? (URL.canParse(issuer) ? new URL(issuer).host : issuer),
    discoveryUrl,
  };
}

/** OpenID Connect Discovery 1.0, 4. */
export function discoveryUrlOf(issuer: string): string {
  return `${issuer.replace(/\/$/u, "")}/.well-known/openid-configuration`;
}

function checkUrl(text: string, where: string, { allowsPlain }: IssuerRules): void {
  const url = URL.canParse(text) ? new URL(text) : null;
  if (url?.protocol === "https:") return;
  if (url?.protocol !== "http:") {
    const hint = where.endsWith(".issuer") ? ", or jwksUrl or jwksFile must be set" : "";
    throw invalidField(where, `must be a URL with https${hint}`);
  }
  if (allowsPlain || loopback.test(url.hostname)) return;
  throw invalidField(where, "must be a URL with https, unless tls is off or insecure is set");
}

function parseSkew(value: unknown, where: string): number {
  if (value === undefined) return constants.issuerSkewSeconds;
  const max = constants.issuerSkewSecondsMax;
  if (typeof value === "number" && value >= 0 && value <= max) return value;
  throw invalidField(where, `must be 0 to ${max} seconds`);
}

function parseRoleNames(value: unknown, where: string): ReadonlyMap<string, readonly TokenRole[]> {
  const entries = Object.entries(toFields(value, where)).map(([name, roles]) => {
    const list = parseStrings(typeof roles === "string" ? [roles] : roles, `${where}.${name}`);
    return [name, (list ?? []).map((role) => parseRole(role, `${where}.${name}`))] as const;
  });
  return new Map(entries);
}

function optionalString(value: unknown, where: string): string | null {
  if (value === undefined) return null;
  const isText = typeof value === "string" && value.length <= constants.claimChars * 4;
  if (isText && claimPattern.test(value)) return value;
  throw invalidField(where, "must be a string without control characters");
}

/**
 * Looks up a claim by name or by path, such as `realm_access.roles`. Any name on the path may
 * contain dots itself, as in `kubernetes.io.namespace`, so each dot is tried as the separator.
 */
function claimAt(value: unknown, path: string): unknown {
  if (typeof value !== "object" || value === null) return undefined;
  const claims = value as Claims;
  if (Object.hasOwn(claims, path)) return claims[path];
  for (let dot = path.indexOf("."); dot >= 0; dot = path.indexOf(".", dot + 1)) {
    const name = path.slice(0, dot);
    if (!Object.hasOwn(claims, name)) continue;
    const found = claimAt(claims[name], path.slice(dot + 1));
    if (found !== undefined) return found;
  }
  return undefined;
}

function rolesHintOf(claims: Claims, path: string): string {
  if (claimAt(claims, path) !== undefined) return `no value of its claim ${path} grants that`;
  // OpenID Connect Core 1.0, 5.6.2. Entra ID does this for a user with more than 200 groups.
  const isDistributed = claimAt(claims["_claim_names"], path) !== undefined;
  return isDistributed
    ? `its issuer replaced the claim ${path} with a link, probably because it has too many values`
    : `it has no claim ${path}`;
}

/** Returns the strings of an array or of a space-separated string, or null for other values. */
function stringsOf(value: unknown): readonly string[] | null {
  if (typeof value === "string") return value.split(" ").filter((text) => text !== "");
  if (!Array.isArray(value)) return null;
  return value.filter((text): text is string => typeof text === "string");
}

function scopesOf(claims: Claims): readonly string[] {
  return stringsOf(claims["scope"] ?? claims["scp"]) ?? [];
}

/** A token without scopes has all the scopes of its roles. */
function someOrAll(scopes: readonly string[]): readonly string[] | null {
  return scopes.length === 0 ? null : scopes;
}

/** Maps role names to roles. Unknown names belong to other services and are ignored. */
function rolesOf(
  given: readonly string[],
  names: ReadonlyMap<string, readonly TokenRole[]> | null,
): readonly TokenRole[] {
  if (names !== null) return given.flatMap((name) => names.get(name) ?? []);
  return given.filter((name): name is TokenRole => allRoles.includes(name as TokenRole));
}

function queuesOf(value: unknown, claim: string): readonly string[] | null {
  if (value === undefined) return null;
  const queues = stringsOf(value);
  if (queues?.includes("*")) return null;
  if (
    queues?.every((queue) => queuePattern.test(queue)) &&
    queues.length <= constants.claimQueues
  ) {
    return queues;
  }
  throw denied(`${claim} is not a list of queues`);
}

function subjectOf(claims: Claims): string {
  // Some issuers omit `sub` from machine tokens.
  const subject = claims["sub"] ?? claims["client_id"] ?? claims["azp"];
  const isText = typeof subject === "string" && subject.length <= constants.claimChars;
  if (isText && claimPattern.test(subject)) return subject;
  throw denied("sub is missing or too long");
}

function tenantOf(value: unknown, claim: string): string {
  if (typeof value === "string" && tenantPattern.test(value)) return value;
  if (value === undefined) throw denied(`${claim} is not in the token, and must name the tenant`);
  throw denied(`${claim} is not a valid tenant name ([a-z0-9][a-z0-9-]{0,62})`);
}

function denied(why: string): QueueError {
  return new QueueError("permission_denied", `the token's claims: ${why}`);
}
