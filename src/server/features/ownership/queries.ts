/**
 * Queries on ownership groups. Arguments and results are JSON, so property names are wire names.
 */
import type { State } from "../../../engine/queue/state/state.ts";
import { type PageArgs, pagePart, type Query } from "../../../engine/shard/queries/query.ts";
import { findGroup, type Group, groupsOf, sortedResources } from "./state.ts";

export interface GroupCounts {
  readonly group: string;
  readonly members: number;
  readonly resources: number;
  /** Resources that have no owner and are not paused. */
  readonly unowned: number;
}

export interface GroupView extends GroupCounts {
  /** Ordered by name. */
  readonly memberList: readonly {
    readonly member: string;
    readonly owned: number;
    readonly weight: number;
    readonly isStandby: boolean;
    readonly version: number;
  }[];
  /** Ordered by name. */
  readonly resourceList: readonly {
    readonly resource: string;
    /** "" if the resource has no owner. */
    readonly owner: string;
    readonly token: number;
    readonly sinceMs: number;
    readonly isPaused: boolean;
  }[];
}

export interface GroupName {
  readonly tenant: string;
  readonly group: string;
}

export interface MemberVersionsArgs {
  readonly tenant: string;
  readonly members: readonly { readonly group: string; readonly member: string }[];
}

/** Copies the group in one step, so that the view is consistent. */
function viewGroup(state: State, args: GroupName): GroupView | null {
  const group = findGroup(state, args.tenant, args.group);
  if (!group) return null;
  const summary = summaryOf(group);
  const memberList = [...group.members.values()].map(
    ({ id, owned, weight, isStandby, version }) => {
      return { member: id, owned: owned.size, weight, isStandby, version };
    },
  );
  const resourceList = sortedResources(group)
    .filter(({ isRemoved }) => !isRemoved)
    .map(({ name: resource, owner, token, sinceMs, isPaused }) => {
      return { resource, owner, token, sinceMs: state.wall.of(sinceMs), isPaused };
    });
  memberList.sort((a, b) => (a.member < b.member ? -1 : 1));
  return { ...summary, memberList, resourceList };
}

function summaryOf({ name, members, resources }: Group): GroupCounts {
  let unowned = 0;
  for (const { owner, isPaused } of resources.values()) if (owner === "" && !isPaused) unowned++;
  return { group: name, members: members.size, resources: resources.size, unowned };
}

export const groupsQuery: Query<PageArgs, readonly GroupCounts[]> = {
  name: "groups",
  *run({ state }, args) {
    return yield* pagePart(yield* groupsOf(state).page(args), summaryOf);
  },
};

/** Reads one group. The result is null if the group is not in use. */
export const groupQuery: Query<GroupName, GroupView | null> = {
  name: "group",
  run: ({ state }, args) => viewGroup(state, args),
};

/** Returns the version of each member's assignment, or 0 for a non-member. */
export const memberVersionsQuery: Query<MemberVersionsArgs, readonly number[]> = {
  name: "memberVersions",
  run: ({ state }, { tenant, members }) =>
    members.map(({ group, member }) => {
      return findGroup(state, tenant, group)?.members.get(member)?.version ?? 0;
    }),
};
