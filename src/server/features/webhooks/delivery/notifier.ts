/**
 * Calls the URLs of workers' subscriptions while their queues have work. One shard stores all of a
 * tenant's subscriptions, and its leader polls the queues of those that are due several times a
 * second. A lost call is harmless: while there is work, a subscription is called once per interval.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { Effects } from "../../../../common/base/effects.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import type { Shard } from "../../../../engine/shard/shard-port.ts";
import type { Admin } from "../../../router/admin/admin.ts";
import { type AwaitIo, type Job, startPeriodicJob } from "../../../router/periodic-job.ts";
import { ignoreQueueError } from "../../../router/shard-client.ts";
import { subscriptionsQuery } from "../queries.ts";
import type { Subscription } from "../subscription-commands.ts";
import type { WebhookSender } from "./sender.ts";
import { Shares } from "./shares.ts";

export interface NotifierDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  /** Returns the local replicas that may have subscriptions. */
  readonly replicas: () => readonly Pick<Shard, "leads" | "reads">[];
  readonly admin: Pick<Admin, "queue">;
  /** Returns whether no shard has changed lately. */
  readonly isQuiet?: () => boolean;
  readonly sender: Pick<WebhookSender, "send">;
}

/**
 * The call schedule of a group: subscriptions of which only one is called at a time. A `fanout`
 * subscription is a group of its own.
 */
interface CallSchedule {
  /** The earliest time of the next call, in monotonic ms. */
  nextMs: number;
  /** The total number of calls and, in `failures`, of consecutive failures. */
  calls: number;
  failures: number;
  isCalling: boolean;
  /** When a poll last visited the group, as the value of `TenantSchedules.visited`. */
  visited: number;
}

interface TenantSchedules {
  /** The schedules of the groups that have been called, by group key, least recently visited first. */
  readonly groups: Map<string, CallSchedule>;
  /** The position among the tenant's subscriptions at which the next poll starts. */
  next: number;
  /** The number of times that a poll has visited a subscription. */
  visited: number;
  isPolling: boolean;
}

/** One poll of one tenant's subscriptions. */
interface TenantPoll {
  readonly tenant: string;
  readonly subscriptions: readonly Subscription[];
  readonly schedules: TenantSchedules;
  /** The depths of the queues that it has read. */
  readonly depths: Map<string, number>;
  /** Its work so far; see `constants.notifierVisits`. */
  visits: number;
}

const minuteMs = 60_000;

export class Notifier {
  private readonly deps: NotifierDeps;
  private readonly tenants = new Map<string, TenantSchedules>();
  private readonly slots: Shares;
  /** The number of running calls by tenant and origin. */
  private readonly receivers = new Map<string, number>();
  /** The queues that were found empty while the cluster is quiet, by tenant and name. */
  private readonly empty = new Set<string>();
  private isStopped = false;

  /** @param callsMax - the maximum number of concurrent calls */
  constructor(deps: NotifierDeps, callsMax: number) {
    this.deps = deps;
    this.slots = new Shares(callsMax);
  }

  start(): Job {
    const timing = { busyMs: constants.notifierMs, idleMs: constants.notifierIdleMs };
    const job = startPeriodicJob(this.deps, timing, (awaitIo) => this.poll(awaitIo));
    return {
      stop: () => {
        this.isStopped = true;
        return job.stop();
      },
    };
  }

  /** Makes the calls that are due, and returns whether this node has any subscriptions to serve. */
  private async poll(awaitIo: AwaitIo): Promise<boolean> {
    const { clock, timers, replicas } = this.deps;
    if (!this.deps.isQuiet?.()) this.empty.clear();
    const byTenant = new Map<string, Subscription[]>();
    for (const shard of replicas()) {
      for (const one of shard.leads ? await shard.reads.query(subscriptionsQuery, null) : []) {
        const own = byTenant.get(one.tenant);
        if (own) own.push(one);
        else byTenant.set(one.tenant, [one]);
      }
    }
    for (const tenant of this.tenants.keys())
      if (!byTenant.has(tenant)) this.tenants.delete(tenant);
    let sliceMs = clock.monotonicMs();
    for (const [tenant, subscriptions] of byTenant) {
      await this.startPoll(tenant, subscriptions);
      if (clock.monotonicMs() - sliceMs < constants.notifierSliceMs) continue;
      await awaitIo(new Promise<void>((resolve) => timers.soon(resolve)));
      sliceMs = clock.monotonicMs();
    }
    return byTenant.size > 0;
  }

  /**
   * Polls a tenant unless its last poll is still running. Resolves in the next event-loop iteration
   * at the latest: a poll's reads queue behind its tenant's requests, which must not delay others.
   */
  private async startPoll(tenant: string, subscriptions: Subscription[]): Promise<void> {
    const known = this.tenants.get(tenant);
    if (known?.isPolling) return;
    const schedules = known ?? { groups: new Map(), next: 0, visited: 0, isPolling: false };
    this.tenants.set(tenant, schedules);
    schedules.isPolling = true;
    // A renewal moves a subscription to the end, but positions must be stable.
    subscriptions.sort((a, b) => (a.name < b.name ? -1 : 1));
    const poll = { tenant, subscriptions, schedules, depths: new Map(), visits: 0 };
    await new Promise<void>((resolve) => {
      this.deps.timers.soon(resolve);
      void this.pollTenant(poll).then(() => {
        schedules.isPolling = false;
        resolve();
      });
    });
  }

  /** Visits a bounded number of subscriptions, continuing where the last poll ended. */
  private async pollTenant(poll: TenantPoll): Promise<void> {
    const { tenant, subscriptions, schedules, depths } = poll;
    const { length } = subscriptions;
    let firstSkipped: number | null = null;
    let left = length;
    for (; left > 0; left--) {
      const isSpent =
        poll.visits >= constants.notifierVisits || depths.size >= constants.notifierReads;
      if (isSpent || this.isStopped || this.slots.available(tenant) === 0) break;
      const position = schedules.next % length;
      const one = subscriptions[position] as Subscription;
      schedules.next = position + 1;
      schedules.visited++;
      poll.visits += one.queues.length;
      for (const queues of one.mode === "fanout"
        ? [one.queues]
        : one.queues.map((name) => [name])) {
        const isSkipped = await this.callIfDue(poll, one, queues);
        if (isSkipped) firstSkipped ??= position;
      }
    }
    // Otherwise the same subscriptions would always be the first to get their receiver's slots.
    if (left === 0 && firstSkipped !== null) schedules.next = firstSkipped;
    // A group that two rounds have not visited has no members left.
    for (const [key, { visited }] of schedules.groups) {
      if (schedules.visited - visited <= 2 * length) break;
      schedules.groups.delete(key);
    }
  }

  /**
   * Calls one member of a subscription's group if the group is due and one of its queues has work.
   * @returns true if that call has to wait for a later poll
   */
  private async callIfDue(poll: TenantPoll, one: Subscription, queues: readonly string[]) {
    const { clock } = this.deps;
    const { groups, visited } = poll.schedules;
    const key = one.mode === "fanout" ? one.name : [one.mode, one.group, ...queues].join("\0");
    const known = groups.get(key);
    const schedule = known ?? { nextMs: 0, calls: 0, failures: 0, isCalling: false, visited };
    schedule.visited = visited;
    if (groups.delete(key)) groups.set(key, schedule);
    if (schedule.isCalling || schedule.nextMs > clock.monotonicMs()) return false;
    const work = await this.findWork(poll, queues, schedule.calls);
    if (work === null || this.isStopped) return false;
    if (!this.hasSlot(one) || poll.visits > 2 * constants.notifierVisits) return true;
    const members = one.mode === "fanout" ? [one] : membersOf(poll, one, work.queue);
    const rotation = one.mode === "hash" ? Math.floor(clock.wallMs() / minuteMs) : schedule.calls;
    const member = members[rotation % members.length] as Subscription;
    groups.set(key, schedule);
    this.call(this.hasSlot(member) ? member : one, work, { schedule, members: members.length });
    return false;
  }

  /** Returns the first queue that has work, in round robin from the position `first`. */
  private async findWork({ tenant, depths }: TenantPoll, queues: readonly string[], first: number) {
    for (let i = 0; i < queues.length; i++) {
      const queue = queues[(first + i) % queues.length] as string;
      const depth =
        depths.get(queue) ?? (await this.depthOf(tenant, queue).catch(ignoreQueueError)) ?? 0;
      depths.set(queue, depth);
      if (depth > 0) return { queue, depth };
    }
    return null;
  }

  /** Returns the number of tasks that workers can claim now. */
  private async depthOf(tenant: string, name: string): Promise<number> {
    const key = `${tenant}\0${name}`;
    if (this.empty.has(key)) return 0;
    const { ready, paused, suspension } = await this.deps.admin.queue(tenant, name, "stale");
    if (ready === 0 && this.deps.isQuiet?.()) this.empty.add(key);
    return paused ? 0 : ready - (suspension?.heldByBreakers ?? 0);
  }

  /** A receiver holds no more slots than remain of its tenant's share. */
  private hasSlot(one: Subscription): boolean {
    return (this.receivers.get(receiverOf(one)) ?? 0) < this.slots.available(one.tenant);
  }

  private count(one: Subscription, change: 1 | -1): void {
    this.slots.add(one.tenant, change);
    const receiver = receiverOf(one);
    const calls = (this.receivers.get(receiver) ?? 0) + change;
    if (calls === 0) this.receivers.delete(receiver);
    else this.receivers.set(receiver, calls);
  }

  private call(
    member: Subscription,
    work: { readonly queue: string; readonly depth: number },
    { schedule, members }: { readonly schedule: CallSchedule; readonly members: number },
  ): void {
    const { tenant, name, url, intervalMs } = member;
    const { clock, sender, logger } = this.deps;
    const startedMs = clock.monotonicMs();
    const sentMs = clock.wallMs();
    const id = `ntf-${name}`;
    const message = {
      tenant,
      id: `${id}-${sentMs}`,
      url: new URL(url),
      body: bodyOf(id, work, sentMs),
    };
    schedule.isCalling = true;
    schedule.calls++;
    this.count(member, 1);
    void sender.send(message).then((failure) => {
      this.count(member, -1);
      schedule.isCalling = false;
      schedule.failures = failure === null ? 0 : schedule.failures + 1;
      // Back off once all members have failed. Retry-After is honored up to the maximum backoff.
      const doublings = Math.min(
        Math.floor(schedule.failures / members),
        constants.notifierDoublings,
      );
      const longestMs = intervalMs * 2 ** constants.notifierDoublings;
      const wantedMs = Math.min(failure?.delayMs ?? 0, longestMs);
      schedule.nextMs = startedMs + Math.max(intervalMs * 2 ** doublings, wantedMs);
      if (failure)
        logger.debug("subscriber notification failed", {
          host: message.url.host,
          why: failure.why,
        });
    });
  }
}

function receiverOf({ tenant, url }: Subscription): string {
  return `${tenant} ${/^\w+:\/*[^/?#]*/u.exec(url)?.[0]}`;
}

function membersOf(poll: TenantPoll, { mode, group }: Subscription, queue: string) {
  const peers = poll.subscriptions.filter((other) => other.mode === mode && other.group === group);
  // Comparing a hundred names takes about as long as a visit.
  for (const { queues } of peers) poll.visits += queues.length / 100;
  return peers.filter(({ queues }) => queues.includes(queue));
}

/** Builds a body with the Standard Webhooks fields `type` and `timestamp`, and those of codeQ. */
function bodyOf(
  notificationId: string,
  { queue, depth }: { readonly queue: string; readonly depth: number },
  sentMs: number,
): Buffer {
  const time = formatTime(sentMs);
  const body = {
    type: "queue.ready",
    timestamp: time,
    queue,
    eventType: queue,
    available: true,
    queueDepth: depth,
    claimUrl: "/v1/codeq/tasks/claim",
    sentAt: time,
    notificationId,
  };
  return Buffer.from(JSON.stringify(body));
}
