/**
 * Sends HTTP requests with node:http, which takes a fraction of the CPU time of fetch, bypasses the
 * web proxy, and supports client certificates.
 *
 * In Node.js and in other runtimes, fetch can honor HTTP_PROXY. That variable is set for web
 * traffic, and such a proxy rejects or cannot reach local and internal hosts. So
 * nodes are contacted directly, and the proxy (subject to NO_PROXY) is used only for nodes
 * that are unreachable from here.
 *
 * An undici Agent could do the same, but bundling it adds 770 KB to the SDK and doubles its load
 * time (measured with undici 6 on Node 20).
 */

import {
  type ClientRequest,
  Agent as HttpAgent,
  type IncomingHttpHeaders,
  IncomingMessage,
  request as requestHttp,
} from "node:http";
import { Agent as HttpsAgent, request as requestHttps } from "node:https";
import { Readable } from "node:stream";
import type { ReadableStream as WebStream } from "node:stream/web";
import { binaryMediaType } from "../../../common/api/binary/format.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { ClientEffects } from "../system.ts";
import type { ClientTls } from "../tls.ts";

export interface NodeFetchInit {
  readonly method?: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string | Uint8Array | undefined;
  /** Aborts the request. It keeps a listener, so each request needs its own. */
  readonly signal: AbortSignal;
  readonly timers: ClientEffects["timers"];
  /** TLS settings for https. Defaults to Node's bundled CAs and no client certificate. */
  readonly tls?: ClientTls | undefined;
}

const proxyNames = ["http_proxy", "https_proxy", "all_proxy"];

/** The timeout closes only idle connections. */
const pooling = { keepAlive: true, timeout: constants.clientIdleConnectionMs };

/** Dedicated agents, because the global ones use the proxy. */
const agents = {
  http: new HttpAgent(pooling),
  https: new HttpsAgent(pooling),
};

/** One agent per TLS configuration, so that connections are reused. */
const secureAgents = new WeakMap<ClientTls, HttpsAgent>();

function agentOf(tls: ClientTls): HttpsAgent {
  let agent = secureAgents.get(tls);
  if (agent === undefined) {
    const { serverName: servername, ...pem } = tls;
    agent = new HttpsAgent({ ...pooling, ...pem, ...(servername && { servername }) });
    secureAgents.set(tls, agent);
  }
  return agent;
}

/** Origins that are reachable only through the proxy. */
const proxied = new Set<string>();

/** Errors after which a proxy may still have a route. A refused connection is not one of them. */
const unreachable: ReadonlySet<unknown> = new Set([
  "EAI_AGAIN",
  "EHOSTUNREACH",
  "ENETUNREACH",
  "ENOTFOUND",
  "UND_ERR_CONNECT_TIMEOUT",
]);

export function hasProxy(env: Readonly<Record<string, string | undefined>>): boolean {
  return proxyNames.some((name) => Boolean(env[name] || env[name.toUpperCase()]));
}

/** Like fetch, but without following redirects. @throws TypeError with the reason as its cause */
export async function fetchNode(url: URL, init: NodeFetchInit): Promise<Response> {
  const response = await open(url, init);
  return response instanceof IncomingMessage ? responseOf(response) : response;
}

/** A response with its whole body. */
export interface TextResponse {
  readonly status: number;
  /** By lowercase name. */
  readonly headers: IncomingHttpHeaders;
  /** Null if the body is larger than `constants.clientResponseBytes`; the connection is then dropped. */
  readonly text: string | null;
  /** The body if it is binary, in place of `text`. */
  readonly bytes?: Uint8Array;
}

/** Like `fetchNode`, but reads the body, and creates no web streams. */
export async function fetchText(url: URL, init: NodeFetchInit): Promise<TextResponse> {
  const response = await open(url, init);
  if (response instanceof IncomingMessage) {
    const { statusCode: status = 0, headers } = response;
    return withBody(status, headers, await readBytes(response));
  }
  const { status, headers, body } = response;
  const bytes =
    body === null ? Buffer.alloc(0) : await readBytes(Readable.fromWeb(body as WebStream));
  return withBody(status, Object.fromEntries(headers), bytes);
}

function withBody(
  status: number,
  headers: IncomingHttpHeaders,
  bytes: Buffer | null,
): TextResponse {
  if (bytes === null) return { status, headers, text: null };
  if (headers["content-type"] === binaryMediaType) return { status, headers, text: "", bytes };
  return { status, headers, text: bytes.toString() };
}

async function open(url: URL, init: NodeFetchInit): Promise<IncomingMessage | Response> {
  const byProxy = () => {
    const { timers: _timers, tls: _tls, body = null, ...plain } = init;
    // The DOM's types exclude shared memory, which no body uses.
    const unshared = body as string | Uint8Array<ArrayBuffer> | null;
    return fetch(url, { ...plain, body: unshared, redirect: "manual" });
  };
  // fetch has no option for certificates.
  const mayUseProxy = init.tls === undefined || url.protocol !== "https:";
  if (mayUseProxy && proxied.has(url.origin)) return byProxy();
  try {
    return await openDirectly(url, init);
  } catch (error) {
    const cause = (error as Error).cause as { readonly code?: unknown } | undefined;
    if (!mayUseProxy || !unreachable.has(cause?.code) || !hasProxy(process.env)) throw error;
    // If the proxy fails too, the direct error is the more useful one.
    const response = await byProxy().catch(() => Promise.reject(error));
    proxied.add(url.origin);
    return response;
  }
}

/** Starts a request, whose body and events are left to the caller. */
export function requestDirectly(url: URL, init: NodeFetchInit): ClientRequest {
  const { method = "GET", headers = {}, tls } = init;
  const isSecure = url.protocol === "https:";
  const agent = !isSecure ? agents.http : tls === undefined ? agents.https : agentOf(tls);
  return (isSecure ? requestHttps : requestHttp)(url, { method, headers, agent });
}

function openDirectly(url: URL, init: NodeFetchInit): Promise<IncomingMessage> {
  const { body, signal, timers } = init;
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const request = requestDirectly(url, init);
    // Node omits the length for some methods, such as DELETE.
    if (body !== undefined) request.setHeader("content-length", Buffer.byteLength(body));
    // This is cheaper than the option `signal`, which watches the whole life of the stream.
    signal.addEventListener("abort", () => request.destroy(signal.reason));
    request.on("response", resolve);
    request.on("error", (cause) => reject(new TypeError("fetch failed", { cause })));
    request.once("socket", (socket) => {
      if (!socket.connecting) return;
      const timer = timers.after(constants.clientConnectMs, () => {
        const error = new Error(
          `no connection to ${url.host} within ${constants.clientConnectMs} ms`,
        );
        request.destroy(Object.assign(error, { code: "UND_ERR_CONNECT_TIMEOUT" }));
      });
      const clear = () => timer.cancel();
      socket.once("connect", clear).once("close", clear);
    });
    request.end(body);
  });
}

function responseOf(message: IncomingMessage): Response {
  const headers = new Headers();
  for (const [name, value] of Object.entries(message.headers)) {
    if (value !== undefined) headers.set(name, String(value));
  }
  const status = message.statusCode ?? 0;
  const isEmpty = status === 204 || status === 205 || status === 304;
  if (isEmpty) message.resume();
  const body = isEmpty ? null : (Readable.toWeb(message) as ReadableStream<Uint8Array>);
  return new Response(body, { status, headers });
}

function readBytes(body: Readable): Promise<Buffer | null> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    let bytes = 0;
    // The connection broke before this function was called.
    if (body.destroyed) reject(body.errored);
    body.on("error", reject);
    body.on("end", () => resolve(Buffer.concat(chunks, bytes)));
    body.on("data", (chunk: Buffer) => {
      chunks.push(chunk);
      bytes += chunk.length;
      if (bytes <= constants.clientResponseBytes) return;
      resolve(null);
      body.destroy();
    });
  });
}
