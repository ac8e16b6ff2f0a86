/**
 * Lets quotas hold on nodes that lack some shards. Each leader reports its shards' usage to the other
 * leaders: at once when it admits something, so that the report usually arrives before the client's
 * next request, and periodically for all other changes.
 *
 * A leader sends a full report first, and then only changes. A node that lacks the full report
 * rejects a change, and the leader sends a full report again.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { DecodeError } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { TenantQuotas } from "../../common/base/constants/tenancy.ts";
import type { Effects, TimerHandle } from "../../common/base/effects.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import { type Job, startPeriodicJob } from "./periodic-job.ts";
import type { PeerRequest } from "./remote/rpc-client.ts";
import { rpcKinds } from "./remote/rpc-codec.ts";
import { noLeader, type ShardRoutes } from "./shard-routes.ts";
import { queueNamesIn, type TenantUsage, tasksIn, tenantsIn } from "./tenant-usage.ts";

export interface UsageExchangeDeps extends Pick<Effects, "clock" | "timers"> {
  readonly routes: Pick<ShardRoutes, "replicas" | "remote" | "observers" | "peerHolds">;
  readonly usage: TenantUsage;
  readonly quotas: TenantQuotas;
}

/** A tenant's queue names are omitted unless they may have changed. */
interface ShardReport {
  readonly shard: number;
  readonly tenants: (readonly [tenant: string, tasks: number, bytes: number, queues?: string[]])[];
}

/** The JSON body of a request. */
interface UsageReport {
  readonly shards: readonly ShardReport[];
  /** Whether it replaces all earlier reports of these shards. */
  readonly isFirst: boolean;
}

/** Another node that leads a shard. */
interface Recipient {
  /** A shard by which it is reached. */
  shard: number;
  /** The tenants to report, each with whether to include its queue names. */
  readonly unsent: Map<string, boolean>;
  isFirst: boolean;
  isCalling: boolean;
}

export class UsageExchange {
  private readonly deps: UsageExchangeDeps;
  private readonly sharesQueues: boolean;
  private readonly recipients = new Map<StoreId, Recipient>();
  private led: readonly Shard[] = [];
  /** The sum of the applied indexes of `led` at the last scan. */
  private applied = -1;
  /** Version tags of what the last scan found, by tenant. */
  private scanned = new Map<string, { readonly counts: string; readonly queues: string }>();
  private sentAtMs = Number.NEGATIVE_INFINITY;
  private timer: TimerHandle | null = null;
  private job: Job | null = null;

  constructor(deps: UsageExchangeDeps) {
    this.deps = deps;
    this.sharesQueues = deps.quotas.queues <= constants.usageReportQueues;
    if (!deps.quotas.tasks && !deps.quotas.storedBytes && !this.sharesQueues) return;
    deps.usage.onReserved = (tenant, hasQueues) => this.markChanged(tenant, hasQueues);
    const timing = { busyMs: constants.usageScanMs, idleMs: constants.usageScanMs };
    this.job = startPeriodicJob(deps, timing, async () => this.scan());
  }

  stop(): void {
    void this.job?.stop();
    this.job = null;
    this.timer?.cancel();
  }

  /** Handles another leader's report. @throws DecodeError; QueueError if it needs a full one */
  serve(request: PeerRequest): void {
    const { reported } = this.deps.usage;
    const { from } = request;
    let isComplete = true;
    try {
      const { shards, isFirst } = JSON.parse(`${request.body}`) as UsageReport;
      for (const { shard, tenants: rows } of this.job ? shards : []) {
        if (isFirst) {
          reported.set(shard, { from, tenants: new Map(), seenMs: this.deps.clock.monotonicMs() });
        }
        const known = reported.get(shard);
        isComplete &&= known?.from === from;
        for (const [tenant, tasks, bytes, names] of known?.from === from ? rows : []) {
          const queues = names ? new Set(names) : known?.tenants.get(tenant)?.queues;
          if (tasks === 0 && bytes === 0 && !queues?.size) known?.tenants.delete(tenant);
          else known?.tenants.set(tenant, { tasks, bytes, queues });
        }
      }
    } catch {
      throw new DecodeError("not a usage report");
    }
    if (isComplete) request.reply([]);
    else request.reject(noLeader());
  }

  private scan(): boolean {
    const { usage, clock, routes } = this.deps;
    const nowMs = clock.monotonicMs();
    // The tasks of a shard that stays down cannot finish, so they must not use up the quota.
    for (const [shard, report] of usage.reported) {
      if (routes.remote(shard)) report.seenMs = nowMs;
      else if (nowMs - report.seenMs > constants.usageExpiryMs) usage.reported.delete(shard);
    }
    const led = routes.replicas().filter(({ leads }) => leads);
    const observers = led.length > 0 ? routes.observers() : new Map<StoreId, number>();
    if (observers.size === 0) led.length = 0;
    if (led.length !== this.led.length || led.some((shard, i) => shard !== this.led[i])) {
      this.recipients.clear();
      this.applied = -1;
    }
    this.led = led;
    this.findChanges();
    for (const id of this.recipients.keys()) if (!observers.has(id)) this.recipients.delete(id);
    for (const [id, shard] of observers) {
      const known = this.recipients.get(id);
      if (known) known.shard = shard;
      else {
        const unsent = new Map([...usage.tenants()].map((tenant) => [tenant, true]));
        this.recipients.set(id, { shard, unsent, isFirst: true, isCalling: false });
        this.scheduleSend();
      }
    }
    return false;
  }

  /** Marks the tenants whose usage has changed since the last scan. */
  private findChanges(): void {
    const { led, scanned: before } = this;
    const applied = led.reduce((sum, shard) => sum + shard.stats().applied, 0);
    if (applied === this.applied) return;
    this.applied = applied;
    this.scanned = new Map();
    for (const tenant of new Set(led.flatMap(tenantsIn))) {
      const counts = led
        .map((shard) => [tasksIn(shard, tenant), this.bytesIn(shard, tenant)])
        .join();
      const queues = led
        .flatMap((shard) => queueNamesIn(shard, tenant).map((one) => one.version))
        .join();
      const last = before.get(tenant);
      before.delete(tenant);
      this.scanned.set(tenant, { counts, queues });
      const hasQueues = queues !== last?.queues;
      if (hasQueues || counts !== last?.counts) this.markChanged(tenant, hasQueues);
    }
    for (const tenant of before.keys()) this.markChanged(tenant, true);
  }

  /** Without a quota, changes of the bytes cause no reports. */
  private bytesIn({ state }: Shard, tenant: string): number {
    return this.deps.quotas.storedBytes ? state.stored.of(tenant) : 0;
  }

  private markChanged(tenant: string, hasQueues: boolean): void {
    for (const { unsent } of this.recipients.values()) {
      unsent.set(tenant, hasQueues || unsent.get(tenant) === true);
      this.scheduleSend();
    }
  }

  private scheduleSend(): void {
    if (this.timer || !this.job) return;
    const { clock, timers } = this.deps;
    const pauseMs = constants.usageReportMs * Math.ceil(this.recipients.size / 4);
    this.timer = timers.after(Math.max(0, this.sentAtMs + pauseMs - clock.monotonicMs()), () => {
      this.timer = null;
      this.sentAtMs = clock.monotonicMs();
      for (const [id, recipient] of this.recipients) this.send(id, recipient);
    });
  }

  private send(id: StoreId, recipient: Recipient): void {
    const { unsent, isFirst } = recipient;
    if (recipient.isCalling || (unsent.size === 0 && !isFirst)) return;
    // The next scan adds the recipient again, if it still is one.
    const failed = () => void this.recipients.delete(id);
    const remote = this.deps.routes.remote(recipient.shard);
    if (remote?.to !== id) {
      failed();
      return;
    }
    const shards = this.takeRows(id, unsent);
    const done = () => {
      recipient.isCalling = false;
      if (unsent.size > 0) this.scheduleSend();
    };
    recipient.isCalling = true;
    recipient.isFirst = false;
    const body = Buffer.from(JSON.stringify({ shards, isFirst } satisfies UsageReport));
    remote.request(rpcKinds.usage, body, () => null).then(done, failed);
  }

  private takeRows(to: StoreId, unsent: Map<string, boolean>): ShardReport[] {
    // Commands in flight are not counted by shard, so they go with one whose report the peer uses.
    const carrier = this.led.find((shard) => !this.deps.routes.peerHolds(to, shard)) ?? this.led[0];
    const reports = this.led.map(({ id }): ShardReport => ({ shard: id, tenants: [] }));
    let items = 0;
    for (const [tenant, hasQueues] of unsent) {
      unsent.delete(tenant);
      for (const [i, shard] of this.led.entries()) {
        const reserved = shard === carrier ? this.deps.usage.reserved.get(tenant) : undefined;
        const tasks = tasksIn(shard, tenant) + (reserved?.tasks ?? 0);
        const bytes = this.bytesIn(shard, tenant) + (reserved?.bytes ?? 0);
        const queues = hasQueues && this.sharesQueues ? new Set(reserved?.queues.keys()) : null;
        for (const part of queues ? queueNamesIn(shard, tenant) : [])
          part.forEach((name) => void queues?.add(name));
        // A tenant may have more names than its quota, if that was lowered.
        const names = queues && [...queues].slice(0, constants.usageReportQueues);
        reports[i]?.tenants.push(names ? [tenant, tasks, bytes, names] : [tenant, tasks, bytes]);
        items += 1 + (names?.length ?? 0);
      }
      if (items >= constants.usageReportQueues) break;
    }
    return reports;
  }
}
