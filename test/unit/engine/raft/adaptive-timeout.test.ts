/** Election timeouts that grow with the observed gaps between messages of healthy members. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { AdaptiveTimeout } from "../../../../src/engine/raft/adaptive-timeout.ts";
import type { RaftMessage } from "../../../../src/engine/raft/types.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { appendTo, at, id, Lab, type Member, processReady, singleMember, term } from "./lab.ts";

describe("the adaptive timeout", () => {
  test("is one and a half times the second longest gap, within its limits", () => {
    const adaptive = new AdaptiveTimeout(6, 60);
    assert.equal(adaptive.timeout, 6);
    adaptive.observeGap(20);
    assert.equal(adaptive.timeout, 6, "a single long silence has no effect");
    adaptive.observeGap(7);
    assert.equal(adaptive.timeout, 11);
    adaptive.observeGap(30);
    assert.equal(adaptive.timeout, 30, "20 is the second longest now");
    for (let i = 0; i < 2; i++) adaptive.observeGap(59);
    assert.equal(adaptive.timeout, 60);
  });

  test("ignores an outage", () => {
    const adaptive = new AdaptiveTimeout(6, 60);
    for (let i = 0; i < 5; i++) adaptive.observeGap(61);
    assert.equal(adaptive.timeout, 6);
  });

  test("decays within 90 s at ticks of 50 ms, and grows again", () => {
    const adaptive = new AdaptiveTimeout(6, 60);
    for (let i = 0; i < 2; i++) adaptive.observeGap(60);
    let last = adaptive.timeout;
    for (let i = 0; i < 1_800; i++) {
      adaptive.tick();
      assert.ok(adaptive.timeout <= last);
      last = adaptive.timeout;
    }
    assert.equal(adaptive.timeout, 6);
    for (let i = 0; i < 2; i++) adaptive.observeGap(10);
    assert.equal(adaptive.timeout, 15);
  });
});

const options = { electionTicks: 6, electionTicksMax: 60, checkQuorum: true, preVote: true };

/** The follower receives a message of leader 1 after `after` ticks. */
function hear(follower: Member, after: number): void {
  for (let i = 0; i < after; i++) follower.node.tick();
  follower.node.step(appendTo(2, {}));
  while (follower.node.hasReady()) processReady(follower);
}

describe("a follower", () => {
  test("that heard its leader late twice waits longer before it campaigns", () => {
    const follower = singleMember(2, 3, [], options, 1);
    hear(follower, 1);
    // Longer than the timeout: the follower asks for votes, and learns that the leader is alive.
    for (let i = 0; i < 2; i++) hear(follower, 20);
    assert.deepEqual([follower.node.role, follower.node.term], ["follower", 1]);
    for (let i = 0; i < 29; i++) follower.node.tick();
    assert.equal(follower.node.role, "follower");
    follower.node.tick();
    assert.equal(follower.node.role, "pre-candidate");
  });

  test("does not count the time without a leader as a gap", () => {
    const follower = singleMember(2, 3, [], options, 1);
    for (let leader = 1; leader <= 4; leader++) {
      for (let i = 0; i < 20; i++) follower.node.tick();
      const from = id(leader === 2 ? 3 : leader);
      follower.node.step(appendTo(2, { from, term: term(leader + 1) }));
      while (follower.node.hasReady()) processReady(follower);
    }
    for (let i = 0; i < 6; i++) follower.node.tick();
    assert.equal(follower.node.role, "pre-candidate");
  });

  test("rejects pre-votes for as long as its own timeout lasts", () => {
    const asked = (silence: number) => {
      const follower = singleMember(2, 3, [], options, 1);
      hear(follower, 1);
      for (let i = 0; i < 2; i++) hear(follower, 20);
      for (let i = 0; i < silence; i++) follower.node.tick();
      follower.node.step({
        kind: "preVote",
        from: id(3),
        to: id(2),
        term: term(2),
        lastIndex: follower.log.lastIndex(),
        lastTerm: term(0),
        transfer: false,
      });
      return follower.node.ready().messages.some(({ kind }) => kind === "preVoteResponse");
    };
    assert.equal(asked(29), false);
    assert.equal(asked(30), true);
  });
});

test("a leader that heard its followers late twice continues longer without a quorum", () => {
  const leads = (silent: number, electionTicksMax = 60) => {
    const lab = new Lab(3, { ...options, electionTicksMax });
    lab.elect(1);
    // Four times no follower is heard for five ticks, which is shorter than the timeout.
    for (let i = 0; i < 4; i++) {
      lab.isLost = () => true;
      lab.tick(1, 5);
      lab.isLost = () => false;
      lab.tick(1, 1);
      lab.settle();
    }
    lab.isLost = () => true;
    lab.tick(1, silent);
    return lab.node(1).role === "leader";
  };
  assert.equal(leads(13), true);
  assert.equal(leads(13, 6), false);
  assert.equal(leads(20), false);
});

describe("elections whose votes take longer than the timeout to reach the disk", () => {
  const syncTicks = 30;

  /** Runs until there is a leader. @returns the group, or null if that takes 100 syncs */
  function elect(electionBackoffMax: number): Lab | null {
    const { unit } = createSeededRandom(1);
    const random = (n: number) => Math.floor(unit() * n);
    const lab = new Lab(3, { ...options, electionBackoffMax, random });
    const delayed: RaftMessage[][] = Array.from({ length: syncTicks }, () => []);
    lab.isLost = (message) => {
      if (message.kind === "voteResponse") delayed.at(-1)?.push(message);
      return message.kind === "voteResponse";
    };
    for (let tick = 0; tick < 100 * syncTicks; tick++) {
      for (const message of delayed.shift() ?? []) lab.node(message.to).step(message);
      delayed.push([]);
      for (const own of [1, 2, 3]) lab.tick(own, 1);
      lab.settle();
      if (lab.members.some(({ node }) => node.role === "leader")) return lab;
    }
    return null;
  }

  test("succeed only because the timeout grows", () => {
    assert.equal(elect(1), null);
    assert.ok(elect(16));
  });

  test("do not delay the next failover", () => {
    const follower = elect(16)?.members.find(({ node }) => node.role === "follower");
    for (let i = 0; i < 2 * options.electionTicks; i++) follower?.node.tick();
    assert.equal(follower?.node.role, "pre-candidate");
  });
});

test("lease reads and growing timeouts cannot be combined", () => {
  assert.throws(() => singleMember(2, 3, [], { ...options, readOnly: "lease" }), /do not grow/);
  singleMember(2, 3, [], { ...options, readOnly: "lease", electionTicksMax: 6 });
});

test("a slow disk of the leader does not count as a network delay", () => {
  const lab = new Lab(3, options);
  lab.elect(1);
  const { lastIndex } = lab.node(1);
  for (let i = 0; i < 4; i++) {
    // The followers respond at each tick, the leader's own disk after six.
    for (let k = 0; k < 6; k++) {
      lab.tick(1, 1);
      lab.settle();
    }
    lab.node(1).step({
      kind: "appendResponse",
      from: id(1),
      to: id(1),
      term: term(1),
      index: lastIndex,
      reject: false,
      hintIndex: at(0),
      hintTerm: term(0),
    });
  }
  lab.isLost = () => true;
  lab.tick(1, 13);
  assert.equal(lab.node(1).role, "follower");
});
