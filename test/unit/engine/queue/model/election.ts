/**
 * A naive model of elections: it records every request with its time, and searches all of them to find the
 * holder. The state machine must agree with it.
 */
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import type { ElectionOp, ElectionOutcome } from "../ops.ts";

type Of<K extends ElectionOp["kind"]> = Extract<ElectionOp, { readonly kind: K }>;
type Bid = Of<"campaign">["bids"][number];
type BidOutcome = Extract<ElectionOutcome, { readonly kind: "campaigned" }>["outcomes"][number];

interface Term {
  readonly candidate: string;
  readonly token: number;
  /** Time and length of each renewal. */
  readonly renewals: { readonly atMs: number; readonly forMs: number }[];
  value: string;
  isDeposed: boolean;
}

interface ModelNotice {
  readonly number: number;
  readonly id: string;
  readonly onlyToken: number;
  error: string;
}

interface ModelElection {
  term: Term | null;
  /** Last bid of each candidate that does not hold the election. */
  readonly waits: Map<string, { seenMs: number; value: string }>;
  readonly barred: Map<string, number>;
  token: number;
  version: number;
  sent: number;
  notifications: ModelNotice[];
}

const presenceMs = 30_000;

export class ElectionModel {
  readonly elections = new Map<string, ModelElection>();
  private now = 0;
  private brokenMs: number | null = null;

  apply(op: ElectionOp, now: number, stamp: number): ElectionOutcome {
    this.now = now;
    switch (op.kind) {
      case "anchorTime":
        if (op.isBreak) this.brokenMs = now;
        return { kind: "done" };
      case "campaign":
        return {
          kind: "campaigned",
          outcomes: op.bids.map((bid) => this.bid(op.tenant, bid, stamp)),
        };
      case "resign": {
        const freed = op.candidacies.filter(({ election, candidate }) => {
          return this.resign(this.elections.get(`${op.tenant} ${election}`), candidate, stamp);
        });
        return { kind: "elections", count: freed.length };
      }
      case "depose": {
        const election = this.elections.get(`${op.tenant} ${op.election}`);
        if (!election?.term) return { kind: "elections", count: 0 };
        election.term.isDeposed = true;
        election.version = stamp;
        return { kind: "elections", count: 1 };
      }
      case "endTerms":
        return { kind: "elections", count: this.end(stamp) };
      case "notify":
        return this.notify(op);
      case "settleNotifications":
        return this.settle(op);
      case "retryNotifications":
        return this.retry(this.elections.get(`${op.tenant} ${op.election}`));
    }
  }

  /** Returns the number, sender id and error of each notification of an election, in order. */
  notifications(tenant: string, name: string): readonly (readonly [number, string, string])[] {
    const { notifications } = this.elections.get(`${tenant} ${name}`) ?? { notifications: [] };
    const shown = notifications.map(({ number, id, error }) => [number, id, error] as const);
    return shown.sort(([a], [b]) => a - b);
  }

  private election(key: string): ModelElection {
    const election = this.elections.get(key) ?? {
      term: null,
      waits: new Map(),
      barred: new Map(),
      token: 0,
      version: 0,
      sent: 0,
      notifications: [],
    };
    this.elections.set(key, election);
    return election;
  }

  /**
   * Returns when the holder's lease ends: the latest end of its renewals. After a break in leader
   * time, the remaining lease counts from the break.
   */
  private endOf({ renewals }: Term): number {
    const ends = renewals.map(({ atMs, forMs }) => atMs + forMs);
    const { brokenMs } = this;
    if (brokenMs === null) return Math.max(...ends);
    const last = renewals.at(-1) as Term["renewals"][number];
    const before = renewals.slice(0, -1).map(({ atMs, forMs }) => atMs + forMs - last.atMs);
    return Math.max(...ends, brokenMs + Math.max(last.forMs, ...before));
  }

  private bid(tenant: string, { election: name, candidate, leaseMs, value }: Bid, stamp: number) {
    const { now } = this;
    const election = this.election(`${tenant} ${name}`);
    const { term } = election;
    if (term?.candidate === candidate && !term.isDeposed) {
      term.renewals.push({ atMs: now, forMs: leaseMs });
      if (value !== null && value !== term.value) {
        term.value = value;
        election.version = stamp;
      }
      return this.standing(election);
    }
    const isHolder = term?.candidate === candidate;
    const heldMs = this.brokenMs === null ? 0 : this.brokenMs + leaseMs;
    const freeMs = Math.max(
      term ? this.endOf(term) : heldMs,
      election.barred.get(candidate) ?? 0,
      isHolder ? now + 1 : 0,
    );
    if (freeMs <= now) {
      if (term) this.over(election, stamp, term.isDeposed);
      const known = election.waits.get(candidate)?.value ?? "";
      const renewals = [{ atMs: now, forMs: leaseMs }];
      election.term = {
        candidate,
        token: stamp,
        renewals,
        value: value ?? known,
        isDeposed: false,
      };
      election.token = stamp;
      election.version = stamp;
      election.waits.delete(candidate);
      election.barred.delete(candidate);
      return this.standing(election);
    }
    if (!isHolder) {
      const known = election.waits.get(candidate)?.value ?? "";
      election.waits.set(candidate, { seenMs: now, value: value ?? known });
    }
    const askAgainMs = term && !isHolder ? 0 : freeMs - now;
    return { ...this.standing(election), isDeposed: isHolder, askAgainMs };
  }

  private standing({ term, token, version }: ModelElection): BidOutcome {
    const holder = term?.candidate ?? "";
    const value = term?.value ?? "";
    return { code: 0, holder, token, value, version, isDeposed: false, askAgainMs: 0 };
  }

  private over(election: ModelElection, stamp: number, isBarred: boolean): void {
    const { term } = election;
    if (!term) return;
    if (isBarred) {
      const last = term.renewals.at(-1) as Term["renewals"][number];
      const before = term.renewals.map(({ atMs, forMs }) => atMs + forMs - last.atMs);
      election.barred.set(term.candidate, this.now + Math.max(...before));
      election.waits.delete(term.candidate);
    }
    election.term = null;
    election.version = stamp;
    election.notifications = election.notifications.filter(({ onlyToken }) => onlyToken === 0);
  }

  private resign(election: ModelElection | undefined, candidate: string, stamp: number): boolean {
    if (!election) return false;
    if (election.term?.candidate === candidate) {
      this.over(election, stamp, true);
      return true;
    }
    election.waits.delete(candidate);
    election.barred.set(candidate, this.now + presenceMs);
    return false;
  }

  private end(stamp: number): number {
    const { now } = this;
    let count = 0;
    for (const [key, election] of this.elections) {
      const { term, waits, barred } = election;
      if (term && this.endOf(term) <= now) {
        this.over(election, stamp, term.isDeposed);
        count++;
      }
      for (const id of new Set([...waits.keys(), ...barred.keys()])) {
        const seenMs = waits.get(id)?.seenMs ?? 0;
        if (Math.max(seenMs + presenceMs, barred.get(id) ?? 0) > now) continue;
        waits.delete(id);
        barred.delete(id);
      }
      const isWanted = election.term || waits.size > 0 || barred.size > 0;
      if (!isWanted && election.notifications.length === 0) this.elections.delete(key);
    }
    return count;
  }

  private notify({ tenant, election: name, id, isEphemeral }: Of<"notify">): ElectionOutcome {
    const key = `${tenant} ${name}`;
    const term = this.elections.get(key)?.term;
    if (isEphemeral && !term) return { kind: "notified", code: 0, count: 0 };
    const election = this.election(key);
    if (!election.notifications.some((notice) => notice.id === id)) {
      const onlyToken = isEphemeral ? election.token : 0;
      election.notifications.push({ number: ++election.sent, id, onlyToken, error: "" });
    }
    return { kind: "notified", code: 0, count: 1 };
  }

  private settle({
    tenant,
    election: name,
    token,
    items,
  }: Of<"settleNotifications">): ElectionOutcome {
    const election = this.elections.get(`${tenant} ${name}`);
    if (!election?.term || election.token !== token) {
      return { kind: "notified", code: errorCodes.lease_lost.number, count: 0 };
    }
    let count = 0;
    for (const { number, error } of items) {
      const notice = election.notifications.find(
        (one) => one.number === number && one.error === "",
      );
      if (!notice) continue;
      count++;
      election.notifications = election.notifications.filter((one) => one !== notice);
      if (error !== "") election.notifications.push({ ...notice, error, onlyToken: 0 });
    }
    return { kind: "notified", code: 0, count };
  }

  private retry(election: ModelElection | undefined): ElectionOutcome {
    const failed = election?.notifications.filter(({ error }) => error !== "") ?? [];
    failed.sort((a, b) => a.number - b.number);
    for (const notice of failed) {
      const { notifications } = election as ModelElection;
      notifications.splice(notifications.indexOf(notice), 1);
      const number = ++(election as ModelElection).sent;
      notifications.push({ ...notice, number, error: "" });
    }
    return { kind: "notified", code: 0, count: failed.length };
  }
}
