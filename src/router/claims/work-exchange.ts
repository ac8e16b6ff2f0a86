/** Exchanges reports of ready tasks between the nodes of an unreplicated cluster. */
import { type StoreId, toShardId } from "../../base/brand.ts";
import { DecodeError } from "../../base/bytes.ts";
import type { ClaimCommand } from "../../queue/command.ts";
import type { Shard } from "../../shard/shard-port.ts";
import { workFrames } from "./work-frames.ts";
import { WorkPublisher } from "./work-publisher.ts";
import { type RemoteWork, ReportedShard, type WorkQueue } from "./work-source.ts";
import { WorkSubscriber, type WorkSubscriberDeps } from "./work-subscriber.ts";

export interface WorkExchangeDeps extends WorkSubscriberDeps {
  readonly shard: () => Shard | null;
  readonly available: (queue: WorkQueue) => number;
}

export class WorkExchange implements RemoteWork {
  private readonly subscriber: WorkSubscriber;
  private readonly publisher: WorkPublisher;

  constructor(deps: WorkExchangeDeps) {
    this.subscriber = new WorkSubscriber(deps);
    this.publisher = new WorkPublisher(deps);
  }

  get sources(): readonly ReportedShard[] {
    return this.subscriber.sources;
  }

  watch(tenant: string, queues: readonly string[] | null): void {
    this.subscriber.watch(tenant, queues);
  }

  unwatch(tenant: string, queues: readonly string[] | null): void {
    this.subscriber.unwatch(tenant, queues);
  }

  keepWatching(tenant: string, queues: readonly string[] | null): boolean {
    return this.subscriber.keepWatching(tenant, queues);
  }

  poll(tenant: string, queues: readonly string[] | null, done: () => void): void {
    this.subscriber.poll(tenant, queues, done);
  }

  reportSurplus(queue: WorkQueue): void {
    this.publisher.reportSurplus(queue);
  }

  /** Reports the remaining work after another node's claim. */
  claimed(from: StoreId, command: ClaimCommand): void {
    this.publisher.claimed(from, command);
  }

  found(shard: number, storeId: StoreId): void {
    this.subscriber.ownerFound(new ReportedShard(toShardId(shard)), storeId);
  }

  disconnected(storeId: StoreId): void {
    this.subscriber.ownerGone(storeId);
    this.publisher.ownerGone(storeId);
  }

  frame(from: StoreId, type: number, body: Buffer): void {
    if (type === workFrames.watch) this.publisher.handleWatch(from, body);
    else if (type === workFrames.work) this.subscriber.handleReport(from, body);
    else throw new DecodeError(`frame of type ${type}`);
  }

  stop(): void {
    this.subscriber.stop();
  }
}
