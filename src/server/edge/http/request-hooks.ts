/**
 * Hooks that run for every request before its route: validation of the target and the headers,
 * rejection while the node drains, CORS, and metrics.
 */

import type { FastifyInstance, FastifyRequest } from "fastify";
import { constants } from "../../../common/base/constants/index.ts";
import type { Counter } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type HttpContext, setCommonHeaders } from "./context.ts";

const hostPattern = /^(?:[A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::\d{1,5})?$/u;

/** Paths that are still served while the node drains, so that monitoring can see it. */
const monitoringPaths = new Set([
  "/healthz",
  "/livez",
  "/readyz",
  "/health",
  "/v1/health",
  "/metrics",
]);

export function guardRequests(app: FastifyInstance, context: HttpContext): void {
  app.addHook("onRequest", (request, reply, done) => {
    setCommonHeaders(request, reply);
    if (context.isDraining && !monitoringPaths.has(request.url.replace(/\?.*$/su, ""))) {
      reply.header("connection", "close");
      const reject = () => done(new QueueError("draining", "the node is stopping"));
      if (context.deferredRejections === null) reject();
      else context.deferredRejections.push(reject);
      return;
    }
    checkTarget(request);
    checkHeaders(request);
    done();
  });
}

function checkTarget(request: FastifyRequest): void {
  // The absolute form is only for proxies.
  if (!request.url.startsWith("/")) {
    throw new QueueError("invalid_argument", "the request target must be a path");
  }
}

/** Checks the raw headers in one pass, because Node's parsed headers drop or join duplicates. */
function checkHeaders(request: FastifyRequest): void {
  const { rawHeaders, httpVersionMinor } = request.raw;
  if (rawHeaders.length > 2 * constants.httpHeaders) {
    throw new QueueError("headers_too_large", `more than ${constants.httpHeaders} headers`);
  }
  let hosts = 0;
  let authorizations = 0;
  let keys = 0;
  for (let i = 0; i < rawHeaders.length; i += 2) {
    const name = rawHeaders[i] as string;
    switch (name.length) {
      case 4:
        if (name.toLowerCase() === "host") hosts++;
        break;
      case 13:
        if (name.toLowerCase() === "authorization") authorizations++;
        break;
      case 15:
        if (name.toLowerCase() === "idempotency-key") keys++;
        break;
      case 16:
        if (name.toLowerCase() === "content-encoding") checkEncoding(rawHeaders[i + 1] as string);
        break;
    }
  }
  const host = request.headers.host;
  if (hosts > 1 || (host === undefined ? httpVersionMinor > 0 : !hostPattern.test(host))) {
    throw new QueueError("invalid_argument", "exactly one valid Host header is required");
  }
  if (authorizations > 1) {
    throw new QueueError("unauthenticated", "more than one Authorization header");
  }
  if (keys > 1) {
    const detail = { field: "Idempotency-Key" };
    throw new QueueError("invalid_argument", "Idempotency-Key appears twice", detail);
  }
}

function checkEncoding(encoding: string): void {
  if (encoding.toLowerCase() !== "identity") {
    throw new QueueError("unsupported_media_type", "Content-Encoding is not supported");
  }
}

/** Returns the token of `Authorization: Bearer <token>`, or null. */
export function bearerToken(request: FastifyRequest): string | null {
  const { authorization } = request.headers;
  if (authorization === undefined) return null;
  const found = /^Bearer +([\x21-\x7e]+)$/iu.exec(authorization);
  return found?.[1] ?? null;
}

/**
 * CORS (Fetch standard) is off unless origins are configured. Cookies are never requested, because
 * tokens are sent in Authorization.
 */

const allowedHeaders =
  "authorization, content-type, idempotency-key, if-match, if-none-match, last-event-id, quorumq-forward";
const exposedHeaders = "etag, location, retry-after, warning, www-authenticate, x-request-id";
/** How long a browser may cache a preflight response. */
const preflightSeconds = "600";

/**
 * Enables CORS.
 * @param origins - in the form that browsers send (`https://host:port`), or `*` for all
 */
export function allowOrigins(app: FastifyInstance, origins: readonly string[]): void {
  if (origins.length === 0) return;
  const isForAll = origins.includes("*");
  app.addHook("onRequest", (request, reply, done) => {
    // The response depends on the origin, so caches must not serve it to another one.
    if (!isForAll) reply.header("vary", "origin");
    const { origin } = request.headers;
    if (origin === undefined || !(isForAll || origins.includes(origin))) return done();
    reply.header("access-control-allow-origin", isForAll ? "*" : origin);
    reply.header("access-control-expose-headers", exposedHeaders);
    const isPreflight = request.headers["access-control-request-method"] !== undefined;
    if (request.method !== "OPTIONS" || !isPreflight) return done();
    reply.header("access-control-allow-methods", "GET, POST, PUT, DELETE");
    reply.header("access-control-allow-headers", allowedHeaders);
    reply.header("access-control-max-age", preflightSeconds);
    reply.code(204).send();
  });
}

/** Histogram buckets for the request duration, in seconds. */

const buckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/**
 * Counts requests by status class, measures their duration and logs slow ones. Call it before
 * adding hooks that may respond, because Fastify then skips the later hooks.
 */
export function measureRequests(app: FastifyInstance, context: HttpContext): void {
  const { metrics, clock } = context.deps;
  const classes: Counter[] = [];
  for (let i = 1; i <= 5; i++) {
    const labels = { class: `${i}xx` };
    classes[i] = metrics.counter(
      "quorumq_http_requests_total",
      "HTTP requests, by status class",
      labels,
    );
  }
  const seconds = metrics.histogram(
    "quorumq_http_request_seconds",
    "Time from receiving a request's headers to sending its response, excluding long polls",
    buckets,
  );
  context.recordResponse = (request, status, ms, waitMs) => {
    classes[Math.floor(status / 100)]?.add(1);
    if (waitMs === 0) seconds.observe(ms / 1000);
    if (ms - waitMs <= context.options.slowMs) return;
    const fields = { requestId: request.id, route: request.routeOptions.url ?? "none", status };
    context.logs.slow.write("slow request", { ...fields, ms: Math.round(ms) });
  };
  // An onResponse hook would cost each request two more listeners, their removal, and two clock
  // reads.
  app.addHook("onRequest", (request, { raw }, done) => {
    const fromMs = clock.monotonicMs();
    raw.on("finish", () =>
      context.recordResponse(request, raw.statusCode, clock.monotonicMs() - fromMs, request.waitMs),
    );
    done();
  });
}
