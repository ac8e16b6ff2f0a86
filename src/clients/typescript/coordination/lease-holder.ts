/** The options and the lease lifecycle that election candidates and group members share. */

import { hostname } from "node:os";
import { constants } from "../../../common/base/constants/index.ts";
import type { Duration } from "../../../common/base/task/duration.ts";
import { secondsOfDuration } from "../check-options.ts";
import { invalidArgument, type QuorumQError } from "../errors.ts";
import { Api } from "../http/api.ts";
import { HttpRequester } from "../http/request.ts";
import type { HttpClientOptions } from "../http/types/client.ts";
import { type ClientLogger, silentLogger } from "../logger.ts";
import { isPermanent } from "../retry.ts";
import { type ClientEffects, createClientEffects } from "../system.ts";
import {
  type LeaseRoutes,
  LeaseSession,
  type ReleasableLease,
  type SessionLease,
  sharedSession,
} from "./lease-session.ts";
import { type ClockReading, LocalLease, marginOf } from "./local-lease.ts";

/** The logger of an elector or owner. A pino logger satisfies this interface. */
export interface ElectorLogger extends Omit<ClientLogger, "child"> {}

/** The options that `createLeaderElector` and `createOwner` share. */
export interface LeaseOptions extends Omit<HttpClientOptions, "timeoutMs" | "onMissingShards"> {
  /** How many seconds after this process dies others take over, 1..3600. Defaults to 5. */
  readonly ttlSeconds?: Duration | undefined;
  /**
   * The name shown in lists, followed by a random suffix. Defaults to the host name and process id.
   */
  readonly name?: string | undefined;
  /** Receives log lines about leases and failed callbacks. Defaults to no logging. */
  readonly log?: ElectorLogger | undefined;
}

export const leaseOptionNames = [
  "endpoints",
  "token",
  "tls",
  "effects",
  "discover",
  "ttlSeconds",
  "name",
  "log",
] as const;

/** Returns the means to make the calls that are not part of the lease session. */
export function apiOf({ endpoints, token, tls, effects, discover }: LeaseOptions): Api {
  return new Api(new HttpRequester({ endpoints, token, tls, effects, discover }));
}

/** The pattern for names of elections, groups and resources. */
export const leaseNamePattern = /^[A-Za-z0-9._:-]{1,128}$/u;

/** @throws QuorumQError invalid_argument */
export function checkLeaseOptions({ endpoints, ttlSeconds: ttl }: LeaseOptions): void {
  const ttlSeconds = secondsOfDuration("ttlSeconds", ttl ?? constants.holdSeconds);
  if (!endpoints) throw invalidArgument("endpoints is required");
  if (!(ttlSeconds >= constants.holdSecondsMin && ttlSeconds <= constants.holdSecondsMax)) {
    throw invalidArgument(
      `ttlSeconds must be ${constants.holdSecondsMin} to ${constants.holdSecondsMax}`,
    );
  }
}

/**
 * One candidacy or membership, from `start` to `stop`, under a unique id. If the lease expires
 * because no response arrived in time, the holder takes a new id: the server may have received the
 * renewals and would keep the lease for the old id.
 */
export abstract class LeaseHolder implements SessionLease {
  readonly leaseMs: number;
  /** Resolves on the first response from a server. */
  readonly started: Promise<void>;
  dueMs = 0;
  protected readonly effects: ClientEffects;
  protected readonly session: LeaseSession;
  protected readonly log: ElectorLogger;
  id: string;
  protected readonly lease: LocalLease;
  private readonly displayName: string;
  protected isStopped = false;
  protected resolveStarted: () => void = () => undefined;
  private timer: { cancel(): void } | null = null;
  private lastErrorCode = "";
  /** Resolves when the server knows that the previous id has left. */
  private previousIdLeft: Promise<void> = Promise.resolve();

  /** The subclass must add itself to the session at the end of its constructor. */
  constructor(options: LeaseOptions, routes: LeaseRoutes) {
    const {
      endpoints,
      token = "",
      tls,
      discover,
      ttlSeconds = constants.holdSeconds,
      name,
    } = options;
    const effects = options.effects ?? createClientEffects();
    this.effects = effects;
    this.log = options.log ?? silentLogger;
    this.leaseMs = secondsOfDuration("ttlSeconds", ttlSeconds) * 1000;
    this.lease = new LocalLease(effects.clock);
    this.displayName = (name ?? `${hostname()}:${process.pid}`).slice(
      0,
      constants.candidateChars - 13,
    );
    this.id = this.newId();
    this.started = new Promise((resolve) => {
      this.resolveStarted = resolve;
    });
    const session = { effects, endpoints, token, tls, discover, routes };
    // A holder with injected effects does not share its session.
    this.session = options.effects ? new LeaseSession(session) : sharedSession(session);
  }

  private newId(): string {
    const random = Buffer.alloc(6);
    this.effects.random.fill(random);
    return `${this.displayName}~${random.toString("hex")}`;
  }

  get holds(): boolean {
    return this.lease.leftMs > 0;
  }

  abstract renewItem(): object;
  abstract watchItem(): object;
  abstract leaveItem(): object;
  abstract onChange(record: unknown): void;
  protected abstract applyResponse(response: unknown, sent: ClockReading): void;
  /** Whether the lease was granted and its expiry has not been handled yet. */
  protected abstract readonly isHolding: boolean;
  /** Handles an expired lease. Resolves when the application's work has stopped. */
  protected abstract expired(): Promise<unknown>;
  /** Notifies the application of a stop. Resolves when its work has stopped. */
  protected abstract end(): Promise<unknown>;
  /** Log fields that identify what the lease is for. */
  protected abstract readonly subject: Readonly<Record<string, string>>;

  onResponse(response: unknown, sent: ClockReading): void {
    if (this.isStopped) return;
    this.lastErrorCode = "";
    this.applyResponse(response, sent);
    this.watchLease();
    this.resolveStarted();
  }

  onError(error: QuorumQError): void {
    this.checkExpiry();
    // `start` must not hang on a permanent error such as an invalid token.
    if (isPermanent(error)) this.resolveStarted();
    if (error.code === this.lastErrorCode) return;
    this.lastErrorCode = error.code;
    this.log.warn({ err: error, ...this.subject }, "the lease could not be acquired or renewed");
  }

  /** Makes the next renewal due immediately. */
  protected renewNow(): void {
    this.dueMs = this.effects.clock.monotonicMs();
    this.session.reschedule();
  }

  private watchLease(): void {
    this.timer?.cancel();
    if (!this.isHolding) return;
    this.timer = this.effects.timers.after(this.lease.leftMs, () => this.checkExpiry());
  }

  protected checkExpiry(): void {
    if (!this.isHolding || this.isStopped) return;
    if (this.lease.leftMs > 0) this.watchLease();
    else this.rejoin(this.expired());
  }

  /** Leaves under the current id and rejoins under a new one. */
  private rejoin(ended: Promise<unknown>): void {
    const { leaseMs } = this;
    const former = this.leaveItem();
    this.id = this.newId();
    this.previousIdLeft = this.releaseAfter(ended, marginOf(leaseMs), {
      leaseMs,
      leaveItem: () => former,
    });
    this.dueMs = this.effects.clock.monotonicMs();
    this.session.add(this);
  }

  async stop(): Promise<void> {
    const { leftMs } = this.lease;
    this.isStopped = true;
    this.timer?.cancel();
    const ended = this.end();
    this.resolveStarted();
    await Promise.all([this.previousIdLeft, this.releaseAfter(ended, leftMs)]);
  }

  /** Releases the lease once the application's work has stopped, or when it would expire anyway. */
  protected async releaseAfter(
    ended: Promise<unknown>,
    leftMs: number,
    lease: ReleasableLease = this,
  ): Promise<void> {
    const finished = new AbortController();
    const late = new Promise<void>((resolve) => {
      const timer = this.effects.timers.after(leftMs, resolve);
      finished.signal.addEventListener("abort", () => timer.cancel());
    });
    await Promise.race([ended, late]);
    finished.abort();
    await this.session.leave(lease);
  }
}

/** Lets an application start and stop repeatedly, with a new lease holder each time. */
export class Restartable<T extends LeaseHolder> {
  /** Null while stopped. */
  current: T | null = null;
  private readonly create: () => T;
  private stopping: Promise<void> = Promise.resolve();

  constructor(create: () => T) {
    this.create = create;
  }

  start(): Promise<void> {
    this.current ??= this.create();
    return this.current.started;
  }

  stop(): Promise<void> {
    if (this.current) this.stopping = this.current.stop();
    this.current = null;
    return this.stopping;
  }
}
