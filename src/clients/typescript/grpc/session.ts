/**
 * Keeps one stream alive: connects, performs the hello handshake, and reconnects to another node
 * when the stream is lost.
 *
 * | state     | meaning                             | next state                             |
 * | idle      | not started, or rejected            | handshake (by `connect`)               |
 * | handshake | hello sent, hello_ack not received  | open, waiting (lost), idle (rejected)  |
 * | open      | frames may be written               | waiting (lost, moved), idle (rejected) |
 * | waiting   | backing off, or getting credentials | handshake                              |
 * | closed    | closed permanently by `close`       |                                        |
 */

import type {
  ServerErrorEvent,
  WireCluster,
  WireNode,
} from "../../../common/api/protobuf/events.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { LeaderHint } from "../../../common/base/errors.ts";
import { describeThrown } from "../error-text.ts";
import { type ClientErrorCode, QuorumQError } from "../errors.ts";
import { backoffMs } from "../retry.ts";
import { ClusterCheck } from "./cluster-check.ts";
import type { GrpcSessionDeps } from "./connect.ts";
import { LeaderProbe, otherLeader, unknownLeader } from "./leader-probe.ts";
import { Outage } from "./outage.ts";
import { diagnoseEndpoint } from "./probe.ts";
import type { OpenStream, ServerEvent } from "./stream.ts";
import { verifiedOpener } from "./verified-opener.ts";

export interface GrpcSessionEvents {
  /** A new stream is open. Frames sent on earlier streams will not get a response. */
  opened(cluster: WireCluster): void;
  /** Reports the nodes and the shards they lead, after `opened` and whenever they change. */
  cluster(nodes: readonly WireNode[]): void;
  /** Receives every event except hello_ack, cluster and error. */
  event(event: ServerEvent): void;
  /** The stream was lost. The session reconnects automatically. */
  lost(error: QuorumQError): void;
  /** No connection has worked for several seconds. The error lists each address and its failure. */
  outage(error: QuorumQError): void;
  /** The server rejected this client permanently. Only `connect` tries again. */
  refused(error: QuorumQError): void;
}

interface Connected {
  readonly stream: OpenStream;
  readonly endpoint: string;
}

type State =
  | { readonly kind: "idle" }
  | ({ readonly kind: "handshake"; timer: TimerHandle } & Connected)
  | ({ readonly kind: "open"; readonly sinceMs: number; readonly nodeId: string } & Connected)
  | { readonly kind: "waiting"; readonly timer: TimerHandle }
  | { readonly kind: "closed" };

/** Errors that close a stream and that a retry would not fix. */
const fatalCodes: ReadonlySet<ClientErrorCode> = new Set<ClientErrorCode>([
  "unauthenticated",
  "permission_denied",
  "invalid_argument",
  "method_not_allowed",
]);

export class GrpcSession {
  /** The shards whose leaders the connected node knows. */
  ledShards: readonly number[] = [];
  private shardCount = 1;
  /** When the other nodes were last asked for the leaders that this one lacks, in monotonic ms. */
  private searchedMs = Number.NEGATIVE_INFINITY;
  private readonly deps: GrpcSessionDeps;
  private readonly events: GrpcSessionEvents;
  private state: State = { kind: "idle" };
  /** Consecutive lost streams that neither made progress nor stayed up for long. */
  private losses = 0;
  private backoffMsMax: number = constants.clientBackoffMsMax;
  private readonly outage: Outage;
  private readonly clusterCheck: ClusterCheck;
  private readonly leaderProbe: LeaderProbe;
  /** The token sent in the last hello. */
  private token = "";
  /** Fires when the token is due for refresh. */
  private renewal: TimerHandle | null = null;
  /** Called when the stream that `close` is ending has closed. */
  private closed: (() => void) | null = null;
  /** The node that discovery last chose, and whether the session has yet to move there. */
  private home: { readonly node: WireNode; isDue: boolean } | null = null;

  constructor(given: GrpcSessionDeps, events: GrpcSessionEvents) {
    const { open, discovery } = given;
    const deps = discovery ? { ...given, open: verifiedOpener(open, discovery) } : given;
    this.deps = deps;
    this.events = events;
    const { effects } = deps;
    this.clusterCheck = new ClusterCheck(deps);
    this.leaderProbe = new LeaderProbe(deps);
    this.outage = new Outage({
      effects,
      probe: (endpoint) => this.diagnose(endpoint),
      report: (error) => events.outage(error),
    });
  }

  /** The addresses that are currently failing and their reasons, or "" if there are none. */
  get lastError(): string {
    return this.outage.summary;
  }

  get isOpen(): boolean {
    return this.state.kind === "open";
  }

  /** Starts connecting if the session is idle. */
  connect(): void {
    if (this.state.kind === "idle") this.startHandshake();
  }

  /** Sends a frame, or drops it if the session is not open. */
  write(frame: Buffer): void {
    if (this.state.kind === "open") this.state.stream.write(frame);
  }

  /** Records that the stream has made progress, which resets the reconnect backoff. */
  markHealthy(): void {
    if (this.state.kind !== "open") return;
    this.losses = 0;
    this.outage.end();
  }

  /** Abandons the stream and reconnects to the leader, if known, or to the next endpoint. */
  move(reason: QuorumQError): void {
    if (this.state.kind !== "open") return;
    const { stream, endpoint, sinceMs } = this.state;
    const isLeaderKnown = this.preferLeader(reason.leader);
    stream.destroy();
    this.outage.failed(endpoint, `${endpoint}: ${reason.message}`);
    this.scheduleReconnect(sinceMs, isLeaderKnown);
    this.deps.logger.debug({ code: reason.code }, `switching to another node: ${reason.message}`);
    this.events.lost(reason);
  }

  /**
   * Like `move`, after the error of one request. If only some shards lack a leader, the stream serves
   * the others, and is abandoned only when another node knows more leaders.
   */
  moveIfUseful(reason: QuorumQError): void {
    const { state, ledShards, deps } = this;
    const isPartial = ledShards.length > 0 && ledShards.length < this.shardCount;
    if (reason.code !== "no_leader" || !isPartial) {
      this.move(reason);
      return;
    }
    const nowMs = deps.effects.clock.monotonicMs();
    if (state.kind !== "open" || nowMs - this.searchedMs < constants.clientNoLeaderMs) return;
    this.searchedMs = nowMs;
    const leaderIn = (event: ServerEvent) => unknownLeader(state.nodeId, this.ledShards, event);
    this.leaderProbe.run(deps.hello(this.token), leaderIn, (leader) => {
      if (this.state === state)
        this.move(new QuorumQError(reason.code, reason.message, { leader }));
    });
  }

  /**
   * Moves to the node that discovery has chosen, if that has changed, and returns whether it does.
   * Call it when no response is outstanding that a move could lose.
   */
  moveHome(): boolean {
    const { home, state } = this;
    if (!home?.isDue || state.kind !== "open") return false;
    home.isDue = false;
    const { id: leaderId, grpcAddr: leaderGrpc, httpAddr: leaderHttp, shardsLed } = home.node;
    if (leaderId === state.nodeId) return false;
    const leader = { shard: shardsLed[0] ?? 0, term: 0, leaderId, leaderGrpc, leaderHttp };
    this.move(
      new QuorumQError("not_leader", `moving to ${leaderId} to spread the load`, { leader }),
    );
    return true;
  }

  /** A working stream is given up only for a node that this client can reach. */
  private learn(nodes: readonly WireNode[]): void {
    const { discovery, endpoints } = this.deps;
    endpoints.learn(nodes);
    this.ledShards = nodes.flatMap(({ shardsLed }) => shardsLed);
    const node = discovery?.homeOf(nodes);
    if (!node || node.id === this.home?.node.id) return;
    const home = { node, isDue: false };
    this.home = home;
    if (this.state.kind === "open" && this.state.nodeId === node.id) return;
    const reached = () => {
      home.isDue = true;
    };
    discovery?.verify(node.grpcAddr).then(reached, () => undefined);
  }

  /** Shortens the current backoff and all later ones. */
  beginShutdown(): void {
    this.backoffMsMax = constants.clientStopBackoffMsMax;
    if (this.state.kind !== "waiting") return;
    this.state.timer.cancel();
    this.scheduleReconnect(Number.POSITIVE_INFINITY);
  }

  /** Sends `last`, closes the stream and calls `done`. No further event is delivered. */
  close(done: () => void, last?: Buffer): void {
    const { state } = this;
    this.state = { kind: "closed" };
    this.renewal?.cancel();
    this.outage.end();
    if (state.kind === "waiting" || state.kind === "handshake") state.timer.cancel();
    if (state.kind === "handshake") state.stream.destroy();
    if (state.kind !== "open") {
      done();
      return;
    }
    const linger = this.deps.effects.timers.after(constants.clientLingerMs, () => {
      state.stream.destroy();
      this.closed?.();
    });
    this.closed = () => {
      this.closed = null;
      linger.cancel();
      done();
    };
    if (last !== undefined) state.stream.write(last);
    state.stream.end();
  }

  private startHandshake(): void {
    const pending = this.getCredentials();
    if (typeof pending === "string") {
      this.sendHello(pending);
      return;
    }
    const { effects, logger } = this.deps;
    const fail = (why: string): void => {
      if (this.state !== state) return;
      timer.cancel();
      const error = new QuorumQError("unauthenticated", why);
      this.outage.blocked(why);
      this.scheduleReconnect(Number.POSITIVE_INFINITY);
      logger.warn({ code: error.code }, error.message);
      this.events.lost(error);
    };
    const timer = effects.timers.after(constants.clientTokenWaitMs, () =>
      fail("no token: the token function timed out"),
    );
    const state: State = { kind: "waiting", timer };
    this.state = state;
    pending.then(
      (token) => {
        if (this.state !== state) return;
        timer.cancel();
        this.sendHello(token);
      },
      (thrown: unknown) => fail(describeThrown(thrown, 0)),
    );
  }

  /** Reloads the TLS settings, and returns the token. A rejection says which of them is missing. */
  private getCredentials(): string | Promise<string> {
    const { tls } = this.deps;
    const getToken = () => {
      const token = this.getToken();
      if (typeof token === "string") return token;
      return token.catch((thrown: unknown) => {
        throw new Error(`no token: ${describeThrown(thrown, 0)}`);
      });
    };
    return tls?.reloads ? tls.load().then(getToken) : getToken();
  }

  private async diagnose(endpoint: string): Promise<string | null> {
    const { effects, tls } = this.deps;
    const found = await diagnoseEndpoint(endpoint, effects.timers, tls?.current ?? undefined);
    return found && (tls?.explain(found, effects.clock.wallMs()) ?? found);
  }

  private getToken(): string | Promise<string> {
    try {
      return this.deps.tokens.get();
    } catch (error) {
      return Promise.reject(error);
    }
  }

  private sendHello(token: string): void {
    const { effects, endpoints, open, hello } = this.deps;
    this.token = token;
    const endpoint = endpoints.next();
    this.outage.begin();
    const late = new QuorumQError("timeout", `${endpoint}: no response to hello`);
    const startTimer = () =>
      effects.timers.after(constants.clientHelloMs, () => {
        stream.destroy();
        this.onClosed(late);
      });
    const stream: OpenStream = open(endpoint, {
      event: (event) => this.receive(event),
      quiet: () => this.onQuiet(),
      verified: () => {
        state.timer.cancel();
        state.timer = startTimer();
      },
      ended: (error) => this.onClosed(error),
    });
    const state = { kind: "handshake" as const, stream, endpoint, timer: startTimer() };
    this.state = state;
    stream.write(hello(token));
  }

  /** Schedules a second hello with a fresh token, so that the stream outlives the old token. */
  private renewLater(): void {
    const { effects, tokens, hello } = this.deps;
    const { leftMs } = tokens;
    if (leftMs === Number.POSITIVE_INFINITY) return;
    const { state } = this;
    this.renewal = effects.timers.after(Math.max(leftMs, constants.clientTokenMs), () => {
      const next = Promise.resolve(this.getToken());
      next
        .then((token) => {
          if (this.state !== state || state.kind !== "open" || token === this.token) return;
          this.token = token;
          state.stream.write(hello(token));
        })
        // The stream will then close when its token expires, and the next one requests a new token.
        .catch((error: unknown) => {
          this.deps.logger.warn({}, `token refresh failed: ${String(error)}`);
        })
        .finally(() => {
          if (this.state === state) this.renewLater();
        });
    });
  }

  private receive(event: ServerEvent): void {
    switch (event.kind) {
      case "hello_ack":
        this.onHelloAck(event);
        return;
      case "cluster":
        this.learn(event.nodes);
        this.events.cluster(event.nodes);
        return;
      case "error":
        this.onServerError(event);
        return;
      case "unset":
        return;
      default:
        if (this.state.kind === "open") this.events.event(event);
    }
  }

  private onHelloAck(cluster: WireCluster): void {
    if (this.state.kind !== "handshake") return;
    const { stream, endpoint } = this.state;
    if (cluster.shards > constants.shards)
      throw new DecodeError(`shards: ${cluster.shards} is over ${constants.shards}`);
    if (!this.clusterCheck.isNeeded(cluster)) {
      this.becomeOpen(cluster);
      return;
    }
    void this.clusterCheck.check(endpoint, cluster, this.token).then((mismatch) => {
      if (this.state.kind !== "handshake" || this.state.stream !== stream) return;
      if (mismatch === null) return this.becomeOpen(cluster);
      stream.destroy();
      this.onClosed(mismatch);
    });
  }

  private becomeOpen(cluster: WireCluster): void {
    if (this.state.kind !== "handshake") return;
    const { stream, endpoint, timer } = this.state;
    timer.cancel();
    const sinceMs = this.deps.effects.clock.monotonicMs();
    this.state = { kind: "open", stream, endpoint, sinceMs, nodeId: cluster.nodeId };
    this.outage.opened();
    this.deps.endpoints.reached(cluster.nodeId);
    this.shardCount = cluster.shards;
    this.learn(cluster.nodes);
    this.renewLater();
    this.deps.logger.debug({ nodeId: cluster.nodeId }, "connected");
    this.events.opened(cluster);
    this.events.cluster(cluster.nodes);
  }

  /**
   * Handles an error event. A node that leads no shard keeps a leader-following stream open but
   * never serves a Ready on it, so the session must move. After any other error the stream either
   * continues or closes with its own status.
   */
  private onServerError({ code, message, leader }: ServerErrorEvent): void {
    if (code === "ErrNotLeader") this.move(new QuorumQError("not_leader", message, { leader }));
    else if (code === "NoLeader") this.move(new QuorumQError("no_leader", message));
    else this.preferLeader(leader);
  }

  /** Handles an unresponsive node by moving to another one if that has become the leader. */
  private onQuiet(): void {
    const { state } = this;
    if (state.kind !== "open") return;
    const { nodeId, endpoint } = state;
    const leaderIn = (event: ServerEvent) => otherLeader(nodeId, event);
    this.leaderProbe.run(this.deps.hello(this.token), leaderIn, (leader) => {
      if (this.state !== state) return;
      const text = `${endpoint} is unresponsive, and ${leader.leaderId} is the leader`;
      this.move(new QuorumQError("not_leader", text, { leader }));
    });
  }

  /** Makes the leader the next endpoint, and returns whether its address is known. */
  private preferLeader(leader: LeaderHint | undefined): boolean {
    if (leader === undefined) return false;
    return this.deps.endpoints.prefer({ id: leader.leaderId, grpcAddr: leader.leaderGrpc });
  }

  /** Adds what is wrong with the client's certificate, which servers do not report. */
  private explained(error: QuorumQError): QuorumQError {
    const { tls, effects } = this.deps;
    const text = tls?.explain(error.message, effects.clock.wallMs()) ?? error.message;
    return text === error.message ? error : new QuorumQError(error.code, text, { cause: error });
  }

  private onClosed(reason: QuorumQError): void {
    const { state } = this;
    const error = state.kind === "handshake" ? this.explained(reason) : reason;
    if (state.kind === "closed") {
      this.closed?.();
      return;
    }
    if (state.kind === "handshake") {
      state.timer.cancel();
      this.deps.endpoints.failed();
    }
    if (state.kind === "handshake" || state.kind === "open") {
      this.outage.failed(state.endpoint, error.message);
    }
    // An expired token is not a permanent rejection if a fresh one may be available.
    const hasExpired = error.code === "unauthenticated" && this.deps.tokens.invalidate(this.token);
    if (fatalCodes.has(error.code) && !hasExpired) {
      this.state = { kind: "idle" };
      this.renewal?.cancel();
      this.outage.end();
      this.deps.logger.error({ code: error.code }, `rejected by the server: ${error.message}`);
      this.events.refused(error);
      return;
    }
    this.scheduleReconnect(state.kind === "open" ? state.sinceMs : Number.POSITIVE_INFINITY);
    this.deps.logger.warn({}, `connection lost: ${error.message}`);
    this.events.lost(error);
  }

  /**
   * Schedules the next connection attempt.
   * @param openSinceMs - when the lost stream opened; infinite if it never did
   * @param isLeaderKnown - whether the next endpoint is the leader, which is first tried without
   *   delay
   */
  private scheduleReconnect(openSinceMs: number, isLeaderKnown = false): void {
    this.renewal?.cancel();
    const { clock, timers, random } = this.deps.effects;
    if (clock.monotonicMs() - openSinceMs >= constants.clientSteadyMs) this.losses = 0;
    // Try every known endpoint before the backoff grows.
    const round = Math.floor(this.losses / this.deps.endpoints.count);
    const delayMs = isLeaderKnown && this.losses === 0 ? 0 : backoffMs(round, random);
    this.losses++;
    const timer = timers.after(Math.min(delayMs, this.backoffMsMax), () => this.startHandshake());
    this.state = { kind: "waiting", timer };
  }
}
