/**
 * Live updates of tasks and queues, for listeners on any node. Task processing records nothing for
 * listeners. Instead, if anything was committed, what they last received is compared with the
 * current state a few times a second. Updates are therefore states, not transitions, and a slow
 * reader gets fewer. Only a task's output is sent completely.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { activityTopics, type ClusterActivity } from "../remote/activity.ts";
import type { Router, TaskView } from "../router.ts";
import { isUnavailable, type MissingShards, missingShardsOf } from "../shard-survey.ts";
import { TenantShares } from "../tenant-shares.ts";
import type { Admin, QueueView } from "./admin.ts";
import { type FeedDeps, QueueFeed } from "./queue-feed.ts";
import type { TaskHistories, TaskHistoryView } from "./task-history.ts";

/** An update. Each is sent with a position from which a new stream can resume. */
export type LiveEvent =
  | { readonly kind: "task"; readonly task: TaskView; readonly history: TaskHistoryView | null }
  | { readonly kind: "output"; readonly json: string }
  | { readonly kind: "gone" }
  | { readonly kind: "queue"; readonly queue: QueueView }
  /** The changes after the requested position are unknown on this node. */
  | { readonly kind: "lost" }
  /** No change; only the position is sent. */
  | { readonly kind: "here" };

export interface LiveListener {
  readonly tenant: string;
  /** The 16-byte id of a task, or null to watch queues. */
  readonly task: Uint8Array | null;
  /** One queue, or null for all that the listener may see. */
  readonly queue: string | null;
  readonly allowed: ReadonlySet<string> | null;
  /** The position at which to resume, or null. */
  readonly after: string | null;
  /** Returns false while the reader applies backpressure. */
  isReady(): boolean;
  send(event: LiveEvent, position: string): void;
}

export type LiveEvents = Pick<LiveEventPoller, "listen">;

export interface LiveDeps extends FeedDeps, Pick<Effects, "clock" | "timers"> {
  readonly router: Pick<Router, "task" | "nodeBudget"> &
    FeedDeps["router"] & { readonly activity?: ClusterActivity };
  readonly admin: Pick<Admin, "queue">;
  readonly histories: TaskHistories;
}

const pollMs = 200;
const queuesMs = 1_000;
/**
 * Scans of a tenant's queues take at most a fiftieth of the time, but the pause between scans never
 * exceeds `queuesMsMax`.
 */
const queuesPauseFactor = 50;
const queuesMsMax = 5_000;
/** The number of polls after the last commit, which may not be applied yet at the first. */
const pollsAfterCommit = 5;
/** Maximum number of queues reported to one listener per scan. */
const queuesAtOnce = 100;
/** The number of feeds above which those without listeners are evicted. */
const idleFeeds = 100;

interface Subscriber {
  readonly listener: LiveListener;
  /** For a task: the version tag of the state last sent, and the position in its output. */
  tag: string;
  outputAt: number;
  /** Whether `sendTask` is in progress. A second call would send the same output. */
  isSending: boolean;
  /** For queues: the number of the last change sent. */
  change: number;
}

/**
 * The listeners of one tenant. Each tenant is polled independently, because its reads queue behind
 * its requests.
 */
class TenantListeners {
  readonly all = new Set<Subscriber>();
  committed = -1;
  pollsLeft = 0;
  queuesAtMs = 0;
  queuesPauseMs = queuesMs;
}

export class LiveEventPoller {
  private readonly deps: LiveDeps;
  private readonly tenants = new Map<string, TenantListeners>();
  private readonly feeds = new Map<string, QueueFeed>();
  private readonly shares: TenantShares;

  constructor(deps: LiveDeps) {
    this.deps = deps;
    this.shares = new TenantShares(deps.router.nodeBudget.buffers.liveListeners);
  }

  /**
   * Starts sending updates, beginning with the current state of the task or single queue.
   * @returns a promise that resolves after the first update, and a function that unsubscribes
   * @throws QueueError overloaded if there are too many listeners
   */
  listen(listener: LiveListener): { readonly first: Promise<void>; stop(): void } {
    const { tenant } = listener;
    if (this.shares.of(tenant) >= constants.liveListenersPerTenant || !this.shares.tryAdd(tenant)) {
      throw new QueueError("overloaded", "too many event listeners", { retryAfterSeconds: 5 });
    }
    const [tag, outputAt] = splitPosition(listener.after ?? "");
    const subscriber: Subscriber = { listener, tag, outputAt, isSending: false, change: 0 };
    const own = this.tenants.get(tenant) ?? this.watch(tenant, new TenantListeners());
    const { all } = own;
    all.add(subscriber);
    const first = listener.task ? this.sendTask(subscriber, own) : this.beginQueues(subscriber);
    const stop = () => {
      if (all.delete(subscriber)) this.shares.add(tenant, -1);
    };
    return { first, stop };
  }

  /** Polls a tenant until it has no listeners. */
  private watch(tenant: string, own: TenantListeners): TenantListeners {
    this.tenants.set(tenant, own);
    this.deps.timers.after(pollMs, () => {
      const over = (): void => {
        if (own.all.size > 0) this.watch(tenant, own);
        else this.tenants.delete(tenant);
      };
      // Ignore errors such as a missing leader; the next poll retries.
      this.poll(tenant, own).then(over, over);
    });
    return own;
  }

  private async poll(tenant: string, own: TenantListeners): Promise<void> {
    const { clock, routes, router } = this.deps;
    const replicas = routes.replicas();
    const committed = replicas.reduce((sum, { group }) => sum + group.commitIndex, 0);
    if (committed !== own.committed) own.pollsLeft = pollsAfterCommit;
    own.committed = committed;
    const pollsRemote = !routes.holdsAll && !router.activity?.isQuiet(activityTopics.log);
    const isDue = clock.monotonicMs() - own.queuesAtMs >= own.queuesPauseMs;
    if (own.pollsLeft === 0 && !(pollsRemote && isDue)) return;
    // The last poll must include a scan of the queues.
    if (own.pollsLeft > (isDue ? 0 : 1)) own.pollsLeft--;
    for (const subscriber of own.all)
      if (subscriber.listener.task) await this.sendTask(subscriber, own).catch(ifUnavailable);
    if (!isDue) return;
    own.queuesAtMs = clock.monotonicMs();
    if ([...own.all].some(({ listener }) => !listener.task)) await this.sendQueues(tenant, own);
    const tookMs = clock.monotonicMs() - own.queuesAtMs;
    own.queuesPauseMs = Math.min(Math.max(queuesMs, queuesPauseFactor * tookMs), queuesMsMax);
  }

  // One task

  /** A listener that stays behind is polled again, even if nothing more is committed. */
  private async sendTask(subscriber: Subscriber, own: TenantListeners): Promise<void> {
    let isCurrent = false;
    try {
      if (subscriber.isSending || !subscriber.listener.isReady()) return;
      subscriber.isSending = true;
      isCurrent = await this.sendTaskChanges(subscriber).finally(() => {
        subscriber.isSending = false;
      });
    } finally {
      if (!isCurrent) own.pollsLeft = Math.max(own.pollsLeft, 1);
    }
  }

  /** Returns false if the reader's backpressure has stopped it. */
  private async sendTaskChanges(subscriber: Subscriber): Promise<boolean> {
    const { router, histories } = this.deps;
    const { listener } = subscriber;
    const id = listener.task as Uint8Array;
    const [tag, outputBytes] = splitPosition(await histories.versionTag(listener.tenant, id));
    if (tag === subscriber.tag && outputBytes <= subscriber.outputAt) return true;
    if (tag === "") {
      [subscriber.tag, subscriber.outputAt] = ["", 0];
      listener.send({ kind: "gone" }, "");
      return true;
    }
    const task = await router.task(listener.tenant, id, "stale").catch(ifGone);
    // A task of another queue may have taken the id of an idempotency key.
    if (task === null || listener.allowed?.has(task.queue) === false) return true;
    // The output is read after the state and sent before it, so that a final state follows all of it.
    if (!(await this.sendOutput(subscriber, id))) return false;
    if (tag === subscriber.tag) return true;
    const history = await histories.read(listener.tenant, id, "rest");
    subscriber.tag = tag;
    listener.send({ kind: "task", task, history }, joinPosition(tag, subscriber.outputAt));
    return true;
  }

  private async sendOutput(subscriber: Subscriber, id: Uint8Array): Promise<boolean> {
    const { listener } = subscriber;
    while (listener.isReady()) {
      const read = await this.deps.histories.readOutput(listener.tenant, id, subscriber.outputAt);
      for (const { json, position } of read.chunks)
        listener.send({ kind: "output", json }, joinPosition(subscriber.tag, position));
      subscriber.outputAt = read.position;
      if (!read.hasMore) return true;
    }
    return false;
  }

  // Queues

  private async beginQueues(subscriber: Subscriber): Promise<void> {
    const { listener } = subscriber;
    const feed = this.feedOf(listener.tenant);
    await feed.refresh();
    const change = listener.after === null ? null : feed.changeAt(listener.after);
    subscriber.change = change ?? feed.change;
    if (listener.queue !== null && change === null) {
      const queue = await this.readQueue(listener.tenant, listener.queue);
      listener.send({ kind: "queue", queue }, feed.positionAt(feed.change));
      return;
    }
    const isLost = listener.after !== null && change === null;
    listener.send({ kind: isLost ? "lost" : "here" }, feed.positionAt(subscriber.change));
    if (change !== null) await this.sendChanges(subscriber, feed, new Map());
  }

  private async sendQueues(tenant: string, own: TenantListeners): Promise<void> {
    const { all } = own;
    const feed = this.feedOf(tenant);
    await feed.refresh();
    // A shard may return without any commit.
    if (feed.isPartial) own.pollsLeft = Math.max(own.pollsLeft, 1);
    const views = new Map<string, Promise<QueueView>>();
    for (const subscriber of all) {
      if (!subscriber.listener.task) await this.sendChanges(subscriber, feed, views);
    }
  }

  /** @param views - the queues already read for other listeners in this poll */
  private async sendChanges(
    subscriber: Subscriber,
    feed: QueueFeed,
    views: Map<string, Promise<QueueView>>,
  ): Promise<void> {
    const { listener } = subscriber;
    const { tenant, allowed, queue: only } = listener;
    const isVisible = (name: string) =>
      (only === null || only === name) && allowed?.has(name) !== false;
    const search = feed.since(subscriber.change, isVisible, queuesAtOnce);
    const event = await this.deps.router.inSlices(tenant, search);
    for (const [name, change] of event.changes) {
      if (!listener.isReady()) return;
      const view = views.get(name) ?? this.readQueue(tenant, name);
      views.set(name, view);
      const queue = await view;
      subscriber.change = change;
      listener.send({ kind: "queue", queue }, feed.positionAt(change));
    }
    subscriber.change = event.until;
  }

  private async readQueue(tenant: string, name: string): Promise<QueueView> {
    const missing: MissingShards = new Set();
    const view = await this.deps.admin.queue(tenant, name, "stale", missing);
    return { ...view, ...missingShardsOf(missing) };
  }

  private feedOf(tenant: string): QueueFeed {
    const known = this.feeds.get(tenant);
    // Keep the map in least-recently-used order.
    this.feeds.delete(tenant);
    const feed = known ?? new QueueFeed(tenant, this.deps);
    this.feeds.set(tenant, feed);
    if (this.feeds.size > idleFeeds) this.forgetFeed();
    return feed;
  }

  private forgetFeed(): void {
    for (const tenant of this.feeds.keys()) {
      if (this.tenants.has(tenant)) continue;
      this.feeds.delete(tenant);
      return;
    }
  }
}

/** A task's position, like its version tag, ends with `~` and the bytes of its output, if any. */
function splitPosition(position: string): [tag: string, outputAt: number] {
  const [, tag = position, bytes = 0] = /^(.*)~(\d{1,9})$/u.exec(position) ?? [];
  return [tag, Number(bytes)];
}

function joinPosition(tag: string, outputAt: number): string {
  return outputAt === 0 ? tag : `${tag}~${outputAt}`;
}

/** The task is polled again, and holds up no listener of another shard. */
function ifUnavailable(error: unknown): void {
  if (!isUnavailable(error)) throw error;
}

function ifGone(error: unknown): null {
  if (error instanceof QueueError && error.code === "not_found") return null;
  throw error;
}
