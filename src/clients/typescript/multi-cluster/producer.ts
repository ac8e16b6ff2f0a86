/** A multi-cluster producer: one producer per cluster, used in round robin. */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { checkList } from "../check-options.ts";
import { Emitter } from "../emitter.ts";
import { producerClosed, QuorumQError } from "../errors.ts";
import type { ConnectionEvents } from "../events.ts";
import { silentLogger, warnVisibly } from "../logger.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import type { EnqueueItem } from "../producer/create-input.ts";
import type { EnqueueCallOptions, ProducerDeps, TaskProducer } from "../producer/options.ts";
import type { StreamProducer } from "../producer/stream-producer.ts";
import { defaultCallTimeoutMs } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import { homeKeyOf, onlyCreated, placeTasks } from "./placement.ts";
import { ClusterAvailability, chooseCluster } from "./selection.ts";

interface Member {
  readonly health: ClusterAvailability;
  readonly producer: StreamProducer;
}

export interface MultiClusterProducerDeps extends ProducerDeps {
  /**
   * Probes a cluster before it gets tasks without a key. It is set for the transport `http`, which
   * has no handshake: a request to a hung cluster would have an unknown outcome and not fail over.
   */
  readonly isUp?: ((name: string) => Promise<boolean>) | undefined;
}

export class MultiClusterProducer extends Emitter<ConnectionEvents> implements TaskProducer {
  private readonly effects: ClientEffects;
  private readonly members: readonly Member[];
  private readonly timeoutMs: number;
  private readonly isUp: MultiClusterProducerDeps["isUp"];
  /** The calls in flight, some of which may not have reached a cluster's producer yet. */
  private readonly placing = new Set<Promise<unknown>>();
  private rotation: number;
  private timer: TimerHandle | null = null;
  private closing: Promise<void> | null = null;

  constructor(producers: ReadonlyMap<string, StreamProducer>, deps: MultiClusterProducerDeps) {
    super();
    this.effects = deps.effects;
    this.isUp = deps.isUp;
    this.timeoutMs = deps.timeoutMs ?? defaultCallTimeoutMs;
    this.rotation = Math.floor(this.effects.random.unit() * constants.clientClusters);
    this.members = [...producers].map(([name, producer]) => {
      const member = { health: new ClusterAvailability(name), producer };
      this.forwardEvents(member, deps.logger === undefined);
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

  async enqueueAs<Value>(
    convert: (task: Enqueued) => Value,
    queue: string,
    payload: unknown,
    options: EnqueueCallOptions & { readonly abortSignal?: unknown } = {},
  ): Promise<Value> {
    const { timeoutMs, abortSignal: _abortSignal, ...own } = options;
    const outcomes = await this.enqueueBatch([{ ...own, queue, payload }], { timeoutMs });
    const { kind: _, ...task } = onlyCreated(outcomes);
    return convert(task);
  }

  async enqueueBatch(
    items: readonly EnqueueItem[],
    { timeoutMs }: Pick<EnqueueCallOptions, "timeoutMs"> = {},
  ): Promise<readonly EnqueueOutcome[]> {
    checkList("items", items);
    if (this.closing !== null) throw producerClosed();
    const { clock } = this.effects;
    const placed = placeTasks({
      members: this.members,
      clock,
      endMs: clock.monotonicMs() + (timeoutMs ?? this.timeoutMs),
      items,
      keyOf: (item) => homeKeyOf(item),
      choose: (among) => this.choose(among),
      send: async (member, some, leftMs) => {
        const send = () => member.producer.enqueueBatch(some, { timeoutMs: leftMs });
        const outcomes = await this.track(member, send);
        const cluster = member.health.name;
        return outcomes.map((one) => (one.kind === "created" ? { ...one, cluster } : one));
      },
    });
    this.placing.add(placed);
    return placed.finally(() => this.placing.delete(placed));
  }

  private async choose(among: readonly Member[]): Promise<Member | undefined> {
    const { isUp } = this;
    const states = isUp && (await Promise.all(among.map(({ health }) => isUp(health.name))));
    const candidates = states?.includes(true) ? among.filter((_, i) => states[i]) : among;
    return chooseCluster(candidates, this.rotation++, this.effects.clock.monotonicMs());
  }

  async idle(): Promise<void> {
    await Promise.allSettled(this.placing);
    await Promise.all(this.members.map(({ producer }) => producer.idle()));
  }

  async ready(): Promise<void> {
    if (this.closing !== null) throw producerClosed();
    const nowMs = this.effects.clock.monotonicMs();
    const up = this.members.filter(({ health }) => health.isUp(nowMs));
    const candidates = up.length > 0 ? up : this.members;
    await Promise.race(candidates.map(({ producer }) => producer.ready()));
  }

  close(): Promise<void> {
    this.closing ??= this.closeAll();
    return this.closing;
  }

  private async closeAll(): Promise<void> {
    await Promise.allSettled(this.placing);
    await Promise.all(this.members.map(({ producer }) => producer.close()));
    this.timer?.cancel();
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
