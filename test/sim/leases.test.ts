/** Simulates the leases of one election and one ownership group (lease-environment.ts). */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type ClockReading,
  readClocks,
} from "../../src/clients/typescript/coordination/local-lease.ts";
import type { Holding } from "../../src/server/features/ownership/owners.ts";
import { iterations } from "../prerequisites.ts";
import { LeaseClient, LeaseEnvironment, leaseMs } from "./lease-environment.ts";

const seeds = Number(process.env["LEASE_SEEDS"] ?? iterations(20));
const first = Number(process.env["SEED"] ?? 1);
const names = ["ann", "bob", "cid"];

class Candidate extends LeaseClient {
  private starts = 0;
  private token = 0;

  constructor(env: LeaseEnvironment, name: string) {
    super(env, name);
    this.renew();
  }

  protected tokens(): ReadonlyMap<string, number> {
    return new Map([["jobs", this.token]]);
  }

  protected renew(): void {
    const { env, clock } = this;
    const { random, time } = env;
    const candidate = `${this.name}#${this.starts}`;
    const sent = readClocks(clock);
    const bid = { election: "jobs", candidate, leaseMs, value: null };
    time.after(random.pick([200, 5_000, 1_500_000]), () => {
      const result = env.apply({ kind: "campaign", tenant: "t", bids: [bid] });
      const status = result?.kind === "campaigned" ? result.outcomes[0] : undefined;
      const isHeld = status?.holder === candidate && !status.isDeposed;
      time.after(random.pick([200, 5_000, 900_000]), () => {
        if (isHeld && random.chance(0.9)) this.elected(sent, status.token);
        if (random.chance(0.03)) this.resign();
        this.renewLater();
      });
    });
  }

  private elected(sent: ClockReading, token: number): void {
    this.token = token;
    this.lease.renewed(sent, leaseMs);
    this.record();
  }

  private resign(): void {
    this.lease.ended();
    this.record();
    const candidacies = [{ election: "jobs", candidate: `${this.name}#${this.starts++}` }];
    this.env.apply({ kind: "resign", tenant: "t", candidacies });
  }
}

/**
 * A group member that releases reassigned resources. Its releases may be delayed and duplicated.
 */
class Owner extends LeaseClient {
  private readonly own = new Map<string, number>();
  /** Last released token of each resource, which a stale assignment may still contain. */
  private readonly released = new Map<string, number>();
  private starts = 0;

  constructor(env: LeaseEnvironment, name: string) {
    super(env, name);
    this.renew();
  }

  protected tokens(): ReadonlyMap<string, number> {
    return this.own;
  }

  protected renew(): void {
    const { env, clock } = this;
    const { random, time } = env;
    const member = `${this.name}#${this.starts}`;
    const sent = readClocks(clock);
    if (this.lease.leftMs === 0) this.own.clear();
    const options = { weight: 1, cap: 0, isStandby: false, version: 0 };
    const renewal = {
      group: "parts",
      member,
      leaseMs,
      ...options,
      resources: ["a", "b", "c", "d"],
    };
    time.after(random.pick([200, 5_000, 1_500_000]), () => {
      const result = env.apply({ kind: "renewOwners", tenant: "t", heartbeats: [renewal] });
      const holding = result?.kind === "holdings" ? result.holdings[0] : undefined;
      time.after(random.pick([200, 5_000, 900_000]), () => {
        if (holding && random.chance(0.9)) this.follow(sent, holding);
        if (random.chance(0.1)) this.leave();
        this.renewLater();
      });
    });
  }

  private follow(sent: ClockReading, { resources }: Holding): void {
    if (this.lease.leftMs === 0) this.own.clear();
    this.lease.renewed(sent, leaseMs);
    const listed = new Map(resources?.map((one) => [one.resource, one]));
    for (const [resource, token] of this.own) {
      if (listed.get(resource)?.token !== token) this.own.delete(resource);
    }
    for (const { resource, token, isLeaving } of listed.values()) {
      if (this.released.get(resource) === token) continue;
      if (isLeaving) this.release(resource, token);
      else this.own.set(resource, token);
    }
    this.record();
  }

  private leave(): void {
    this.lease.ended();
    this.own.clear();
    this.record();
    const memberships = [{ group: "parts", member: `${this.name}#${this.starts++}` }];
    this.env.apply({ kind: "leaveGroup", tenant: "t", memberships });
  }

  private release(resource: string, token: number): void {
    const { random, time } = this.env;
    this.released.set(resource, token);
    this.own.delete(resource);
    const items = [{ resource, token }];
    const member = `${this.name}#${this.starts}`;
    const from = { tenant: "t", group: "parts", member, items };
    const send = () => this.env.apply({ kind: "releaseResources", ...from });
    time.after(random.pick([200, 900_000]), send);
    time.after(random.pick([1_000_000, 5_000_000]), send);
  }
}

test("an election has at most one holder despite leader failures and clock faults", async () => {
  let terms = 0;
  for (let seed = first; seed < first + seeds; seed++) {
    const env = new LeaseEnvironment(seed);
    const candidates = names.map((name) => new Candidate(env, name));
    await env.run(candidates, { kind: "endTerms" });
    terms += env.check(seed);
  }
  assert.ok(terms > 5 * seeds, `${terms} terms`);
});

test("a resource has at most one owner despite leader failures, clock faults and delayed releases", async () => {
  let terms = 0;
  for (let seed = first; seed < first + seeds; seed++) {
    const env = new LeaseEnvironment(seed);
    const owners = names.map((name) => new Owner(env, name));
    await env.run(owners, { kind: "endOwners" });
    terms += env.check(seed);
  }
  assert.ok(terms > 5 * seeds, `${terms} terms`);
});
