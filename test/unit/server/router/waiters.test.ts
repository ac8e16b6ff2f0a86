import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { type Claim, WaitersHarness } from "./waiters-harness.ts";

let h: WaitersHarness;
beforeEach(() => {
  h = new WaitersHarness();
});
// No test may leave a waiting claim or a timer behind.
afterEach(() => {
  h.waiters.failAll(() => new QueueError("draining", "over"));
  assert.equal(h.waiters.waiting, 0);
  assert.equal(h.effects.pending, 0);
});

/** The kind of the claim's outcome so far. */
function kindOf(claim: Claim): string | undefined {
  return claim.outcome?.kind;
}

const empty = { kind: "empty" };
const noLeader = new QueueError("no_leader", "moving");

describe("a claim", () => {
  test("that may not wait and finds no task completes asynchronously as empty", async () => {
    const claim = h.claim({ waitMs: 0 });
    assert.equal(claim.outcome, null);
    await h.soon();
    assert.deepEqual(claim.outcome, empty);
  });

  test("that finds work is sent at once and granted", () => {
    h.add(0, "q", 3);
    const claim = h.claim({ count: 2 });
    assert.equal(h.waiters.waiting, 0);
    h.shards[0].answer();
    assert.equal(claim.outcome?.kind === "granted" && claim.outcome.count, 2);
  });

  test("that found work, lost it to a faster claim and waits, ends in time", () => {
    h.add(0, "q", 1);
    const slow = h.claim();
    h.shards[0].apply({ ...faster });
    h.shards[0].answer();
    assert.equal(slow.outcome, null);
    assert.equal(h.waiters.waiting, 1);
    h.effects.advance(9_000);
    assert.equal(slow.outcome, null);
    h.effects.advance(1_000);
    assert.deepEqual(slow.outcome, empty);
  });

  test("whose wait began late still ends at its original deadline", () => {
    h.add(0, "q", 1);
    const slow = h.claim({ waitMs: 10_000 });
    h.effects.advance(8_000);
    h.shards[0].apply({ ...faster });
    h.shards[0].answer();
    h.effects.advance(1_700);
    assert.equal(slow.outcome, null);
    h.effects.advance(300);
    assert.deepEqual(slow.outcome, empty);
  });

  test("whose deadline passed while its command was in flight does not wait afterwards", () => {
    h.add(0, "q", 1);
    const slow = h.claim({ waitMs: 1_000 });
    h.shards[0].apply({ ...faster });
    h.effects.advance(5_000);
    h.shards[0].answer();
    h.effects.advance(0);
    assert.deepEqual(slow.outcome, empty);
  });

  test("without a deadline has no timer, and is granted when work arrives", () => {
    const claim = h.claim({ waitMs: Number.POSITIVE_INFINITY });
    assert.equal(h.effects.pending, 0);
    h.effects.advance(3_600_000);
    h.add(1, "q", 1);
    h.shards[1].answer();
    assert.equal(kindOf(claim), "granted");
  });

  test("whose deadline passes while it claims gets the tasks that the command finds", () => {
    const lucky = h.claim({ waitMs: 1_000 });
    const unlucky = h.claim({ waitMs: 1_000 });
    h.add(0, "q", 2);
    h.effects.advance(2_000);
    assert.equal(lucky.outcome, null);
    h.shards[0].answer();
    assert.equal(kindOf(lucky), "granted");
    h.shards[0].apply({ ...faster });
    h.shards[0].answer();
    assert.deepEqual(unlucky.outcome, empty);
  });
});

describe("waiting claims", () => {
  test("are served in the order of arrival, for one queue or for any", () => {
    const first = h.claim();
    const second = h.claim({ queues: null });
    const third = h.claim();
    h.add(0, "q", 1);
    assert.equal(h.shards[0].onTheWay.length, 1);
    h.shards[0].answer();
    assert.equal(kindOf(first), "granted");
    h.add(0, "q", 2);
    h.shards[0].answer();
    assert.equal(kindOf(second), "granted");
    assert.equal(third.outcome, null);
    h.shards[0].answer();
    assert.equal(kindOf(third), "granted");
  });

  test("that found no task return to their old position", () => {
    const first = h.claim();
    const second = h.claim();
    h.add(0, "q", 1);
    h.shards[0].apply({ ...faster });
    h.shards[0].answer();
    assert.deepEqual([first.outcome, second.outcome], [null, null]);
    h.add(0, "q", 1);
    h.shards[0].answer();
    assert.equal(kindOf(first), "granted");
    assert.equal(second.outcome, null);
  });

  test("do not wake up for tasks that a claim in flight has requested", () => {
    h.claim({ count: 5 });
    h.claim();
    h.add(0, "q", 5);
    assert.equal(h.shards[0].onTheWay.length, 1);
    h.add(0, "q", 1);
    assert.equal(h.shards[0].onTheWay.length, 2);
    h.shards[0].answer();
    h.shards[0].answer();
  });

  test("of other queues and tenants stay asleep", () => {
    const others = [h.claim({ queues: ["p"] }), h.claim({ tenant: "u" })];
    h.add(0, "q", 1);
    assert.equal(h.shards[0].onTheWay.length, 0);
    assert.deepEqual(
      others.map(({ outcome }) => outcome),
      [null, null],
    );
  });

  test("take the highest priority over all shards first", () => {
    h.add(0, "q", 1, 2);
    h.add(1, "q", 1, 7);
    h.claim();
    assert.deepEqual([h.shards[0].onTheWay.length, h.shards[1].onTheWay.length], [0, 1]);
    h.shards[1].answer();
  });

  test("are spread evenly over shards with equal work", () => {
    h.add(0, "q", 10);
    h.add(1, "q", 10);
    for (let i = 0; i < 12; i++) h.claim();
    assert.deepEqual(
      h.shards.map(({ onTheWay }) => onTheWay.length),
      [6, 6],
    );
  });

  test("are limited in number", async () => {
    const forEver = Number.POSITIVE_INFINITY;
    for (let i = 0; i < constants.waitingClaims; i++) h.claim({ waitMs: forEver });
    const refused = h.claim();
    await h.soon();
    assert.equal(refused.outcome?.kind === "failed" && refused.outcome.error.code, "overloaded");
  });

  test("all fail with the error of a stopping node", () => {
    const claims = [h.claim(), h.claim({ queues: null }), h.claim({ queues: ["a", "b"] })];
    h.waiters.failAll(() => new QueueError("draining", "over"));
    for (const { outcome } of claims) {
      assert.equal(outcome?.kind === "failed" && outcome.error.code, "draining");
    }
  });
});

describe("claims that find work on this node and on another", () => {
  const [led, other] = [() => h.shards[0], () => h.shards[1]];
  beforeEach(() => {
    h.passesOn = true;
    other().leads = false;
  });

  test("claim from this node, and one in sixteen from the other", () => {
    h.add(0, "q", 200);
    h.add(1, "q", 200);
    for (let i = 0; i < 48; i++) h.claim();
    assert.deepEqual([led().onTheWay.length, other().passedOn], [45, 3]);
  });

  test("choose the node with more than four times as many ready tasks", () => {
    h.add(0, "q", 100);
    h.add(1, "q", 403);
    for (let i = 0; i < 3; i++) h.claim();
    // 403 > 400, 402 > 400, 401 > 400, …
    assert.deepEqual([led().onTheWay.length, other().passedOn], [0, 3]);
    h.claim();
    assert.deepEqual([led().onTheWay.length, other().passedOn], [1, 3]);
  });

  test("claim one in sixteen from this node, however large the other's backlog is", () => {
    h.add(0, "q", 10);
    h.add(1, "q", 200);
    for (let i = 0; i < 96; i++) h.claim();
    assert.equal(led().onTheWay.length + other().passedOn, 96);
    assert.ok(Math.abs(led().onTheWay.length - 6) <= 1);
  });

  test("use round robin over all shards while tasks have keys", () => {
    h.shards[0].create("q", 100, 0, "ann");
    h.shards[1].create("q", 100, 0, "bob");
    for (let i = 0; i < 20; i++) h.claim();
    assert.deepEqual([led().onTheWay.length, other().passedOn], [10, 10]);
  });

  test("choose the higher priority, and the other node when this one has no work", () => {
    h.add(0, "q", 100, 3);
    h.add(1, "q", 1, 4);
    h.claim();
    assert.deepEqual([led().onTheWay.length, other().passedOn], [0, 1]);
    h.add(1, "p", 1);
    h.claim({ queues: ["p"] });
    assert.deepEqual([led().onTheWay.length, other().passedOn], [0, 2]);
  });
});

describe("a canceled claim", () => {
  test("never calls back and leaves its lists", () => {
    const claim = h.claim({ queues: ["q", "p"] });
    claim.handle.cancel();
    claim.handle.cancel();
    assert.equal(h.waiters.waiting, 0);
    h.add(0, "q", 1);
    assert.equal(h.shards[0].onTheWay.length, 0);
    assert.equal(claim.outcome, null);
  });

  test("returns the tasks that its command got", () => {
    h.add(0, "q", 2);
    const claim = h.claim({ count: 2 });
    claim.handle.cancel();
    h.shards[0].answer();
    assert.equal(claim.outcome, null);
    assert.deepEqual(
      h.released.map(({ count }) => count),
      [2],
    );
  });

  test("whose command found no task is discarded", () => {
    h.add(0, "q", 1);
    const claim = h.claim();
    claim.handle.cancel();
    h.shards[0].apply({ ...faster });
    h.shards[0].answer();
    assert.equal(h.waiters.waiting, 0);
    assert.equal(claim.outcome, null);
  });
});

describe("a claim whose command failed", () => {
  test("waits during an election, and is served by the next leader", () => {
    h.add(0, "q", 1);
    const claim = h.claim();
    h.shards[0].reject(noLeader);
    assert.equal(claim.outcome, null);
    h.add(1, "q", 1);
    h.shards[1].answer();
    assert.equal(kindOf(claim), "granted");
  });

  test("reports the error if it must not wait, or if this node leads no shard any more", () => {
    h.add(0, "q", 1);
    const now = h.claim({ waitMs: 0 });
    h.shards[0].reject(noLeader);
    assert.equal(now.outcome?.kind === "failed" && now.outcome.error.code, "no_leader");
    h.effects.advance(50);
    const later = h.claim();
    for (const shard of h.shards) shard.leads = false;
    h.shards[0].reject(noLeader);
    assert.equal(later.outcome?.kind === "failed" && later.outcome.error.code, "no_leader");
  });

  test("reports every other error", () => {
    h.add(0, "q", 1);
    const claim = h.claim();
    h.shards[0].reject(new QueueError("unknown_outcome", "lost"));
    assert.equal(claim.outcome?.kind === "failed" && claim.outcome.error.code, "unknown_outcome");
  });
});

/** A claim of another node or stream that was faster. */
const faster = {
  kind: "claim",
  tenant: "t",
  queues: ["q"],
  count: 1,
  bytesMax: 1e6,
  leaseMs: 60_000,
  workerId: "faster",
} as const;

describe("a claim of a worker that prefetches", () => {
  const both = { queues: ["q", "limited"], count: 6 };

  beforeEach(() => {
    for (const shard of h.shards) {
      shard.apply({ kind: "setLimit", tenant: "t", name: "api", settings: { concurrency: 4 } });
      shard.apply({
        kind: "setQueue",
        tenant: "t",
        queue: "limited",
        settings: { limits: ["api"] },
      });
    }
  });

  /** The queue of each granted task, and whether limited tasks still wait. */
  function granted({ outcome }: Claim) {
    assert.ok(outcome?.kind === "granted");
    const queues = outcome.grants.flatMap(({ queue, count }) => Array(count).fill(queue));
    return [queues.join(" "), outcome.needsSlots];
  }

  test("gets limited tasks only for its free slots, and gets them first", () => {
    h.add(0, "q", 4, 9);
    h.add(0, "limited", 9);
    const claim = h.claim({ ...both, freeSlots: 1 });
    h.shards[0].answer();
    assert.deepEqual(granted(claim), ["limited q q q q", true]);
  });

  test("fills its buffer from other queues and shards while it has no free slot", () => {
    h.add(0, "limited", 9, 9);
    h.add(1, "limited", 9, 9);
    h.add(1, "q", 9);
    const claim = h.claim({ queues: null, count: 2, freeSlots: 0 });
    h.shards[1].answer();
    assert.deepEqual(granted(claim), ["q q", true]);
  });

  test("is not asked for slots while the limit holds the remaining tasks back", () => {
    h.add(0, "limited", 9);
    const claim = h.claim({ ...both, freeSlots: 5 });
    h.shards[0].answer();
    assert.deepEqual(granted(claim), ["limited limited limited limited", false]);
  });

  test("treats an ordered queue as limited", () => {
    h.shards[0].apply({ kind: "setQueue", tenant: "t", queue: "q", settings: { ordered: true } });
    for (const key of ["a", "b"]) h.shards[0].create("q", 1, 0, key);
    const claim = h.claim({ ...both, freeSlots: 1 });
    h.shards[0].answer();
    assert.deepEqual(granted(claim), ["q", true]);
  });

  test("ends empty without a free slot, as soon as only limited tasks are available", async () => {
    const early = h.claim({ ...both, freeSlots: 0 });
    const idle = h.claim({ ...both, freeSlots: 1 });
    h.add(1, "limited", 9);
    assert.deepEqual(early.outcome, empty);
    h.shards[1].answer();
    assert.deepEqual(granted(idle), ["limited", true]);
    const late = h.claim({ ...both, freeSlots: 0 });
    await h.soon();
    assert.deepEqual(late.outcome, empty);
  });
});

for (const waitMs of [0, 10_000]) {
  test(`a claim that finds nothing in one shard tries the other, with a wait of ${waitMs} ms`, () => {
    const [first, second] = h.shards;
    first.create("q", 1);
    second.create("q", 1);
    const claim = h.claim({ waitMs });
    first.apply({ kind: "pause", tenant: "t", queue: "q", paused: true });
    first.answer();
    second.answer();
    assert.equal(claim.outcome?.kind, "granted");
  });
}
