/**
 * Elections, each stored in the shard that its name hashes to. Commands are always forwarded, so a
 * client talks to one node about all its elections. Watches use the local replica.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Clock, Histogram } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { namedKey } from "../../../engine/queue/named-objects.ts";
import { poolFullText } from "../../../engine/queue/pools.ts";
import {
  type CommandWith,
  mergePage,
  type PageBounds,
  pageArgs,
  type ShardClient,
  type SubmitOptions,
} from "../../router/shard-client.ts";
import type { WaitOptions } from "../../router/watches.ts";
import type { NotificationsResult, NotifyCommand } from "./notifications.ts";
import {
  type ElectionView,
  electionsQuery,
  electionViewBytes,
  type NotificationView,
  notificationsQuery,
} from "./queries.ts";
import { electionPool } from "./state.ts";
import type { Bid, BidOutcome, Candidacy, ElectionsResult } from "./terms.ts";

export type { Bid, BidOutcome, Candidacy, ElectionView, NotificationView };

interface ElectionsDeps {
  readonly shards: ShardClient;
  readonly clock: Clock;
  readonly campaignSeconds?: Histogram;
}

/** The state of an election that a watching caller has already seen. */
export interface KnownElection {
  readonly election: string;
  /** 0 if the caller has seen nothing. */
  readonly version: number;
  /** The number of the last notification seen, or null to receive none. */
  readonly notificationsAfter: number | null;
}

export type WatchedElection = ElectionView & {
  readonly newNotifications: readonly NotificationView[];
};

type Notification = Omit<NotifyCommand, "kind" | "tenant">;

/** The approximate size of a bid in the log. */
const bidBytes = 64;
const errors = {
  overloaded:
    `too many elections, candidates or notifications: a tenant can have ${constants.elections} elections per shard, ` +
    `each with ${constants.electionCandidates} candidates and ${constants.electionNotifications} notifications; ` +
    `or ${poolFullText(electionPool)}`,
  lease_lost: "this term is over",
};

export class ElectionService {
  private readonly deps: ElectionsDeps;

  constructor(deps: ElectionsDeps) {
    this.deps = deps;
  }

  /**
   * Campaigns in elections and renews the terms that the candidates hold.
   * @returns an outcome for each bid, in order; an error if it was rejected or its shard failed
   */
  async campaign(tenant: string, bids: readonly Bid[]): Promise<(BidOutcome | QueueError)[]> {
    const { clock, campaignSeconds, shards } = this.deps;
    const startMs = clock.monotonicMs();
    const outcomes = await shards.submitEach(
      tenant,
      bids,
      { nameOf, errors },
      async (shard, own) => {
        const command = { kind: "campaign", tenant, bids: own } as const;
        const bytes = own.length * bidBytes;
        return (await shards.submit(shard, command, { bytes })).outcomes;
      },
    );
    campaignSeconds?.observe((clock.monotonicMs() - startMs) / 1000);
    return outcomes;
  }

  /** Ends candidacies and terms immediately, and returns the number of elections vacated. */
  async resign(tenant: string, candidacies: readonly Candidacy[]): Promise<number> {
    let count = 0;
    const { shards } = this.deps;
    await shards.forEachShard(tenant, candidacies, nameOf, async (shard, own) => {
      const command = { kind: "resign", tenant, candidacies: own } as const;
      const bytes = own.length * bidBytes;
      const result = await shards.submit(shard, command, { bytes });
      count += result.count;
    });
    return count;
  }

  /**
   * Ends the holder's term. The holder finds out at its next renewal.
   * @throws QueueError not_found if the election has no holder
   */
  async depose(tenant: string, election: string): Promise<void> {
    const hasEffect = ({ count }: { readonly count: number }) => count > 0;
    if ((await this.submit({ kind: "depose", tenant, election }, { hasEffect })) > 0) return;
    throw new QueueError("not_found", "the election has no holder");
  }

  // Notifications

  /** Returns whether the notification is stored until it is handled. */
  async notify(tenant: string, notification: Notification): Promise<boolean> {
    const command = { kind: "notify", tenant, ...notification } as const;
    return (await this.submit(command, { bytes: notification.payload.length })) > 0;
  }

  /**
   * Acknowledges or fails notifications on behalf of the holder.
   * @throws QueueError lease_lost if the term has ended
   */
  settleNotifications(
    tenant: string,
    election: string,
    token: number,
    items: readonly { readonly number: number; readonly error: string }[],
  ): Promise<number> {
    const command = { kind: "settleNotifications", tenant, election, token, items } as const;
    return this.submit(command, { bytes: items.length * bidBytes });
  }

  /** Makes failed notifications pending again, and returns their number. */
  retryNotifications(tenant: string, election: string): Promise<number> {
    const command = { kind: "retryNotifications", tenant, election } as const;
    return this.submit(command);
  }

  /** Submits a command for one election, and returns the count in its result. */
  private async submit(
    command: CommandWith<NotificationsResult | ElectionsResult> & {
      tenant: string;
      election: string;
    },
    options?: SubmitOptions<{ readonly count: number }>,
  ): Promise<number> {
    const { shards } = this.deps;
    const shard = shards.shardOf(command.tenant, command.election);
    return (await shards.submit(shard, command, { ...options, errors })).count;
  }

  // Reads

  async list(tenant: string, page: PageBounds) {
    const args = { kind: "page", ...pageArgs(tenant, page) } as const;
    const { items, next } = mergePage(
      await this.deps.shards.queryAvailable(electionsQuery, args, page),
      page,
      nameOf,
      electionViewBytes,
    );
    return { elections: items, next };
  }

  /** Lists notifications in the order in which they were sent. */
  async notifications(
    tenant: string,
    election: string,
    filter: { readonly after: number; readonly isFailed: boolean; readonly limit: number },
  ): Promise<readonly NotificationView[]> {
    const { shards } = this.deps;
    const args = { tenant, election, ...filter, bytes: constants.notificationResponseBytes };
    return shards.query(shards.shardOf(tenant, election), notificationsQuery, args);
  }

  /** Returns the current state of an election, which is empty if it is unused. */
  async read(tenant: string, election: string): Promise<ElectionView> {
    const { shards } = this.deps;
    const args = { kind: "named", tenant, names: [election] } as const;
    const [view] = await shards.query(shards.shardOf(tenant, election), electionsQuery, args);
    return view ?? emptyView(election);
  }

  /** Waits for changes that the caller has not seen. Resolves with an empty list on timeout. */
  async watch(
    tenant: string,
    known: readonly KnownElection[],
    wait: WaitOptions,
  ): Promise<readonly WatchedElection[]> {
    const topics = known.map(({ election }) => namedKey(tenant, election));
    const readChanges = () => this.readChanges(tenant, known);
    return this.deps.shards.watch(tenant, known.map(nameOf), { ...wait, readChanges, topics });
  }

  private async readChanges(
    tenant: string,
    known: readonly KnownElection[],
  ): Promise<readonly WatchedElection[]> {
    const found: WatchedElection[] = [];
    let bytes = 0;
    await this.deps.shards.forEachShard(tenant, known, nameOf, async (shard, own) => {
      const names = [...new Set(own.map(nameOf))];
      const reads = this.deps.shards.routes.reads(shard);
      const args = { kind: "named", tenant, names } as const;
      let views = await reads.query(electionsQuery, args);
      // The local replica may not have an election yet that the caller has just created.
      if (own.some(({ version }) => version > 0) && views.length < names.length) {
        await reads.barrier();
        views = await reads.query(electionsQuery, args);
      }
      const byName = new Map(views.map((view) => [view.election, view]));
      for (const { election, version, notificationsAfter } of own) {
        const view = byName.get(election) ?? emptyView(election);
        const isNewer = view.version > version || (view.version === 0 && version > 0);
        const hasNotifications =
          notificationsAfter !== null && view.lastNotification > notificationsAfter;
        if (!isNewer && !hasNotifications) continue;
        // The caller has not seen the other changes, so its next watch returns them at once.
        if (bytes >= constants.listBytes) break;
        const newNotifications = hasNotifications
          ? await reads.query(notificationsQuery, {
              tenant,
              election,
              after: notificationsAfter,
              isFailed: false,
              limit: constants.notificationsPerResponse,
              bytes: constants.notificationResponseBytes,
            })
          : [];
        found.push({ ...view, newNotifications });
        bytes += electionViewBytes(view);
        for (const { payload } of newNotifications) bytes += payload.length + 64;
      }
    });
    return found;
  }
}

function emptyView(election: string): ElectionView {
  return {
    election,
    holder: "",
    token: 0,
    value: "",
    sinceMs: 0,
    isDeposed: false,
    version: 0,
    candidates: [],
    notifications: 0,
    failedNotifications: 0,
    lastNotification: 0,
  };
}

function nameOf({ election }: { readonly election: string }): string {
  return election;
}
