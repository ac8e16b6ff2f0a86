/**
 * Delivers webhooks. Each call is a task of the system tenant (server/features/webhooks/commands.ts), and
 * the dispatcher is a worker for those in the shards that this node leads. It nacks a failed call,
 * so the queue retries it with backoff.
 *
 * No call waits here. A tenant's calls are claimed only while it has a share of the node's slots
 * (shares.ts), so its backlog stays in its queue. A receiver in turn holds no more than remains of
 * its tenant's share. Further calls to a saturated receiver are postponed, which uses no attempt
 * and lets the claims reach the tenant's other receivers.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import {
  type Effects,
  oncePerIteration,
  type TimerHandle,
} from "../../../../common/base/effects.ts";
import type { Grant } from "../../../../common/base/task/grant.ts";
import { formatTaskId } from "../../../../common/base/task/id.ts";
import { decodeMetadata } from "../../../../common/base/task/metadata.ts";
import { systemTenant } from "../../../../common/base/webhooks.ts";
import { FairCache } from "../../../../common/platform/fair-cache.ts";
import type { QueueState } from "../../../../engine/shard/queries/queue-counts.ts";
import type { Shard } from "../../../../engine/shard/shard-port.ts";
import type { ClaimHandle, ClaimOutcome, SettleBatch } from "../../../router/router.ts";
import type { ShardRouter } from "../../../router/shard-router.ts";
import type { WebhookFailures } from "./failures.ts";
import type { DeliveryFailure, WebhookSender } from "./sender.ts";
import { Shares } from "./shares.ts";

type Replica = Pick<Shard, "id" | "leads" | "tenant">;

export interface WebhookDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  readonly router: Pick<ShardRouter, "claim" | "settleBatch" | "onReady" | "onLeadership">;
  /** Returns the local replicas. */
  readonly replicas: () => readonly Replica[];
  readonly sender: Pick<WebhookSender, "send">;
  readonly failures?: Pick<WebhookFailures, "record">;
}

export interface WebhookOptions {
  readonly nodeId: string;
  /** The maximum number of concurrent calls and, in `bytes`, the total size of their large bodies. */
  readonly calls: number;
  readonly bytes: number;
}

/** A call that this node has claimed. */
interface Call {
  /** The tenant whose task has finished. */
  readonly tenant: string;
  readonly id: Buffer;
  readonly token: number;
  readonly url: string;
  readonly body: Buffer;
}

/** A tenant's running calls to one origin. */
interface Receiver {
  readonly origin: string;
  calls: number;
  bytes: number;
  /** When it last responded, or else got its first call, in monotonic ms. */
  activeMs: number;
}

/** A tenant that has ready or running calls. */
interface TenantCalls {
  readonly name: string;
  readonly receivers: Map<string, Receiver>;
  /** The origins whose calls began or ended since the last claim. Their free slots size the next. */
  readonly active: Set<string>;
  /** The size of the next claim if those have fewer free slots. */
  wanted: number;
  claim: ClaimHandle | null;
  /** Raises `wanted` if no call finishes, because the queue may hold calls to other receivers. */
  probe: TimerHandle | null;
  /** The position among the replicas at which the next claim's search starts. */
  nextShard: number;
  /** By shard, the number of receivers with ready calls when it was last seen. */
  readonly keyCounts: Map<number, number>;
}

type Settle = (batch: SettleBatch) => void;

export class WebhookDispatcher {
  private readonly deps: WebhookDeps;
  private readonly workerId: string;
  /** The running calls, and those that claims in flight have requested. */
  private readonly slots: Shares;
  private readonly bytes: Shares;
  private readonly tenants = new Map<string, TenantCalls>();
  /** The tenants that may have ready calls, in round-robin order. */
  private readonly pending = new Set<TenantCalls>();
  /** The lowered concurrency of receivers. It halves when a call gets no response. */
  private readonly lowered = new FairCache<string, number>(constants.webhookFailingUrls);
  private claims = 0;
  private settles: Settle[] = [];
  private unsubscribers: (() => void)[] = [];
  /** Batches the settles and claims of one event-loop iteration. */
  private readonly schedule: () => void;
  private isStopped = false;
  private whenIdle: (() => void) | null = null;

  constructor(deps: WebhookDeps, { nodeId, calls, bytes }: WebhookOptions) {
    this.deps = deps;
    this.schedule = oncePerIteration(deps.timers, () => this.flush());
    this.workerId = `node ${nodeId}`;
    this.slots = new Shares(calls);
    this.bytes = new Shares(bytes);
  }

  start(): void {
    const { router, replicas } = this.deps;
    const findReady = () => {
      for (const shard of replicas()) {
        for (const queue of shard.tenant(systemTenant)?.claimable.flat() ?? []) {
          this.onReady(shard, queue);
        }
      }
    };
    this.unsubscribers = [
      router.onReady(systemTenant, (shard, queue) => this.onReady(shard, queue)),
      router.onLeadership(findReady),
    ];
    findReady();
  }

  /** Stops claiming. Resolves when the running calls finish, or after a timeout. */
  stop(): Promise<void> {
    this.isStopped = true;
    for (const unsubscribe of this.unsubscribers) unsubscribe();
    for (const { claim, probe } of this.tenants.values()) {
      claim?.cancel();
      probe?.cancel();
    }
    if (this.isIdle) return Promise.resolve();
    return new Promise((resolve) => {
      this.whenIdle = resolve;
      this.deps.timers.after(constants.webhookStopMs, resolve);
    });
  }

  private get isIdle(): boolean {
    return [...this.tenants.values()].every(({ receivers }) => receivers.size === 0);
  }

  private onReady(shard: Replica, { name, keyCount }: QueueState): void {
    if (!shard.leads) return;
    const tenant = this.tenants.get(name) ?? newTenant(name);
    this.tenants.set(name, tenant);
    this.pending.add(tenant);
    // A further receiver has appeared beside those that may be saturated, so do not wait to probe.
    if (keyCount > (tenant.keyCounts.get(shard.id) || 1)) {
      tenant.wanted = Math.max(tenant.wanted, constants.webhookProbe);
      tenant.nextShard = this.deps.replicas().indexOf(shard);
    }
    tenant.keyCounts.set(shard.id, keyCount);
    this.schedule();
  }

  private flush(): void {
    this.sendSettles();
    if (!this.isStopped) this.claimPending();
    else if (this.isIdle) this.whenIdle?.();
  }

  private sendSettles(): void {
    if (this.settles.length === 0) return;
    // A stopping node has transferred its leaderships by the time its last calls end.
    const batch = this.deps.router.settleBatch(systemTenant, this.workerId, "always");
    for (const add of this.settles.splice(0)) add(batch);
    // If the settle fails, the call is repeated when its lease expires.
    batch.send(() => undefined);
  }

  private claimPending(): void {
    for (const tenant of this.pending) {
      if (this.slots.isFull || this.claims === constants.webhookClaims) return;
      const count = tenant.claim === null ? this.claimSize(tenant) : 0;
      if (count === 0) continue;
      this.pending.delete(tenant);
      const shard = this.nextShard(tenant);
      if (shard === null) this.dropIfIdle(tenant);
      else {
        this.claim(tenant, shard, count);
        this.pending.add(tenant);
      }
    }
  }

  private claimSize(tenant: TenantCalls): number {
    const available = this.slots.available(tenant.name);
    let count = tenant.wanted;
    for (const origin of tenant.active) {
      if (count >= available) break;
      count = Math.max(count, this.freeSlots(tenant, origin));
    }
    return Math.min(count, available);
  }

  /** Returns the next shard, in round robin, that this node leads and that has ready calls. */
  private nextShard(tenant: TenantCalls): Replica | null {
    const replicas = this.deps.replicas();
    for (let i = 0; i < replicas.length; i++) {
      const shard = replicas[tenant.nextShard++ % replicas.length] as Replica;
      const queue = queueOf(shard, tenant);
      if (shard.leads && queue && !queue.paused && queue.openTotal > 0) return shard;
    }
    return null;
  }

  private dropIfIdle(tenant: TenantCalls): void {
    if (tenant.receivers.size > 0 || this.pending.has(tenant)) return;
    tenant.probe?.cancel();
    this.tenants.delete(tenant.name);
  }

  private claim(tenant: TenantCalls, shard: Replica, countMax: number): void {
    const { name } = tenant;
    const count = Math.min(countMax, queueOf(shard, tenant)?.openTotal ?? 0);
    const request = {
      tenant: systemTenant,
      queues: [name],
      shard: shard.id,
      count,
      bytesMax: constants.webhookClaimBytes,
      leaseMs: constants.webhookLeaseMs,
      workerId: this.workerId,
      waitMs: 0,
    };
    tenant.wanted = 0;
    tenant.active.clear();
    tenant.probe?.cancel();
    this.claims++;
    this.slots.add(name, count);
    tenant.claim = this.deps.router.claim(request, (outcome) => {
      this.claims--;
      this.slots.add(name, -count);
      tenant.claim = null;
      tenant.keyCounts.set(shard.id, queueOf(shard, tenant)?.keyCount ?? 0);
      if (!this.isStopped) this.take(tenant, outcome);
    });
  }

  private take(tenant: TenantCalls, outcome: ClaimOutcome): void {
    for (const grant of outcome.kind === "granted" ? outcome.grants : []) {
      for (let i = 0; i < grant.count; i++) this.begin(tenant, callOf(grant, i));
    }
    tenant.probe = this.deps.timers.after(constants.webhookProbeMs, () => {
      tenant.wanted = Math.max(tenant.wanted, constants.webhookProbe);
      this.schedule();
    });
    this.schedule();
  }

  /** Returns how many more calls a receiver may start. Each also reduces its tenant's share. */
  private freeSlots({ name, receivers }: TenantCalls, origin: string): number {
    const calls = receivers.get(origin)?.calls ?? 0;
    const callsMax = this.lowered.get(name, origin) ?? constants.webhookReceiverCalls;
    const share = Math.ceil((this.slots.available(name) - calls) / 2);
    return Math.max(Math.min(callsMax - calls, share), calls === 0 ? 1 : 0);
  }

  /** Starts a call, or postpones it if its receiver is saturated. */
  private begin(tenant: TenantCalls, call: Call): void {
    const { id, token, body } = call;
    if (!URL.canParse(call.url)) {
      const error = Buffer.from("the webhook is not a valid URL");
      this.settles.push((batch) => batch.fail(id, 0, token, error, null));
      return;
    }
    const url = new URL(call.url);
    const { origin } = url;
    const nowMs = this.deps.clock.monotonicMs();
    const receiver = tenant.receivers.get(origin) ?? {
      origin,
      calls: 0,
      bytes: 0,
      activeMs: nowMs,
    };
    // One body must not use up the bytes of all tenants, even if it is larger than all of them.
    const isSmall = body.length <= constants.webhookSmallBytes;
    const bytes = isSmall ? 0 : Math.min(body.length, Math.ceil(this.bytes.max / 4));
    const fits = isSmall || receiver.bytes < this.bytes.available(tenant.name);
    if (!fits || this.freeSlots(tenant, origin) === 0) {
      // The longer a receiver has been silent, the later it is likely to have a free slot.
      const silentMs = Math.max(Math.ceil(nowMs - receiver.activeMs), constants.webhookProbeMs);
      const delayMs = Math.min(silentMs, constants.webhookDeferMs);
      this.settles.push((batch) => batch.postpone(id, 0, token, delayMs, ""));
      return;
    }
    this.hold(tenant, receiver, 1, bytes);
    // Copy the body, because its buffer holds those of up to 256 calls.
    const message = { tenant: tenant.name, id: formatTaskId(id), url, body: Buffer.from(body) };
    const attempt = { tenant: tenant.name, id, token, url: call.url };
    void this.deps.sender.send(message).then((failure) => {
      this.hold(tenant, receiver, -1, -bytes);
      this.adapt(tenant, receiver, failure?.isSilent === true);
      this.end(attempt, failure);
      this.dropIfIdle(tenant);
      this.schedule();
    });
  }

  private hold(tenant: TenantCalls, receiver: Receiver, calls: 1 | -1, bytes: number): void {
    this.slots.add(tenant.name, calls);
    this.bytes.add(tenant.name, bytes);
    tenant.active.add(receiver.origin);
    receiver.calls += calls;
    receiver.bytes += bytes;
    if (receiver.calls === 0) tenant.receivers.delete(receiver.origin);
    else tenant.receivers.set(receiver.origin, receiver);
  }

  /** Adjusts a receiver's concurrency after a call. */
  private adapt({ name }: TenantCalls, receiver: Receiver, isSilent: boolean): void {
    const { origin } = receiver;
    const before = this.lowered.get(name, origin) ?? constants.webhookReceiverCalls;
    const after = isSilent ? Math.ceil(before / 2) : before + 1;
    if (after < constants.webhookReceiverCalls) this.lowered.set(name, origin, after);
    else this.lowered.delete(name, origin);
    if (!isSilent) receiver.activeMs = this.deps.clock.monotonicMs();
  }

  private end(call: Omit<Call, "body">, failure: DeliveryFailure | null): void {
    const { id, token, url } = call;
    this.deps.failures?.record(call, failure?.why ?? null);
    if (failure === null) {
      this.settles.push((batch) => batch.complete(id, 0, token, null));
      return;
    }
    const { why } = failure;
    const delayMs = Math.min(failure.delayMs, constants.webhookDelayMs);
    this.deps.logger.debug("webhook failed", { host: new URL(url).host, why });
    this.settles.push((batch) =>
      batch.nack(id, 0, token, delayMs, why.slice(0, constants.reasonBytes / 4)),
    );
  }
}

function newTenant(name: string): TenantCalls {
  const wanted = constants.webhookReceiverCalls;
  const maps = { receivers: new Map(), active: new Set<string>(), keyCounts: new Map() };
  return { name, wanted, claim: null, probe: null, nextShard: 0, ...maps };
}

function queueOf(shard: Replica, { name }: TenantCalls): QueueState | undefined {
  return shard.tenant(systemTenant)?.queues.get(name);
}

function callOf(grant: Grant, i: number): Call {
  const metadata = grant.metadata?.[i];
  const { webhook = "" } = metadata ? decodeMetadata(metadata) : {};
  return {
    tenant: grant.queue,
    id: Buffer.from(grant.ids.subarray(16 * i, 16 * i + 16)),
    token: grant.leaseToken,
    url: webhook,
    body: grant.payloads.subarray(grant.payloadFrom[i], grant.payloadTo[i]),
  };
}
