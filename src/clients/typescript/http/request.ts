/** Sends an HTTP request with retries: endpoints in round robin, backoff, and one deadline. */

import { type Operations, operations } from "../../../common/api/generated/operations.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { missingShardsText } from "../../../common/base/missing-shards.ts";
import { errorOfAck, isErrorCode, mixedClustersError, QuorumQError } from "../errors.ts";
import {
  abortableSleep,
  backoffMs,
  decideRetry,
  defaultCallTimeoutMs,
  errorAfterDoubt,
  type FailedAttempt,
  isAmbiguous,
  type RetryDecision,
} from "../retry.ts";
import { type ClientEffects, createClientEffects } from "../system.ts";
import { jsonOfFields, operationPath, withQuery } from "./encode.ts";
import { jsonField, optionalString } from "./json-source.ts";
import { LeaderSearch } from "./leader-search.ts";
import {
  type AttemptRequest,
  type HttpAttempt,
  HttpSender,
  parseUrls,
  type RequestMethod,
} from "./send.ts";
import type { HttpClientOptions } from "./types/client.ts";
import type { CallOptions } from "./types/common.ts";

export interface RequestSpec {
  readonly method: RequestMethod;
  /** The absolute path, including the query. */
  readonly path: string;
  readonly body?: AttemptRequest["body"];
  readonly headers?: AttemptRequest["headers"];
  /**
   * Whether the request is safe to execute twice. If not, it fails with `unknown_outcome` instead
   * of being retried when it may have been executed.
   */
  readonly isRepeatable: boolean;
  /** Whether the request changes state, so that its outcome is unknown after a timeout. */
  readonly changes: boolean;
  /** Whether a retry's `lease_lost` is reported as it is, because a first success cannot cause it. */
  readonly keepsLeaseLost?: boolean | undefined;
  /** Whether `no_leader` is thrown at once, for a caller that would hold up other shards meanwhile. */
  readonly reportsNoLeader?: boolean | undefined;
  /** Whether a response with `missingShards` is returned even without `onMissingShards`. */
  readonly acceptsPartial?: boolean | undefined;
  /** How long the server may wait before it responds, in ms. Defaults to 0. */
  readonly serverMs?: number | undefined;
  /**
   * How long the server may work on the request, in ms. The response is awaited that much longer
   * unless the call has its own `timeoutMs`; the time for retries stays the same. Defaults to 0.
   */
  readonly workMs?: number | undefined;
  readonly isStream?: boolean | undefined;
  readonly carrier?: AttemptRequest["carrier"];
  readonly observer?: RequestObserver | undefined;
}

/** Follows the attempts of a request, for a caller that may abandon it at any time. */
export interface RequestObserver {
  onAttempt(): void;
  /** @param isInDoubt - whether any attempt so far may have taken effect */
  onFailure(error: QuorumQError, isInDoubt: boolean): void;
}

export type RequestOverrides = Partial<
  Pick<
    RequestSpec,
    | "body"
    | "isRepeatable"
    | "changes"
    | "keepsLeaseLost"
    | "acceptsPartial"
    | "serverMs"
    | "workMs"
  >
>;

export type OperationId = keyof Operations;

/** The record with which an operation responds. */
export type RecordOf<Id extends OperationId> = Operations[Id]["response"];

/** The options of a call, divided into the fields of its request and the options of every call. */
export interface CallInput<Fields = object> {
  readonly fields: Fields;
  readonly call: CallOptions;
}

/** Sends the requests of one client, preferring the node that responded last. */
export class HttpRequester {
  readonly effects: ClientEffects;
  readonly leaders: LeaderSearch;
  readonly onMissingShards: HttpClientOptions["onMissingShards"];
  private readonly sender: HttpSender;
  private readonly timeoutMs: number;
  private readonly retryMs: number | undefined;
  /** The base URL that responded last, or null if it is unknown or has failed. */
  private preferred: string | null = null;
  /** Result of the one-time endpoint check: the error that fails every call, or null. */
  private mismatch: Promise<QuorumQError | null> | undefined;

  /**
   * @param retryMs - how long a call that had no effect is retried before another cluster may be
   *   tried; by default until its deadline
   * @throws QuorumQError invalid_argument
   */
  constructor(options: HttpClientOptions, retryMs?: number) {
    const urls = parseUrls(options?.endpoints);
    this.effects = options.effects ?? createClientEffects();
    this.sender = new HttpSender(
      this.effects,
      urls,
      options.token ?? "",
      options.tls,
      options.discover,
    );
    this.timeoutMs = options.timeoutMs ?? defaultCallTimeoutMs;
    this.retryMs = retryMs;
    this.leaders = new LeaderSearch(this.effects.clock, this.sender);
    this.onMissingShards = options.onMissingShards;
  }

  get clock(): ClientEffects["clock"] {
    return this.effects.clock;
  }

  /**
   * Calls an operation. By default a request is safe to repeat, and changes state unless it is a GET.
   * Its field `waitSeconds` extends its deadline.
   * @param parameters - the values of the path's parameters, in order
   * @param overrides - its `body`, which is JSON, replaces the fields
   * @throws QuorumQError as for `request`; internal if the response is not a node's
   */
  async call<Id extends OperationId>(
    id: Id,
    parameters: readonly string[],
    { fields = {}, call = {} }: Partial<CallInput> = {},
    overrides: RequestOverrides = {},
  ): Promise<RecordOf<Id>> {
    const { method, hasBody } = operations[id];
    const path = operationPath(id, parameters);
    const input = hasBody
      ? { path, body: overrides.body ?? jsonOfFields(fields) }
      : { path: withQuery(path, fields) };
    const serverMs = Number(jsonField(fields, "waitSeconds") ?? 0) * 1000;
    const defaults = { method, isRepeatable: true, changes: method !== "GET", serverMs };
    const { status, body } = await this.exchange({ ...defaults, ...overrides, ...input }, call);
    if (status === 204 || (typeof body === "object" && body !== null)) return body as RecordOf<Id>;
    throw new QuorumQError("internal", `${path}: the response is not a JSON object`);
  }

  get directory(): HttpSender["directory"] {
    return this.sender.directory;
  }

  /** The configured base URLs, followed by the discovered ones. */
  get endpoints(): readonly string[] {
    return this.sender.endpoints;
  }

  /** Brings `directory` up to date. @throws QuorumQError if no node responds */
  async readNodes(): Promise<void> {
    const { sender } = this;
    this.mismatch ??= this.checkEndpoints();
    // Without a list, calls use HTTP and fail with the mismatch.
    if ((await this.mismatch) !== null) return;
    if (this.directory.ageMs < constants.clientReachMs || (await this.directory.refresh())) return;
    throw errorOfAttempt(sender.nodesFailure ?? { kind: "unsent", cause: "no node responded" });
  }

  /**
   * Sends a GET with retries, and returns the body as a stream.
   * @param isSlow - whether the node may take the call's whole time limit to respond
   */
  async open(path: string, options: CallOptions, { isSlow = false } = {}) {
    const request = { method: "GET", path, changes: false, isStream: true } as const;
    const body = await this.request({ ...request, isRepeatable: !isSlow }, options);
    return body as ReadableStream<Uint8Array>;
  }

  /** Returns the deadline of a call that starts now, in monotonic ms. */
  deadlineOf(options: CallOptions, serverMs = 0): number {
    return this.clock.monotonicMs() + (options.timeoutMs ?? this.timeoutMs) + serverMs;
  }

  /** Returns until when a call that starts now is retried if it had no effect, in monotonic ms. */
  retryDeadlineOf(serverMs = 0): number {
    return this.clock.monotonicMs() + (this.retryMs ?? Number.POSITIVE_INFINITY) + serverMs;
  }

  /**
   * @returns the parsed body of a 2xx response
   * @throws QuorumQError with the server's code; `timeout` if the deadline passed and the request
   *   had no effect, `unknown_outcome` if it may have had one; or the signal's reason
   */
  async request(request: RequestSpec, options: CallOptions): Promise<unknown> {
    return (await this.exchange(request, options)).body;
  }

  /**
   * Reads an object, and writes the result of `change` unless the object has changed meanwhile. If
   * it has, starts over.
   * @param change - receives null if the object does not exist
   * @returns the parsed body of the response to the write
   */
  async update(
    path: string,
    change: (current: unknown) => Promise<object>,
    options: CallOptions = {},
  ): Promise<unknown> {
    const deadlineMs = this.deadlineOf(options);
    // Only usage depends on unavailable shards, and settings do not.
    const common = { path, isRepeatable: true, acceptsPartial: true };
    const send = (spec: Pick<RequestSpec, "method" | "body" | "headers" | "changes">) => {
      const timeoutMs = deadlineMs - this.clock.monotonicMs();
      return this.exchange({ ...spec, ...common }, { ...options, timeoutMs });
    };
    const write = async (current: unknown, headers: RequestSpec["headers"]) => {
      const body = jsonOfFields(await change(current));
      return (await send({ method: "PUT", body, headers, changes: true })).body;
    };
    for (let round = 0; ; round++) {
      const read = await send({ method: "GET", changes: false }).catch(nullIfNotFound);
      try {
        if (!read) return await write(null, { "if-none-match": "*" });
        if (read.etag !== null) return await write(read.body, { "if-match": read.etag });
        throw new QuorumQError("internal", `${path}: no ETag; check that proxies pass this header`);
      } catch (error) {
        // The conflict may be with this call's own first attempt, which `change` must tolerate.
        if (!isConflict(error) && !isConflict((error as Error | null)?.cause)) throw error;
        const pauseMs = backoffMs(round, this.effects.random);
        if (this.clock.monotonicMs() + pauseMs >= deadlineMs) throw error;
        await this.pause(pauseMs, options.abortSignal);
      }
    }
  }

  /** Like `request`, but also returns the ETag and whether an earlier attempt may have been applied. */
  async exchange(request: RequestSpec, options: CallOptions) {
    const deadlineMs = this.deadlineOf(options, request.serverMs);
    const retryDeadlineMs = Math.min(deadlineMs, this.retryDeadlineOf(request.serverMs));
    const workMs = options.timeoutMs === undefined ? (request.workMs ?? 0) : 0;
    this.mismatch ??= this.checkEndpoints();
    const mismatch = await this.mismatch;
    if (mismatch !== null) throw mismatch;
    let last: QuorumQError | undefined;
    let isInDoubt = false;
    /** The preferred node, once it has failed this request. It may still serve the others. */
    let avoided: string | null = null;
    let probeMs: number = constants.clientProbeMs;
    for (let attempts = 0; this.clock.monotonicMs() < deadlineMs; attempts++) {
      request.observer?.onAttempt();
      const preferred: string | null = this.preferred;
      const base: string =
        preferred === null || preferred === avoided ? this.sender.endpointOf(attempts) : preferred;
      const bounds = { deadlineMs: deadlineMs + workMs, probeMs, signal: options.abortSignal };
      const result = this.rejectPartial(request, await this.attempt(base, request, bounds));
      options.abortSignal?.throwIfAborted();
      if (result.kind === "responded" && result.status >= 200 && result.status < 300) {
        // A node that was chosen during this attempt stays.
        if (result.base !== "" && (this.preferred ?? preferred) === preferred)
          this.preferred = result.base;
        this.leaders.hasProgress = true;
        const discovery = this.sender.discoverAt(result.base);
        if (discovery !== undefined) await discovery;
        return { ...result, isInDoubt };
      }
      // On a slow network, every node seems hung until the call waits long enough for one.
      if (result.kind === "lost") probeMs = Math.min(2 * probeMs, constants.clientAckMs);
      const earlier: QuorumQError | undefined = last;
      last = errorOfAttempt(result);
      isInDoubt ||= request.changes && isAmbiguous(last.code);
      // An attempt that the deadline has cut short would hide which shard is unavailable.
      if (
        earlier?.code === "no_leader" &&
        result.kind === "lost" &&
        this.clock.monotonicMs() >= deadlineMs
      ) {
        last = earlier;
        break;
      }
      request.observer?.onFailure(last, isInDoubt);
      const { isRepeatable } = request;
      const next = this.decideRetry({ code: last.code, attempts: attempts + 1, isRepeatable });
      const isReported = last.code === "no_leader" && request.reportsNoLeader;
      if (isReported) this.findLeaders(base);
      if (next === "give up" || isReported) {
        const isKept = last.code === "lease_lost" && request.keepsLeaseLost;
        throw isInDoubt && !isKept ? errorAfterDoubt(last) : last;
      }
      if (base === this.preferred && last.code === "no_leader") avoided = base;
      else if (base === this.preferred) this.preferred = null;
      const round = Math.floor(attempts / this.sender.endpoints.length);
      // A node that sends a request elsewhere means at once. A proxy means all that is behind it.
      const isLastEndpoint = (attempts + 1) % this.sender.endpoints.length === 0;
      const waits = next === "later" || (isLastEndpoint && isFromProxy(result));
      const pauseMs = Math.max(
        backoffMs(round, this.effects.random),
        waits ? retryAfterOf(result, last) : 0,
      );
      if (this.clock.monotonicMs() + pauseMs >= retryDeadlineMs) break;
      await this.pause(pauseMs, options.abortSignal);
    }
    const cause = { cause: last };
    if (isInDoubt) {
      const message = `no response in time, the request may have taken effect: ${last?.message ?? ""}`;
      throw new QuorumQError("unknown_outcome", message, cause);
    }
    throw new QuorumQError("timeout", `no response in time: ${last?.message ?? ""}`, cause);
  }

  /** Lets later requests go to the node that knows the most leaders. */
  findLeaders(base: string): void {
    this.preferred ??= base;
    this.leaders.run(base, (better) => {
      this.preferred = better;
    });
  }

  /** Turns a response that lacks shards into `no_leader`, unless the application accepts it. */
  private rejectPartial({ acceptsPartial }: RequestSpec, result: HttpAttempt): HttpAttempt {
    const shards = result.kind === "responded" && jsonField(result.body, "missingShards");
    if (result.kind !== "responded" || !Array.isArray(shards)) return result;
    this.onMissingShards?.(shards);
    if (this.onMissingShards || acceptsPartial) return result;
    const error = `${missingShardsText(shards)}; a client with onMissingShards accepts a partial result`;
    return { ...result, status: 503, body: { code: "no_leader", error } };
  }

  /** A test server's clock is paused, so a wait for a quota or a rate limit would never end. */
  decideRetry(failed: FailedAttempt): RetryDecision {
    return this.effects.testServer && failed.code === "rate_limited"
      ? "give up"
      : decideRetry(failed);
  }

  /** Sends one GET to one node and returns any result. @throws the signal's reason */
  async getFrom(base: string | null, path: string, options: CallOptions): Promise<HttpAttempt> {
    const { sender } = this;
    const { abortSignal: signal } = options;
    const request = { method: "GET", path, endMs: this.deadlineOf(options), signal } as const;
    const result = await (base === null
      ? sender.attempt(this.preferred ?? sender.endpoints[0] ?? "", request)
      : sender.attemptAt(base, request));
    signal?.throwIfAborted();
    return result;
  }

  /** @throws the signal's reason */
  pause(delayMs: number, signal: AbortSignal | undefined): Promise<void> {
    return abortableSleep(this.effects.timers, delayMs, signal);
  }

  /**
   * Checks that all endpoints belong to one cluster. Otherwise tasks could sit unnoticed in a
   * cluster that is never contacted again. Endpoints that do not respond quickly are ignored.
   * @returns an error if they belong to different clusters
   */
  private async checkEndpoints(): Promise<QuorumQError | null> {
    const endpoints = this.sender.configured;
    if (endpoints.length < 2) return null;
    const endMs = this.clock.monotonicMs() + constants.clientIdentifyMs;
    const request = { method: "GET", path: "/v1/cluster/nodes", endMs } as const;
    const ids = await Promise.all(
      endpoints.map(async (endpoint) => {
        const result = await this.sender.attempt(endpoint, request);
        return result.kind === "responded" ? optionalString(result.body, "clusterId") : undefined;
      }),
    );
    const known = ids.find((id) => id !== undefined);
    const other = ids.findIndex((id) => id !== undefined && id !== known);
    if (other < 0) return null;
    return mixedClustersError(endpoints[ids.indexOf(known)], endpoints[other]);
  }

  private attempt(
    base: string,
    request: RequestSpec,
    bounds: {
      readonly deadlineMs: number;
      readonly probeMs: number;
      readonly signal: AbortSignal | undefined;
    },
  ): Promise<HttpAttempt> {
    const { sender } = this;
    // If the request is safe to repeat, a hung node is abandoned in favor of another.
    const serverMs = (request.serverMs ?? 0) + (request.workMs ?? 0);
    const attemptMs = constants.clientAckMs + serverMs;
    const hasOthers = sender.endpoints.length > 1 || this.retryMs !== undefined;
    const mayMove = request.isRepeatable && hasOthers;
    const probeAfterMs = mayMove ? bounds.probeMs + serverMs : undefined;
    const endMs = request.isRepeatable
      ? Math.min(bounds.deadlineMs, this.clock.monotonicMs() + attemptMs)
      : bounds.deadlineMs;
    const { method, path, body, headers, isStream, carrier } = request;
    return sender.attempt(base, {
      method,
      path,
      body,
      headers,
      endMs,
      probeAfterMs,
      isStream,
      carrier,
      signal: bounds.signal,
    });
  }
}

function isConflict(error: unknown): boolean {
  return error instanceof QuorumQError && error.code === "precondition_failed";
}

function nullIfNotFound(error: unknown): null {
  if (error instanceof QuorumQError && error.code === "not_found") return null;
  throw error;
}

/** Returns whether a response lacks the error code that every node sends. */
function isFromProxy(result: HttpAttempt): boolean {
  const code = result.kind === "responded" ? jsonField(result.body, "code") : undefined;
  return typeof code !== "string" || !isErrorCode(code);
}

/** Returns the Retry-After delay, except during an election, which takes less than a second. */
function retryAfterOf(result: HttpAttempt, { code }: QuorumQError): number {
  return result.kind === "responded" && code !== "no_leader" ? result.retryAfterMs : 0;
}

/** Converts an attempt without a 2xx response into an error. */
export function errorOfAttempt(result: HttpAttempt): QuorumQError {
  if (result.kind === "responded") {
    const { status, body, base } = result;
    const mayNeedTls = status === 400 && body === null && base.startsWith("http:");
    const error = `HTTP 400 from ${base}; if that port uses TLS, the URL must start with https://`;
    return errorOfBody(status, mayNeedTls ? { error } : body);
  }
  const { cause, kind } = result;
  const message = cause instanceof Error ? cause.message : String(cause);
  return new QuorumQError(kind === "unsent" ? "draining" : "unknown_outcome", message, { cause });
}

/** Converts an error body, or a failed item of a batch, into an error. */
export function errorOfBody(status: number, body: unknown): QuorumQError {
  const code = jsonField(body, "code");
  const message = jsonField(body, "error");
  const known = typeof code === "string" && isErrorCode(code) ? code : codeOfStatus(status);
  return errorOfAck({
    code: known,
    message: typeof message === "string" ? message : `HTTP ${status}`,
    field: optionalString(body, "field"),
    requestId: optionalString(body, "requestId"),
  });
}

/** Maps the status of a response that did not come from a node, typically a proxy's. */
function codeOfStatus(status: number): string {
  return statusCodes[status] ?? (status >= 500 ? "internal" : "invalid_argument");
}

const statusCodes: Readonly<Record<number, string>> = {
  307: "not_leader",
  401: "unauthenticated",
  403: "permission_denied",
  404: "not_found",
  413: "payload_too_large",
  429: "rate_limited",
  503: "draining",
  // The node may have received the request; the proxy only saw no response.
  502: "unknown_outcome",
  504: "unknown_outcome",
};
