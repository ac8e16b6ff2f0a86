/**
 * Performs one attempt of an HTTP request: one endpoint and the redirects that follow from it.
 *
 * Redirects keep the `Authorization` header, which fetch drops on a cross-origin redirect (WHATWG
 * fetch, "HTTP-redirect fetch"). Requests go only to configured endpoints and to addresses that the
 * cluster lists as members, since a body can be as sensitive as the token.
 */

import { binaryMediaType } from "../../../common/api/binary/format.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { parseRetryAfter } from "../../../common/base/retry-after.ts";
import { describeThrown } from "../error-text.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { splitEndpoints } from "../grpc/endpoints.ts";
import type { ClientEffects } from "../system.ts";
import { type ClientTls, TlsLoader, type TlsSource } from "../tls.ts";
import { TokenCache, type TokenSource } from "../token.ts";
import { userAgent } from "../version.ts";
import { fetchNode, fetchText, type NodeFetchInit } from "./direct-fetch.ts";
import { jsonField, parseResponse } from "./json-source.ts";
import { isDowngrade, isUrl, NodeDirectory, secured } from "./node-directory.ts";
import { UnresponsiveNodes } from "./unresponsive-nodes.ts";

export type RequestMethod = "GET" | "POST" | "PUT" | "DELETE";

/** The result of one attempt. */
export type HttpAttempt =
  | {
      readonly kind: "responded";
      readonly status: number;
      readonly retryAfterMs: number;
      readonly etag: string | null;
      /** The parsed body, the bytes of a binary one, or null; or the stream that `isStream` asks for. */
      readonly body: unknown;
      /** The base URL that responded if it is an endpoint or a member, otherwise "". */
      readonly base: string;
    }
  /** The request never reached a node. */
  | { readonly kind: "unsent"; readonly cause: unknown }
  /** The request may have reached a node: the connection broke or the attempt timed out. */
  | { readonly kind: "lost"; readonly cause: unknown };

/** Sends requests in place of `fetchText`, and with its results. */
export interface RequestCarrier {
  readonly send: typeof fetchText;
  /** Releases its connection. A later request may open another. */
  close(): void;
}

export interface AttemptRequest {
  readonly method: RequestMethod;
  /** The absolute path, including the query. */
  readonly path: string;
  /** The body, if any: JSON, or bytes for a binary one. */
  readonly body?: string | Uint8Array | undefined;
  /** Additional headers, with lowercase names. */
  readonly headers?: Readonly<Record<string, string>> | undefined;
  /** Deadline of the attempt, in monotonic ms. */
  readonly endMs: number;
  /**
   * Delay in ms after which the node's liveness is probed, and the attempt aborted if the probe
   * fails. Absent if the request must not be sent twice or there is no other node.
   */
  readonly probeAfterMs?: number | undefined;
  /** Whether the body of a 200 response is returned as a stream, to which no deadline applies. */
  readonly isStream?: boolean | undefined;
  readonly carrier?: RequestCarrier | undefined;
  /** Aborts the attempt. */
  readonly signal?: AbortSignal | undefined;
}

interface Members {
  readonly origins: ReadonlySet<string>;
  readonly readMs: number;
}

/** Sends to the endpoints of one client and follows redirects to cluster members. */
export class HttpSender {
  /** One or more base URLs, without a trailing slash. */
  readonly configured: readonly string[];
  readonly directory: NodeDirectory;
  private readonly discovers: boolean;
  private readonly effects: ClientEffects;
  private readonly tokens: TokenCache;
  private readonly tls: TlsLoader | undefined;
  private readonly unresponsive: UnresponsiveNodes;
  private members: Members | null = null;
  /** Cached reachability of origins that are not configured endpoints. */
  private readonly reached = new Map<string, { sinceMs: number; isReachable: boolean }>();

  constructor(
    effects: ClientEffects,
    endpoints: readonly string[],
    token: TokenSource,
    tls?: TlsSource,
    discovers = false,
  ) {
    this.effects = effects;
    this.configured = endpoints;
    this.discovers = discovers;
    this.directory = new NodeDirectory(effects.clock, endpoints, (base, withinMs) =>
      this.readNodes(base, withinMs),
    );
    this.tokens = new TokenCache(token, effects.clock);
    this.tls = TlsLoader.of(tls);
    this.unresponsive = new UnresponsiveNodes(effects, (origin) =>
      this.isLive(origin, constants.clientProbeMs),
    );
  }

  /** The configured base URLs, followed by the discovered ones. */
  get endpoints(): readonly string[] {
    const found = this.discovers ? this.directory.urls : [];
    return found.length === 0 ? this.configured : [...this.configured, ...found];
  }

  /** Why the list of nodes could last not be read. */
  nodesFailure: HttpAttempt | null = null;

  private async readNodes(base: string, withinMs: number) {
    const endMs = this.effects.clock.monotonicMs() + withinMs;
    const url = new URL(`${base}/v1/cluster/nodes`);
    const isConfigured = this.configured.includes(base);
    const result = await this.send(url, { method: "GET", path: "", endMs }, isConfigured);
    // A proxy responds with a 5xx in place of a node that is down.
    if (result.kind === "responded" && result.status < 500) return result;
    if (isConfigured)
      this.nodesFailure = result.kind === "responded" ? { ...result, base } : result;
    return undefined;
  }

  /** Keeps the list of nodes current after a success. Only its first reading must be awaited. */
  discoverAt(base: string): Promise<unknown> | undefined {
    const { ageMs } = this.directory;
    if (!this.discovers || base === "" || ageMs < constants.clientMembersMs) return undefined;
    const reading = this.directory.refresh(base);
    return ageMs === Number.POSITIVE_INFINITY ? reading : undefined;
  }

  /** Picks an endpoint in round robin, skipping recently unresponsive ones if there are others. */
  endpointOf(attempts: number): string {
    const { endpoints } = this;
    const rotated = endpoints.map((_, i) => endpoints[(attempts + i) % endpoints.length]);
    const found =
      rotated.find((one) => one && !this.unresponsive.has(new URL(one).origin)) ?? rotated[0];
    return found ?? "";
  }

  private async isLive(origin: string, withinMs: number, signal?: AbortSignal): Promise<boolean> {
    const endMs = this.effects.clock.monotonicMs() + withinMs;
    const request = { method: "GET", path: "", endMs, signal } as const;
    const { kind } = await this.send(new URL("/livez", origin), request, false);
    return kind === "responded";
  }

  /**
   * Sends to a base URL and follows at most `constants.clientRedirects` redirects. If a target is
   * unreachable from here, the redirect itself is returned, so that another endpoint can be tried.
   */
  async attempt(base: string, request: AttemptRequest): Promise<HttpAttempt> {
    if (
      this.discovers &&
      !this.configured.includes(base) &&
      !(await this.canReach(base, request))
    ) {
      return {
        kind: "unsent",
        cause: new Error(`${base} did not respond as a node of the cluster`),
      };
    }
    let url = new URL(`${base}${request.path}`);
    let current = base;
    for (let hops = 0; ; hops++) {
      const result = await this.send(url, request, current !== "");
      if (result.kind !== "responded") {
        this.directory.distrust(current);
        return result;
      }
      const { status, location } = result;
      if (status !== 307 || location === null || hops === constants.clientRedirects) {
        return { ...result, base: current };
      }
      if (!isUrl(location, url.href)) return { ...result, base: current };
      const named = new URL(location, url);
      const isEndpoint = this.configured.some((one) => new URL(one).origin === named.origin);
      const to = isEndpoint ? named : secured(base, named);
      const next = await this.trustedBaseOf(to, base, request);
      if (next === "" && isDowngrade(base, named)) return { ...result, base: current };
      if (next === "") return { ...result, body: foreignRedirectBody(url, to), base: current };
      if (!this.configured.includes(next) && !(await this.canReach(to.origin, request))) {
        return { ...result, base: current };
      }
      url = to;
      current = next;
    }
  }

  /**
   * Sends to a base URL that the caller has named, without following redirects. The token is
   * included only if the URL belongs to an endpoint or to a member of the cluster.
   */
  async attemptAt(base: string, request: AttemptRequest): Promise<HttpAttempt> {
    const url = new URL(`${base}${request.path}`);
    // An endpoint that is down must leave time for the request itself.
    const nowMs = this.effects.clock.monotonicMs();
    const endMs = nowMs + Math.min((request.endMs - nowMs) / 2, constants.clientHelloMs);
    const trusted = await this.trustedBaseOf(url, this.endpointOf(0), { ...request, endMs });
    const result = await this.send(url, request, trusted !== "");
    return result.kind === "responded" ? { ...result, base: trusted } : result;
  }

  /** Returns the endpoint or member that the URL points to, or "" for any other host. */
  private async trustedBaseOf(url: URL, base: string, request: AttemptRequest): Promise<string> {
    const endpoint = this.configured.find((one) => new URL(one).origin === url.origin);
    if (endpoint !== undefined) return endpoint;
    if (isDowngrade(base, url)) return "";
    const nowMs = this.effects.clock.monotonicMs();
    const isFresh =
      this.members !== null && nowMs - this.members.readMs < constants.clientMembersMs;
    if (!isFresh || !this.members?.origins.has(url.origin)) {
      this.members = { origins: await this.memberOrigins(base, request), readMs: nowMs };
    }
    return this.members.origins.has(url.origin) ? url.origin : "";
  }

  /**
   * Nodes may advertise addresses that are private to their network, where connecting would hang.
   */
  private async canReach(origin: string, { endMs, signal }: AttemptRequest): Promise<boolean> {
    const nowMs = this.effects.clock.monotonicMs();
    if (this.discovers && this.directory.view === null) await this.directory.refresh();
    if (this.discovers && this.directory.view !== null) {
      const { directory } = this;
      const withinMs = Math.min(endMs - nowMs, constants.clientConnectMs);
      const isMember = await directory.isMember(origin, withinMs);
      // A restore gives the cluster a new id, which a later attempt must know.
      if (!isMember && directory.ageMs >= constants.clientAvoidNodeMs) void directory.refresh();
      return isMember;
    }
    const known = this.reached.get(origin);
    if (known !== undefined && nowMs - known.sinceMs < constants.clientMembersMs)
      return known.isReachable;
    const withinMs = Math.min(endMs - nowMs, constants.clientHelloMs);
    const isReachable = await this.isLive(origin, withinMs, signal);
    if (this.reached.size >= constants.shards) this.reached.clear();
    this.reached.set(origin, { sinceMs: nowMs, isReachable });
    return isReachable;
  }

  /** Fetches the origins of all members from one member. Returns an empty set on failure. */
  private async memberOrigins(base: string, request: AttemptRequest): Promise<ReadonlySet<string>> {
    const { endMs, signal } = request;
    const url = new URL(`${base}/cluster/nodes`);
    const result = await this.send(url, { method: "GET", path: "", endMs, signal }, false);
    const origins = new Set<string>();
    const nodes = result.kind === "responded" ? jsonField(result.body, "nodes") : [];
    for (const node of Array.isArray(nodes) ? nodes : []) {
      const http = jsonField(node, "http");
      if (typeof http === "string" && isUrl(http)) origins.add(secured(base, new URL(http)).origin);
    }
    return origins;
  }

  /** Never throws. After a 401, sends again if there is a newer token or certificate. */
  private async send(url: URL, request: AttemptRequest, withToken: boolean): Promise<Sent> {
    const { clock } = this.effects;
    const loader = url.protocol === "https:" ? this.tls : undefined;
    const getToken = async () => {
      try {
        return withToken ? await this.tokens.get() : "";
      } catch (cause) {
        throw new Error(`no token: ${describeThrown(cause, 0)}`, { cause });
      }
    };
    try {
      const first = { tls: await loader?.load(clock.monotonicMs()), token: await getToken() };
      let result = await this.sendOnce(url, request, first);
      if (result.kind === "responded" && result.status === 401) {
        const tls = await loader?.load();
        if ((withToken && this.tokens.invalidate(first.token)) || tls !== first.tls) {
          result = await this.sendOnce(url, request, { tls, token: await getToken() });
        }
      }
      return loader ? explained(result, (text) => loader.explain(text, clock.wallMs())) : result;
    } catch (cause) {
      const reason = (cause as Error).cause;
      if (!(reason instanceof QuorumQError && reason.message.startsWith("token:"))) {
        return { kind: "unsent", cause };
      }
      const body = { code: reason.code, error: reason.message };
      return { kind: "responded", status: 400, body, location: null, etag: null, retryAfterMs: 0 };
    }
  }

  /** Never throws. A token of "" is not sent. */
  private async sendOnce(
    url: URL,
    request: AttemptRequest,
    { token, tls }: { readonly token: string; readonly tls: ClientTls | undefined },
  ): Promise<Sent> {
    const { clock, timers, testServer } = this.effects;
    const { method, body, signal, endMs } = request;
    const abort = new AbortController();
    const cancel = (): void => abort.abort();
    // A test server always responds, and its time would stop at each deadline.
    const direct = request.isStream ? undefined : testServer;
    // After the event loop was blocked, the response may be waiting to be read.
    const expire = () => timers.soon(cancel);
    const timer = direct ? null : timers.after(endMs - clock.monotonicMs(), expire);
    const { probeAfterMs } = request;
    const unwatch =
      probeAfterMs === undefined
        ? undefined
        : this.unresponsive.watch(url.origin, probeAfterMs, cancel);
    signal?.addEventListener("abort", cancel);
    if (signal?.aborted) cancel();
    const headers: Record<string, string> = { "user-agent": userAgent, ...request.headers };
    if (token !== "") headers["authorization"] = `Bearer ${token}`;
    if (body !== undefined)
      headers["content-type"] = typeof body === "string" ? "application/json" : binaryMediaType;
    const init = { method, headers, body, timers, tls, signal: abort.signal };
    try {
      const response = await (direct?.send({ ...init, path: url.pathname + url.search }) ??
        request.carrier?.send(url, init) ??
        (request.isStream ? fetchStream(url, init) : fetchText(url, init)));
      this.unresponsive.noteResponse(url);
      const { text } = response;
      const header = (name: string) => response.headers[name]?.toString() ?? null;
      return {
        kind: "responded",
        // Status 500, because a retry would get the same oversized response.
        status: text === null ? 500 : response.status,
        location: header("location"),
        etag: header("etag"),
        retryAfterMs: parseRetryAfter(header("retry-after"), header("date"), clock.wallMs()) ?? 0,
        body:
          text === null
            ? oversizedBody(url)
            : "stream" in response
              ? response.stream
              : ("bytes" in response && response.bytes) || parseResponse(text),
      };
    } catch (thrown) {
      const cause = new Error(`${url.origin} did not respond${rootCauseOf(thrown)}`, {
        cause: thrown,
      });
      return { kind: neverConnected(thrown) ? "unsent" : "lost", cause };
    } finally {
      timer?.cancel();
      unwatch?.();
      signal?.removeEventListener("abort", cancel);
    }
  }
}

/** Like `fetchText`, but returns the body of a 200 response as a stream. */
async function fetchStream(url: URL, init: NodeFetchInit) {
  const response = await fetchNode(url, init);
  const head = { status: response.status, headers: Object.fromEntries(response.headers) };
  if (response.status === 200) return { ...head, text: "", stream: response.body };
  return { ...head, text: await response.text() };
}

type Sent =
  | (Omit<Extract<HttpAttempt, { kind: "responded" }>, "base"> & {
      readonly location: string | null;
    })
  | Exclude<HttpAttempt, { kind: "responded" }>;

/** Rewrites the message of a failed connection or a 401, which a client certificate may cause. */
function explained(result: Sent, explain: (message: string) => string): Sent {
  if (result.kind !== "responded") {
    const { message, cause } = result.cause as Error;
    return { ...result, cause: new Error(explain(message), { cause }) };
  }
  const error = jsonField(result.body, "error");
  if (result.status !== 401 || typeof error !== "string") return result;
  return { ...result, body: { ...(result.body as object), error: explain(error) } };
}

/** Error codes, besides those of the `connect` system call, that mean no connection was made. */
const unconnected: ReadonlySet<unknown> = new Set([
  "ECONNREFUSED",
  "ENOTFOUND",
  "EAI_AGAIN",
  "EHOSTUNREACH",
  "ENETUNREACH",
  "UND_ERR_CONNECT_TIMEOUT",
]);

/** TLS handshake and certificate errors, which mean that nothing was sent. */
const tlsErrors = /^(ERR_TLS_|ERR_SSL_|CERT_|SELF_SIGNED_|DEPTH_ZERO_|UNABLE_TO_)/u;

/**
 * Builds the error for a redirect out of the cluster, whose target must not see token or payload.
 */
function foreignRedirectBody(from: URL, to: URL): unknown {
  const error = `${from.origin} redirected to ${to.origin}, which is not a member of the cluster: not followed`;
  return { code: "not_leader", error };
}

function oversizedBody({ origin }: URL): unknown {
  const error = `${origin} sent over ${constants.clientResponseBytes} bytes, more than any node's response`;
  return { code: "internal", error };
}

/** Returns the innermost cause, because fetch itself reports only "fetch failed". */
function rootCauseOf(thrown: unknown): string {
  let error = thrown;
  while (error instanceof Error && error.cause instanceof Error) error = error.cause;
  // An AggregateError holds one error for each address of the host name.
  const [first] = error instanceof AggregateError ? error.errors : [error];
  return first instanceof Error && first.name !== "AbortError" ? `: ${first.message}` : "";
}

function neverConnected(thrown: unknown): boolean {
  const cause = thrown instanceof Error ? thrown.cause : undefined;
  const code = jsonField(cause, "code");
  if (typeof code === "string" && tlsErrors.test(code)) return true;
  return jsonField(cause, "syscall") === "connect" || unconnected.has(code);
}

/**
 * Parses base URLs from an array or a comma-separated string.
 * @returns one or more base URLs without a trailing slash
 * @throws QuorumQError invalid_argument
 */
export function parseUrls(
  endpoints: string | readonly string[],
  name = "endpoints",
): readonly string[] {
  return splitEndpoints(endpoints, "http://host:port", name).map((trimmed) => {
    if (!/^https?:\/\//u.test(trimmed) || !isUrl(trimmed)) {
      throw invalidArgument(`${name}: "${trimmed}" is not an http URL`);
    }
    const { username, password } = new URL(trimmed);
    if (username !== "" || password !== "") {
      throw invalidArgument(`${name}: a URL must not contain credentials; use the token option`);
    }
    return trimmed.replace(/\/+$/u, "");
  });
}
