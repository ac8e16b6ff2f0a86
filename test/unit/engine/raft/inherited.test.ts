/** A replica that succeeds a deleted one with the same id keeps that one's promises. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { at, flush, Lab, singleMember, term, voteFor } from "./lab.ts";

const inherited = { index: 3, term: 2 };

test("a successor votes only for a log that has what its predecessor acknowledged", () => {
  const grants = (lastIndex: number, lastTerm: number) => {
    const member = singleMember(2, 3, [], { inherited }, 2);
    const request = { term: term(4), lastIndex: at(lastIndex), lastTerm: term(lastTerm) };
    member.node.step(voteFor(1, 2, request));
    return flush(member).some((message) => message.kind === "voteResponse" && !message.reject);
  };
  assert.deepEqual(
    [grants(2, 2), grants(9, 1), grants(3, 2), grants(2, 3)],
    [false, false, true, true],
  );
});

test("a successor does not campaign until its own log is as up to date", () => {
  const roleWith = (terms: readonly number[]) => {
    const member = singleMember(1, 1, terms, { inherited }, 2);
    member.node.campaign();
    flush(member);
    return member.node.role;
  };
  assert.deepEqual([roleWith([1, 2]), roleWith([1, 2, 2])], ["follower", "leader"]);
});

test("a leader that still counts the predecessor's entries sends them again", () => {
  const lab = new Lab(3);
  lab.elect(1);
  for (const text of ["a", "b"]) lab.propose(1, text);
  lab.members[2] = singleMember(3, 3, [], { inherited: { index: 3, term: 1 } }, 1);
  for (let i = 0; i < 2; i++) {
    lab.tick(1, 1);
    lab.settle();
  }
  assert.deepEqual(lab.at(3).applied, ["a", "b"]);
});
