/** One command changes a bounded number of rows of elections and groups, however many are due. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { electionsOf } from "../../../../src/server/features/elections/state.ts";
import { endTermsJob } from "../../../../src/server/features/elections/terms.ts";
import { endOwnersJob } from "../../../../src/server/features/ownership/owners.ts";
import { findGroup } from "../../../../src/server/features/ownership/state.ts";
import { Engine } from "./engine.ts";
import type { Op } from "./ops.ts";

const tenant = "acme";
const { namedObjectRows } = constants;
const names = (count: number, prefix = "r") =>
  Array.from({ length: count }, (_, i) => `${prefix}${count - i}`);

function heartbeat(group: string, member: string, more = {}) {
  const terms = { leaseMs: 5_000, weight: 1, cap: 0, isStandby: false };
  return { group, member, ...terms, version: 0, resources: [], ...more };
}

class Shard {
  readonly engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  nowMs = 1_000_000;
  /** The most rows that one command has changed. */
  mostRows = 0;

  async run(op: Op) {
    this.engine.checkpoint();
    const [outcome] = await this.engine.run(this.nowMs, [op]);
    let rows = 0;
    this.engine.state.overlay.forRange("", "\xff", () => rows++);
    this.mostRows = Math.max(this.mostRows, rows);
    return outcome;
  }

  /** Lets time pass and runs the leader's jobs. Returns the number of commands. */
  async wait(ms: number): Promise<number> {
    this.nowMs += ms;
    const now = { queueMs: this.nowMs, wallMs: this.nowMs };
    let commands = 0;
    for (const job of [endOwnersJob, endTermsJob]) {
      while (job.wait(this.engine.state, now) <= 0) {
        await this.run(job.command(this.engine.state, now));
        assert.ok(++commands < 50, "the job terminates");
      }
    }
    this.engine.check();
    return commands;
  }

  async renew(...heartbeats: ReturnType<typeof heartbeat>[]) {
    const outcome = await this.run({ kind: "renewOwners", tenant, heartbeats });
    assert.ok(outcome?.kind === "holdings");
    return outcome.holdings;
  }

  /** Creates a group in which one member owns all resources. */
  async fill(group: string, count: number): Promise<void> {
    const all = names(count);
    while (all.length > 0) {
      await this.renew(heartbeat(group, "first", { resources: all.splice(0, 1000) }));
    }
    await this.wait(constants.rebalanceDelayMs);
  }

  leave(group: string, member: string) {
    return this.run({ kind: "leaveGroup", tenant, memberships: [{ group, member }] });
  }

  shares(group: string): Record<string, number> {
    const members = findGroup(this.engine.state, tenant, group)?.members.values() ?? [];
    return Object.fromEntries([...members].map(({ id, owned }) => [id, owned.size]));
  }
}

test("a large group is rebalanced in several commands, with the same result after a restart", async () => {
  const results = [];
  for (const restarts of [false, true]) {
    const shard = new Shard();
    await shard.fill("g", 3_000);
    await shard.renew(heartbeat("g", "a"), heartbeat("g", "b", { weight: 2 }));
    await shard.leave("g", "first");
    if (restarts) {
      shard.engine.checkpoint();
      await shard.engine.crash(true);
    }
    assert.ok((await shard.wait(0)) > 1);
    assert.deepEqual(shard.shares("g"), { a: 1_000, b: 2_000 });
    assert.ok(shard.mostRows <= 2 * namedObjectRows + 10, `${shard.mostRows} rows`);
    results.push(shard.engine.exported());
  }
  assert.deepEqual(results[0], results[1]);
});

test("a member that renews while its resources are taken learns which ones are left", async () => {
  const shard = new Shard();
  await shard.fill("g", 1_500);
  const [{ version } = { version: 0 }] = await shard.renew(heartbeat("g", "first"));
  await shard.leave("g", "first");
  const [holding] = await shard.renew(heartbeat("g", "first", { version }));
  assert.equal(holding?.resources?.length, 1_500 - namedObjectRows);
  await shard.wait(0);
  assert.deepEqual(shard.shares("g"), { first: 1_500 });
});

test("groups whose members expire together are handled a few at a time", async () => {
  const shard = new Shard();
  for (const group of names(8, "g")) await shard.fill(group, 400);
  assert.ok((await shard.wait(10_000)) > 2);
  assert.ok(names(8, "g").every((group) => Object.keys(shard.shares(group)).length === 0));
  assert.ok(shard.mostRows <= 2 * namedObjectRows, `${shard.mostRows} rows`);
});

test("a renewal that lists too many resources defers them, but not plain renewals", async () => {
  const shard = new Shard();
  await shard.fill("g", 1_000);
  const [{ version } = { version: 0 }] = await shard.renew(heartbeat("g", "first"));
  const lists = Array.from({ length: 20 }, () => heartbeat("g", "first"));
  const holdings = await shard.renew(...lists, heartbeat("g", "first", { version }));
  const listed = holdings.reduce((sum, { resources }) => sum + (resources?.length ?? 0), 0);
  assert.equal(listed, namedObjectRows * constants.resourcesPerRow);
  const codes = holdings.slice(-2).map(({ code }) => code);
  assert.deepEqual(codes, [errorCodes.rate_limited.number, 0]);
});

test("candidates that expire together are removed a few elections at a time", async () => {
  const shard = new Shard();
  for (const election of names(8, "e")) {
    const bid = { election, leaseMs: 1_000, value: null };
    const bids = names(400, "c").map((candidate) => ({ ...bid, candidate }));
    await shard.run({ kind: "campaign", tenant, bids });
  }
  assert.ok((await shard.wait(2 * constants.candidateMs)) > 2);
  assert.equal(electionsOf(shard.engine.state).byKey.size, 0);
  assert.ok(shard.mostRows <= 2 * namedObjectRows, `${shard.mostRows} rows`);
});
