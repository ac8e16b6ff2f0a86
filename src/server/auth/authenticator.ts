/**
 * Authentication and authorization. Access is denied by default: each route or stream requires a
 * role, and a token without it is rejected.
 *
 * Static tokens are compared as SHA-256 hashes against all entries without an early exit, so
 * response times reveal nothing about them. Signed tokens are verified asynchronously against their
 * issuer's keys and then cached for a few minutes.
 */
import { timingSafeEqual } from "node:crypto";
import { noRate, type RateRule } from "../../common/base/client-rate-limiter.ts";
import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import type { KeysDeps } from "./issuer-keys.ts";
import type { Issuer } from "./issuers.ts";
import { SignedTokens } from "./signed-tokens.ts";
import { defaultTenant, sha256OfToken, type TokenEntry, type TokenRole } from "./token-entries.ts";

/** codeQ's scopes for workers and admins. */
export type Scope =
  | "codeq:claim"
  | "codeq:heartbeat"
  | "codeq:abandon"
  | "codeq:nack"
  | "codeq:result"
  | "codeq:subscribe"
  | "codeq:admin";

/**
 * The role that a route requires. `any` accepts every task role, which excludes scrapers and
 * operators; `known` accepts every valid token.
 */
export type RequiredRole = TokenRole | "any" | "known";

/** An authenticated caller in the requested role. */
export interface Identity {
  readonly tenant: string;
  readonly subject: string;
  /**
   * Queues whose tasks the caller may create, read, claim and change; null means all of the
   * tenant's.
   */
  readonly queues: ReadonlySet<string> | null;
  /** A canonical string of the token's permissions: equal strings mean equal permissions. */
  readonly permissions: string;
  readonly rate: RateRule;
  hasRole(role: TokenRole): boolean;
  can(scope: Scope): boolean;
  mayUse(queue: string): boolean;
}

/** The tokens and issuers that a node trusts. */
export interface Credentials {
  readonly tokens: readonly TokenEntry[];
  /** Issuers of signed tokens. */
  readonly issuers?: readonly Issuer[];
}

export interface AuthenticatorOptions extends Credentials {
  /** Dependencies for fetching issuers' keys. Without them, signed tokens are not accepted. */
  readonly keys?: KeysDeps;
  /**
   * Whether to treat every caller as `anonymous`, with all roles, as long as no credentials are
   * configured. Set if all listeners are on loopback.
   */
  readonly open: boolean;
  /** codeQ's ALLOW_PRODUCER_AS_WORKER: producer tokens also have the worker role. */
  readonly producerAsWorker: boolean;
}

/** A cached, verified signed token. */
interface VerifiedToken {
  readonly identities: readonly TokenIdentity[];
  /** The merged identity for reads; see `readers`. */
  readonly reader: TokenIdentity | undefined;
  /** Expiry of the cache entry, in Unix ms. */
  readonly untilMs: number;
}

/** A token with its hash, and the static entries that have this hash. */
interface HashedToken {
  readonly token: string;
  readonly sha256: Buffer;
  readonly known: readonly TokenIdentity[];
}

export class Authenticator {
  private readonly open: TokenIdentity | null;
  private readonly producerAsWorker: boolean;
  private readonly keys: KeysDeps | undefined;
  private known: readonly TokenIdentity[] = [];
  /**
   * For tokens with several entries: a merged identity for reads, with the queues of all entries.
   */
  private readers: ReadonlyMap<string, TokenIdentity> = new Map();
  private signed: SignedTokens | null = null;
  private trusted: readonly Issuer[] = [];
  /** By the token's hash, oldest first. */
  private verified = new Map<string, VerifiedToken>();
  /** By connection, the last valid token that it has sent. */
  private lastTokens = new WeakMap<object, HashedToken>();
  private isMultiTenant = false;

  /** @throws QueueError invalid_argument if two entries for one token contradict each other */
  constructor(options: AuthenticatorOptions) {
    this.open = options.open ? anonymous() : null;
    this.producerAsWorker = options.producerAsWorker;
    this.keys = options.keys;
    this.replace(options);
  }

  /**
   * Verifies and caches a signed token, so that `authenticate` can accept it synchronously.
   * @param connection - see `authenticate`
   * @returns null if no verification is needed
   * @throws (rejects) QueueError unauthenticated, permission_denied, or issuer_unavailable
   */
  prepare(token: string | null, connection?: object): Promise<void> | null {
    const { signed } = this;
    if (signed === null || token === null || token.length > constants.tokenBytes) return null;
    if (!SignedTokens.isJwt(token)) return null;
    const { sha256, known } = this.hash(token, connection);
    if (known.length > 0 || this.verifiedOf(sha256) !== undefined) return null;
    return signed.verifyToken(token).then(({ permissions, expiresMs }) => {
      if (signed !== this.signed) return;
      const identities = this.build(permissions.map((one) => ({ ...one, sha256 })));
      const key = sha256.toString("latin1");
      const reader = readersOf(identities).get(key);
      const untilMs = Math.min(expiresMs, this.nowMs() + constants.signedTrustMs);
      this.verified.delete(key);
      this.verified.set(key, { identities, reader, untilMs });
      const [oldest] = this.verified.keys();
      if (this.verified.size > constants.signedTokens) this.verified.delete(oldest as string);
    });
  }

  /**
   * @param token - the bearer token, or null if the caller sent none
   * @param connection - what carried it. A token that a connection repeats is hashed only once.
   * @throws QueueError unauthenticated (missing or unknown token), permission_denied (missing role)
   */
  authenticate(token: string | null, role: RequiredRole, connection?: object): Identity {
    if (this.open !== null && this.known.length === 0 && this.signed === null) return this.open;
    if (token === null || token === "") {
      throw new QueueError("unauthenticated", "a bearer token is required");
    }
    if (token.length > constants.tokenBytes) {
      const text = `the token is too large: it has ${token.length} bytes, over the limit of ${constants.tokenBytes}: it may list too many groups`;
      throw new QueueError("unauthenticated", text);
    }
    const { sha256, known } = this.hash(token, connection);
    const verified = known.length > 0 ? undefined : this.verifiedOf(sha256);
    const entries = verified?.identities ?? known;
    const found = entries.find((one) => one.satisfies(role));
    if (found !== undefined) {
      if (role !== "any") return found;
      return (verified ? verified.reader : this.readers.get(keyOf(found))) ?? found;
    }
    if (entries.length === 0) throw new QueueError("unauthenticated", this.whyUnknown(token));
    throw new QueueError("permission_denied", denialOf(role, entries));
  }

  /** Replaces all tokens and issuers. @throws the same errors as the constructor */
  replace({ tokens, issuers = [] }: Credentials): void {
    checkEntries(tokens);
    // With a single tenant, its admins cannot harm anyone else.
    const tenants = new Set([...tokens, ...issuers].map(({ tenant }) => tenant));
    this.isMultiTenant = tenants.size > 1 || tenants.has(null);
    this.known = this.build(tokens);
    this.readers = readersOf(this.known);
    this.verified = new Map();
    this.lastTokens = new WeakMap();
    const hasIssuers = this.keys !== undefined && issuers.length > 0;
    this.trusted = issuers;
    this.signed = hasIssuers ? new SignedTokens(this.keys, issuers) : null;
  }

  /** Returns the currently trusted issuers. */
  issuers(): readonly Issuer[] {
    return this.trusted;
  }

  /** Reports the issuers whose keys cannot be fetched. */
  checkHealth(): readonly HealthWarning[] {
    return this.signed?.checkHealth() ?? [];
  }

  private whyUnknown(token: string): string {
    const text = "the token is not known";
    const isJwt = SignedTokens.isJwt(token);
    if (this.signed === null) return isJwt ? `${text}, and this node trusts no JWT issuer` : text;
    return isJwt ? text : `${text}, and it is not a signed JWT`;
  }

  private nowMs(): number {
    return this.keys?.clock.wallMs() ?? 0;
  }

  private hash(token: string, connection: object | undefined): HashedToken {
    const last = connection && this.lastTokens.get(connection);
    if (last !== undefined && isSameSecret(token, last.token)) return last;
    const sha256 = sha256OfToken(token);
    // Invariant: every entry is compared, even after a match.
    const known = this.known.filter((one) => timingSafeEqual(sha256, one.sha256));
    const hashed = { token, sha256, known };
    const isValid = known.length > 0 || this.verifiedOf(sha256) !== undefined;
    if (connection && isValid) this.lastTokens.set(connection, hashed);
    return hashed;
  }

  private verifiedOf(sha256: Buffer): VerifiedToken | undefined {
    const found = this.verified.get(sha256.toString("latin1"));
    return found !== undefined && found.untilMs > this.nowMs() ? found : undefined;
  }

  private build(tokens: readonly TokenEntry[]): TokenIdentity[] {
    const { isMultiTenant } = this;
    const own = tokens.map((entry) => new TokenIdentity(entry, { isMultiTenant }));
    if (!this.producerAsWorker) return own;
    // Appended last, so that a token's own worker entry takes precedence. A producer entry's scopes
    // do not restrict it as a worker, as in codeQ.
    const added = tokens
      .filter((entry) => entry.roles.includes("producer") && !entry.roles.includes("worker"))
      .map((entry) => {
        return new TokenIdentity({ ...entry, roles: ["worker"], scopes: null }, { isMultiTenant });
      });
    return [...own, ...added];
  }
}

/**
 * Compares in a time that depends only on the length of `sent`, because a proxy sends the tokens of
 * different clients over one connection. `timingSafeEqual` would need two buffers.
 */
function isSameSecret(sent: string, kept: string): boolean {
  let difference = sent.length ^ kept.length;
  for (let i = 0; i < sent.length; i++) {
    difference |= sent.charCodeAt(i) ^ kept.charCodeAt(i % kept.length);
  }
  return difference === 0;
}

class TokenIdentity implements Identity {
  readonly sha256: Buffer;
  readonly tenant: string;
  readonly subject: string;
  readonly queues: ReadonlySet<string> | null;
  readonly permissions: string;
  readonly rate: RateRule;
  private readonly roles: ReadonlySet<TokenRole>;
  readonly scopes: ReadonlySet<string> | null;
  readonly rolesHint: string | undefined;

  /** @param isMultiTenant - whether the node has tokens of several tenants */
  constructor(entry: TokenEntry, { isMultiTenant }: { readonly isMultiTenant: boolean }) {
    this.sha256 = entry.sha256;
    this.tenant = entry.tenant;
    this.subject = entry.subject;
    this.queues = entry.queues === null ? null : new Set(entry.queues);
    this.scopes = entry.scopes === null ? null : new Set(entry.scopes);
    this.roles = rolesOf(entry, isMultiTenant);
    this.rate = entry.rate ?? noRate;
    this.rolesHint = entry.rolesHint;
    const { tenant, subject, scopes, queues } = entry;
    this.permissions = JSON.stringify([tenant, subject, [...this.roles], scopes, queues]);
  }

  satisfies(role: RequiredRole): boolean {
    if (role === "known") return true;
    return role === "any" ? taskRoles.some((one) => this.hasRole(one)) : this.hasRole(role);
  }

  hasRole(role: TokenRole): boolean {
    return this.roles.has(role);
  }

  can(scope: Scope): boolean {
    if (scope === "codeq:admin") return this.hasRole("admin");
    return this.hasRole("worker") && (this.scopes === null || this.scopes.has(scope));
  }

  mayUse(queue: string): boolean {
    return this.queues === null || this.queues.has(queue);
  }
}

/** Roles that give access to tasks. */
const taskRoles: readonly TokenRole[] = ["producer", "worker", "admin"];

/** Returns an entry's roles, including those implied by its scopes and other roles. */
function rolesOf(
  { roles, scopes, queues }: TokenEntry,
  isMultiTenant: boolean,
): ReadonlySet<TokenRole> {
  const all = new Set(roles);
  if (scopes?.includes("codeq:admin")) all.add("admin");
  if (scopes?.includes("quorumq:operator")) all.add("operator");
  // An admin that is restricted to some queues is not an operator.
  if (all.has("admin") && !isMultiTenant && queues === null) all.add("operator");
  if (all.has("operator")) all.add("monitor");
  return all;
}

function denialOf(role: RequiredRole, entries: readonly TokenIdentity[]): string {
  const lacks = role === "any" ? `none of the roles ${taskRoles.join(", ")}` : `no role ${role}`;
  const hints = new Set(entries.flatMap(({ rolesHint }) => rolesHint ?? []));
  if (role === "operator" || role === "monitor") {
    hints.add("an admin has it only if all tokens belong to one tenant");
  }
  return [`the token has ${lacks}`, ...hints].join("; ");
}

function keyOf({ sha256 }: { readonly sha256: Buffer }): string {
  return sha256.toString("latin1");
}

/** Merges the entries of each token that has several: it may read what any of them allows, at that rate. */
function readersOf(known: readonly TokenIdentity[]): ReadonlyMap<string, TokenIdentity> {
  const entries = new Map<string, TokenIdentity[]>();
  for (const one of known) {
    if (!one.satisfies("any")) continue;
    const others = entries.get(keyOf(one)) ?? [];
    others.push(one);
    entries.set(keyOf(one), others);
  }
  const readers = new Map<string, TokenIdentity>();
  for (const [key, [first, ...others]] of entries) {
    if (first === undefined || others.length === 0) continue;
    const { sha256, tenant, subject } = first;
    const all = [first, ...others];
    const queues = unionOf(all.map((one) => one.queues));
    const workers = all.filter((one) => one.hasRole("worker"));
    const scopes = unionOf(workers.map((one) => one.scopes));
    const roles = taskRoles.filter((role) => all.some((one) => one.hasRole(role)));
    const highest = (kind: keyof RateRule) =>
      all.some(({ rate }) => rate[kind] === 0) ? 0 : Math.max(...all.map(({ rate }) => rate[kind]));
    const rate = { requests: highest("requests"), bytes: highest("bytes") };
    const entry = { sha256, tenant, subject, roles, scopes, queues, rate };
    readers.set(key, new TokenIdentity(entry, { isMultiTenant: true }));
  }
  return readers;
}

/** Returns the union of the sets, where null stands for everything. */
function unionOf(sets: readonly (ReadonlySet<string> | null)[]): readonly string[] | null {
  const all: string[] = [];
  for (const set of sets) {
    if (set === null) return null;
    all.push(...set);
  }
  return all;
}

function anonymous(): TokenIdentity {
  const entry: TokenEntry = {
    sha256: Buffer.alloc(32),
    subject: "anonymous",
    tenant: defaultTenant,
    roles: ["producer", "worker", "admin", "operator"],
    scopes: null,
    queues: null,
  };
  return new TokenIdentity(entry, { isMultiTenant: false });
}

/** Validates the entries. A token may appear in two, for different roles of the same tenant. */
function checkEntries(tokens: readonly TokenEntry[]): void {
  if (tokens.length > constants.tokens) {
    throw new QueueError("invalid_argument", `more than ${constants.tokens} tokens`);
  }
  const seen = new Map<string, TokenEntry>();
  for (const [i, entry] of tokens.entries()) {
    const key = entry.sha256.toString("latin1");
    const other = seen.get(key);
    if (other === undefined) {
      seen.set(key, entry);
      continue;
    }
    const subjects = `(subjects ${other.subject} and ${entry.subject})`;
    const where = `token ${i + 1}`;
    if (other.tenant !== entry.tenant) {
      const text = `${where}: one token for two tenants ${subjects}`;
      throw new QueueError("invalid_argument", text);
    }
    const clash = (role: TokenRole) =>
      (role === "producer" || role === "worker") && other.roles.includes(role);
    if (entry.roles.some(clash)) {
      const text = `${where}: one token twice in the same role ${subjects}`;
      throw new QueueError("invalid_argument", text);
    }
  }
}
