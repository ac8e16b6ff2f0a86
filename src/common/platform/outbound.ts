/**
 * The HTTP client for other services: webhook receivers, token issuers and object stores. It uses
 * the proxy that the environment names (proxy.ts), and follows no redirects. Nodes do not use it to
 * reach each other.
 *
 * Without a proxy, every address that a name resolves to is checked at connection time, which
 * prevents DNS rebinding. A proxy resolves names itself, so the check can only precede the request.
 */
import {
  type ClientRequest,
  type IncomingMessage,
  Agent as PlainAgent,
  request as plainRequest,
} from "node:http";
import { type RequestOptions, Agent as SecureAgent, request as secureRequest } from "node:https";
import { isIP, type LookupFunction } from "node:net";
import type { Duplex } from "node:stream";
import {
  type ConnectionOptions,
  connect as connectTls,
  createSecureContext,
  type SecureContext,
} from "node:tls";
import { urlToHttpOptions } from "node:url";
import { constants } from "../base/constants/index.ts";
import type { Timers } from "../base/effects.ts";
import { FairCache } from "./fair-cache.ts";
import { createProxySelector, type HttpProxy, hostOf, type ProxyVariables } from "./proxy.ts";
import { type LookupCaller, Resolver } from "./resolver.ts";

export interface OutboundCall {
  readonly method: "GET" | "POST" | "PUT" | "DELETE";
  /** http or https. */
  readonly url: URL;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: Buffer;
  /** The tenant that caused the request. Owners share lookups and idle connections fairly. */
  readonly owner?: string;
  /** PEM certificates to trust for this server, instead of the default CAs. */
  readonly ca?: string;
  /** Overall timeout, including DNS resolution and reading the response body. */
  readonly timeoutMs: number;
  /** Exempts the body of a 200 response from `timeoutMs`. The caller must then limit its wait. */
  readonly isDownload?: boolean;
  /**
   * Returns whether the IP address may be contacted. It gets null for a name that only the proxy
   * can resolve. Must be the same for all requests of a client to a host. By default, all may be.
   */
  readonly mayReach?: (address: string | null) => boolean;
}

export interface OutboundRequest extends OutboundCall {
  /** Maximum bytes to read of the response body. */
  readonly responseBytes: number;
}

export interface OutboundResponse {
  readonly status: number;
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>;
  readonly body: Buffer;
  /** False if the body was truncated. */
  readonly isComplete: boolean;
}

/** Sends a request. Rejects with a user-readable Error. */
export type OutboundClient = (request: OutboundRequest) => Promise<OutboundResponse>;

/** Creates a client that reads whole responses, with its own pool of keep-alive connections. */
export function createOutbound(
  timers: Pick<Timers, "after">,
  env?: ProxyVariables,
  idleMax?: number,
): OutboundClient {
  const connections = new OutboundConnections(timers, env, idleMax);
  return async (request) => read(await connections.send(request), request.responseBytes);
}

/** The timeout closes only idle connections. */
const agentOptions = { keepAlive: true, timeout: constants.outboundIdleMs };

/** A pool of keep-alive connections, direct or through a proxy. */
export class OutboundConnections {
  private readonly timers: Pick<Timers, "after">;
  private readonly proxyOf: (url: URL) => HttpProxy | null;
  private readonly resolver: Resolver;
  /** The idle connections of all agents, whose own bound is per host. */
  private readonly idle: FairCache<Duplex, true>;
  /** The owner of each connection's last request. */
  private readonly owners = new WeakMap<Duplex, string>();
  private readonly plain = this.pooled(new PlainAgent(agentOptions));
  private readonly secure = this.pooled(new SecureAgent(agentOptions));
  /**
   * Connections to the proxy for http URLs, and through it for https URLs. They are pooled apart,
   * so that a request for the proxy's own address cannot reuse one and skip `mayReach`.
   */
  private forwards: PlainAgent | null = null;
  private tunnels: TunnelAgent | null = null;
  /** Created at startup, because loading the root certificates blocks the event loop for 30 ms. */
  private readonly secureContext = defaultSecureContext();

  /** @param idleMax - the maximum number of idle connections */
  constructor(
    timers: Pick<Timers, "after">,
    env: ProxyVariables = process.env,
    idleMax: number = constants.outboundIdleSockets,
  ) {
    this.timers = timers;
    this.proxyOf = createProxySelector(env);
    this.resolver = new Resolver(timers, Number(env["UV_THREADPOOL_SIZE"]) || 4);
    this.idle = new FairCache(idleMax, (socket) => socket.destroy());
  }

  /** Counts an agent's idle connections toward `idleMax`. */
  private pooled<Agent extends PlainAgent>(agent: Agent): Agent {
    return agent.on("free", (socket: Duplex) => {
      if (!socket.destroyed) this.idle.set(this.owners.get(socket) ?? "", socket, true);
    });
  }

  private recordUse(socket: Duplex, owner: string): void {
    const leaveIdle = () => this.idle.delete(this.owners.get(socket) ?? "", socket);
    if (this.owners.has(socket)) leaveIdle();
    else socket.once("close", leaveIdle);
    this.owners.set(socket, owner);
  }

  /**
   * Sends a request, and resolves once the response's headers have arrived. The caller must read
   * or destroy the body. Rejects with a user-readable Error.
   */
  send(call: OutboundCall): Promise<IncomingMessage> {
    return new Promise((resolve, reject) => {
      const proxy = this.proxyOf(call.url);
      let current: { destroy(error: Error): void } | null = null;
      const caller = { owner: call.owner ?? "", hasFailed: false };
      const fail = (error: Error): void => {
        caller.hasFailed = true;
        timer.cancel();
        current?.destroy(error);
        reject(error);
      };
      const timer = this.timers.after(call.timeoutMs, () => {
        const route = proxy === null ? "" : ` through ${proxy.label}`;
        fail(new Error(`no response within ${call.timeoutMs / 1000} s${route}`));
      });
      // An http URL is requested from the proxy itself, so its failures are the proxy's.
      const forwarder = call.url.protocol === "http:" ? proxy : null;
      const attempt = (): void => {
        if (caller.hasFailed) return;
        const request = this.open(call, proxy, caller);
        current = request;
        request.once("socket", (socket) => this.recordUse(socket, caller.owner));
        let interim = 0;
        request.on("information", () => {
          if (++interim > constants.outboundInterimResponses)
            fail(new Error("too many 1xx responses"));
        });
        request.on("error", (error: NodeJS.ErrnoException) => {
          // The server closed a keep-alive connection just as the request was sent, and has not
          // processed it.
          const isStale = request.reusedSocket && error.code === "ECONNRESET";
          if (isStale && current === request) attempt();
          else fail(forwarder === null ? error : proxyFailure(forwarder, error));
        });
        request.once("response", (response) => {
          current = response;
          if (call.isDownload && response.statusCode === 200) timer.cancel();
          else response.once("close", () => timer.cancel());
          // A server that responds without reading the body would otherwise keep the connection.
          response.once("end", () => request.writableFinished || request.destroy());
          if (forwarder !== null && response.statusCode === 407) fail(proxyRefusal(forwarder, 407));
          else resolve(response);
        });
        request.end(call.body);
      };
      this.checkTarget(call, proxy, caller).then(attempt).catch(fail);
    });
  }

  /** Applies `mayReach` wherever the connection's own lookup does not. */
  private async checkTarget(
    { url, mayReach }: OutboundCall,
    proxy: HttpProxy | null,
    caller: LookupCaller,
  ) {
    if (mayReach === undefined) return;
    const host = hostOf(url);
    if (isIP(host) !== 0) checkAddresses(host, [host], mayReach);
    else if (proxy !== null)
      checkAddresses(host, await this.resolver.cached(host, caller), mayReach);
  }

  /** Returns the lookup for a connection, which fails if any address may not be contacted. */
  private lookupFor(caller: LookupCaller, mayReach?: OutboundCall["mayReach"]): LookupFunction {
    return (host, options, done) => {
      const checked = this.resolver.resolve(host, options, caller).then((found) => {
        const addresses = found.map(({ address }) => address);
        if (mayReach !== undefined) checkAddresses(host, addresses, mayReach);
        return found;
      });
      checked.then(
        (found) => {
          if (options.all) done(null, found);
          else done(null, found[0]?.address ?? "", found[0]?.family);
        },
        (error) => done(error, ""),
      );
    };
  }

  private open(call: OutboundCall, proxy: HttpProxy | null, caller: LookupCaller): ClientRequest {
    const { method, url, body, ca, mayReach } = call;
    const headers = { ...call.headers, ...(body && { "content-length": body.length }) };
    const trust = ca === undefined ? { secureContext: this.secureContext } : { ca };
    const options = { method, headers, ...trust, lookup: this.lookupFor(caller, mayReach) };
    if (url.protocol === "https:") {
      if (proxy === null) return secureRequest(url, { ...options, agent: this.secure });
      this.tunnels ??= this.pooled(new TunnelAgent((authority) => this.tunnel(proxy, authority)));
      return secureRequest(url, { ...options, agent: this.tunnels });
    }
    if (proxy === null) return plainRequest(url, { ...options, agent: this.plain });
    // RFC 9112, 3.2.2. Most proxies allow tunnels only to port 443.
    const { auth } = urlToHttpOptions(url);
    const path = url.origin + url.pathname + url.search;
    const Agent = proxy.url.protocol === "https:" ? SecureAgent : PlainAgent;
    this.forwards ??= this.pooled(new Agent(agentOptions));
    const agent = this.forwards;
    return this.requestProxy(proxy, url.host, { method, path, headers, auth, agent });
  }

  /** Opens a connection to `host:port` through the proxy (RFC 9110, 9.3.6). */
  private tunnel(proxy: HttpProxy, authority: string): Promise<Duplex> {
    return new Promise((resolve, reject) => {
      const options = { method: "CONNECT", path: authority, agent: false };
      const request = this.requestProxy(proxy, authority, options);
      const timer = this.timers.after(constants.proxyTunnelMs, () => {
        request.destroy(new Error(`no tunnel within ${constants.proxyTunnelMs / 1000} s`));
      });
      request.on("error", (error) => {
        timer.cancel();
        reject(proxyFailure(proxy, error));
      });
      request.once("connect", ({ statusCode: status = 0 }, socket) => {
        timer.cancel();
        if (status >= 200 && status < 300) return resolve(socket);
        socket.destroy();
        reject(proxyRefusal(proxy, status));
      });
      request.end();
    });
  }

  /** Starts a request to the proxy itself, which may have a private address. */
  private requestProxy(proxy: HttpProxy, target: string, options: RequestOptions): ClientRequest {
    const name = hostOf(proxy.url);
    const all: RequestOptions & Pick<ConnectionOptions, "secureContext"> = {
      ...options,
      headers: { ...options.headers, ...proxy.headers, host: target },
      lookup: this.lookupFor({ owner: "", hasFailed: false }),
      secureContext: this.secureContext,
      // Node would verify the proxy's certificate against the Host header.
      servername: isIP(name) === 0 ? name : "",
    };
    return (proxy.url.protocol === "https:" ? secureRequest : plainRequest)(proxy.url, all);
  }
}

/** Runs TLS to each server over a tunnel. */
class TunnelAgent extends SecureAgent {
  private readonly tunnel: (authority: string) => Promise<Duplex>;

  constructor(tunnel: (authority: string) => Promise<Duplex>) {
    super(agentOptions);
    this.tunnel = tunnel;
  }

  override createConnection(
    options: ConnectionOptions,
    done: (error: Error | null, socket?: Duplex) => void,
  ): undefined {
    const { host = "", port } = options;
    this.tunnel(`${isIP(host) === 6 ? `[${host}]` : host}:${port}`)
      .then((socket) => connectTls({ ...options, socket }))
      .then((socket) => done(null, socket), done);
  }
}

/** Reports a system error by its code, because its message has the proxy's address. */
function proxyFailure({ label }: HttpProxy, { code, message }: NodeJS.ErrnoException): Error {
  return new Error(`the connection to ${label} failed: ${code ?? message}`);
}

function proxyRefusal({ label }: HttpProxy, status: number): Error {
  const hint = status === 407 ? ": check its credentials" : "";
  return new Error(`${label} refused the request with status ${status}${hint}`);
}

function read(response: IncomingMessage, bytesMax: number): Promise<OutboundResponse> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    let remaining = bytesMax;
    const finish = (isComplete: boolean): void => {
      const { statusCode: status = 0, headers } = response;
      resolve({ status, headers, body: Buffer.concat(chunks), isComplete });
    };
    response.on("data", (chunk: Buffer) => {
      chunks.push(chunk.subarray(0, Math.max(remaining, 0)));
      remaining -= chunk.length;
      if (remaining >= 0) return;
      finish(false);
      response.destroy();
    });
    response.once("end", () => finish(true));
    response.once("error", reject);
    // A close without an end means that the connection broke.
    response.once("close", () => reject(new Error("the response was truncated")));
  });
}

/** @throws Error if one of the host's addresses may not be contacted */
function checkAddresses(
  host: string,
  addresses: readonly (string | null)[],
  mayReach: (address: string | null) => boolean,
): void {
  const blocked = addresses.find((address) => !mayReach(address));
  if (blocked === undefined) return;
  const name = blocked === host ? host : `${host} (${blocked ?? "an internal name"})`;
  throw new Error(`${name}: webhooks may not call this address (webhooks.allow)`);
}

let sharedContext: SecureContext | undefined;

function defaultSecureContext(): SecureContext {
  sharedContext ??= createSecureContext();
  return sharedContext;
}
