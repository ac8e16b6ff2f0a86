/**
 * Ownership groups under random renewals, releases, departures, edits, time breaks, checkpoints and
 * crashes. A resource moves to another member only after its owner released it, or after every
 * lease that the owner was given has expired. After each step the assignment is fair, and few
 * resources move.
 */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import * as fc from "fast-check";
import {
  type Assignee,
  assignResources,
} from "../../../../src/server/features/ownership/assignment.ts";
import { findGroup } from "../../../../src/server/features/ownership/state.ts";
import { iterations } from "../../../prerequisites.ts";
import { Engine } from "./engine.ts";
import type { OwnershipOp } from "./ops.ts";

const share = (id: string, more: Partial<Assignee> = {}): Assignee => {
  return { id, weight: 1, cap: 0, isStandby: false, ...more };
};
const names = (count: number) => Array.from({ length: count }, (_, i) => `r${i}`);

/** Rebalances from the given owners. Returns the count per member, and how many resources moved. */
function reassign(members: readonly Assignee[], owners: Map<string, string>) {
  const sorted = [...owners.keys()].sort();
  const changes = assignResources(
    members,
    sorted.map((name) => owners.get(name) ?? ""),
  );
  for (const [i, owner] of changes) owners.set(sorted[i] ?? "", owner);
  const counts: Record<string, number> = {};
  for (const owner of owners.values()) counts[owner] = (counts[owner] ?? 0) + 1;
  return { counts, moved: changes.size };
}

describe("an assignment", () => {
  const owners = () => new Map(names(30).map((name) => [name, ""]));

  test("is fair, and moves no more resources than necessary", () => {
    const all = owners();
    assert.deepEqual(reassign([share("a"), share("b")], all).counts, { a: 15, b: 15 });
    const joined = reassign([share("a"), share("b"), share("c")], all);
    assert.deepEqual(joined, { counts: { a: 10, b: 10, c: 10 }, moved: 10 });
    const left = reassign([share("a"), share("c")], all);
    assert.deepEqual(left, { counts: { a: 15, c: 15 }, moved: 10 });
    assert.equal(reassign([share("a"), share("c")], all).moved, 0);
  });

  test("respects weights and caps, and gives the remainder to a standby", () => {
    const all = owners();
    const heavy = share("a", { weight: 2 });
    assert.deepEqual(reassign([heavy, share("b")], all).counts, { a: 20, b: 10 });
    const capped = [share("a", { cap: 8 }), share("b", { cap: 8 })];
    assert.deepEqual(reassign(capped, all).counts, { "": 14, a: 8, b: 8 });
    const standby = share("s", { isStandby: true });
    assert.deepEqual(reassign([...capped, standby], all).counts, { a: 8, b: 8, s: 14 });
    assert.equal(reassign([...capped, standby], all).moved, 0);
    assert.deepEqual(reassign([share("a"), standby], all).counts, { a: 30 });
    assert.deepEqual(reassign([standby], all).counts, { s: 30 });
  });
});

const small = fc.nat({ max: 99 });
const step = fc.record({
  action: fc.nat({ max: 15 }),
  a: small,
  b: small,
  dt: fc.constantFrom(0, 0, 1, 300, 900, 1_000, 2_500),
  event: fc.constantFrom("none", "none", "none", "checkpoint", "begin", "crash", "crashLanded"),
});
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

const tenant = "acme";
const group = "parts";
const leaseMs = 1_000;
const members = ["ann", "bob", "cäsar", "dora"];
const pick = <T>(items: readonly T[], n: number): T => items[n % items.length] as T;

interface Belief {
  readonly token: number;
  untilMs: number;
}

class Scenario {
  private readonly engine = new Engine({
    readAhead: { dueRows: 4, readyRows: 4 },
    evictBytes: 0,
  });
  /** For each member, until when it relies on each resource that it was granted. */
  private readonly beliefs = new Map(members.map((id) => [id, new Map<string, Belief>()]));
  private now = 1_000_000;

  private toOp({ action, a, b }: Step): OwnershipOp {
    const member = pick(members, a);
    const held = [...(this.beliefs.get(member) ?? [])];
    if (action < 8) {
      const resources = names(7).slice(b % 7, (b % 7) + (a % 3));
      const heartbeat = { group, member, leaseMs, weight: 1, cap: 0, isStandby: false, version: 0 };
      return { kind: "renewOwners", tenant, heartbeats: [{ ...heartbeat, resources }] };
    }
    if (action < 11) {
      const items = held
        .slice(0, 1 + (b % 3))
        .map(([resource, { token }]) => ({ resource, token }));
      return { kind: "releaseResources", tenant, group, member, items };
    }
    if (action < 12) return { kind: "leaveGroup", tenant, memberships: [{ group, member }] };
    if (action < 14) {
      const does = pick(["add", "remove", "pause", "resume"] as const, b);
      return { kind: "editResources", tenant, group, action: does, resources: [`r${a % 7}`] };
    }
    return { kind: "endOwners" };
  }

  async step(one: Step): Promise<void> {
    const { engine, beliefs } = this;
    this.now += one.dt;
    const op = this.toOp(one);
    if (op.kind === "releaseResources") {
      for (const { resource } of op.items) beliefs.get(op.member)?.delete(resource);
    }
    if (op.kind === "leaveGroup")
      for (const { member } of op.memberships) beliefs.get(member)?.clear();
    const [outcome] = await engine.run(this.now, [op]);
    if (op.kind === "renewOwners" && outcome?.kind === "holdings") {
      const [heartbeat] = op.heartbeats;
      const own = new Map<string, Belief>();
      for (const { resource, token } of outcome.holdings[0]?.resources ?? []) {
        own.set(resource, { token, untilMs: this.now + leaseMs });
      }
      beliefs.set(heartbeat?.member ?? "", own);
    }
    this.check();
    if (one.event === "checkpoint") engine.checkpoint();
    else if (one.event === "begin") engine.beginCheckpoint();
    else if (one.event !== "none") await engine.crash(one.event === "crashLanded");
    engine.check();
  }

  private check(): void {
    const { engine, beliefs, now } = this;
    engine.check();
    const found = findGroup(engine.state, tenant, group);
    for (const [id, own] of beliefs) {
      for (const [name, { token, untilMs }] of own) {
        if (untilMs <= now) continue;
        const resource = found?.resources.get(name);
        const isOwn = resource?.owner === id && resource.token === token;
        assert.ok(isOwn, `${id} relies on ${name}, and ${resource?.owner} owns it`);
      }
    }
    // Rebalancing is delayed, so that members and resources that arrive together are handled once.
    if (!found || found.members.size === 0 || found.rebalanceMs > 0) return;
    const counts = new Map([...found.members.keys()].map((id) => [id, 0]));
    for (const { next, isPaused } of found.resources.values()) {
      if (!isPaused) counts.set(next, (counts.get(next) ?? 0) + 1);
    }
    const all = [...counts.values()];
    assert.ok(Math.max(...all) - Math.min(...all) <= 1, `shares: ${JSON.stringify([...counts])}`);
  }
}

test("no resource has two owners, and shares are fair", async () => {
  const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(300));
  const steps = fc.array(step, { minLength: 1, maxLength: 40, size: "max" });
  const any = fc.property(steps, async (all) => {
    const scenario = new Scenario();
    for (const one of all) await scenario.step(one);
  });
  await fc.assert(any, { numRuns });
});
