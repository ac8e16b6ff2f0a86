/** A multi-cluster producer: one producer per cluster, used in round robin. */

import { constants } from "../../base/constants/index.ts";
import type { TimerHandle } from "../../base/effects.ts";
import { checkList } from "../check-options.ts";
import { Emitter } from "../emitter.ts";
import { producerClosed, QuorumQError } from "../errors.ts";
import type { ConnectionEvents } from "../events.ts";
import { silentLogger, warnVisibly } from "../logger.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import type { EnqueueItem } from "../producer/create-input.ts";
import { enqueueStream } from "../producer/enqueue-stream.ts";
import type { EnqueueOptions, Producer, ProducerOptions } from "../producer/options.ts";
import { StreamProducer } from "../producer/stream-producer.ts";
import { defaultCallTimeoutMs } from "../retry.ts";
import { type ClientEffects, createClientEffects } from "../system.ts";
import { type ClustersOptions, connectionsOf } from "./clusters.ts";
import { homeKeyOf, onlyCreated, placeTasks } from "./placement.ts";
import { ClusterAvailability, chooseCluster } from "./selection.ts";

interface Member {
  readonly health: ClusterAvailability;
  readonly producer: StreamProducer;
}

/** How the items of one call are keyed and sent to one cluster. */
interface BatchSender<Item> {
  keyOf(item: Item): string | undefined;
  send(to: StreamProducer, items: Item[], timeoutMs: number): Promise<readonly EnqueueOutcome[]>;
}

export class MultiClusterProducer extends Emitter<ConnectionEvents> implements Producer {
  private readonly effects: ClientEffects;
  private readonly members: readonly Member[];
  private readonly timeoutMs: number;
  private rotation: number;
  private timer: TimerHandle | null = null;
  private closing: Promise<void> | null = null;

  constructor(connect: ClustersOptions, options: ProducerOptions) {
    super();
    this.effects = connect.effects ?? createClientEffects();
    this.timeoutMs = options.timeoutMs ?? defaultCallTimeoutMs;
    this.rotation = Math.floor(this.effects.random.unit() * constants.clientClusters);
    this.members = [...connectionsOf(connect)].map(([name, connection]) => {
      const own = { ...connection, effects: this.effects };
      const member = {
        health: new ClusterAvailability(name),
        producer: new StreamProducer(own, options),
      };
      this.forwardEvents(member, connect.logger === undefined);
      return member;
    });
  }

  private forwardEvents({ health, producer }: Member, isUnlogged: boolean): void {
    producer.on("connected", (detail) => {
      health.connected();
      this.emit("connected", detail);
    });
    producer.on("disconnected", (detail) => this.emit("disconnected", detail));
    producer.on("cluster", (detail) => this.emit("cluster", detail));
    producer.on("waiting", ({ error }) => {
      const text = `cluster ${health.name}: ${error.message}`;
      this.emit("waiting", { error: new QuorumQError(error.code, text, { cause: error }) });
      const hasListener = this.has("waiting") || this.has("disconnected");
      if (isUnlogged) warnVisibly(silentLogger, text, hasListener);
    });
  }

  async enqueue(queue: string, payload: unknown, options: EnqueueOptions = {}): Promise<Enqueued> {
    const { timeoutMs, ...own } = options;
    const item = { ...own, queue, payload };
    const callOptions = timeoutMs === undefined ? {} : { timeoutMs };
    const { kind: _, ...task } = onlyCreated(await this.enqueueBatch([item], callOptions));
    return task;
  }

  async enqueueMany(
    queue: string,
    payloads: readonly unknown[],
    options: Omit<EnqueueOptions, "idempotencyKey"> = {},
  ): Promise<readonly EnqueueOutcome[]> {
    checkList("payloads", payloads);
    return this.create(payloads, options.timeoutMs, {
      keyOf: () => homeKeyOf({ ...options, queue }),
      send: (to, some, timeoutMs) => to.enqueueMany(queue, some, { ...options, timeoutMs }),
    });
  }

  async enqueueBatch(
    items: readonly EnqueueItem[],
    options: { readonly timeoutMs?: number } = {},
  ): Promise<readonly EnqueueOutcome[]> {
    checkList("items", items);
    return this.create(items, options.timeoutMs, {
      keyOf: (item) => homeKeyOf(item),
      send: (to, some, timeoutMs) => to.enqueueBatch(some, { timeoutMs }),
    });
  }

  enqueueStream(items: Iterable<EnqueueItem> | AsyncIterable<EnqueueItem>, options = {}) {
    return enqueueStream(this, items, options);
  }

  async ready(): Promise<void> {
    if (this.closing !== null) throw producerClosed();
    const nowMs = this.effects.clock.monotonicMs();
    const up = this.members.filter(({ health }) => health.isUp(nowMs));
    const candidates = up.length > 0 ? up : this.members;
    await Promise.race(candidates.map(({ producer }) => producer.ready()));
  }

  close(): Promise<void> {
    this.closing ??= Promise.all(this.members.map(({ producer }) => producer.close())).then(() => {
      this.timer?.cancel();
    });
    return this.closing;
  }

  private async create<Item>(
    items: readonly Item[],
    timeoutMs: number | undefined,
    { keyOf, send }: BatchSender<Item>,
  ): Promise<readonly EnqueueOutcome[]> {
    if (this.closing !== null) throw producerClosed();
    const { clock } = this.effects;
    return placeTasks({
      members: this.members,
      clock,
      endMs: clock.monotonicMs() + (timeoutMs ?? this.timeoutMs),
      items,
      keyOf,
      choose: (among) => chooseCluster(among, this.rotation++, clock.monotonicMs()),
      send: async (member, some, leftMs) => {
        const outcomes = await this.track(member, () => send(member.producer, some, leftMs));
        const cluster = member.health.name;
        return outcomes.map((one) => (one.kind === "created" ? { ...one, cluster } : one));
      },
    });
  }

  /** Runs a call and records whether the cluster responded. */
  private async track<T>({ health }: Member, call: () => Promise<T>): Promise<T> {
    const { clock } = this.effects;
    health.callStarted(clock.monotonicMs());
    this.watch();
    try {
      const result = await call();
      health.callFinished(clock.monotonicMs(), true);
      return result;
    } catch (error) {
      const { code } = error as { readonly code?: string };
      health.callFinished(clock.monotonicMs(), code !== "timeout" && code !== "unknown_outcome");
      throw error;
    }
  }

  /** Checks periodically for unresponsive clusters while calls are in flight. */
  private watch(): void {
    this.timer ??= this.effects.timers.after(constants.clientFailoverProbeMs, () => {
      this.timer = null;
      const nowMs = this.effects.clock.monotonicMs();
      for (const { health } of this.members) health.checkTimeout(nowMs);
      const isOneUp = this.members.some(({ health }) => !health.isSkipped);
      for (const { health, producer } of this.members) {
        if (health.isSkipped && isOneUp) producer.withdrawCalls();
      }
      if (this.members.some(({ health }) => health.hasPendingCalls)) this.watch();
    });
  }
}
