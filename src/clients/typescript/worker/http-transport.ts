/**
 * A worker's connection over HTTP. It behaves like a stream: when a request cannot reach a node, all
 * requests are aborted, and the worker repeats them after a node has responded again.
 *
 * | state      | meaning                        | next state                          |
 * | idle       | not started, or rejected       | connecting                          |
 * | connecting | checking the token with a node | open, idle (rejected)               |
 * | open       | requests may be sent           | connecting (lost), idle (rejected)  |
 * | closed     | closed permanently by `close`  |                                     |
 */

import type { AckFailure, SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import type { ResultInput } from "../../../common/api/protobuf/settle-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { asQuorumQError } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { requestBatch } from "../http/batch.ts";
import { jsonField } from "../http/json-source.ts";
import type { HttpRequester, RequestSpec } from "../http/request.ts";
import { isLeaderless } from "../retry.ts";
import { realTimers } from "../system.ts";
import { Connector } from "./connector.ts";
import {
  deliveryOf,
  heartbeatRequestOf,
  nackRequestOf,
  resultRequestOf,
  wireClusterOf,
} from "./http-messages.ts";
import { checkAllowedQueues } from "./permissions.ts";
import type {
  Claim,
  ClaimSettings,
  TransportEvents,
  WorkerConnection,
  WorkerTransport,
} from "./transport.ts";

/** How often a request tries each address before the connection counts as lost. */
const rounds = 3;

/** The requests of one period in the state `open`. */
interface Session {
  /** Aborted when the period ends, with the controllers of its requests. */
  readonly aborts: Set<AbortController>;
  /** The last pending request of each task, since its heartbeats and its result keep their order. */
  readonly lastRequests: Map<string, Promise<void>>;
  /** The last claim. */
  claim: { readonly abort: AbortController; readonly done: Promise<void> } | null;
}

export class HttpTransport implements WorkerTransport {
  readonly protocol = "http";
  private readonly http: HttpRequester;
  private readonly settings: ClaimSettings;
  private readonly events: TransportEvents;
  private readonly connector: Connector;
  private readonly logger: WorkerConnection["logger"];
  private session: Session | null = null;
  private isStopping = false;

  constructor(
    connection: Pick<WorkerConnection, "effects" | "logger"> & { readonly http: HttpRequester },
    settings: ClaimSettings,
    events: TransportEvents,
  ) {
    this.http = connection.http;
    this.logger = connection.logger;
    this.settings = settings;
    this.events = events;
    this.connector = new Connector(connection, events);
  }

  get isOpen(): boolean {
    return this.session !== null;
  }

  connect(): void {
    if (this.session !== null) return;
    this.connector.run(
      (signal) => this.handshake(signal),
      (body) => {
        this.session = { aborts: new Set(), lastRequests: new Map(), claim: null };
        const cluster = wireClusterOf(body);
        this.logger.debug({}, "connected over HTTP");
        this.events.opened(cluster);
        this.events.cluster?.(cluster.nodes);
      },
    );
  }

  /** Checks that the token may work, and returns the list of nodes. */
  private async handshake(signal: AbortSignal): Promise<unknown> {
    const get = (path: string) => this.request({ ...reading, path }, signal);
    const identity = await get("/v1/identity");
    const roles = jsonField(identity, "roles");
    if (!Array.isArray(roles) || !roles.includes("worker")) {
      throw new QuorumQError("permission_denied", "the token lacks the role worker");
    }
    checkAllowedQueues(identity, this.settings.queues);
    return get("/v1/cluster/nodes");
  }

  ready(count: number): void {
    const { session } = this;
    if (session === null) return;
    const abort = new AbortController();
    const done = this.claim(count, abort.signal).then(
      (items) => {
        if (this.session !== session) return;
        this.connector.markHealthy();
        const tasks = deliveryOf(items);
        if (!this.isStopping) this.events.tasks(tasks);
        else for (let i = 0; i < tasks.count; i++) this.abandon(tasks.claim(i));
      },
      (thrown: unknown) => {
        if (this.session === session && !abort.signal.aborted) this.drop(asQuorumQError(thrown));
      },
    );
    session.claim = { abort, done };
  }

  /** Polls until there are tasks, or the worker stops. */
  private async claim(count: number, signal: AbortSignal): Promise<readonly unknown[]> {
    const { http } = this;
    // A test server's time would stop at the end of each poll.
    const { clientPollSeconds, clientClaimSeconds } = constants;
    const waitSeconds = http.effects.testServer ? clientPollSeconds : clientClaimSeconds;
    const body = JSON.stringify({ ...this.settings, count, waitSeconds });
    const path = "/v1/tasks/claim/bulk";
    const spec = { ...writing, path, body, changes: false, serverMs: waitSeconds * 1000 };
    while (!this.isStopping) {
      const sentMs = http.clock.monotonicMs();
      const tasks = jsonField(await this.request(spec, signal), "tasks");
      if (Array.isArray(tasks) && tasks.length > 0) return tasks;
      // A node that is stopping does not wait.
      const leftMs = sentMs + constants.clientBackoffMs - http.clock.monotonicMs();
      if (leftMs > 0) await http.pause(leftMs, signal);
    }
    return [];
  }

  /** Sends a request with few retries, so that an outage is reported soon. */
  private request(spec: RequestSpec, signal: AbortSignal): Promise<unknown> {
    const { http } = this;
    let failures = 0;
    const onFailure = (error: QuorumQError) => {
      const isBusy = error.code === "rate_limited" || error.code === "overloaded";
      if (isBusy || ++failures < rounds * http.endpoints.length) return;
      throw new QuorumQError("timeout", error.message, { cause: error });
    };
    const observer = { onAttempt: () => undefined, onFailure };
    return http.request({ ...spec, observer }, { abortSignal: signal });
  }

  reportStart(): void {
    // Nothing is prefetched over HTTP.
  }

  release(claim: Claim): void {
    this.abandon(claim);
  }

  receipt(): void {
    // Claims over HTTP get their full lease at once.
  }

  results(results: readonly ResultInput[]): void {
    this.send(results.map(claimOf), async (signal) => {
      const bodies = results.map((result) => tryEncode(() => resultRequestOf(result)));
      const valid = bodies.filter((body) => typeof body === "string");
      const outcomes = valid.length === 0 ? [] : await this.postResults(valid, signal);
      let next = 0;
      const failures = bodies.map((body) => (typeof body === "string" ? outcomes[next++] : body));
      const acks = acksOf("result_ack_batch", results.map(claimOf), failures);
      return () => this.events.resultAcks({ decode: () => acks });
    });
  }

  /** A node rejects a whole batch for one unacceptable value, which is then found by bisection. */
  private async postResults(
    bodies: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly (QuorumQError | undefined)[]> {
    const batch = { path: "/v1/tasks/bulk/results", name: "results", bodies };
    const request = {
      ...batch,
      read: () => undefined,
      isRepeatable: () => true,
      reportsNoLeader: true,
    };
    try {
      return await requestBatch(this.http, { abortSignal: signal }, request);
    } catch (thrown) {
      const error = rejectionOf(thrown);
      if (error.code !== "invalid_argument" || bodies.length === 1) return bodies.map(() => error);
      const half = Math.ceil(bodies.length / 2);
      const first = await this.postResults(bodies.slice(0, half), signal);
      return [...first, ...(await this.postResults(bodies.slice(half), signal))];
    }
  }

  nack(claim: Claim, options: Parameters<WorkerTransport["nack"]>[1]): void {
    this.post(claim, "nack", nackRequestOf(claim, options));
  }

  heartbeat(claim: Claim, options: Parameters<WorkerTransport["heartbeat"]>[1]): void {
    this.post(claim, "heartbeat", heartbeatRequestOf(claim, options));
  }

  abandon(claim: Claim): void {
    this.post(claim, "abandon", { leaseToken: String(claim.leaseToken) });
  }

  private post(claim: Claim, action: "nack" | "heartbeat" | "abandon", fields: object): void {
    const path = `/v1/tasks/${encodeURIComponent(claim.id)}`;
    const body = JSON.stringify(fields);
    const isHeartbeat = action === "heartbeat";
    const spec = {
      ...writing,
      path: `${path}/${action}`,
      body,
      keepsLeaseLost: isHeartbeat,
      reportsNoLeader: true,
    };
    this.send([claim], async (signal) => {
      const response = await this.request(spec, signal).catch(rejectionOf);
      const failure = response instanceof QuorumQError ? response : undefined;
      if (isHeartbeat && failure?.code === "lease_lost") {
        const task = await this.request({ ...reading, path }, signal).catch(() => null);
        const isCanceled = jsonField(task, "state") === "canceled";
        if (isCanceled) return () => this.events.canceled(claim.id, claim.leaseToken);
      }
      const timeMs = Math.round(Number(jsonField(response, "delaySeconds") ?? 0) * 1000);
      const state = jsonField(response, "canceled") ? "canceled" : jsonField(response, "state");
      const finishedAs = state === "failed" || state === "canceled" ? state : null;
      const acks = acksOf(`${action}_ack`, [claim], [failure]);
      return () => this.events.ack({ ...acks, timeMs, finishedAs });
    });
  }

  /**
   * Sends a request after the earlier ones for the same tasks.
   * @param request - resolves to a function that reports the response, or rejects if the connection
   *   has failed
   */
  private send(claims: readonly Claim[], request: (signal: AbortSignal) => Promise<() => void>) {
    const { session } = this;
    if (session === null) return;
    const { aborts, lastRequests } = session;
    const abort = new AbortController();
    aborts.add(abort);
    const earlier = claims.flatMap(({ id }) => lastRequests.get(id) ?? []);
    // The worker's own claim may take a task that it returns, and return it again. Only with a test
    // server does the claim end soon enough to be awaited.
    if (this.isStopping && session.claim && this.http.effects.testServer)
      earlier.push(session.claim.done);
    const done: Promise<void> = Promise.all(earlier)
      .then(() => request(abort.signal))
      .catch((thrown: unknown) => () => this.drop(asQuorumQError(thrown)))
      .then((report) => {
        aborts.delete(abort);
        for (const { id } of claims) if (lastRequests.get(id) === done) lastRequests.delete(id);
        if (this.session === session) report();
      });
    for (const { id } of claims) lastRequests.set(id, done);
  }

  move(reason: QuorumQError): void {
    // After no_leader, the requester looks for a better node without aborting any request.
    if (this.session !== null && reason.code !== "no_leader") this.drop(reason);
  }

  /** Ends the session after a failed request, and reconnects unless the error is permanent. */
  private drop(error: QuorumQError): void {
    abortAll(this.session);
    this.session = null;
    if (this.connector.failed(error)) this.connect();
  }

  beginShutdown(): void {
    this.connector.beginShutdown();
    if (this.isStopping) return;
    this.isStopping = true;
    const claim = this.session?.claim;
    if (!claim) return;
    // An abort would lose the tasks of a response that is already on its way.
    const graceMs = this.http.effects.testServer ? 0 : constants.clientClaimGraceMs;
    const timer = realTimers.after(graceMs, () => claim.abort.abort());
    void claim.done.then(() => timer.cancel());
  }

  async close(): Promise<void> {
    this.connector.close();
    this.beginShutdown();
    const { session } = this;
    if (session === null) return;
    await session.claim?.done;
    const linger = this.http.effects.timers.after(constants.clientLingerMs, () =>
      abortAll(session),
    );
    await Promise.all(session.lastRequests.values());
    linger.cancel();
    this.session = null;
  }
}

type RequestKind = Omit<RequestSpec, "path">;
const reading: RequestKind = { method: "GET", isRepeatable: true, changes: false };
const writing: RequestKind = { method: "POST", isRepeatable: true, changes: true };

function abortAll(session: Session | null): void {
  session?.claim?.abort.abort();
  for (const abort of session?.aborts ?? []) abort.abort();
}

function claimOf({ taskId, leaseToken }: ResultInput): Claim {
  return { id: taskId, leaseToken };
}

/** Returns the error with which a node rejected one request. @throws a failure of the connection */
function rejectionOf(thrown: unknown): QuorumQError {
  const error = asQuorumQError(thrown);
  if (isLeaderless(error)) return error;
  if (["timeout", "unknown_outcome", "unauthenticated"].includes(error.code)) throw error;
  return error;
}

function tryEncode(encode: () => string): string | QuorumQError {
  try {
    return encode();
  } catch (thrown) {
    return asQuorumQError(thrown);
  }
}

function acksOf(
  kind: SettleAcks["kind"],
  claims: readonly Claim[],
  failures: readonly (AckFailure | undefined)[],
): SettleAcks {
  const taskIds = claims.map(({ id }) => id);
  const leaseTokens = claims.map(({ leaseToken }) => leaseToken);
  return {
    kind,
    count: claims.length,
    taskIds,
    leaseTokens,
    failures,
    timeMs: 0,
    finishedAs: null,
  };
}
