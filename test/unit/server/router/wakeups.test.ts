/** A wait ends as soon as it can, even if no new event arrives. */
import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import {
  LeaderJobScheduler,
  type LeaderJobSchedulerDeps,
} from "../../../../src/engine/shard/job-scheduler.ts";
import type { CommandCallback } from "../../../../src/engine/shard/proposer.ts";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import { createHandler, moduleRegistry } from "../../../../src/server/node/features.ts";
import { startPeriodicJob } from "../../../../src/server/router/periodic-job.ts";
import type { ClaimOutcome } from "../../../../src/server/router/router.ts";
import { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import type { ClusterView } from "../../../../src/server/router/shard-routes.ts";
import { openShards } from "./shards.ts";
import { type Claim, HandShard, WaitersHarness } from "./waiters-harness.ts";

let h: WaitersHarness;
beforeEach(() => {
  h = new WaitersHarness();
});

const forever = { waitMs: Number.POSITIVE_INFINITY };
const noLeader = new QueueError("no_leader", "moving");
const plainClaim = { tenant: "t", count: 1, bytesMax: 1e6, leaseMs: 60_000, workerId: "w" };

function codeOf({ outcome }: Pick<Claim, "outcome">): string | undefined {
  return outcome?.kind === "failed" ? outcome.error.code : outcome?.kind;
}

/** Lets another claim take the task for which the oldest command is on its way. */
function loseRace(shard: HandShard): void {
  shard.apply({ kind: "claim", queues: null, ...plainClaim });
  shard.answer();
}

describe("a claim that meets a moving leader", () => {
  for (const waitMs of [0, 10_000]) {
    test(`takes a task of another shard, with a wait of ${waitMs} ms`, () => {
      h.shards[0].create("q", 5, 9);
      h.shards[1].create("p", 1);
      const claim = h.claim({ queues: ["q", "p"], waitMs });
      h.shards[0].reject(noLeader);
      h.shards[1].answer();
      assert.equal(codeOf(claim), "granted");
    });
  }

  test("tries again after a pause, until the leader serves", () => {
    h.shards[0].create("q", 1);
    const claim = h.claim(forever);
    for (let i = 0; i < 20; i++) {
      h.shards[0].reject(noLeader);
      assert.equal(h.shards[0].onTheWay.length, 0);
      h.effects.advance(50);
    }
    h.shards[0].answer();
    assert.equal(codeOf(claim), "granted");
    assert.equal(h.effects.pending, 0);
  });

  test("tries again at once when a leader is elected", () => {
    h.shards[0].create("q", 1);
    const claim = h.claim(forever);
    h.shards[0].reject(noLeader);
    h.waiters.leaderChanged(h.shards[0].asShard);
    h.shards[0].answer();
    assert.equal(codeOf(claim), "granted");
  });
});

describe("a claim that loses a race", () => {
  test("keeps trying while there is work, however often it loses", () => {
    for (let i = 0; i < 21; i++) h.shards[i % 2]?.create(`q${i}`, 1);
    const claim = h.claim({ queues: null, ...forever });
    for (let i = 0; i < 20; i++) {
      const shard = h.shards.find(({ onTheWay }) => onTheWay.length > 0) as HandShard;
      for (const queue of shard.queues()) {
        if (!queue.paused)
          shard.apply({ kind: "pause", tenant: "t", queue: queue.name, paused: true });
      }
      h.shards[1 - shard.id]?.create(`more${i}`, 1);
      shard.answer();
    }
    h.shards.find(({ onTheWay }) => onTheWay.length > 0)?.answer();
    assert.equal(codeOf(claim), "granted");
  });

  test("fails if the node has lost its last shard meanwhile", () => {
    h.shards[0].create("q", 1);
    const claim = h.claim(forever);
    for (const shard of h.shards) shard.leads = false;
    loseRace(h.shards[0]);
    assert.equal(codeOf(claim), "no_leader");
  });
});

describe("the tasks that a claim has reserved go to the next claim", () => {
  test("if its command fails", () => {
    h.shards[0].create("q", 3);
    const [first, second] = [h.claim({ count: 3 }), h.claim(forever)];
    h.shards[0].reject(new QueueError("overloaded", "full"));
    h.shards[0].answer();
    assert.deepEqual([first, second].map(codeOf), ["overloaded", "granted"]);
  });

  test("if its worker disconnects while the leader moves", () => {
    h.shards[0].create("q", 3);
    const [first, second] = [h.claim({ count: 3 }), h.claim(forever)];
    first.handle.cancel();
    h.shards[0].reject(noLeader);
    h.effects.advance(50);
    h.shards[0].answer();
    assert.deepEqual([first, second].map(codeOf), [undefined, "granted"]);
  });

  test("if it hangs at a leader that has been replaced", () => {
    const [shard] = h.shards;
    h.passesOn = true;
    shard.leads = false;
    shard.create("q", 3);
    h.claim({ count: 100 });
    const second = h.claim(forever);
    assert.equal(shard.passedOn, 1);
    shard.leads = true;
    h.waiters.leaderChanged(shard.asShard);
    shard.answer();
    assert.equal(codeOf(second), "granted");
  });
});

describe("a node that forwards everything", () => {
  /** Returns a follower that knows the leader with this id; 0 = none. */
  function follower(leaderId: number, more: object = {}) {
    const parts = { leads: false, group: { leaderId }, ...more };
    return Object.assign(new HandShard(0), parts) as unknown as Shard;
  }

  function routerOf(shards: readonly Shard[]): ShardRouter {
    const cluster = {
      calls: { handle: () => undefined },
      forward: true,
      leaderOf: () => null,
      onRoutes: () => undefined,
    };
    const { clock, timers } = h.effects;
    const deps = { registry: moduleRegistry, shards, clock, timers, nodeId: "n1" };
    return new ShardRouter({ ...deps, createHandler, cluster: cluster as unknown as ClusterView });
  }

  test("holds its claims through an election, but not while it is cut off", async () => {
    const shards = [follower(0)];
    const router = routerOf(shards);
    const learn = (leaderId: number) => {
      shards[0] = follower(leaderId);
      router.leadership(shards[0]);
    };
    const outcomes: ClaimOutcome[] = [];
    const claim = () =>
      router.claim({ ...plainClaim, queues: null, ...forever }, (one) => outcomes.push(one));
    claim();
    learn(0);
    h.effects.advance(constants.leaderlessClaimMs - 1);
    learn(2);
    h.effects.advance(60_000);
    assert.equal(router.waitingClaims, 1);
    learn(0);
    h.effects.advance(constants.leaderlessClaimMs);
    claim();
    await h.soon();
    assert.deepEqual(
      outcomes.map((outcome) => codeOf({ outcome })),
      ["no_leader", "no_leader"],
    );
    learn(3);
    claim();
    assert.equal(router.waitingClaims, 1);
  });

  test("returns a result and a change that arrive in a snapshot", async () => {
    const standalone = await openShards(1);
    const [id = Buffer.alloc(0)] = await standalone.create("t", [{}]);
    await standalone.close();
    const holding = (result: object | null) => follower(2, { readTask: async () => ({ result }) });
    const shards = [holding(null)];
    const router = routerOf(shards);
    router.leadership(shards[0] as Shard);
    const changes: string[] = [];
    const readChanges = async () => [...changes];
    const ended: string[] = [];
    const wait = { waitMs: 60_000 };
    void router.result("t", id, { ...wait, consistency: "stale" }).then(() => ended.push("result"));
    void router.watches
      .watch({ tenant: "t", ...wait, topics: ["e"], isRemote: () => false, readChanges })
      .then(() => ended.push("watch"));
    await h.soon();
    assert.equal(ended.length, 0);
    changes.push("elected");
    shards[0] = holding({ status: "COMPLETED" });
    router.leadership(shards[0]);
    await h.soon();
    assert.deepEqual(ended.sort(), ["result", "watch"]);
  });
});

test("a leader job whose command is rejected runs again", () => {
  const { clock, timers } = h.effects;
  const submitted: CommandCallback[] = [];
  const due = { nextDue: () => 0 };
  const wall = { queueTimeOfDue: () => 0 };
  const state = { due, wallDue: due, retention: due, wall, woken: new Set(), counters: {} };
  const jobs = new LeaderJobScheduler({
    state,
    timers,
    clock: { now: clock.wallMs, wallMs: clock.wallMs },
    wall: clock,
    registry: { modules: [] },
    isServing: () => true,
    submit: (_: unknown, callback: CommandCallback) => submitted.push(callback),
  } as unknown as LeaderJobSchedulerDeps);
  jobs.poll();
  submitted[0]?.failed(new QueueError("overloaded", "full"));
  h.effects.advance(100);
  assert.equal(submitted.length, 2);
});

test("a periodic job pauses longer after a round that computes, but not after a slow commit", async () => {
  const { effects } = h;
  const starts: number[] = [];
  const job = startPeriodicJob(effects, { busyMs: 20, idleMs: 100 }, async (awaitIo) => {
    const take200Ms = () => {
      effects.nowMs += 200;
    };
    if (starts.push(effects.nowMs) === 1) await awaitIo(Promise.resolve().then(take200Ms));
    else await Promise.resolve().then(take200Ms);
    return true;
  });
  while (starts.length < 3) {
    effects.advance(20);
    await h.soon();
  }
  await job.stop();
  const [first = 0, second = 0, third = 0] = starts;
  assert.equal(second - first, 220);
  assert.ok(third - second >= 2_000);
});

test("a periodic job resumes within seconds of a round that a busy event loop prolonged", async () => {
  const { effects } = h;
  let rounds = 0;
  const job = startPeriodicJob(effects, { busyMs: 20, idleMs: 100 }, async () => {
    if (++rounds === 1) await Promise.resolve().then(() => (effects.nowMs += 10_000));
    return true;
  });
  for (const ms of [100, 2_000]) {
    effects.advance(ms);
    await h.soon();
  }
  await job.stop();
  assert.equal(rounds, 2);
});
