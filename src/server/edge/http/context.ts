/** The dependencies, options and state that the parts of the HTTP server share. */

import type { Socket } from "node:net";
import type { Readable } from "node:stream";
import type { FastifyReply, FastifyRequest } from "fastify";
import { Cursors } from "../../../common/api/cursor.ts";
import { JsonReader } from "../../../common/api/json/reader.ts";
import { createEdgeLogs, type EdgeLogs } from "../../../common/api/throttled-log.ts";
import { toHttpError } from "../../../common/api/wire-errors.ts";
import { randomBuffer } from "../../../common/base/bytes.ts";
import type { Recycler } from "../../../common/base/chunk-pool.ts";
import type { ClientRateLimiter } from "../../../common/base/client-rate-limiter.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import { type Acceptor, unmapAddress } from "../../../common/base/listener.ts";
import type { RequestBudget } from "../../../common/base/request-budget.ts";
import type { WebhookUrlCheck } from "../../../common/base/webhooks.ts";
import type { Authenticator, Identity } from "../../auth/authenticator.ts";
import type { SignIn } from "../../auth/sign-in.ts";
import type { Admin } from "../../router/admin/admin.ts";
import type { BulkActions } from "../../router/admin/bulk-actions.ts";
import type { ConnectedWorkers } from "../../router/admin/connected-workers.ts";
import {
  type LeaseHolders,
  type WorkerOrigin,
  workerOriginOf,
} from "../../router/admin/lease-holders.ts";
import type { LiveEvents } from "../../router/admin/live-events.ts";
import type { MembersAdmin } from "../../router/admin/members.ts";
import type { OverviewReader } from "../../router/admin/overview.ts";
import type { LoadHistory } from "../../router/admin/samples.ts";
import type { TaskHistories } from "../../router/admin/task-history.ts";
import type { ConnectionTable } from "../../router/connection-table.ts";
import type { Router } from "../../router/router.ts";
import { TenantSemaphore } from "../../router/scheduled-work.ts";
import type { MissingShards } from "../../router/shard-survey.ts";
import { TenantShares } from "../../router/tenant-shares.ts";
import type { WriteTracker } from "../../router/write-tracker.ts";
import type { DashboardFiles } from "./dashboard-files.ts";
import { jsonType, offHeap, ResponseBatch } from "./response-batch.ts";

/** The services whose calls depend on which node leads a shard. */
export interface RoutedServices {
  readonly router: Router;
  readonly admin: Admin;
  readonly bulk: BulkActions;
  /** The service of each feature, by feature name. */
  readonly services: Readonly<Record<string, unknown>>;
  /**
   * Returns the services for one request, which record its commands in `writes`.
   * @param feature - the only feature whose service is included
   */
  tracking(writes: WriteTracker, feature: string): Omit<RoutedServices, "tracking">;
}

export interface HttpDeps extends RoutedServices, Effects {
  /**
   * The services for requests with `quorumq-forward`, which forward to the leader instead of
   * redirecting.
   */
  readonly forwarding: RoutedServices;
  readonly overview: OverviewReader;
  readonly holders: Pick<LeaseHolders, "record" | "find">;
  readonly workers: Pick<ConnectedWorkers, "claimStarted" | "list">;
  readonly loadHistory: LoadHistory;
  readonly taskHistory: TaskHistories;
  readonly live: LiveEvents;
  /** Returns the cluster's ID, or "" until the node has joined a cluster. */
  readonly clusterId: () => string;
  /** Membership changes; null on a standalone node. */
  readonly members: MembersAdmin | null;
  /**
   * Opens an archive of all shards, or of those that this node holds.
   * @throws QueueError no_leader, overloaded
   */
  readonly openBackup: (
    scope: "cluster" | "node",
    missing?: MissingShards,
  ) => Promise<Readable & Recycler>;
  readonly authenticator: Authenticator;
  readonly connectionTable: ConnectionTable;
  /** If absent, clients are not rate-limited. */
  readonly rates?: ClientRateLimiter;
  /** Performs the TLS handshake. If undefined, the server speaks plaintext. */
  readonly acceptor: Acceptor<Socket> | undefined;
  /** Whether plaintext connections may only request the health probes. */
  readonly requiresTls?: boolean;
  /** Renders the metrics in the Prometheus text format. */
  readonly renderMetrics: () => Promise<string>;
  /** Returns whether the node's other processes respond. Absent if it has none. */
  readonly isAlive?: () => boolean;
  /** Returns the current health warnings. */
  readonly healthWarnings: () => readonly HealthWarning[];
  /** If absent, the node serves no dashboard. */
  readonly dashboard?: DashboardFiles | undefined;
  /** If absent, dashboard users can only sign in with a token. */
  readonly signIn?: SignIn | undefined;
}

export interface HttpOptions {
  readonly host: string;
  /** 0 selects any free port. */
  readonly port: number;
  readonly nodeId: string;
  /** The software version. */
  readonly version: string;
  /** The secret that encrypts cursors. All nodes share it, and no client knows it. */
  readonly cursorSecret: string;
  /** Maximum size of one payload, up to `constants.payloadBytesMax`. */
  readonly payloadBytes: number;
  /** Maximum size of the body of a batch with several items. */
  readonly bodyBytes: number;
  readonly checkWebhookUrl: WebhookUrlCheck;
  /** Defaults for requests that specify no value. */
  readonly maxAttemptsDefault: number;
  /** The retention of tasks if neither they nor their queues set one, in seconds. */
  readonly retentionDefault: { readonly doneSeconds: number; readonly failedSeconds: number };
  readonly leaseSecondsDefault: number;
  /** The origins that CORS allows, or `*`. Empty by default. */
  readonly corsOrigins: readonly string[];
  /** Requests that take longer than this are logged as slow. */
  readonly slowMs: number;
  /** Overrides of the defaults in base/constants. */
  readonly limits?: Partial<HttpServerLimits>;
}

export interface HttpServerLimits {
  /**
   * Timeouts for the headers and for the whole request, and the interval at which they are checked.
   */
  readonly headersMs: number;
  readonly requestMs: number;
  readonly checkMs: number;
}

export interface HttpContext {
  readonly deps: HttpDeps;
  readonly options: HttpOptions;
  readonly reader: JsonReader;
  readonly cursors: Cursors;
  readonly logs: EdgeLogs;
  readonly startedMs: number;
  readonly requestBudget: RequestBudget;
  readonly responses: ResponseBatch;

  /** The OpenAPI document as JSON. */
  readonly openApi: string;
  /** Limits the number of large batches in progress per tenant. */
  readonly batches: TenantSemaphore;
  /** Long polls, event streams and admin actions. They are aborted when the node drains. */
  readonly waits: Set<AbortController>;
  /** Counts the long polls, and in `heldBodies` the bytes of large requests and responses. */
  readonly longPolls: TenantShares;
  readonly heldBodies: TenantShares;
  /** Records a response in the metrics. `waitMs` is the part of `ms` that the request asked to wait. */
  recordResponse(request: FastifyRequest, status: number, ms: number, waitMs: number): void;
  /** True once `drain` was called; new requests are then rejected. */
  isDraining: boolean;
  /**
   * Rejections that are deferred until the listener has closed. If null, they are sent immediately.
   */
  deferredRejections: (() => void)[] | null;
}

export function createHttpContext(
  deps: HttpDeps,
  options: HttpOptions,
  openApi: string,
): HttpContext {
  const { buffers } = deps.router.nodeBudget;
  return {
    deps,
    options,
    reader: new JsonReader(randomBuffer(deps.random, 4).readInt32BE(0)),
    cursors: new Cursors(options.cursorSecret),
    logs: createEdgeLogs(deps),
    startedMs: deps.clock.monotonicMs(),
    requestBudget: deps.router.budget,
    responses: new ResponseBatch(),
    openApi,
    batches: new TenantSemaphore(constants.batchesPerTenant),
    waits: new Set(),
    longPolls: new TenantShares(buffers.waitingReads),
    heldBodies: new TenantShares(buffers.httpHeldBodiesBytes, deps.router.isLowOnMemory),
    recordResponse: () => undefined,
    isDraining: false,
    deferredRejections: null,
  };
}

/** Returns a view of `context` whose services forward to the leader instead of redirecting. */
export function forwardingContext(context: HttpContext): HttpContext {
  const deps: HttpDeps = { ...context.deps, ...context.deps.forwarding };
  return Object.create(context, { deps: { value: deps } }) as HttpContext;
}

declare module "fastify" {
  interface FastifyRequest {
    /** The caller. On routes that require a token, it is set before the body is read. */
    identity: Identity | null;
    /**
     * How long the request asked to wait. This time does not count toward the slow-request
     * threshold.
     */
    waitMs: number;
    /**
     * When the task link that replaces the token expires, in ms since the epoch; 0 without a link.
     */
    linkUntilMs: number;
    /** What the request counts toward `HttpContext.heldBodies`. */
    heldBytes: number;
    /** Lets it count nothing until it holds a body again. Null until it first does. */
    releaseBody: (() => void) | null;
    /** Lets the tenant's next large batch start. Null unless the request is one. */
    endBatch: (() => void) | null;
  }
}

/** The initial values of the fields that requests have in addition to Fastify's. */
export const requestFields = {
  identity: null,
  waitMs: 0,
  linkUntilMs: 0,
  heldBytes: 0,
  releaseBody: null,
  endBatch: null,
} satisfies Partial<FastifyRequest>;

export function sendJson(reply: FastifyReply, status: number, text: string | Buffer): void {
  reply.code(status).header("content-type", jsonType).send(offHeap(text));
}

export const tooManyBodies = new QueueError(
  "overloaded",
  "too many large requests and responses are in flight: read the responses before sending more",
  { retryAfterSeconds: 1 },
);

/**
 * Counts a large request or response body until the response has been sent. A request counts with
 * the largest size that was passed for it.
 * @returns false if the tenant has no capacity for it
 */
export function tryHoldBody(
  { heldBodies }: HttpContext,
  request: FastifyRequest,
  reply: FastifyReply,
  bytes: number,
): boolean {
  if (bytes <= constants.httpSmallBodyBytes || isDisconnected(reply)) return true;
  const { identity, heldBytes } = request;
  const tenant = identity?.tenant ?? "";
  const more = bytes - heldBytes;
  if (more <= 0) return true;
  // A tenant's only body is accepted whatever its size, so that the maximum always works.
  const fits = heldBodies.of(tenant) === heldBytes || heldBodies.hasCapacity(tenant, more);
  // A rejected request releases its part at once, or requests that grow together would all fail.
  request.heldBytes = fits ? bytes : 0;
  heldBodies.add(tenant, request.heldBytes - heldBytes);
  if (fits && !request.releaseBody) {
    request.releaseBody = () => {
      heldBodies.add(tenant, -request.heldBytes);
      request.heldBytes = 0;
    };
    reply.raw.once("close", request.releaseBody);
  }
  return fits;
}

/** Sets the headers that every response has, including responses to requests that ran no hook. */
export function setCommonHeaders(request: FastifyRequest, reply: FastifyReply): void {
  // Responses describe changing state and may contain secrets, so they must not be cached.
  reply.header("cache-control", "no-store");
  reply.header("x-request-id", request.id);
}

/** Sends the response of `errorResponseOf`. */
export function sendError(context: HttpContext, call: ErrorCall, failure: QueueError): void {
  const { request, reply } = call;
  const { status, headers, body } = errorResponseOf(context, call, failure);
  if (context.isDraining) reply.header("connection", "close");
  setCommonHeaders(request, reply);
  reply.headers(headers);
  sendJson(reply, status, body);
}

/**
 * Logs an error, without the request's content, and returns its response. If the request may have
 * written something, the error is `unknown_outcome`.
 */
export function errorResponseOf(context: HttpContext, call: ErrorCall, failure: QueueError) {
  const { request, allow, writes } = call;
  const error = writes?.errorFor(failure) ?? failure;
  const response = toHttpError(error, {
    requestId: request.id,
    url: request.url,
    ...(allow === undefined ? {} : { allow }),
  });
  // Keys, and the name of a task's step, may be derived from a payload.
  const { id, queue, name } = (request.params ?? {}) as Partial<Record<string, string>>;
  const target = id ?? queue ?? name;
  const fields = {
    requestId: request.id,
    method: request.method,
    route: request.routeOptions.url ?? "none",
    ...(target && { target: target.slice(0, 256) }),
    code: error.code,
    from: unmapAddress(request.ip),
    ...(request.identity && { subject: request.identity.subject, tenant: request.identity.tenant }),
  };
  if (failure.code === "internal") {
    const { cause } = failure;
    const text = cause instanceof Error ? (cause.stack ?? cause.message) : failure.message;
    context.deps.logger.error("request failed", { ...fields, error: text });
  } else {
    context.logs.rejections.write("request rejected", fields);
  }
  return error instanceof UnprocessableError ? { ...response, status: 422 } : response;
}

/** An error that is sent with status 422 instead of its usual one, as codeQ does. */
export class UnprocessableError extends QueueError {}

export interface ErrorCall {
  readonly request: FastifyRequest;
  readonly reply: FastifyReply;
  readonly allow?: string;
  readonly writes?: WriteTracker;
}

export function isDisconnected(reply: FastifyReply): boolean {
  return reply.raw.destroyed || reply.raw.socket?.destroyed !== false;
}

export function originOfRequest(request: FastifyRequest): WorkerOrigin {
  return workerOriginOf(request.ip, request.headers["user-agent"]);
}
