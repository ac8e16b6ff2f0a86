/**
 * Resource ownership: members renew their leases, and resources are reassigned as members join and
 * leave.
 *
 * Invariant: a resource moves to another member only after its owner has released it or left, or
 * after the owner's lease has certainly gone unrenewed for its whole length.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { heldUntil } from "../../../engine/queue/commands/time-anchor.ts";
import type { LeaderJob, LogPosition } from "../../../engine/queue/module.ts";
import { createRowBudget, namedKey, type RowBudget } from "../../../engine/queue/named-objects.ts";
import { sumGrowth } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { assignResources } from "./assignment.ts";
import {
  addMember,
  createResource,
  dropIfEmpty,
  dropResource,
  ensureGroup,
  findGroup,
  type Group,
  groupBytes,
  groupsOf,
  memberBytes,
  memberExpiryMs,
  memberKey,
  putMember,
  putResource,
  type Resource,
  type ResourceOwner,
  removeMember,
  resourceBytes,
  setOwner,
  setRebalanceTime,
  sortedResources,
} from "./state.ts";

/** Renews a member's lease and states how many resources it may own. */
export interface OwnerHeartbeat {
  readonly group: string;
  /** A unique member id that is never reused. */
  readonly member: string;
  readonly leaseMs: number;
  readonly weight: number;
  /** The maximum number of resources; 0 for no limit. */
  readonly cap: number;
  readonly isStandby: boolean;
  /** The version of the assignment that the member has; 0 if it has none. */
  readonly version: number;
  /** Resources to add to the group. */
  readonly resources: readonly string[];
}

export interface RenewOwnersCommand {
  readonly kind: "renewOwners";
  readonly tenant: string;
  readonly heartbeats: readonly OwnerHeartbeat[];
}

export interface OwnedResource {
  readonly resource: string;
  readonly token: number;
  /** Whether the resource is being revoked. The owner must finish its work and release it. */
  readonly isLeaving: boolean;
}

export interface Holding {
  /** 0, or an error code number. */
  readonly code: number;
  readonly version: number;
  /** null if the member already has this version. */
  readonly resources: readonly OwnedResource[] | null;
}

export const noCapacity: Holding = {
  code: errorCodes.overloaded.number,
  version: 0,
  resources: null,
};

export interface HoldingsResult {
  readonly kind: "holdings";
  readonly holdings: readonly Holding[];
}

export interface ReleaseCommand {
  readonly kind: "releaseResources";
  readonly tenant: string;
  readonly group: string;
  readonly member: string;
  readonly items: readonly { readonly resource: string; readonly token: number }[];
}

export interface GroupMembership {
  readonly group: string;
  readonly member: string;
}

export interface LeaveGroupCommand {
  readonly kind: "leaveGroup";
  readonly tenant: string;
  readonly memberships: readonly GroupMembership[];
}

export const resourceActions = ["add", "remove", "pause", "resume"] as const;
export type ResourceEdit = (typeof resourceActions)[number];

export interface EditResourcesCommand {
  readonly kind: "editResources";
  readonly tenant: string;
  readonly group: string;
  readonly action: ResourceEdit;
  readonly resources: readonly string[];
}

/** Removes members whose leases have expired, and runs pending rebalances. */
export interface EndOwnersCommand {
  readonly kind: "endOwners";
}

export interface ResourcesResult {
  readonly kind: "resources";
  readonly code: number;
  readonly count: number;
}

// Rebalancing

/** Rebalances as far as the budget allows, and leaves the rest to the leader's job. */
function rebalance(state: State, group: Group, at: LogPosition, budget: RowBudget): void {
  const max = budget.left;
  let isDone = false;
  if (max > 0) {
    const moves = planMoves(state, group, at, max);
    isDone = grantAll(state, group, at, budget) && moves <= max;
    budget.left -= Math.min(moves, max);
  }
  setRebalanceTime(state, group, isDone ? 0 : state.counters.timeMs);
  if (!isDone) scheduleExpiry(state, state.counters.timeMs);
}

/** Changes the planned owners of up to `max` resources. Returns how many, plus 1 if more remain. */
function planMoves(state: State, group: Group, at: LogPosition, max: number): number {
  const resources = sortedResources(group).filter(({ isPaused }) => !isPaused);
  const owners = resources.map(({ next }) => next);
  const moves = assignResources([...group.members.values()].filter(isPresent), owners, max + 1);
  let left = max;
  for (const [i, next] of moves) {
    if (left-- <= 0) break;
    const resource = resources[i] as Resource;
    resource.next = next;
    putResource(state, group, resource);
    // The current owner must now release it, or may keep it after all.
    bumpVersion(state, group, resource.owner, at);
  }
  return moves.size;
}

/**
 * Grants the free resources, and removes the departed members that have none left.
 * @returns false if the budget did not suffice
 */
function grantAll(state: State, group: Group, at: LogPosition, budget: RowBudget): boolean {
  const free: Resource[] = [];
  for (const resource of sortedResources(group)) {
    if (isFree(state, group, resource) && free.push(resource) > Math.ceil(budget.left)) break;
  }
  const some = free.slice(0, Math.ceil(budget.left));
  for (const resource of some) grantIfFree(state, group, resource, at);
  budget.left -= some.length + group.resources.size / constants.resourcesPerRow;
  for (const member of group.members.values()) {
    if (isPresent(member) || member.owned.size > 0) continue;
    removeMember(state, group, member.id);
    budget.left--;
  }
  return some.length === free.length;
}

/**
 * Marks a member that has left or expired, by a weight of 0. It stays in the group until all its
 * resources have been taken from it, which may take several commands. If it renews before that, the
 * new version makes it learn which ones it still owns.
 * @returns false if there is no such member
 */
function depart(state: State, group: Group, id: string, at: LogPosition): boolean {
  const member = presentMember(group, id);
  if (!member) return false;
  member.weight = 0;
  member.version = state.tokenAt(at.index, at.position);
  putMember(state, group, member);
  return true;
}

const isPresent = ({ weight }: ResourceOwner): boolean => weight > 0;

function presentMember({ members }: Group, id: string): ResourceOwner | undefined {
  const member = members.get(id);
  return member && isPresent(member) ? member : undefined;
}

/** Schedules a rebalance after a short delay, so that a burst of changes causes only one. */
function scheduleRebalance(state: State, group: Group): void {
  if (group.rebalanceMs > 0) return;
  const atMs = state.counters.timeMs + constants.rebalanceDelayMs;
  setRebalanceTime(state, group, atMs);
  scheduleExpiry(state, atMs);
}

/** Returns the planned owner, if it may be granted a resource now. */
function granteeOf(state: State, group: Group, resource: Resource): ResourceOwner | undefined {
  const next = presentMember(group, resource.next);
  const isGiven = next !== undefined && state.counters.timeMs >= heldUntil(state, next.leaseMs);
  return isGiven ? next : undefined;
}

/** Returns whether a resource must be taken from a departed member, granted or deleted. */
function isFree(state: State, group: Group, resource: Resource): boolean {
  if (resource.owner !== "") return !presentMember(group, resource.owner);
  return resource.isRemoved || granteeOf(state, group, resource) !== undefined;
}

/** Grants an unowned resource to its planned owner. */
function grantIfFree(state: State, group: Group, resource: Resource, at: LogPosition): void {
  if (!isFree(state, group, resource)) return;
  const next = granteeOf(state, group, resource);
  setOwner(group, resource, "");
  resource.sinceMs = state.counters.timeMs;
  if (resource.isRemoved) {
    dropResource(state, group, resource.name);
    return;
  }
  if (next) {
    setOwner(group, resource, next.id);
    resource.token = state.tokenAt(at.index, at.position);
    groupsOf(state).moves++;
    bumpVersion(state, group, next.id, at);
  }
  putResource(state, group, resource);
}

/** Increases the version of a member's assignment and wakes its watchers. */
function bumpVersion(state: State, group: Group, id: string, at: LogPosition): void {
  const member = presentMember(group, id);
  const version = state.tokenAt(at.index, at.position);
  if (!member || member.version === version) return;
  member.version = version;
  putMember(state, group, member);
  state.events.changed(memberKey(group, id));
}

function scheduleExpiry(state: State, atMs: number): void {
  const all = groupsOf(state);
  all.nextExpiryMs = Math.min(all.nextExpiryMs, atMs);
}

// Members

/**
 * Applies renewals in order. Once the budget is used up, those that would add or list resources are
 * rejected with `rate_limited`, and the service sends them again.
 */
export function renewAll(state: State, command: RenewOwnersCommand, at: LogPosition): Holding[] {
  const { tenant, heartbeats } = command;
  const budget = createRowBudget();
  return heartbeats.map((beat) => {
    const member = findGroup(state, tenant, beat.group)?.members.get(beat.member);
    const listed = member && member.version !== beat.version ? member.owned.size : 0;
    const cost = beat.resources.length + listed / constants.resourcesPerRow;
    if (cost > 0 && budget.left <= 0) {
      return { code: errorCodes.rate_limited.number, version: 0, resources: null };
    }
    budget.left -= cost;
    return renew(state, tenant, beat, at);
  });
}

function renew(state: State, tenant: string, beat: OwnerHeartbeat, at: LogPosition): Holding {
  const key = namedKey(tenant, beat.group);
  if (!hasCapacity(state, tenant, key, beat)) return noCapacity;
  const group = ensureGroup(state, key);
  const { member: id, weight, cap, isStandby, leaseMs } = beat;
  const now = state.counters.timeMs;
  const existing = group.members.get(id);
  const assignee = { id, weight, cap, isStandby };
  const member =
    existing ?? addMember(state, group, { ...assignee, leaseMs, untilMs: 0, version: 0 });
  const isSame =
    existing !== undefined &&
    member.weight === weight &&
    member.cap === cap &&
    member.isStandby === isStandby;
  Object.assign(member, { weight, cap, isStandby });
  // The member may still rely on the remainder of a longer lease.
  member.leaseMs = Math.max(leaseMs, member.untilMs - now);
  member.untilMs = now + member.leaseMs;
  if (!existing) {
    member.version = state.tokenAt(at.index, at.position);
    scheduleExpiry(state, member.untilMs);
  }
  putMember(state, group, member);
  const added = beat.resources.filter((name) => addResource(state, group, name));
  if (!isSame || added.length > 0) scheduleRebalance(state, group);
  const { version } = member;
  const resources = version === beat.version ? null : ownedBy(member);
  return { code: 0, version, resources };
}

function hasCapacity(state: State, tenant: string, key: string, beat: OwnerHeartbeat): boolean {
  const all = groupsOf(state);
  const group = all.byKey.get(key);
  if (!group) {
    return (
      all.countOf(tenant) < constants.groups && beat.resources.length <= constants.groupResources
    );
  }
  const { members } = group;
  const canJoin = members.has(beat.member) || members.size < constants.groupMembers;
  return canJoin && sizeAfter(group, beat.resources) <= constants.groupResources;
}

/** Returns the number of resources after adding some. */
function sizeAfter(group: Group | undefined, names: readonly string[]): number {
  const added = newResources(group, names);
  return (group?.resources.size ?? 0) + added.length;
}

function newResources(group: Group | undefined, names: readonly string[]): readonly string[] {
  return group ? names.filter((name) => !group.resources.has(name)) : names;
}

/** Returns the memory that a heartbeat, or an edit that adds resources, may add. */
export function groupGrowth(
  state: State,
  tenant: string,
  {
    group: name,
    member,
    resources,
  }: Pick<OwnerHeartbeat, "group" | "resources"> & { readonly member?: string },
): number {
  const group = findGroup(state, tenant, name);
  const own = member === undefined || group?.members.has(member) ? 0 : memberBytes(member);
  return (
    (group ? 0 : groupBytes(name)) + own + sumGrowth(newResources(group, resources), resourceBytes)
  );
}

function ownedBy({ id, owned }: ResourceOwner): OwnedResource[] {
  // Sorted, because set order changes after a restart.
  return [...owned]
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .map(({ name: resource, next, token, isPaused }) => {
      return { resource, token, isLeaving: next !== id || isPaused };
    });
}

export function release(state: State, command: ReleaseCommand, at: LogPosition): number {
  const group = findGroup(state, command.tenant, command.group);
  if (!group) return 0;
  let count = 0;
  for (const { resource: name, token } of command.items) {
    const resource = group.resources.get(name);
    if (resource?.owner !== command.member || resource.token !== token) {
      groupsOf(state).staleTokens++;
      continue;
    }
    count++;
    setOwner(group, resource, "");
    resource.sinceMs = state.counters.timeMs;
    putResource(state, group, resource);
    // The member knows what it released, so its version stays the same.
    grantIfFree(state, group, resource, at);
  }
  dropIfEmpty(state, group);
  return count;
}

export function leave(state: State, command: LeaveGroupCommand, at: LogPosition): number {
  const { tenant, memberships } = command;
  let count = 0;
  const left = new Set<Group>();
  for (const { group: name, member } of memberships) {
    const group = findGroup(state, tenant, name);
    if (!group || !depart(state, group, member, at)) continue;
    count++;
    left.add(group);
  }
  const budget = createRowBudget();
  for (const group of left) {
    rebalance(state, group, at, budget);
    dropIfEmpty(state, group);
  }
  return count;
}

export function endOwners(state: State, at: LogPosition): number {
  const now = state.counters.timeMs;
  let count = 0;
  groupsOf(state).handleDue(
    state,
    (group) => nextExpiry(state, group),
    (group, budget) => {
      const expired = [...group.members.values()].filter(
        (one) => now >= memberExpiryMs(state, one),
      );
      count += expired.filter(({ id }) => depart(state, group, id, at)).length;
      const isDue = group.rebalanceMs > 0 && now >= group.rebalanceMs;
      if (expired.length > 0 || isDue) rebalance(state, group, at, budget);
      else grantAll(state, group, at, budget);
      dropIfEmpty(state, group);
    },
  );
  return count;
}

/**
 * Takes all resources from their owners, which may have released them in the lost history. They are
 * granted again with new tokens, once any later owner has had a whole lease to notice (`heldUntil`).
 */
export function revokeAll(state: State, at: LogPosition): void {
  for (const group of groupsOf(state).byKey.values()) {
    for (const resource of group.resources.values()) {
      if (resource.owner === "") continue;
      setOwner(group, resource, "");
      resource.sinceMs = state.counters.timeMs;
      putResource(state, group, resource);
    }
    for (const id of group.members.keys()) bumpVersion(state, group, id, at);
    scheduleRebalance(state, group);
  }
}

/**
 * Grants the resources with tokens up to `token` to their owners again. Revoking them would not do on a
 * running shard, where the next owner could begin before the last one has noticed.
 */
export function reissueUpTo(state: State, at: LogPosition, token: number): void {
  for (const group of groupsOf(state).byKey.values()) {
    for (const resource of group.resources.values()) {
      if (resource.owner === "" || resource.token > token) continue;
      resource.token = state.tokenAt(at.index, at.position);
      putResource(state, group, resource);
      bumpVersion(state, group, resource.owner, at);
    }
    for (const [id, { version }] of group.members) {
      if (version <= token) bumpVersion(state, group, id, at);
    }
  }
}

/**
 * Returns the next queue time at which a lease expires, a rebalance is due, or a grant that was
 * deferred by `heldUntil` becomes possible.
 */
function nextExpiry(state: State, { members, resources, rebalanceMs }: Group): number {
  let next = rebalanceMs > 0 ? rebalanceMs : Number.POSITIVE_INFINITY;
  let owned = 0;
  for (const member of members.values()) {
    next = Math.min(next, memberExpiryMs(state, member));
    owned += member.owned.size;
  }
  if (owned === resources.size) return next;
  for (const resource of resources.values()) {
    if (resource.owner !== "") continue;
    if (resource.isRemoved) return 0;
    const to = resource.next === "" ? undefined : members.get(resource.next);
    if (to && isPresent(to)) next = Math.min(next, heldUntil(state, to.leaseMs));
  }
  return next;
}

export const endOwnersJob: LeaderJob<EndOwnersCommand> = {
  admission: "settle",
  watches: groupsOf,
  wait(state, { queueMs }) {
    const all = groupsOf(state);
    if (all.byKey.size === 0) return Number.POSITIVE_INFINITY;
    if (all.nextExpiryMs <= queueMs)
      all.nextExpiryMs = all.firstDueMs((one) => nextExpiry(state, one));
    return all.nextExpiryMs - queueMs;
  },
  command: () => ({ kind: "endOwners" }),
};

// Resources

/** Returns whether the resource was added, so that a rebalance is needed. */
function addResource(state: State, group: Group, name: string): boolean {
  const existing = group.resources.get(name);
  if (existing && !existing.isRemoved) return false;
  const resource = existing ?? createResource(state, group, name);
  resource.isPaused = false;
  resource.isRemoved = false;
  putResource(state, group, resource);
  return true;
}

export function edit(
  state: State,
  command: EditResourcesCommand,
  at: LogPosition,
): ResourcesResult {
  const { tenant, group: name, action, resources } = command;
  const existing = findGroup(state, tenant, name);
  const overloaded = errorCodes.overloaded.number;
  if (action === "add") {
    const count = groupsOf(state).countOf(tenant);
    const size = sizeAfter(existing, resources);
    const isFull = (!existing && count >= constants.groups) || size > constants.groupResources;
    if (isFull) return { kind: "resources", code: overloaded, count: 0 };
  } else if (!existing) return { kind: "resources", code: 0, count: 0 };
  const group = existing ?? ensureGroup(state, namedKey(tenant, name));
  const changed = resources.filter((one) => {
    return action === "add" ? addResource(state, group, one) : change(state, group, one, action);
  });
  for (const one of changed) bumpVersion(state, group, group.resources.get(one)?.owner ?? "", at);
  if (changed.length > 0) rebalance(state, group, at, createRowBudget());
  dropIfEmpty(state, group);
  return { kind: "resources", code: 0, count: changed.length };
}

function change(
  state: State,
  group: Group,
  name: string,
  action: Exclude<ResourceEdit, "add">,
): boolean {
  const resource = group.resources.get(name);
  if (!resource || resource.isRemoved) return false;
  if (action !== "remove" && resource.isPaused === (action === "pause")) return false;
  resource.isPaused = action !== "resume";
  resource.isRemoved = action === "remove";
  // A paused resource has no next owner. The current owner finishes first.
  if (resource.isPaused) resource.next = "";
  putResource(state, group, resource);
  return true;
}
