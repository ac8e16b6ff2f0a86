/** Ownership groups, each stored in the shard that its name hashes to. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { poolFullText } from "../../../engine/queue/pools.ts";
import {
  type CommandWith,
  mergePage,
  type PageBounds,
  pageArgs,
  type ShardClient,
} from "../../router/shard-client.ts";
import type { WaitOptions } from "../../router/watches.ts";
import type {
  GroupMembership,
  Holding,
  OwnerHeartbeat,
  ReleaseCommand,
  ResourceEdit,
  ResourcesResult,
} from "./owners.ts";
import { type GroupView, groupQuery, groupsQuery, memberVersionsQuery } from "./queries.ts";
import { memberTopic, ownershipPool } from "./state.ts";

export type { GroupMembership, GroupView, Holding, OwnerHeartbeat, ResourceEdit };

/** The version of its assignment that a watching member has already seen. */
export interface KnownMember extends GroupMembership {
  readonly version: number;
}

/** The approximate size of a renewal in the log, without the names of new resources. */
const renewalBytes = 96;
const errors = {
  rate_limited: "the request adds or returns too many resources: renew this member in another one",
  overloaded:
    `too many groups, members or resources: a tenant can have ${constants.groups} groups per shard, ` +
    `each with ${constants.groupMembers} members and ${constants.groupResources} resources; ` +
    `or ${poolFullText(ownershipPool)}`,
};

export class OwnershipService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /**
   * Returns an outcome for each renewal, in order; an error if it was rejected or its shard failed.
   */
  async renew(
    tenant: string,
    heartbeats: readonly OwnerHeartbeat[],
  ): Promise<(Holding | QueueError)[]> {
    const outcomes: (Holding | QueueError)[] = [];
    let pending = [...heartbeats.entries()];
    for (let i = 0; i < constants.renewalCommands && pending.length > 0; i++) {
      const results = await this.renewOnce(
        tenant,
        pending.map(([, beat]) => beat),
      );
      pending = pending.filter(([index], at) => {
        const outcome = results[at] as Holding | QueueError;
        outcomes[index] = outcome;
        return outcome instanceof QueueError && outcome.code === "rate_limited";
      });
    }
    return outcomes;
  }

  private renewOnce(tenant: string, heartbeats: readonly OwnerHeartbeat[]) {
    return this.shards.submitEach(
      tenant,
      heartbeats,
      { nameOf: groupOf, errors },
      async (shard, own) => {
        const command = { kind: "renewOwners", tenant, heartbeats: own } as const;
        let bytes = own.length * renewalBytes;
        for (const { resources } of own) for (const name of resources) bytes += name.length + 2;
        return (await this.shards.submit(shard, command, { bytes })).holdings;
      },
    );
  }

  /** Removes members from their groups, and returns their number. */
  async leave(tenant: string, memberships: readonly GroupMembership[]): Promise<number> {
    let count = 0;
    await this.shards.forEachShard(tenant, memberships, groupOf, async (shard, own) => {
      const command = { kind: "leaveGroup", tenant, memberships: own } as const;
      const left = await this.count(shard, command, own.length * renewalBytes);
      count += left;
    });
    return count;
  }

  /** Releases resources, and returns how many of them the member owned. */
  release(tenant: string, from: Omit<ReleaseCommand, "kind" | "tenant">): Promise<number> {
    const shard = this.shards.shardOf(tenant, from.group);
    const command = { kind: "releaseResources", tenant, ...from } as const;
    return this.count(shard, command, from.items.length * renewalBytes);
  }

  /** Applies an action to resources, and returns how many changed. */
  edit(
    tenant: string,
    group: string,
    action: ResourceEdit,
    resources: readonly string[],
  ): Promise<number> {
    const shard = this.shards.shardOf(tenant, group);
    const command = { kind: "editResources", tenant, group, action, resources } as const;
    return this.count(shard, command, resources.length * renewalBytes);
  }

  private async count(
    shard: number,
    command: CommandWith<ResourcesResult>,
    bytes: number,
  ): Promise<number> {
    return (await this.shards.submit(shard, command, { bytes, errors })).count;
  }

  async list(tenant: string, page: PageBounds) {
    const parts = await this.shards.queryAvailable(groupsQuery, pageArgs(tenant, page), page);
    const { items, next } = mergePage(parts, page, ({ group }) => group);
    return { groups: items, next };
  }

  /** @throws QueueError not_found if the group is not in use */
  async read(tenant: string, group: string): Promise<GroupView> {
    const { shards } = this;
    const view = await shards.query(shards.shardOf(tenant, group), groupQuery, { tenant, group });
    if (view) return view;
    throw new QueueError("not_found", "no such group");
  }

  /** Waits for assignments to change, and returns the affected members with their new versions. */
  async watch(
    tenant: string,
    known: readonly KnownMember[],
    wait: WaitOptions,
  ): Promise<readonly KnownMember[]> {
    const topics = known.map(({ group, member }) => memberTopic(tenant, group, member));
    const readChanges = () => this.readChanges(tenant, known);
    return this.shards.watch(tenant, known.map(groupOf), { ...wait, readChanges, topics });
  }

  private async readChanges(
    tenant: string,
    known: readonly KnownMember[],
  ): Promise<readonly KnownMember[]> {
    const found: KnownMember[] = [];
    const { shards } = this;
    await shards.forEachShard(tenant, known, groupOf, async (shard, own) => {
      const versions = await shards.queryStale(shard, memberVersionsQuery, {
        tenant,
        members: own,
      });
      for (const [i, one] of own.entries()) {
        const version = versions[i] ?? 0;
        if (version > one.version) found.push({ ...one, version });
      }
    });
    return found;
  }
}

function groupOf({ group }: GroupMembership): string {
  return group;
}
