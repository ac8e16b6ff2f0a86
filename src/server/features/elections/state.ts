/**
 * The in-memory state and the rows of elections. An election is identified by tenant and name. One
 * candidate at a time holds it, with a lease and a fencing token. The lease expires at a queue time
 * unless it is renewed.
 *
 *   free → held (a candidate campaigns) → free (the holder resigns, or its lease expires)
 *          held → deposed (by an admin; renewals are rejected) → free
 *
 * | prefix | rest of the key                | row                                            |
 * | ------ | ------------------------------ | ---------------------------------------------- |
 * | e      | tenant, 0, name                | holder, lease, value, last notification number |
 * | c      | tenant, 0, name, 0, candidate  | value, time last seen, end of its bar          |
 * | n      | tenant, 0, name, 0, number u48 | a notification for the holder                  |
 *
 * Tenants and names are ASCII. Neither they nor candidate ids contain control characters.
 */

import type { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { heldUntil } from "../../../engine/queue/commands/time-anchor.ts";
import {
  childKey,
  type NamedObject,
  NamedSet,
  namedKey,
  parseNamedKey,
} from "../../../engine/queue/named-objects.ts";
import { type Pool, stringBytes } from "../../../engine/queue/pools.ts";
import { u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";

export const electionPrefixes = { election: "e", candidate: "c", notification: "n" } as const;

export interface Candidate {
  readonly id: string;
  /** The value to publish once it is elected, such as its address. */
  readonly value: string;
  /** The queue time of its last bid. */
  readonly seenMs: number;
  /** The queue time before which it cannot be elected, because it resigned or was deposed. */
  readonly barredMs: number;
}

/** A message for the holder of the election. */
export interface StoredNotification {
  readonly number: number;
  /** The sender's id, used for deduplication. */
  readonly id: string;
  readonly channel: string;
  /** A JSON string. */
  readonly payload: string;
  /** The token of the term with which it expires; 0 to keep it until it is acknowledged. */
  readonly onlyToken: number;
  /** The handler's error if the notification has failed; "" while it is pending. */
  readonly error: string;
}

export interface Election extends NamedObject {
  /** The candidate that holds the election, or "". Use `setHolder` to change it. */
  holder: string;
  /** The fencing token of the current or last term; 0 before the first. */
  token: number;
  /** The length of the holder's lease, and the queue time at which it expires. */
  leaseMs: number;
  untilMs: number;
  /** The queue time at which the term began. */
  sinceMs: number;
  value: string;
  isDeposed: boolean;
  /** Increases whenever the holder, the value or the state changes. */
  version: number;
  /** The number of the most recent notification. */
  lastNotification: number;
  readonly candidates: Map<string, Candidate>;
  /** By number. */
  readonly notifications: Map<number, StoredNotification>;
}

/** All elections of a shard. They are always in memory. */
export class Elections extends NamedSet<Election> {
  /**
   * A lower bound on the queue time of the next expiry, recomputed when it is reached. It is not
   * replicated.
   */
  nextExpiryMs = 0;
  /** The changes applied by this replica since the process started. Not replicated. */
  changes = 0;
  /** The requests rejected for the token of an earlier term. Not replicated. */
  staleTokens = 0;
}

export const electionPool: Pool = {
  name: "elections",
  remedy: "resign from elections, or stop candidates",
};

export const notificationPool: Pool = {
  name: "notifications",
  remedy: "let the holders of the elections settle their notifications",
};

const elections = { memory: electionPool, create: () => new Elections() };

export function electionsOf(state: State): Elections {
  return state.moduleState(elections);
}

/** Returns the earliest queue time at which another candidate may be elected. */
export function freeFromMs(state: State, election: Election, leaseMs: number): number {
  if (election.holder === "") return heldUntil(state, leaseMs);
  return Math.max(election.untilMs, heldUntil(state, election.leaseMs));
}

export function findElection(state: State, tenant: string, name: string): Election | undefined {
  return electionsOf(state).find(tenant, name);
}

/** Returns the election, creating it if necessary, or null if the tenant has too many. */
export function ensureElection(state: State, tenant: string, name: string): Election | null {
  const found = findElection(state, tenant, name);
  if (found) return found;
  const all = electionsOf(state);
  if (all.countOf(tenant) >= constants.elections) return null;
  const election = addElection(state, namedKey(tenant, name));
  putElection(state, election);
  return election;
}

export function addElection(state: State, key: string): Election {
  const election = electionsOf(state).add(newElection(key));
  state.memory.charge(electionPool, election.tenant, electionBytes(election.name));
  return election;
}

/** Returns the memory of an election. It includes a value, so that a renewal needs no capacity. */
export function electionBytes(name: string): number {
  return 600 + 2 * stringBytes(name) + constants.electionValueBytes;
}

/** Returns the memory of a candidate. The holder counts as one, because it may become one. */
export function candidateBytes(id: string, value = ""): number {
  return id === "" ? 0 : 140 + stringBytes(id) + stringBytes(value);
}

export function notificationBytes({
  id,
  channel,
  payload,
  error,
}: Omit<StoredNotification, "number" | "onlyToken">): number {
  const texts = stringBytes(id) + stringBytes(channel) + stringBytes(payload);
  return 80 + texts + Math.max(stringBytes(error), 20 + 2 * prepaidErrorChars);
}

/** Every notification is charged for this much of an error, so that it can always be settled. */
export const prepaidErrorChars = 32;

export function setHolder(state: State, election: Election, holder: string): void {
  const bytes = candidateBytes(holder) - candidateBytes(election.holder);
  state.memory.charge(electionPool, election.tenant, bytes);
  election.holder = holder;
}

/** Adds or replaces a candidate; null removes it. */
export function setCandidate(
  state: State,
  { tenant, candidates }: Election,
  id: string,
  candidate: Candidate | null,
): void {
  const before = candidates.get(id);
  if (before) state.memory.charge(electionPool, tenant, -candidateBytes(id, before.value));
  if (candidate) {
    state.memory.charge(electionPool, tenant, candidateBytes(id, candidate.value));
    candidates.set(id, candidate);
  } else candidates.delete(id);
}

export function newElection(key: string): Election {
  const { tenant, name } = parseNamedKey(key);
  return {
    key,
    tenant,
    name,
    holder: "",
    token: 0,
    leaseMs: 0,
    untilMs: 0,
    sinceMs: 0,
    value: "",
    isDeposed: false,
    version: 0,
    lastNotification: 0,
    candidates: new Map(),
    notifications: new Map(),
  };
}

/** Removes an election that has no holder, candidates or notifications. */
export function dropElection(state: State, election: Election): void {
  electionsOf(state).drop(election);
  state.memory.charge(electionPool, election.tenant, -electionBytes(election.name));
  state.overlay.remove(electionPrefixes.election + election.key);
}

// Rows

const electionRow = recordOf({
  holder: field.utf8,
  token: field.varint,
  leaseMs: field.varint,
  untilMs: field.u48,
  sinceMs: field.u48,
  value: field.utf8,
  isDeposed: field.bool,
  version: field.varint,
  lastNotification: field.varint,
});
const candidateRow = recordOf({ value: field.utf8, seenMs: field.u48, barredMs: field.u48 });
const notificationRow = recordOf({
  id: field.utf8,
  channel: field.utf8,
  payload: field.utf8,
  onlyToken: field.varint,
  error: field.utf8,
});

export function putElection(state: State, election: Election): void {
  state.overlay.replace(electionPrefixes.election + election.key, encodeRow(electionRow, election));
}

export function readElection(election: Election, input: ByteReader): void {
  Object.assign(election, electionRow.read(input));
}

export function candidateKey(election: Election, id: string): string {
  return childKey(electionPrefixes.candidate, election, id);
}

export function putCandidate(state: State, election: Election, candidate: Candidate): void {
  state.overlay.replace(candidateKey(election, candidate.id), encodeRow(candidateRow, candidate));
}

export function readCandidate(id: string, input: ByteReader): Candidate {
  const { value, seenMs, barredMs } = candidateRow.read(input);
  return { id, value, seenMs, barredMs };
}

export function notificationKey({ key }: Election, number: number): string {
  return `${electionPrefixes.notification + key}\0${u48String(number)}`;
}

export function putNotification(
  state: State,
  election: Election,
  notification: StoredNotification,
): void {
  const row = encodeRow(notificationRow, notification);
  state.overlay.replace(notificationKey(election, notification.number), row);
}

export function readNotification(number: number, input: ByteReader): StoredNotification {
  return { number, ...notificationRow.read(input) };
}
