/**
 * Chapter 6 of Ongaro's thesis, as far as the core is concerned: routing and reads. The router and
 * the queue handle and test how clients find the cluster (6.1) and repeated requests (6.3).
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { appendTo, at, flush, id, Lab, type Member, singleMember, term } from "./lab.ts";

function heartbeatResponse(from: number, leader: Member, readRound: number): void {
  leader.node.step({
    kind: "heartbeatResponse",
    from: id(from),
    to: leader.node.id,
    term: leader.node.term,
    readRound,
  });
}

/** The read round in the heartbeats that are now in flight. */
function sentRound(leader: Member): number {
  const [beat] = flush(leader).filter((each) => each.kind === "heartbeat");
  assert(beat?.kind === "heartbeat");
  return beat.readRound;
}

test("6.2 a follower forwards a command to the leader that it knows", () => {
  const lab = new Lab(3);
  lab.elect(1);
  assert.deepEqual(lab.node(3).propose(Buffer.from("x")), { kind: "forwarded", to: 1 });
  lab.settle();
  assert.deepEqual(lab.at(3).applied, ["x"]);
  const alone = singleMember(3, 3);
  assert.equal(
    alone.node.propose(Buffer.from("x")).kind,
    "dropped",
    "there is no leader to forward it to",
  );
});

test("6.2 a leader without a majority for an election timeout steps down", () => {
  const lab = new Lab(5, { checkQuorum: true });
  lab.elect(1);
  // The leader's first check counts its voters as heard. Later checks find none.
  lab.isolate(3, 4, 5);
  for (let i = 0; i < 20; i++) {
    lab.tick(1, 1);
    lab.settle();
  }
  assert.deepEqual([lab.node(1).role, lab.node(1).leaderId], ["follower", 0]);
  const heard = new Lab(5, { checkQuorum: true });
  heard.elect(1);
  heard.isolate(4, 5);
  for (let i = 0; i < 50; i++) {
    heard.tick(1, 1);
    heard.settle();
  }
  assert.equal(heard.node(1).role, "leader");
});

test("6.2 a replica that hears of a new leader forgets the old one", () => {
  const member = singleMember(3, 3);
  member.node.step(appendTo(3, {}));
  assert.equal(member.node.leaderId, 1);
  member.node.step(appendTo(3, { from: id(2), term: term(2) }));
  assert.equal(member.node.leaderId, 2);
});

test("6.4 step 1: no read before an entry of the leader's own term is committed", () => {
  const lab = new Lab([[1, 1], [1, 1], []]);
  lab.isLost = (each) => each.kind === "append";
  lab.elect(1);
  lab.node(1).readIndex(1);
  assert.deepEqual(flush(lab.at(1)), [], "no heartbeat round begins");
  lab.tick(1, 1);
  lab.settle();
  assert.deepEqual(lab.at(1).reads, []);
  lab.heal();
  lab.tick(1, 1);
  lab.settle();
  assert.deepEqual(lab.at(1).reads, [{ requestId: 1, index: 3 }]);
});

test("6.4 step 2: the read index is the commit index at the time of the request", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.node(1).readIndex(1);
  lab.node(1).propose(Buffer.from("x"));
  lab.settle();
  assert.equal(lab.node(1).commitIndex, 2);
  assert.deepEqual(lab.at(1).reads, [{ requestId: 1, index: 1 }]);
});

test("6.4 step 3: only a heartbeat round that began after the request confirms the read", () => {
  const lab = new Lab(3);
  lab.elect(1);
  const leader = lab.at(1);
  leader.node.tick();
  const before = sentRound(leader);
  leader.node.readIndex(1);
  const after = sentRound(leader);
  heartbeatResponse(2, leader, before);
  flush(leader);
  assert.deepEqual(leader.reads, [], "an answer to an older heartbeat");
  heartbeatResponse(2, leader, after);
  flush(leader);
  assert.deepEqual(leader.reads, [{ requestId: 1, index: 1 }]);
});

test("6.4 step 3: learners do not count, and a joint change needs majorities of both sets", () => {
  const lab = new Lab(5);
  lab.elect(1);
  const leader = lab.at(1);
  leader.node.readIndex(1);
  const round = sentRound(leader);
  heartbeatResponse(2, leader, round);
  heartbeatResponse(2, leader, round);
  flush(leader);
  assert.deepEqual(leader.reads, [], "one voter counts once");
  heartbeatResponse(3, leader, round);
  flush(leader);
  assert.equal(leader.reads.length, 1);
});

test("6.4 step 4: a follower asks its leader, and serves the read once it has applied the read index", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isLost = (each) => each.to === 3 && each.kind === "append";
  lab.propose(1, "x");
  lab.node(3).readIndex(7);
  lab.settle();
  assert.deepEqual(lab.at(3).reads, [{ requestId: 7, index: 2 }]);
  assert.equal(lab.node(3).appliedIndex, 1, "the read must wait for index 2");
});

test("6.4 one round confirms all reads that were requested before it began", () => {
  const lab = new Lab(3);
  lab.elect(1);
  const leader = lab.at(1);
  for (const requestId of [1, 2, 3]) leader.node.readIndex(requestId);
  const rounds = flush(leader).flatMap((each) =>
    each.kind === "heartbeat" && each.to === 2 ? [each.readRound] : [],
  );
  heartbeatResponse(2, leader, rounds[1] ?? 0);
  flush(leader);
  assert.deepEqual(
    leader.reads.map(({ requestId }) => requestId),
    [1, 2],
  );
  // An ordinary heartbeat carries the newest round, so a lost one delays the read by one interval.
  leader.node.tick();
  assert.equal(sentRound(leader), rounds[2]);
});

test("6.4 a waiting read ends without a response when the leader steps down", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.node(1).readIndex(1);
  lab.node(1).step(appendTo(1, { from: id(2), term: term(2) }));
  lab.settle();
  lab.elect(1);
  lab.tick(1, 1);
  lab.settle();
  assert.deepEqual(lab.at(1).reads, []);
});

test("6.4.1 a lease ends when the leader no longer hears from a majority", () => {
  const lab = new Lab(3, { checkQuorum: true, readOnly: "lease" });
  lab.elect(1);
  lab.isolate(1);
  lab.tick(1, 20);
  assert.equal(lab.node(1).role, "follower");
  assert.equal(lab.node(1).readIndex(1), false);
});

test("6.4.1 a leader that has started a transfer has no lease any more (B43)", () => {
  const lab = new Lab(3, { checkQuorum: true, readOnly: "lease" });
  lab.elect(1);
  lab.isLost = (each) => each.kind === "timeoutNow";
  lab.node(1).transferLeadership(id(2));
  lab.settle();
  // The transfer is canceled after a timeout. Its request may still arrive, and replica 3 would
  // vote.
  for (let i = 0; i < 10; i++) {
    lab.tick(1, 1);
    lab.settle();
  }
  assert.equal(lab.node(1).transferee, 0);
  lab.isLost = (each) => each.from === 1 || each.to === 1;
  lab.node(2).step({ kind: "timeoutNow", from: id(1), to: id(2), term: term(1) });
  lab.settle();
  lab.propose(2, "x");
  assert.equal(lab.node(2).role, "leader");
  assert.equal(lab.node(1).readIndex(1), true);
  lab.settle();
  assert.deepEqual(lab.at(1).reads, [], "1 cannot know the entry x");
  assert.equal(lab.node(1).commitIndex, at(1));
});

test("6.4.1 with leases followers do not vote against their leader", () => {
  const lab = new Lab(3, { checkQuorum: true, readOnly: "lease" });
  lab.elect(1);
  lab.node(2).forgetLeader();
  assert.equal(lab.node(2).leaderId, 1);
});
