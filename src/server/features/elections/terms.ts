/**
 * The terms of an election: campaign, resign, depose and expiry.
 *
 * Invariant: after a holder sends a renewal, no other candidate is elected for the length of its
 * lease, as measured by the shard leaders' clocks, even across restarts and pauses of a leader. A
 * holder that times a slightly shorter lease from the send therefore always stops first.
 */

import { field, listOf, nullable, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import type { CommandType, LeaderJob, LogPosition } from "../../../engine/queue/module.ts";
import { omitGrowing, sumGrowth } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { dropNotifications } from "./notifications.ts";
import {
  type Candidate,
  candidateBytes,
  candidateKey,
  dropElection,
  type Election,
  electionBytes,
  electionPool,
  electionsOf,
  ensureElection,
  findElection,
  freeFromMs,
  putCandidate,
  putElection,
  setCandidate,
  setHolder,
} from "./state.ts";

/** A candidate's request to win an election or to renew its term. */
export interface Bid {
  readonly election: string;
  /** A unique candidate id that is never reused. */
  readonly candidate: string;
  readonly leaseMs: number;
  /** The value to publish, or null to keep the current one. */
  readonly value: string | null;
}

/** All bids of one process, batched so that an idle client costs one command per interval. */
export interface CampaignCommand {
  readonly kind: "campaign";
  readonly tenant: string;
  readonly bids: readonly Bid[];
}

/** The state of an election, as returned for a bid. */
export interface BidOutcome {
  /** 0, or an error code number, in which case the other fields are empty. */
  readonly code: number;
  readonly holder: string;
  readonly token: number;
  readonly value: string;
  readonly version: number;
  /** Whether the bidder was the holder and an admin has deposed it. */
  readonly isDeposed: boolean;
  /** The ms after which to bid again even if no change is reported; 0 if changes are reported. */
  readonly askAgainMs: number;
}

export interface CampaignResult {
  readonly kind: "campaigned";
  readonly outcomes: readonly BidOutcome[];
}

export interface ResignCommand {
  readonly kind: "resign";
  readonly tenant: string;
  readonly candidacies: readonly Candidacy[];
}

export interface Candidacy {
  readonly election: string;
  readonly candidate: string;
}

export interface DeposeCommand {
  readonly kind: "depose";
  readonly tenant: string;
  readonly election: string;
}

/** Expires terms that were not renewed, and removes inactive candidates. */
export interface EndTermsCommand {
  readonly kind: "endTerms";
}

/** The number of elections affected. */
export interface ElectionsResult {
  readonly kind: "elections";
  readonly count: number;
}

function applyBid(state: State, tenant: string, request: Bid, at: LogPosition): BidOutcome {
  const election = ensureElection(state, tenant, request.election);
  if (!election) return rejected(errorCodes.overloaded.number);
  const now = state.counters.timeMs;
  const isHolder = election.holder === request.candidate;
  if (isHolder && !election.isDeposed) {
    renew(state, election, request, at);
    return outcomeOf(election);
  }
  const candidate = election.candidates.get(request.candidate);
  const freeMs = Math.max(
    freeFromMs(state, election, request.leaseMs),
    candidate?.barredMs ?? 0,
    // A deposed holder may be reelected only after the others have had a chance.
    isHolder ? now + 1 : 0,
  );
  if (now >= freeMs) {
    elect(state, election, request, at);
    return outcomeOf(election);
  }
  if (!isHolder && !addCandidate(state, election, request))
    return rejected(errorCodes.overloaded.number);
  const isReported = election.holder !== "" && !isHolder;
  return {
    ...outcomeOf(election),
    isDeposed: isHolder,
    askAgainMs: isReported ? 0 : freeMs - now,
  };
}

function rejected(code: number): BidOutcome {
  const empty = { holder: "", token: 0, value: "", version: 0, isDeposed: false, askAgainMs: 0 };
  return { code, ...empty };
}

function outcomeOf({ holder, token, value, version }: Election): BidOutcome {
  return { code: 0, holder, token, value, version, isDeposed: false, askAgainMs: 0 };
}

function renew(state: State, election: Election, { leaseMs, value }: Bid, at: LogPosition): void {
  const now = state.counters.timeMs;
  // The holder may still rely on the remainder of a longer lease.
  election.leaseMs = Math.max(leaseMs, election.untilMs - now);
  election.untilMs = now + election.leaseMs;
  if (value !== null && value !== election.value) {
    election.value = value;
    publishChange(state, election, at);
  }
  putElection(state, election);
}

function elect(state: State, election: Election, request: Bid, at: LogPosition): void {
  if (election.holder !== "") endTerm(state, election, at, election.isDeposed);
  const now = state.counters.timeMs;
  const candidate = election.candidates.get(request.candidate);
  setHolder(state, election, request.candidate);
  election.token = state.tokenAt(at.index, at.position);
  election.leaseMs = request.leaseMs;
  election.untilMs = now + request.leaseMs;
  election.sinceMs = now;
  election.value = request.value ?? candidate?.value ?? "";
  publishChange(state, election, at);
  if (candidate) removeCandidate(state, election, candidate);
  scheduleExpiry(state, election.untilMs);
  putElection(state, election);
}

/** Registers a waiting candidate. Returns false if the election has too many. */
function addCandidate(state: State, election: Election, { candidate: id, value }: Bid): boolean {
  const existing = election.candidates.get(id);
  if (!existing && election.candidates.size >= constants.electionCandidates) return false;
  const candidate = {
    id,
    value: value ?? existing?.value ?? "",
    seenMs: state.counters.timeMs,
    barredMs: existing?.barredMs ?? 0,
  };
  setCandidate(state, election, id, candidate);
  scheduleExpiry(state, expiryOf(candidate));
  putCandidate(state, election, candidate);
  return true;
}

function expiryOf({ seenMs, barredMs }: Candidate): number {
  return Math.max(seenMs + constants.candidateMs, barredMs);
}

function removeCandidate(state: State, election: Election, { id }: Candidate): void {
  setCandidate(state, election, id, null);
  state.overlay.remove(candidateKey(election, id));
}

/**
 * Ends a term.
 * @param isBarred - whether to bar the holder from reelection for the length of its lease
 */
function endTerm(state: State, election: Election, at: LogPosition, isBarred: boolean): void {
  if (isBarred) bar(state, election, election.holder, election.leaseMs);
  setHolder(state, election, "");
  election.value = "";
  election.isDeposed = false;
  dropNotifications(state, election, ({ onlyToken }) => onlyToken !== 0);
  publishChange(state, election, at);
  putElection(state, election);
}

/**
 * Bars a candidate from election. Otherwise a delayed bid could elect a candidate that has resigned
 * and would never renew the lease.
 */
function bar(state: State, election: Election, id: string, forMs: number): void {
  const candidate = { id, value: "", seenMs: 0, barredMs: state.counters.timeMs + forMs };
  setCandidate(state, election, id, candidate);
  scheduleExpiry(state, expiryOf(candidate));
  putCandidate(state, election, candidate);
}

function publishChange(state: State, election: Election, at: LogPosition): void {
  // Changes by the same command share a version.
  election.version = state.tokenAt(at.index, at.position);
  electionsOf(state).changes++;
  state.events.changed(election.key);
}

/** Makes sure that the leader job checks for expiries at `atMs`. */
function scheduleExpiry(state: State, atMs: number): void {
  const all = electionsOf(state);
  all.nextExpiryMs = Math.min(all.nextExpiryMs, atMs);
}

function resign(state: State, tenant: string, candidacy: Candidacy, at: LogPosition): number {
  const election = findElection(state, tenant, candidacy.election);
  if (!election) return 0;
  if (election.holder === candidacy.candidate) {
    endTerm(state, election, at, true);
    return 1;
  }
  const { candidates } = election;
  if (candidates.has(candidacy.candidate) || candidates.size < constants.electionCandidates) {
    bar(state, election, candidacy.candidate, constants.candidateMs);
  }
  return 0;
}

function endTerms(state: State, at: LogPosition): number {
  const now = state.counters.timeMs;
  let count = 0;
  const rowsOf = ({ candidates, notifications }: Election) => candidates.size + notifications.size;
  electionsOf(state).handleDue(
    state,
    (one) => nextExpiry(state, one),
    (election, budget) => {
      const rowsBefore = rowsOf(election);
      if (election.holder !== "" && now >= freeFromMs(state, election, 0)) {
        endTerm(state, election, at, election.isDeposed);
        count++;
      }
      for (const candidate of election.candidates.values()) {
        if (now >= expiryOf(candidate)) removeCandidate(state, election, candidate);
      }
      if (isUnused(election)) dropElection(state, election);
      budget.left -= Math.max(0, rowsBefore - rowsOf(election));
    },
  );
  return count;
}

/**
 * Deposes the holders of tokens up to `token`, since a later term with a higher token may have been lost. Their leases
 * still run out first. The new versions wake watchers that have seen later ones.
 */
export function deposeUpTo(state: State, at: LogPosition, token: number): void {
  for (const election of electionsOf(state).byKey.values()) {
    const isOvertaken = election.holder !== "" && election.token <= token;
    if (!isOvertaken && election.version > token) continue;
    election.isDeposed ||= isOvertaken;
    publishChange(state, election, at);
    putElection(state, election);
  }
}

function isUnused({ holder, candidates, notifications }: Election): boolean {
  return holder === "" && candidates.size === 0 && notifications.size === 0;
}

/** Returns the queue time at which the term or a candidate expires, or Infinity. */
function nextExpiry(state: State, election: Election): number {
  if (isUnused(election)) return 0;
  let next = election.holder === "" ? Number.POSITIVE_INFINITY : freeFromMs(state, election, 0);
  for (const candidate of election.candidates.values()) next = Math.min(next, expiryOf(candidate));
  return next;
}

export const endTermsJob: LeaderJob<EndTermsCommand> = {
  admission: "settle",
  watches: electionsOf,
  wait(state, { queueMs }) {
    const all = electionsOf(state);
    if (all.byKey.size === 0) return Number.POSITIVE_INFINITY;
    // Renewals only postpone expiries, so the full scan runs once per lease, not per renewal.
    if (all.nextExpiryMs <= queueMs)
      all.nextExpiryMs = all.firstDueMs((one) => nextExpiry(state, one));
    return all.nextExpiryMs - queueMs;
  },
  command: () => ({ kind: "endTerms" }),
};

// Memory

/** Returns the memory that a bid may add. */
function bidGrowth(
  state: State,
  tenant: string,
  { election: name, candidate, value }: Bid,
): number {
  const election = findElection(state, tenant, name);
  if (election?.holder === candidate) return 0;
  const known = election?.candidates.get(candidate);
  const added = candidateBytes(candidate, value ?? known?.value);
  if (known) return added - candidateBytes(candidate, known.value);
  return added + (election ? 0 : electionBytes(name));
}

/** Returns the memory that a resignation may add, by barring a candidate that is not known yet. */
function resignGrowth(state: State, tenant: string, { election: name, candidate }: Candidacy) {
  const election = findElection(state, tenant, name);
  const isKnown = election?.holder === candidate || election?.candidates.has(candidate);
  return election && !isKnown ? candidateBytes(candidate) : 0;
}

// Command types

const outcomeCodec = recordOf<BidOutcome>({
  code: field.u8,
  holder: field.utf8,
  token: field.varint,
  value: field.utf8,
  version: field.varint,
  isDeposed: field.bool,
  askAgainMs: { ...field.varint, write: (out, ms) => out.varint(Math.ceil(ms)) },
});

const bidCodec = recordOf<Bid>({
  election: field.latin1,
  candidate: field.utf8,
  leaseMs: field.varint,
  value: nullable(field.utf8),
});

const campaignCodec = structCodec<CampaignResult>("campaigned", {
  outcomes: listOf(outcomeCodec),
});

const electionsCodec = structCodec<ElectionsResult>("elections", {
  count: field.varint,
});

export const campaignType: CommandType<CampaignCommand, CampaignResult> = {
  ...structCodec<CampaignCommand>("campaign", { tenant: field.latin1, bids: listOf(bidCodec) }),
  number: 38,
  // A holder must be able to renew even while the disk is almost full.
  admission: "settle",
  result: campaignCodec,
  growth: (state, { tenant, bids }) => ({
    pool: electionPool,
    bytes: sumGrowth(bids, (bid) => bidGrowth(state, tenant, bid)),
  }),
  withoutGrowth(state, command) {
    const growthOf = (bid: Bid) => bidGrowth(state, command.tenant, bid);
    const part = omitGrowing(command.bids, growthOf, rejected(errorCodes.overloaded.number));
    if (!part) return null;
    return {
      command: { ...command, bids: part.kept },
      complete: (result) => ({ ...result, outcomes: part.complete(result.outcomes) }),
    };
  },
  apply(state, { tenant, bids }, at) {
    return {
      kind: "campaigned",
      outcomes: bids.map((request) => applyBid(state, tenant, request, at)),
    };
  },
};

export const resignType: CommandType<ResignCommand, ElectionsResult> = {
  ...structCodec<ResignCommand>("resign", {
    tenant: field.latin1,
    candidacies: listOf(recordOf<Candidacy>({ election: field.latin1, candidate: field.utf8 })),
  }),
  number: 39,
  admission: "settle",
  result: electionsCodec,
  growth: (state, { tenant, candidacies }) => ({
    pool: electionPool,
    bytes: sumGrowth(candidacies, (one) => resignGrowth(state, tenant, one)),
  }),
  // An unknown candidate need not be barred, because its bids are rejected too.
  withoutGrowth(state, command) {
    const { tenant, candidacies: all } = command;
    const candidacies = all.filter((one) => resignGrowth(state, tenant, one) === 0);
    return { command: { ...command, candidacies } };
  },
  apply(state, { tenant, candidacies }, at) {
    let count = 0;
    for (const candidacy of candidacies) count += resign(state, tenant, candidacy, at);
    return { kind: "elections", count };
  },
};

export const deposeType: CommandType<DeposeCommand, ElectionsResult> = {
  ...structCodec<DeposeCommand>("depose", { tenant: field.latin1, election: field.latin1 }),
  number: 40,
  admission: "settle",
  result: electionsCodec,
  apply(state, { tenant, election: name }, at) {
    const election = findElection(state, tenant, name);
    if (!election || election.holder === "") return { kind: "elections", count: 0 };
    election.isDeposed = true;
    publishChange(state, election, at);
    putElection(state, election);
    return { kind: "elections", count: 1 };
  },
};

export const endTermsType: CommandType<EndTermsCommand, ElectionsResult> = {
  ...structCodec<EndTermsCommand>("endTerms", {}),
  number: 41,
  admission: "leader",
  result: electionsCodec,
  apply: (state, _, at) => ({ kind: "elections", count: endTerms(state, at) }),
};
