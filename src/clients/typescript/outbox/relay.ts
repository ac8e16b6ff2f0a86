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
import { invalidArgument, QuorumQError } from "../errors.ts";
import { warnVisibly } from "../logger.ts";
import type { TaskProducer } from "../producer/options.ts";
import { abortableSleep, orAborted } from "../retry.ts";
import { type Database, driverOf } from "./drivers.ts";
import { RowSender } from "./sender.ts";
import { claimRowsMax, type Deferral, OutboxStore, type RowClaim } from "./store.ts";

export interface RelayOptions {
  /**
   * Called for each row that is refused, and at most every 30 s for each kind of error that the relay
   * retries. Without it and without a logger, the messages go to standard error. It must not throw.
   */
  readonly onError?: ((error: QuorumQError) => void) | undefined;
}

/** Creates the tasks of an outbox. It outlasts outages of PostgreSQL and of QuorumQ. */
export interface OutboxRelay {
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
  partial: 25,
  /** How long a claim may delay the next one. */
  overlap: 100,
  /** Between checks for earlier claims. */
  turn: 10,
  /** Between sweeps, between searches for expired claims, and after an error. */
  retry: 1000,
  sweepMax: 5000,
  /** How long `stop` waits for a statement, as while the application holds all connections of the pool. */
  stop: 8000,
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
): OutboxRelay {
  const relay = new PollingRelay(
    connection,
    createProducer,
    db,
    checkOptions(options, optionNames),
  );
  return { start: () => relay.start(), stop: () => relay.stop() };
}

class PollingRelay implements OutboxRelay {
  private readonly connection: ClusterConnection;
  private readonly createProducer: (connection: ClusterConnection) => TaskProducer;
  private readonly db: Database & Partial<Pick<NodeJS.EventEmitter, "on" | "off">>;
  private readonly store: OutboxStore;
  private readonly options: RelayOptions;
  private readonly open = new Set<Promise<unknown>>();
  /** When each kind of error was last reported, in monotonic ms. */
  private readonly warnedMs = new Map<string, number>();
  /** Ends the loops that are running. The latest call of `start` may still wait for them. */
  private stopping = new AbortController();
  private latest = this.stopping;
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
    const driver = driverOf(db, "outbox");
    // On the application's connection, it would read rows that are not committed.
    if (driver.isConnection)
      throw invalidArgument("outbox: must be a pool, not a single connection");
    this.store = new OutboxStore(driver, connection.effects);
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
    this.latest = stopping;
    await this.running;
    const outboxId = await this.store.open();
    if (stopping.signal.aborted) return;
    this.stopping = stopping;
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
    this.latest.abort();
    this.started = null;
    const { producer } = this;
    const ended = new AbortController();
    await Promise.race([this.running, this.pause(pauseMs.stop, ended.signal)]);
    ended.abort();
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
    return new RowSender({
      connection,
      producer: this.producer,
      hasRunIds,
      outboxId,
      onExpired: this.report,
    });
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
  private async overlap({ rows }: RowClaim, relayed: Promise<unknown>): Promise<void> {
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
    for (let afterId = "0"; !this.isStopping;) {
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
    let created = 0;
    for (;;) {
      const claim = (await store.takeOver(true)) ?? (await store.claimFresh());
      if (claim === null) return created + (await this.sweep(sender));
      created += await this.relay(sender, claim);
    }
  }

  /** Sends the rows of a claim, ends it, and returns the number of tasks created. */
  private async relay(sender: RowSender, claim: RowClaim): Promise<number> {
    // A long transaction of the application can make a claim slow.
    if (!(await this.persist(() => this.store.renew(claim)))) return 0;
    const tasks = await sender.read(claim);
    const keyed = tasks.filter(({ orderKey }) => orderKey !== null);
    const sendKeyed = async () => {
      const keys = new Set(keyed.map(({ orderKey }) => orderKey as string));
      const mustWait = !claim.isDeferred && keys.size > 0;
      const held = mustWait ? await this.awaitTurn(claim, [...keys]) : new Set<string>();
      // A relay that is stopping defers the claims that have waited, instead of sending them in turn.
      return sender.send(claim, keyed, held === null || this.isStopping ? keys : held);
    };
    const others = tasks.filter(({ orderKey }) => orderKey === null);
    const deferrals = (await Promise.all([sendKeyed(), sender.send(claim, others)])).flat();
    // Only this relay knows the outcomes. Without them, the rows are in doubt.
    await this.persist(() => this.store.finish(claim, deferrals));
    this.reportDeferrals(deferrals);
    return tasks.length - deferrals.length;
  }

  /** Returns the keys that have deferred rows once no earlier claim is open; null if this one is lost. */
  private async awaitTurn(claim: RowClaim, keys: readonly string[]) {
    const { store } = this;
    for (;;) {
      if (!(await this.persist(() => store.renew(claim)))) return null;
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
      const text = `row ${id} ${isRefused ? "was refused" : "is retried"}: ${error}`;
      // A test must not miss a task that will never exist.
      if (isRefused && this.connection.effects.testServer)
        throw new QuorumQError(code, `outbox: ${text}`);
      if (isRefused || this.isDue(code)) this.warn(new QuorumQError(code, text));
    }
  }

  private readonly report = (thrown: unknown): undefined => {
    const error = asQuorumQError(thrown);
    // Relays conflict routinely if the database's default isolation is above READ COMMITTED.
    if (error.message.includes("could not serialize access")) return;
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
