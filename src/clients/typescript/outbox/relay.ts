/**
 * Moves the rows of an outbox to the server. Any number of relays run the same two loops (store.ts):
 *
 * - One claims new rows, and takes over expired claims. Rows with an order key wait until all earlier claims
 *   have ended. If one of those has deferred a row of the key, they are deferred too.
 * - One sweeps over the deferred rows, and sends them again.
 */

import { checkOptions, namesOf } from "../check-options.ts";
import type { ClusterConnection } from "../connection.ts";
import { asQuorumQError } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { warnVisibly } from "../logger.ts";
import type { TaskProducer } from "../producer/options.ts";
import { abortableSleep, orAborted } from "../retry.ts";
import { type Database, driverOf } from "./drivers.ts";
import { RowSender } from "./sender.ts";
import { type Claim, claimRowsMax, type Deferral, leaseMs, OutboxStore } from "./store.ts";

export interface RelayOptions {
  /**
   * Called for each row that is refused, and at most every 30 s for each kind of error that the relay
   * retries. Without it and without a logger, the messages go to standard error. It must not throw.
   */
  readonly onError?: ((error: QuorumQError) => void) | undefined;
}

/** Creates the tasks of an outbox. It outlasts outages of PostgreSQL and of QuorumQ. */
export interface Relay {
  /**
   * Checks the outbox, and starts. It does not wait for QuorumQ.
   * @throws QuorumQError precondition_failed if the tables are missing; internal if PostgreSQL fails
   */
  start(): Promise<void>;
  /** Resolves when the rows that are being sent have been deleted or deferred. */
  stop(): Promise<void>;
}

/** The pauses of the loops, in ms. */
const pauseMs = {
  /** Bounds the latency of an idle relay. PgBouncer cannot pass notifications, which also serialize commits. */
  idle: 40,
  /** After a claim that was not full, so that the next one is worth its two commits. */
  partial: 10,
  /** How long a claim may delay the next one. */
  overlap: 100,
  /** Between checks for earlier claims. */
  turn: 10,
  /** Between sweeps, between searches for expired claims, and after an error. */
  retry: 1000,
  sweepMax: 5000,
  warning: 30_000,
};
/** Bounds the memory of a relay whose claims wait for an unavailable shard. */
const openClaimsMax = 8;

const optionNames = namesOf<RelayOptions>()(["onError"]);

/** @throws QuorumQError invalid_argument */
export function createRelay(
  connection: ClusterConnection,
  createProducer: (connection: ClusterConnection) => TaskProducer,
  db: Database,
  options: RelayOptions | undefined,
): Relay {
  const relay = new OutboxRelay(connection, createProducer, db, checkOptions(options, optionNames));
  return { start: () => relay.start(), stop: () => relay.stop() };
}

class OutboxRelay implements Relay {
  private readonly connection: ClusterConnection;
  private readonly createProducer: (connection: ClusterConnection) => TaskProducer;
  private readonly db: Database & Partial<Pick<NodeJS.EventEmitter, "on" | "off">>;
  private readonly store: OutboxStore;
  private readonly options: RelayOptions;
  private readonly open = new Set<Promise<unknown>>();
  /** When each kind of error was last reported, in monotonic ms. */
  private readonly warnedMs = new Map<string, number>();
  private stopping = new AbortController();
  private producer: TaskProducer | null = null;
  private started: Promise<void> | null = null;
  private running: Promise<unknown> = Promise.resolve();

  constructor(
    connection: ClusterConnection,
    createProducer: (connection: ClusterConnection) => TaskProducer,
    db: Database,
    options: RelayOptions,
  ) {
    this.connection = connection;
    this.createProducer = createProducer;
    this.db = db;
    this.store = new OutboxStore(driverOf(db, "outbox"), connection.effects);
    this.options = options;
  }

  start(): Promise<void> {
    this.started ??= this.begin().catch((error: unknown) => {
      this.started = null;
      throw error;
    });
    return this.started;
  }

  private async begin(): Promise<void> {
    const stopping = new AbortController();
    const previous = this.running;
    this.stopping = stopping;
    const outboxId = await this.store.open();
    await previous;
    if (stopping.signal.aborted) return;
    const { testServer } = this.connection.effects;
    if (testServer?.addRelay) {
      const sender = await this.connect(outboxId);
      stopping.signal.addEventListener(
        "abort",
        testServer.addRelay(() => this.flush(sender)),
      );
      return;
    }
    // An idle connection of pg's pool that is lost ends a process that has no listener.
    const pool = "totalCount" in this.db ? this.db : null;
    pool?.on?.("error", this.report);
    this.running = this.run(outboxId).finally(() => pool?.off?.("error", this.report));
  }

  async stop(): Promise<void> {
    this.stopping.abort();
    this.started = null;
    const { producer } = this;
    await this.running;
    await producer?.close();
  }

  private get isStopping(): boolean {
    return this.stopping.signal.aborted;
  }

  private async run(outboxId: string): Promise<void> {
    while (!this.isStopping) {
      const sender = await this.connect(outboxId).catch(this.recover);
      if (sender) await Promise.all([this.claimNewRows(sender), this.sweepRepeatedly(sender)]);
    }
  }

  /** The transport must not change, because a repeated unique task is recognized only over gRPC. */
  private async connect(outboxId: string): Promise<RowSender> {
    const { connection } = this;
    const hasRunIds = (await orAborted(connection.findGrpc(), this.stopping.signal)) !== null;
    const settings = { ...connection.settings, transport: hasRunIds ? "grpc" : "http" } as const;
    this.producer = this.createProducer({ ...connection, settings, tracing: undefined });
    return new RowSender({ connection, producer: this.producer, hasRunIds, outboxId });
  }

  private async claimNewRows(sender: RowSender): Promise<void> {
    const { store, open } = this;
    let takeOverMs = 0;
    let isIdle = true;
    // An open claim may wait for an expired one.
    while (!this.isStopping || open.size > 0) {
      try {
        let claim = this.nowMs() >= takeOverMs ? await store.takeOver() : null;
        if (claim === null && this.nowMs() >= takeOverMs) takeOverMs = this.nowMs() + pauseMs.retry;
        const mayClaim = claim === null && !this.isStopping && open.size < openClaimsMax;
        if (mayClaim && (!isIdle || (await store.hasRows()))) claim = await store.claimFresh();
        isIdle = claim === null;
        if (claim === null) await this.pause(pauseMs.idle);
        else await this.overlap(claim, this.relay(sender, claim));
      } catch (error) {
        await this.recover(error);
      }
    }
  }

  /** Resolves when the next claim may be made. */
  private async overlap({ rows }: Claim, relayed: Promise<unknown>): Promise<void> {
    const ended = new AbortController();
    const open = relayed.catch(this.report).finally(() => {
      this.open.delete(open);
      ended.abort();
    });
    this.open.add(open);
    await this.pause(pauseMs.overlap, ended.signal);
    if (rows.length < claimRowsMax) await this.pause(pauseMs.partial);
  }

  private async sweepRepeatedly(sender: RowSender): Promise<void> {
    while (!this.isStopping) {
      const startMs = this.nowMs();
      if (await this.sweep(sender).catch(this.report)) continue;
      // Rows that keep failing get a small share of the time.
      const ms = Math.min(Math.max(4 * (this.nowMs() - startMs), pauseMs.retry), pauseMs.sweepMax);
      await this.pause(ms, this.stopping.signal);
    }
  }

  /** Tries each deferred row once, and returns the number of tasks created. */
  private async sweep(sender: RowSender): Promise<number> {
    let created = 0;
    for (let afterId = "0"; !this.isStopping; ) {
      const claim = await this.store.claimDeferred(afterId);
      if (claim === null) break;
      created += await this.relay(sender, claim);
      afterId = claim.rows.at(-1)?.id ?? afterId;
    }
    return created;
  }

  /** Relays all rows for a test server, whose clock is paused. Returns the number of tasks created. */
  private async flush(sender: RowSender): Promise<number> {
    const { store } = this;
    sender.forgetRules();
    let created = await this.sweep(sender);
    for (;;) {
      const claim = (await store.takeOver()) ?? (await store.claimFresh());
      if (claim === null) return created;
      created += await this.relay(sender, claim);
    }
  }

  /** Sends the rows of a claim, ends it, and returns the number of tasks created. */
  private async relay(sender: RowSender, claim: Claim): Promise<number> {
    const tasks = await sender.read(claim);
    const keys = new Set(tasks.flatMap(({ orderKey }) => orderKey ?? []));
    const mustWait = !claim.isDeferred && keys.size > 0;
    const held = mustWait ? await this.awaitTurn(claim, [...keys]) : new Set<string>();
    if (held === null) return 0;
    // A relay that is stopping defers the claims that have waited, instead of sending them in turn.
    const deferrals = await sender.send(claim, tasks, this.isStopping ? keys : held);
    // Only this relay knows the outcomes. Without them, the rows are in doubt.
    await this.persist(() => this.store.finish(claim, deferrals));
    this.reportDeferrals(deferrals);
    return tasks.length - deferrals.length;
  }

  /** Returns the keys that have deferred rows once no earlier claim is open; null if this one is lost. */
  private async awaitTurn(claim: Claim, keys: readonly string[]) {
    const { store } = this;
    for (;;) {
      const isAging = claim.expiresMs - this.nowMs() < leaseMs.fresh - pauseMs.retry;
      if (isAging && !(await this.persist(() => store.renew(claim)))) return null;
      const held = await this.persist(() => store.heldKeys(claim, keys));
      if (held !== null) return held;
      await this.pause(pauseMs.turn);
    }
  }

  /** Repeats a statement until it succeeds, or the relay stops. */
  private async persist<Value>(statement: () => Promise<Value>): Promise<Value> {
    for (;;) {
      try {
        return await statement();
      } catch (error) {
        if (this.isStopping || this.connection.effects.testServer) throw error;
        await this.recover(error);
      }
    }
  }

  private reportDeferrals(deferrals: readonly Deferral[]): void {
    for (const { id, error, isRefused } of deferrals) {
      if (error === null) continue;
      const code = error.slice(0, error.indexOf(":")) as QuorumQError["code"];
      if (isRefused) this.warn(new QuorumQError(code, `row ${id} was refused: ${error}`));
      else if (this.isDue(code))
        this.warn(new QuorumQError(code, `row ${id} is retried: ${error}`));
    }
  }

  private readonly report = (thrown: unknown): undefined => {
    const error = asQuorumQError(thrown);
    if (thrown !== this.stopping.signal.reason && this.isDue(error.code)) this.warn(error);
  };

  private readonly recover = async (error: unknown): Promise<undefined> => {
    this.report(error);
    await (this.isStopping
      ? this.pause(pauseMs.idle)
      : this.pause(pauseMs.retry, this.stopping.signal));
  };

  private isDue(kind: string): boolean {
    if (this.nowMs() < (this.warnedMs.get(kind) ?? -pauseMs.warning) + pauseMs.warning)
      return false;
    this.warnedMs.set(kind, this.nowMs());
    return true;
  }

  private warn({ code, message, cause }: QuorumQError): void {
    const { onError } = this.options;
    const error = new QuorumQError(code, `outbox: ${message}`, { cause });
    warnVisibly(this.connection.logger, error.message, onError !== undefined);
    onError?.(error);
  }

  private pause(ms: number, signal?: AbortSignal): Promise<void> {
    return abortableSleep(this.connection.effects.timers, ms, signal).catch(() => undefined);
  }

  private nowMs(): number {
    return this.connection.effects.clock.monotonicMs();
  }
}
