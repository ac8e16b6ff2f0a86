/**
 * Maintains all leases of one kind that a process holds or wants at one cluster. One request per
 * interval renews them all, and one long poll watches for changes. Both go to the same node and
 * fail over together.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { QuorumQError } from "../errors.ts";
import { jsonField } from "../http/json-source.ts";
import { errorOfAttempt, errorOfBody } from "../http/request.ts";
import { HttpSender, parseUrls } from "../http/send.ts";
import type { HttpClientOptions } from "../http/types/client.ts";
import { abortableSleep, backoffMs, isPermanent } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import { keyOfSource, type TokenSource } from "../token.ts";
import { type ClockReading, readClocks } from "./local-lease.ts";

/** A lease that is being released. */
export interface ReleasableLease {
  readonly leaseMs: number;
  /** Returns its item for the release request. */
  leaveItem(): object;
}

/** A lease that the process holds or wants. */
export interface SessionLease extends ReleasableLease {
  /** Its current id. Responses to requests sent under an earlier id are ignored. */
  readonly id: string;
  /** Whether it currently relies on a lease. */
  readonly holds: boolean;
  /** When its next renewal is due, in monotonic ms. */
  dueMs: number;
  /** Returns its item for the renew request. */
  renewItem(): object;
  /** Returns its item for the watch request. */
  watchItem(): object;
  /** Handles the response to a renewal. @param sent - the time just before the request was sent */
  onResponse(response: unknown, sent: ClockReading): void;
  /** Handles a failed renewal. */
  onError(error: QuorumQError): void;
  /** Handles a change that the watch reported. */
  onChange(record: unknown): void;
}

/** The routes for one kind of lease, and the body fields that list and name the items. */
export interface LeaseRoutes {
  readonly list: string;
  readonly name: string;
  readonly renew: string;
  readonly watch: string;
  readonly leave: string;
}

export interface LeaseSessionOptions
  extends Omit<HttpClientOptions, "timeoutMs" | "onMissingShards"> {
  readonly effects: ClientEffects;
  readonly token: TokenSource;
  readonly routes: LeaseRoutes;
}

/** Duration of the long poll, in seconds. */
const watchSeconds = 20;
/** Delay in ms before retrying after a permanent error, such as an invalid token. */
const permanentErrorPauseMs = 1_000;
/** Fraction of a lease by which a renewal may be sent early, to share a request with others. */
const earlyFraction = 1 / 12;

export class LeaseSession {
  private readonly effects: ClientEffects;
  private readonly sender: HttpSender;
  private readonly routes: LeaseRoutes;
  private readonly holders = new Set<SessionLease>();
  private readonly departures = new Map<ReleasableLease, () => void>();
  private endpointIndex = 0;
  private timer: { cancel(): void } | null = null;
  private isRenewing = false;
  /** Resolves when the renewal in flight has finished. */
  private renewal: Promise<void> = Promise.resolve();
  private failures = 0;
  private watching: AbortController | null = null;
  /** Whether a holder is missing from the watch. It is included after its first renewal. */
  private isWatchStale = false;

  constructor({ effects, endpoints, token, tls, discover, routes }: LeaseSessionOptions) {
    this.effects = effects;
    this.routes = routes;
    this.sender = new HttpSender(effects, parseUrls(endpoints), token, tls, discover);
    this.endpointIndex = Math.floor(effects.random.unit() * this.sender.endpoints.length);
  }

  get size(): number {
    return this.holders.size;
  }

  /** Adds a holder, or registers the new id of an existing one. */
  add(holder: SessionLease): void {
    this.holders.add(holder);
    this.isWatchStale = true;
    this.reschedule();
  }

  /** Releases a lease. Resolves when the server confirms it or the lease has expired anyway. */
  leave(departure: ReleasableLease): Promise<void> {
    this.holders.delete(departure as SessionLease);
    if (this.holders.size === 0) {
      this.watching?.abort();
      this.reschedule();
    }
    return new Promise((resolve) => {
      if (this.departures.size === 0) this.effects.timers.soon(() => void this.sendDepartures());
      this.departures.set(departure, resolve);
    });
  }

  private async sendDepartures(): Promise<void> {
    const departures = [...this.departures].slice(0, constants.electionItems);
    for (const [departure] of departures) this.departures.delete(departure);
    if (this.departures.size > 0) void this.sendDepartures();
    // A renewal that arrived after the release would acquire the lease again, and nobody would use
    // it.
    await this.renewal;
    const { clock } = this.effects;
    const untilMs = clock.monotonicMs() + Math.max(...departures.map(([{ leaseMs }]) => leaseMs));
    const timeoutMs = this.timeoutFor(departures.map(([departure]) => departure));
    const body = { [this.routes.list]: departures.map(([departure]) => departure.leaveItem()) };
    while (clock.monotonicMs() < untilMs) {
      const result = await this.post(this.routes.leave, body, timeoutMs);
      if (result.kind === "responded" || result.isFinal) break;
      await this.pause();
    }
    for (const [, resolve] of departures) resolve();
  }

  /** Reschedules the next renewal after a due time has changed. */
  reschedule(): void {
    if (this.isRenewing) return;
    this.timer?.cancel();
    this.timer = null;
    if (this.holders.size === 0) return;
    let dueMs = Number.POSITIVE_INFINITY;
    for (const holder of this.eligible()) dueMs = Math.min(dueMs, holder.dueMs);
    const waitMs = Math.max(0, dueMs - this.effects.clock.monotonicMs());
    this.timer = this.effects.timers.after(waitMs, () => void this.renewDue());
  }

  private async renewDue(): Promise<void> {
    const { clock } = this.effects;
    const nowMs = clock.monotonicMs();
    const holders = this.eligible()
      .filter(({ dueMs, leaseMs }) => dueMs <= nowMs + leaseMs * earlyFraction)
      .slice(0, constants.electionItems);
    const [first] = holders;
    if (first) {
      const mayRenew = this.failures === 0 || first.holds;
      this.isRenewing = true;
      this.renewal = (mayRenew ? this.renew(holders) : this.probeFor(holders)).finally(() => {
        this.isRenewing = false;
      });
      await this.renewal;
    }
    this.reschedule();
  }

  /**
   * Returns the holders that may renew. After a failure, those that hold a lease take precedence.
   */
  private eligible(): readonly SessionLease[] {
    const all = [...this.holders];
    const holding = this.failures === 0 ? [] : all.filter(({ holds }) => holds);
    return holding.length > 0 ? holding : all;
  }

  /**
   * Checks that responses arrive at all before requesting a lease. Otherwise a request whose
   * response is lost would repeatedly win a lease for a process that never learns of it.
   */
  private async probeFor(holders: readonly SessionLease[]): Promise<void> {
    const one = holders.slice(0, 1);
    const body = { waitSeconds: 0, [this.routes.list]: one.map((holder) => holder.watchItem()) };
    const result = await this.post(this.routes.watch, body, this.timeoutFor(one));
    if (result.kind === "responded") this.failures = 0;
    else this.failed(holders, result.error);
  }

  private failed(holders: readonly SessionLease[], error: QuorumQError): void {
    const retryAtMs = this.effects.clock.monotonicMs() + this.pauseAfter(error);
    for (const holder of holders) {
      holder.dueMs = retryAtMs;
      holder.onError(error);
    }
    this.failures = Math.min(this.failures + 1, 3);
  }

  private async renew(holders: readonly SessionLease[]): Promise<void> {
    const { clock } = this.effects;
    const sent = readClocks(clock);
    const names = holders.map(({ id }) => id);
    const body = { [this.routes.list]: holders.map((holder) => holder.renewItem()) };
    const result = await this.post(this.routes.renew, body, this.timeoutFor(holders));
    if (result.kind === "failed") {
      this.failed(holders, result.error);
      return;
    }
    this.failures = 0;
    const items = listOf(result.body, this.routes.list);
    for (const [i, holder] of holders.entries()) {
      if (!this.holders.has(holder) || holder.id !== names[i]) continue;
      const item = items[i];
      if (typeof jsonField(item, "code") !== "string") holder.onResponse(item, sent);
      else {
        const error = errorOfBody(0, item);
        holder.dueMs = clock.monotonicMs() + this.pauseAfter(error);
        holder.onError(error);
      }
    }
    if (this.isWatchStale) this.restartWatch();
  }

  private pauseAfter(error: QuorumQError): number {
    return isPermanent(error)
      ? permanentErrorPauseMs
      : backoffMs(this.failures, this.effects.random);
  }

  /**
   * Returns the request timeout in ms. A hung node must leave time to try another. The timeout
   * grows with failures, because all nodes may be slow.
   */
  private timeoutFor(holders: readonly ReleasableLease[]): number {
    const leaseMs = Math.min(...holders.map((holder) => holder.leaseMs));
    return (leaseMs / 4) * Math.min(1 + this.failures, 3);
  }

  /** Restarts the watch, because the set of watched items has changed. */
  restartWatch(): void {
    this.isWatchStale = false;
    if (this.watching) this.watching.abort();
    else void this.watch();
  }

  private async watch(): Promise<void> {
    while (this.holders.size > 0) {
      const abort = new AbortController();
      this.watching = abort;
      const holders = [...this.holders].slice(0, constants.electionItems);
      const body = {
        waitSeconds: watchSeconds,
        [this.routes.list]: holders.map((holder) => holder.watchItem()),
      };
      const timeoutMs = watchSeconds * 1000 + constants.clientHelloMs;
      const result = await this.post(this.routes.watch, body, timeoutMs, abort.signal);
      if (abort.signal.aborted) continue;
      if (result.kind === "failed") {
        await this.pause();
        continue;
      }
      const records = new Map(
        listOf(result.body, this.routes.list).map((one) => [jsonField(one, this.routes.name), one]),
      );
      for (const holder of holders) {
        const record = records.get(jsonField(holder.watchItem(), this.routes.name));
        if (record !== undefined && this.holders.has(holder)) holder.onChange(record);
      }
    }
    this.watching = null;
  }

  private pause(): Promise<void> {
    const { timers, random } = this.effects;
    return abortableSleep(timers, backoffMs(1, random));
  }

  private async post(
    path: string,
    body: object,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<PostResult> {
    const { endpoints } = this.sender;
    const { endpointIndex } = this;
    const base = endpoints[endpointIndex % endpoints.length] ?? "";
    const endMs = this.effects.clock.monotonicMs() + timeoutMs;
    const request = { method: "POST", path, body: JSON.stringify(body), endMs, signal } as const;
    const result = await this.sender.attempt(base, request);
    if (result.kind === "responded" && result.status === 200) {
      void this.sender.discoverAt(result.base);
      return result;
    }
    const error = errorOfAttempt(result);
    // Both requests notice a dead node, but only one of them advances to the next endpoint.
    if (signal?.aborted !== true && endpointIndex === this.endpointIndex) {
      this.endpointIndex++;
      if (endpoints.length > 1 && path !== this.routes.watch) this.watching?.abort();
    }
    return { kind: "failed", error, isFinal: isPermanent(error) };
  }
}

type PostResult =
  | { readonly kind: "responded"; readonly body: unknown }
  | { readonly kind: "failed"; readonly error: QuorumQError; readonly isFinal: boolean };

function listOf(body: unknown, name: string): readonly unknown[] {
  const value = jsonField(body, name);
  return Array.isArray(value) ? value : [];
}

/** The sessions of this process, by connection settings. */
const sessions = new Map<string, LeaseSession[]>();

/**
 * Returns a session that a new holder shares with others in the process. This requires module-level
 * state: callers do not know about each other, and a thousand of them must not send a thousand
 * renewals.
 */
export function sharedSession(options: LeaseSessionOptions): LeaseSession {
  const { endpoints, token, tls, routes } = options;
  const tlsKey = typeof tls === "function" ? keyOfSource(tls) : tls;
  const key = JSON.stringify([
    endpoints,
    keyOfSource(token),
    tlsKey,
    options.discover,
    routes.renew,
  ]);
  const open = (sessions.get(key) ?? []).filter(({ size }) => size > 0);
  const found = open.find(({ size }) => size < constants.electionItems);
  if (found) return found;
  const session = new LeaseSession(options);
  sessions.set(key, [...open, session]);
  return session;
}
