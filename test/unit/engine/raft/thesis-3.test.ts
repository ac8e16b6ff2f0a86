/**
 * Rules of chapter 3 of Ongaro's thesis ("Consensus: Bridging Theory and Practice") that the paper
 * lacks: retries and parallel requests, crashes, persisted state, timing, and leadership transfer.
 */
import assert from "node:assert/strict";
import { test } from "node:test";
import { RaftNode } from "../../../../src/engine/raft/raft.ts";
import {
  ackFrom,
  appendTo,
  at,
  entriesOf,
  flush,
  id,
  Lab,
  type Member,
  processReady,
  singleMember,
  term,
  voteFor,
} from "./lab.ts";

/** The process exits; its disk stays. */
function restarted(member: Member, appliedIndex = 0): Member {
  const node = new RaftNode({ ...member.config, appliedIndex: at(appliedIndex) });
  return { ...member, node, applied: [], reads: [] };
}

test("3.3 a request without a response is sent again", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isLost = (each) => each.kind === "append";
  lab.propose(1, "x");
  assert.deepEqual(lab.at(2).applied, []);
  lab.heal();
  for (let i = 0; i < 2; i++) {
    lab.tick(1, 1);
    lab.settle();
  }
  assert.deepEqual([lab.at(2).applied, lab.at(3).applied], [["x"], ["x"]]);
});

test("3.3 requests go to all followers in parallel, and several to each before any response", () => {
  const lab = new Lab(3);
  lab.elect(1);
  for (const text of ["a", "b", "c"]) lab.node(1).propose(Buffer.from(text));
  const sent = flush(lab.at(1)).map((each) => [each.to, each.kind === "append" && each.prevIndex]);
  assert.deepEqual(sent, [
    [2, 1],
    [3, 1],
    [2, 2],
    [3, 2],
    [2, 3],
    [3, 3],
  ]);
});

test("3.5 an append may arrive before the previous one: it is rejected and sent again", () => {
  const lab = new Lab(2);
  lab.elect(1);
  for (const text of ["a", "b"]) lab.node(1).propose(Buffer.from(text));
  const [first, second] = flush(lab.at(1));
  assert(first !== undefined && second !== undefined);
  lab.node(2).step(second);
  lab.node(2).step(first);
  lab.settle();
  assert.deepEqual(lab.at(2).applied, ["a", "b"]);
});

test("3.5 logs with a common entry are equal up to that entry", () => {
  const lab = new Lab([[1, 1, 2, 2], [1, 1, 1, 1, 1], [1, 1, 2], [1, 3, 3, 3], [1]]);
  for (const own of [4, 1, 4]) lab.elect(own);
  for (let i = 0; i < 3; i++) {
    for (const { node } of lab.members) if (node.role === "leader") node.tick();
    lab.settle();
  }
  const logs = lab.members.map((_, i) => lab.terms(i + 1));
  for (const log of logs) assert.deepEqual(log, logs[0]);
});

test("3.6.3 a replica that lacks a committed entry wins no election, even with a later term", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isolate(3);
  lab.propose(1, "x");
  assert.equal(lab.node(1).commitIndex, 2);
  lab.heal();
  for (let i = 0; i < 5; i++) {
    lab.elect(3);
    assert.notEqual(lab.node(3).role, "leader");
  }
});

test("3.7 a follower that was down gets all entries that it missed", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isolate(2);
  for (const text of ["a", "b", "c"]) lab.propose(1, text);
  lab.restart(2);
  lab.heal();
  for (let i = 0; i < 2; i++) {
    lab.tick(1, 1);
    lab.settle();
  }
  assert.deepEqual(lab.at(2).applied, ["a", "b", "c"]);
});

test("3.7 when a candidate crashes another replica is elected", () => {
  const lab = new Lab(3);
  lab.isolate(1);
  lab.elect(1);
  lab.tick(2, 10);
  lab.settle();
  assert.deepEqual([lab.node(2).role, lab.node(2).term], ["leader", 1]);
});

test("3.7 a follower that crashes between write and response gets the same request again", () => {
  const member = singleMember(2, 3);
  const append = appendTo(2, { entries: entriesOf([1]) });
  member.node.step(append);
  processReady(member);
  const again = restarted(member);
  again.node.step(append);
  const { entries, messages } = processReady(again);
  assert.deepEqual([entries, again.log.lastIndex()], [[], 1]);
  assert(messages[0]?.kind === "appendResponse" && messages[0].index === 1);
});

test("3.8 term and vote survive a crash", () => {
  const member = singleMember(3, 3);
  member.node.step(voteFor(1, 3, { term: term(4) }));
  flush(member);
  const again = restarted(member);
  assert.deepEqual([again.node.term, again.node.status().vote], [4, 1]);
  again.node.step(voteFor(2, 3, { term: term(4) }));
  const [answer] = flush(again);
  assert(answer?.kind === "voteResponse" && answer.reject);
});

test("3.8 the log survives a crash, and with it all acknowledged entries", () => {
  const member = singleMember(2, 3);
  member.node.step(appendTo(2, { entries: entriesOf([1, 1]) }));
  flush(member);
  const again = restarted(member);
  assert.equal(again.node.lastIndex, 2);
  again.node.step(voteFor(3, 2, { term: term(2), lastIndex: at(1), lastTerm: term(1) }));
  const [answer] = flush(again);
  assert(answer?.kind === "voteResponse" && answer.reject, "a shorter log gets no vote");
});

test("3.8 the commit index may be lost: a leader sends it again", () => {
  const member = singleMember(2, 3);
  member.node.step(appendTo(2, { entries: entriesOf([1, 1]), commit: at(2) }));
  flush(member);
  member.log.hardState = { ...member.log.hardState, commit: at(0) };
  const again = restarted(member);
  assert.equal(again.node.commitIndex, 0);
  again.node.step(appendTo(2, { prevIndex: at(2), prevTerm: term(1), commit: at(2) }));
  flush(again);
  assert.deepEqual(again.applied, ["1@1", "2@1"]);
});

test("3.8 and errata: the applied index is as durable as the state that it belongs to", () => {
  const member = singleMember(2, 3);
  const append = appendTo(2, { entries: entriesOf([1, 1]), commit: at(2) });
  member.node.step(append);
  flush(member);
  const volatileState = restarted(member);
  flush(volatileState);
  assert.deepEqual(
    volatileState.applied,
    ["1@1", "2@1"],
    "a state in memory is rebuilt from the log",
  );
  const durableState = restarted(member, 1);
  flush(durableState);
  assert.deepEqual(durableState.applied, ["2@1"], "a state on disk continues at its applied index");
});

test("3.9 while heartbeats arrive within the election timeout no replica campaigns", () => {
  const lab = new Lab(5, { electionTicks: 10, heartbeatTicks: 3, random: () => 0 });
  lab.elect(1);
  for (let tick = 0; tick < 200; tick++) {
    for (let own = 1; own <= 5; own++) lab.tick(own, 1);
    lab.settle();
  }
  assert.deepEqual(
    lab.members.map(({ node }) => [node.term, node.leaderId]),
    new Array(5).fill([1, 1]),
  );
});

test("3.9 a commit waits only for the faster half of the replicas", () => {
  const lab = new Lab(5);
  lab.elect(1);
  lab.isolate(4, 5);
  lab.propose(1, "x");
  assert.deepEqual(lab.at(1).applied, ["x"]);
});

test("3.10 a leader that transfers its leadership first rejects proposals", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.node(1).transferLeadership(id(2));
  assert.equal(lab.node(1).propose(Buffer.from("x")).kind, "dropped");
});

test("3.10 then the leader brings the target's log up to date, and only then asks the target to campaign", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isolate(2);
  lab.propose(1, "x");
  lab.heal();
  lab.node(1).transferLeadership(id(2));
  lab.tick(1, 1);
  const kinds: string[] = [];
  lab.isLost = (each) => {
    if (each.from === 1 && each.to === 2 && each.term === 1) kinds.push(each.kind);
    return false;
  };
  lab.settle();
  assert.deepEqual(lab.at(2).applied, ["x"]);
  assert.equal(lab.node(2).role, "leader");
  assert.ok(kinds.indexOf("timeoutNow") > kinds.indexOf("append"), kinds.join(" "));
});

test("3.10 the target campaigns immediately, without pre-vote, and gets votes from replicas that hear from a leader", () => {
  const lab = new Lab(3, { preVote: true, checkQuorum: true });
  lab.elect(1);
  lab.node(1).transferLeadership(id(2));
  const seen: string[] = [];
  lab.isLost = (each) => {
    if (each.from === 2) seen.push(each.kind);
    return false;
  };
  lab.settle();
  assert.deepEqual(
    lab.members.map(({ node }) => [node.role, node.term]),
    [
      ["follower", 2],
      ["leader", 2],
      ["follower", 2],
    ],
  );
  assert.ok(seen.includes("vote") && !seen.includes("preVote"));
});

test("3.10 a transfer that lasts an election timeout is canceled, and the leader accepts proposals again", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isLost = (each) => each.kind === "timeoutNow";
  lab.node(1).transferLeadership(id(2));
  lab.settle();
  lab.tick(1, 10);
  assert.deepEqual([lab.node(1).role, lab.node(1).transferee], ["leader", 0]);
  assert.equal(lab.node(1).propose(Buffer.from("x")).kind, "accepted");
});

test("3.10 a request to campaign that carries another term is ignored", () => {
  const member = singleMember(2, 3, [3]);
  member.node.step({ kind: "timeoutNow", from: id(1), to: id(2), term: term(2) });
  assert.deepEqual([member.node.role, member.node.term], ["follower", 3]);
  member.node.step({ kind: "timeoutNow", from: id(1), to: id(2), term: term(3) });
  assert.deepEqual([member.node.role, member.node.term], ["candidate", 4]);
});

test("3.10 a second transfer replaces the first one's target; a transfer to the leader itself cancels it", () => {
  const lab = new Lab(3);
  lab.elect(1);
  lab.isLost = (each) => each.kind === "timeoutNow";
  lab.node(1).transferLeadership(id(2));
  lab.node(1).transferLeadership(id(3));
  assert.equal(lab.node(1).transferee, 3);
  lab.node(1).transferLeadership(id(1));
  assert.equal(lab.node(1).transferee, 0);
  assert.equal(lab.node(1).propose(Buffer.from("x")).kind, "accepted");
});

test("a probe on a slow link is repeated once; later ones are empty, and one response is enough", () => {
  const lab = new Lab([[1, 1, 1], [1, 1, 1], [1]]);
  let probes = 0;
  lab.isLost = (each) => {
    if (each.kind !== "append" || each.to !== 3) return false;
    if (each.entries.length > 0) probes++;
    return true;
  };
  lab.elect(1);
  probes = 0;
  const beat = (): void => {
    lab.tick(1, 1);
    lab.settle();
  };
  for (let i = 0; i < 20; i++) beat();
  assert.ok(probes <= 2, `${probes} copies of the entries`);
  lab.isLost = () => false;
  beat();
  assert.deepEqual(lab.terms(3), lab.terms(1));
});

test("late responses to an earlier window do not make the leader send its entries again", () => {
  const lab = new Lab(3);
  lab.elect(1);
  const leader = lab.at(1);
  let copies = 0;
  lab.isLost = (each) => {
    if (each.to === 3 && each.kind === "append")
      copies += each.entries.filter(({ index }) => index === 2).length;
    return each.to === 3;
  };
  for (let i = 0; i < 20; i++) lab.propose(1, `entry ${i}`);
  // The first append was overtaken, so the follower rejects all others.
  for (let index = 2; index < 21; index++) {
    leader.node.step(ackFrom(3, leader, index, { reject: true, hintIndex: at(1) }));
    leader.node.step(ackFrom(3, leader, 1));
    lab.settle();
  }
  assert.equal(copies, 3, "the original, the probe and one new window");
  // That window is lost too.
  lab.heal();
  lab.tick(1, 1);
  lab.settle();
  assert.deepEqual(lab.terms(3), lab.terms(1));
});
