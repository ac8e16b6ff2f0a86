/**
 * Lets quotas hold across unreplicated shards, as with hash routing or one process per shard. Each
 * owner reports its tenants' usage to the others: at once when it admits something, so that the
 * report usually arrives before the client's next request, and periodically for all other changes.
 */
import { DecodeError } from "../base/bytes.ts";
import { constants } from "../base/constants/index.ts";
import type { TenantQuotas } from "../base/constants/tenancy.ts";
import type { Effects, TimerHandle } from "../base/effects.ts";
import { type Job, startPeriodicJob } from "./periodic-job.ts";
import type { PeerRequest } from "./remote/rpc-client.ts";
import { rpcKinds } from "./remote/rpc-codec.ts";
import type { ShardRoutes } from "./shard-routes.ts";
import type { ReportedUsage, TenantUsage } from "./tenant-usage.ts";

export interface UsageExchangeDeps extends Pick<Effects, "clock" | "timers"> {
  readonly routes: Pick<ShardRoutes, "any" | "remote" | "replica" | "shardCount">;
  readonly usage: TenantUsage;
  readonly quotas: TenantQuotas;
}

/** The JSON body of a request. A tenant's queue names are omitted unless they may have changed. */
interface UsageReport {
  readonly shard: number;
  readonly tenants: (readonly [tenant: string, tasks: number, queues?: string[]])[];
}

/** The owner of another shard. */
interface Recipient {
  readonly shard: number;
  /** The tenants to report, each with whether to include its queue names. */
  readonly unsent: Map<string, boolean>;
  isCalling: boolean;
}

const noNames: ReadonlySet<string> = new Set();

export class UsageExchange {
  private readonly deps: UsageExchangeDeps;
  private readonly sharesQueues: boolean;
  private recipients: readonly Recipient[] = [];
  /** The counts that the last scan found, by tenant. */
  private scanned = new Map<string, { readonly tasks: number; readonly queues: number }>();
  private repeatAtMs = 0;
  private sentAtMs = Number.NEGATIVE_INFINITY;
  private timer: TimerHandle | null = null;
  private job: Job | null = null;

  constructor(deps: UsageExchangeDeps) {
    this.deps = deps;
    this.sharesQueues = deps.quotas.queues <= constants.usageReportQueues;
    if (!deps.quotas.tasks && !this.sharesQueues) return;
    deps.usage.onReserved = (tenant, hasQueues) => this.markChanged(tenant, hasQueues);
    const timing = { busyMs: constants.usageScanMs, idleMs: constants.usageScanMs };
    this.job = startPeriodicJob(deps, timing, async () => this.scan());
  }

  stop(): void {
    void this.job?.stop();
    this.job = null;
    this.timer?.cancel();
  }

  /** Handles another owner's report. @throws DecodeError */
  serve(request: PeerRequest): void {
    const { usage, clock } = this.deps;
    const atMs = clock.monotonicMs();
    try {
      const { shard, tenants } = JSON.parse(request.body.toString()) as UsageReport;
      for (const [tenant, tasks, names] of this.job ? tenants : []) {
        const byShard = usage.reported.get(tenant) ?? new Map<number, ReportedUsage>();
        const queues = names ? new Set(names) : (byShard.get(shard)?.queues ?? noNames);
        usage.reported.set(tenant, byShard.set(shard, { tasks, queues, atMs }));
      }
    } catch {
      throw new DecodeError("not a usage report");
    }
    request.reply([]);
  }

  /** Finds the tenants whose usage has changed, and repeats all for owners that have restarted. */
  private scan(): boolean {
    const { usage, clock, routes } = this.deps;
    const nowMs = clock.monotonicMs();
    const repeatsAll = nowMs >= this.repeatAtMs;
    if (repeatsAll) {
      this.repeatAtMs = nowMs + constants.usageRepeatMs;
      this.forgetBefore(nowMs - constants.usageExpiryMs);
      // This bounds the backlog of an owner that is down. Whatever is still in use is added again.
      for (const { shard, unsent } of this.recipients) if (!routes.remote(shard)) unsent.clear();
    }
    const before = this.scanned;
    this.scanned = new Map();
    for (const tenant of usage.tenants()) {
      const tasks = usage.localTasks(tenant);
      const queues = routes.any()?.state.tenants.get(tenant)?.names.size ?? 0;
      const last = before.get(tenant);
      before.delete(tenant);
      if (tasks + queues > 0) this.scanned.set(tenant, { tasks, queues });
      else if (!last) continue;
      const hasQueues = repeatsAll || queues !== last?.queues;
      if (hasQueues || tasks !== last?.tasks) this.markChanged(tenant, hasQueues);
    }
    for (const tenant of before.keys()) this.markChanged(tenant, true);
    return false;
  }

  /** Drops the reports of owners that are down. */
  private forgetBefore(timeMs: number): void {
    const { reported } = this.deps.usage;
    for (const [tenant, byShard] of reported) {
      for (const [shard, { atMs }] of byShard) if (atMs < timeMs) byShard.delete(shard);
      if (byShard.size === 0) reported.delete(tenant);
    }
  }

  private markChanged(tenant: string, hasQueues: boolean): void {
    if (this.recipients.length === 0) this.recipients = this.findRecipients();
    for (const { unsent } of this.recipients) {
      unsent.set(tenant, hasQueues || unsent.get(tenant) === true);
    }
    this.scheduleSend();
  }

  private findRecipients(): Recipient[] {
    const { routes } = this.deps;
    return Array.from({ length: routes.shardCount }, (_, shard) => shard)
      .filter((shard) => routes.replica(shard) === null)
      .map((shard) => ({ shard, unsent: new Map(), isCalling: false }));
  }

  private scheduleSend(): void {
    if (this.timer || !this.job) return;
    const { clock, timers } = this.deps;
    const waitMs = Math.max(0, this.sentAtMs + constants.usageReportMs - clock.monotonicMs());
    this.timer = timers.after(waitMs, () => {
      this.timer = null;
      this.sentAtMs = clock.monotonicMs();
      for (const recipient of this.recipients) this.send(recipient);
    });
  }

  /** What cannot be sent now goes with the next report. */
  private send(recipient: Recipient): void {
    const { routes } = this.deps;
    const { unsent } = recipient;
    if (recipient.isCalling || unsent.size === 0) return;
    const [own, remote] = [routes.any(), routes.remote(recipient.shard)];
    if (!own || !remote) return;
    const report: UsageReport = { shard: own.id, tenants: this.takeRows(unsent) };
    const done = () => {
      recipient.isCalling = false;
      if (unsent.size > 0) this.scheduleSend();
    };
    const failed = () => {
      recipient.isCalling = false;
      for (const [tenant] of report.tenants) unsent.set(tenant, true);
    };
    recipient.isCalling = true;
    remote
      .request(rpcKinds.usage, Buffer.from(JSON.stringify(report)), () => null)
      .then(done, failed);
  }

  private takeRows(unsent: Map<string, boolean>): UsageReport["tenants"] {
    const { usage } = this.deps;
    const rows: UsageReport["tenants"] = [];
    let items = 0;
    for (const [tenant, hasQueues] of unsent) {
      unsent.delete(tenant);
      const tasks = usage.localTasks(tenant);
      const queues = hasQueues && this.sharesQueues ? usage.localQueues(tenant) : null;
      // A tenant may have more names than its quota, if that was lowered.
      const names = queues && [...queues].slice(0, constants.usageReportQueues);
      rows.push(names ? [tenant, tasks, names] : [tenant, tasks]);
      items += 1 + (names?.length ?? 0);
      if (items >= constants.usageReportQueues) break;
    }
    return rows;
  }
}
