/**
 * The in-memory state and the rows of ownership groups. A group has members (processes) and
 * resources (names). Each resource has at most one owner at a time, with a fencing token. A member
 * holds all its resources under one lease.
 *
 *   free → owned → leaving (the owner must finish and release it) → owned by the next member
 *
 * | prefix | rest of the key               | row                         |
 * | ------ | ----------------------------- | --------------------------- |
 * | m      | tenant, 0, group, 0, member   | lease, weight, cap          |
 * | r      | tenant, 0, group, 0, resource | owner, planned owner, token |
 * | g      | tenant, 0, group              | time of a pending rebalance |
 */

import type { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { heldUntil } from "../../../engine/queue/commands/time-anchor.ts";
import {
  childKey,
  type NamedObject,
  NamedSet,
  namedKey,
  parseNamedKey,
} from "../../../engine/queue/named-objects.ts";
import { type Pool, stringBytes } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { Assignee } from "./assignment.ts";

export const ownershipPrefixes = { member: "m", resource: "r", rebalance: "g" } as const;

export interface ResourceOwner extends Assignee {
  /** 0 once it has left or expired, while its resources are being taken from it. */
  weight: number;
  cap: number;
  isStandby: boolean;
  leaseMs: number;
  /** The queue time at which its lease expires. */
  untilMs: number;
  /** Increases whenever it is granted a resource or must release one. */
  version: number;
  /** An index of its resources, maintained by `setOwner`. */
  readonly owned: Set<Resource>;
}

export interface Resource {
  readonly name: string;
  /** "" if unowned. */
  owner: string;
  /** The planned owner. */
  next: string;
  /** The fencing token of the current or last owner. */
  token: number;
  /** The queue time of the last change of owner. */
  sinceMs: number;
  /** A paused resource is assigned to no member. */
  isPaused: boolean;
  /** The resource is deleted once its owner has released it. */
  isRemoved: boolean;
}

export interface Group extends NamedObject {
  readonly members: Map<string, ResourceOwner>;
  readonly resources: Map<string, Resource>;
  /** A cache for `sortedResources`, which lacks the resources that were added since. */
  sorted?: readonly Resource[] | undefined;
  /** The queue time of the pending rebalance; 0 if there is none. */
  rebalanceMs: number;
}

export class Groups extends NamedSet<Group> {
  /** A lower bound on the queue time of the next expiry, recomputed when it is reached. */
  nextExpiryMs = 0;
  /** The resources granted since this replica started. */
  moves = 0;
  /** The releases rejected for an earlier owner's token since this replica started. */
  staleTokens = 0;
}

export const ownershipPool: Pool = {
  name: "ownership",
  remedy: "remove resources, or let members leave their groups",
};

const groups = { memory: ownershipPool, create: () => new Groups() };

export function groupsOf(state: State): Groups {
  return state.moduleState(groups);
}

export function findGroup(state: State, tenant: string, name: string): Group | undefined {
  return groupsOf(state).find(tenant, name);
}

export function ensureGroup(state: State, key: string): Group {
  const all = groupsOf(state);
  const found = all.byKey.get(key);
  if (found) return found;
  const { tenant, name } = parseNamedKey(key);
  state.memory.charge(ownershipPool, tenant, groupBytes(name));
  return all.add({ key, tenant, name, members: new Map(), resources: new Map(), rebalanceMs: 0 });
}

export const groupBytes = (name: string) => 600 + 2 * stringBytes(name);
export const memberBytes = (id: string) => 350 + stringBytes(id);
/** Includes the entry in its owner's index. */
export const resourceBytes = (name: string) => 200 + stringBytes(name);

/** Adds a member. Objects that are built with a spread would take several times the memory. */
export function addMember(
  state: State,
  group: Group,
  fields: Omit<ResourceOwner, "owned">,
): ResourceOwner {
  const { id, weight, cap, isStandby, leaseMs, untilMs, version } = fields;
  const owned = new Set<Resource>();
  const member = { id, weight, cap, isStandby, leaseMs, untilMs, version, owned };
  group.members.set(id, member);
  state.memory.charge(ownershipPool, group.tenant, memberBytes(id));
  return member;
}

export function removeMember(state: State, group: Group, id: string): boolean {
  if (!group.members.delete(id)) return false;
  state.memory.charge(ownershipPool, group.tenant, -memberBytes(id));
  state.overlay.remove(memberKey(group, id));
  return true;
}

/** Adds a resource without an owner. */
export function createResource(state: State, group: Group, name: string): Resource {
  const resource = {
    name,
    owner: "",
    next: "",
    token: 0,
    sinceMs: 0,
    isPaused: false,
    isRemoved: false,
  };
  group.resources.set(name, resource);
  state.memory.charge(ownershipPool, group.tenant, resourceBytes(name));
  return resource;
}

export function dropResource(state: State, group: Group, name: string): void {
  group.resources.delete(name);
  group.sorted = undefined;
  state.memory.charge(ownershipPool, group.tenant, -resourceBytes(name));
  state.overlay.remove(resourceKey(group, name));
}

/** Returns the resources by name. The order of `resources` differs between replicas. */
export function sortedResources(group: Group): readonly Resource[] {
  const { resources, sorted = [] } = group;
  if (sorted.length === resources.size) return sorted;
  // New resources come last in the map, and sorting a mostly sorted list is fast.
  const added = [...resources.values()].slice(sorted.length);
  group.sorted = sorted.concat(added).sort((a, b) => (a.name < b.name ? -1 : 1));
  return group.sorted;
}

/** Removes a group that has no members and no resources. */
export function dropIfEmpty(state: State, group: Group): void {
  if (group.members.size > 0 || group.resources.size > 0) return;
  setRebalanceTime(state, group, 0);
  groupsOf(state).drop(group);
  state.memory.charge(ownershipPool, group.tenant, -groupBytes(group.name));
}

/** Returns the queue time from which a silent member's resources may be reassigned. */
export function memberExpiryMs(state: State, { untilMs, leaseMs }: ResourceOwner): number {
  return Math.max(untilMs, heldUntil(state, leaseMs));
}

/** Sets the owner ("" for none) and updates the members' indexes. */
export function setOwner({ members }: Group, resource: Resource, owner: string): void {
  members.get(resource.owner)?.owned.delete(resource);
  resource.owner = owner;
  members.get(owner)?.owned.add(resource);
}

/** Sets the time of the pending rebalance; 0 clears it. */
export function setRebalanceTime(state: State, group: Group, atMs: number): void {
  if (group.rebalanceMs === atMs) return;
  group.rebalanceMs = atMs;
  const key = ownershipPrefixes.rebalance + group.key;
  if (atMs === 0) state.overlay.remove(key);
  else state.overlay.replace(key, encodeRow(field.u48, atMs));
}

// Rows

const memberRow = recordOf({
  weight: field.varint,
  cap: field.varint,
  isStandby: field.bool,
  leaseMs: field.varint,
  untilMs: field.u48,
  version: field.varint,
});
const resourceRow = recordOf({
  owner: field.utf8,
  next: field.utf8,
  token: field.varint,
  sinceMs: field.u48,
  flags: field.u8,
});

export function memberKey(group: Pick<Group, "key">, id: string): string {
  return childKey(ownershipPrefixes.member, group, id);
}

/** Returns the topic on which changes to a member's assignment are published. */
export function memberTopic(tenant: string, group: string, id: string): string {
  return memberKey({ key: namedKey(tenant, group) }, id);
}

export function putMember(state: State, group: Group, member: ResourceOwner): void {
  state.overlay.replace(memberKey(group, member.id), encodeRow(memberRow, member));
}

export function readMember(id: string, input: ByteReader): Omit<ResourceOwner, "owned"> {
  return { id, ...memberRow.read(input) };
}

export function resourceKey({ key }: Group, name: string): string {
  return `${ownershipPrefixes.resource + key}\0${name}`;
}

export function putResource(state: State, group: Group, resource: Resource): void {
  const flags = (resource.isPaused ? 1 : 0) + (resource.isRemoved ? 2 : 0);
  const { owner, next, token, sinceMs } = resource;
  const row = encodeRow(resourceRow, { owner, next, token, sinceMs, flags });
  state.overlay.replace(resourceKey(group, resource.name), row);
}

export function readResource(name: string, input: ByteReader): Resource {
  const { flags, ...fields } = resourceRow.read(input);
  return { name, ...fields, isPaused: (flags & 1) !== 0, isRemoved: (flags & 2) !== 0 };
}
