/** The queue module for ownership: its commands, their formats, and its rows. */

import { assert } from "../../../common/base/assert.ts";
import { ByteReader, DecodeError } from "../../../common/base/bytes.ts";
import {
  enumOf,
  field,
  listOf,
  nullable,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import {
  type CommandType,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import { decodeChildId, splitChildKey } from "../../../engine/queue/named-objects.ts";
import { omitGrowing, sumGrowth } from "../../../engine/queue/pools.ts";
import {
  type EditResourcesCommand,
  type EndOwnersCommand,
  edit,
  endOwners,
  endOwnersJob,
  groupGrowth,
  type Holding,
  type HoldingsResult,
  type LeaveGroupCommand,
  leave,
  noCapacity,
  type OwnedResource,
  type OwnerHeartbeat,
  type ReleaseCommand,
  type RenewOwnersCommand,
  type ResourcesResult,
  reissueUpTo,
  release,
  renewAll,
  resourceActions,
  revokeAll,
} from "./owners.ts";
import {
  addMember,
  createResource,
  ensureGroup,
  groupsOf,
  memberKey,
  ownershipPool,
  ownershipPrefixes,
  readMember,
  readResource,
  resourceKey,
  setOwner,
} from "./state.ts";

const ownedList = listOf(
  recordOf<OwnedResource>({ resource: field.latin1, token: field.varint, isLeaving: field.bool }),
);

const holdingCodec = recordOf<Holding>({
  code: field.u8,
  version: field.varint,
  resources: nullable(ownedList),
});

const heartbeatCodec = recordOf<OwnerHeartbeat>({
  group: field.latin1,
  member: field.utf8,
  leaseMs: field.varint,
  weight: field.varint,
  cap: field.varint,
  version: field.varint,
  isStandby: field.bool,
  resources: listOf(field.latin1),
});

const resourcesCodec = structCodec<ResourcesResult>("resources", {
  code: field.u8,
  count: field.varint,
});

const common = {
  admission: "settle",
  result: resourcesCodec,
} as const;

const done = (count: number): ResourcesResult => ({ kind: "resources", code: 0, count });

const renewOwners: CommandType<RenewOwnersCommand, HoldingsResult> = {
  ...common,
  ...structCodec<RenewOwnersCommand>("renewOwners", {
    tenant: field.latin1,
    heartbeats: listOf(heartbeatCodec),
  }),
  number: 50,
  result: structCodec<HoldingsResult>("holdings", { holdings: listOf(holdingCodec) }),
  growth: (state, { tenant, heartbeats }) => ({
    pool: ownershipPool,
    bytes: sumGrowth(heartbeats, (one) => groupGrowth(state, tenant, one)),
  }),
  withoutGrowth(state, command) {
    const growthOf = (one: OwnerHeartbeat) => groupGrowth(state, command.tenant, one);
    const part = omitGrowing(command.heartbeats, growthOf, noCapacity);
    if (!part) return null;
    return {
      command: { ...command, heartbeats: part.kept },
      complete: (result) => ({ ...result, holdings: part.complete(result.holdings) }),
    };
  },
  apply: (state, command, at) => ({ kind: "holdings", holdings: renewAll(state, command, at) }),
};

const releaseResources: CommandType<ReleaseCommand, ResourcesResult> = {
  ...common,
  ...structCodec<ReleaseCommand>("releaseResources", {
    tenant: field.latin1,
    group: field.latin1,
    member: field.utf8,
    items: listOf(recordOf({ resource: field.latin1, token: field.varint })),
  }),
  number: 51,
  apply: (state, command, at) => done(release(state, command, at)),
};

const leaveGroup: CommandType<LeaveGroupCommand, ResourcesResult> = {
  ...common,
  ...structCodec<LeaveGroupCommand>("leaveGroup", {
    tenant: field.latin1,
    memberships: listOf(recordOf({ group: field.latin1, member: field.utf8 })),
  }),
  number: 52,
  apply: (state, command, at) => done(leave(state, command, at)),
};

const editResources: CommandType<EditResourcesCommand, ResourcesResult> = {
  ...common,
  ...structCodec<EditResourcesCommand>("editResources", {
    tenant: field.latin1,
    group: field.latin1,
    action: enumOf(resourceActions),
    resources: listOf(field.latin1),
  }),
  number: 53,
  growth: (state, command) =>
    command.action === "add"
      ? { pool: ownershipPool, bytes: groupGrowth(state, command.tenant, command) }
      : null,
  apply: edit,
};

const endOwnersType: CommandType<EndOwnersCommand, ResourcesResult> = {
  ...common,
  ...structCodec<EndOwnersCommand>("endOwners", {}),
  number: 54,
  admission: "leader",
  apply: (state, _, at) => done(endOwners(state, at)),
};

function memberOf(key: string, row: Buffer) {
  const [group, id] = splitChildKey(key);
  return { group, member: readMember(decodeChildId(id), new ByteReader(row)) };
}

function resourceOf(key: string, row: Buffer) {
  const [group, name] = splitChildKey(key);
  return { group, resource: readResource(name, new ByteReader(row)) };
}

function rebalanceOf(key: string, row: Buffer) {
  if (!key.includes("\0")) throw new DecodeError("malformed group key");
  return { group: key.slice(1), rebalanceMs: new ByteReader(row).u48() };
}

export const ownershipModule = {
  commands: [renewOwners, releaseResources, leaveGroup, editResources, endOwnersType],
  rows: [
    {
      prefix: ownershipPrefixes.rebalance,
      memory: ownershipPool,
      load(state, key, row) {
        const { group, rebalanceMs } = rebalanceOf(key, row);
        ensureGroup(state, group).rebalanceMs = rebalanceMs;
      },
      recover: recoverIfValid(rebalanceOf),
    },
    {
      prefix: ownershipPrefixes.member,
      memory: ownershipPool,
      load(state, key, row) {
        const { group, member } = memberOf(key, row);
        addMember(state, ensureGroup(state, group), member);
      },
      recover: recoverIfValid(memberOf),
    },
    {
      prefix: ownershipPrefixes.resource,
      memory: ownershipPool,
      load(state, key, row) {
        const { group, resource } = resourceOf(key, row);
        const found = ensureGroup(state, group);
        // Member rows are loaded before resource rows. Resources share their strings.
        const shared = (id: string) => found.members.get(id)?.id ?? id;
        const kept = Object.assign(createResource(state, found, resource.name), resource);
        kept.next = shared(kept.next);
        setOwner(found, kept, shared(kept.owner));
      },
      recover: recoverIfValid(resourceOf),
    },
  ],
  leaderJob: endOwnersJob,
  historyLost: revokeAll,
  tokensOvertaken: reissueUpTo,
  check(state, rows) {
    const prefixes: readonly string[] = Object.values(ownershipPrefixes);
    const stored = new Set([...rows.keys()].filter((key) => prefixes.includes(key.charAt(0))));
    let expected = 0;
    for (const group of groupsOf(state).byKey.values()) {
      assert(group.members.size + group.resources.size > 0, "no empty group", group.name);
      for (const id of group.members.keys()) {
        assert(stored.has(memberKey(group, id)), "a member has its row", id);
      }
      for (const resource of group.resources.values()) {
        const { name, owner } = resource;
        assert(stored.has(resourceKey(group, name)), "a resource has its row", name);
        const isOwned = owner === "" || group.members.get(owner)?.owned.has(resource) === true;
        assert(isOwned, "an owner is a member", name, owner);
      }
      const owned = [...group.members.values()].reduce((sum, one) => sum + one.owned.size, 0);
      const ownedAll = [...group.resources.values()].filter(({ owner }) => owner !== "").length;
      assert(owned === ownedAll, "owned resources add up", owned, ownedAll);
      expected += group.members.size + group.resources.size;
      if (group.rebalanceMs === 0) continue;
      expected++;
      assert(stored.has(ownershipPrefixes.rebalance + group.key), "a pending rebalance is stored");
    }
    assert(expected === stored.size, "every row belongs to a group", expected, stored.size);
  },
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    ownership: typeof ownershipModule;
  }
}
