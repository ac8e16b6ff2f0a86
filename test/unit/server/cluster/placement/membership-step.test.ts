/** The steps by which a leader brings its group to an assignment. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type StoreId, toStoreId } from "../../../../../src/common/base/brand.ts";
import {
  type LedGroup,
  nextStep,
} from "../../../../../src/server/cluster/placement/membership-step.ts";

/** "123/4" means the voters 1, 2 and 3, of which the first leads, and the learner 4. */
function parse(text: string) {
  const [voters = [], learners = []] = text.split("/").map(idsOf);
  return { voters, learners, leader: voters[0] as StoreId };
}

const idsOf = (digits: string) => [...digits].map((digit) => toStoreId(Number(digit)));

/** Returns every state of the group until it has reached the assignment or must wait. */
function statesOf(from: string, to: string, { down = "", ineligible = "" } = {}): string {
  let group: Omit<LedGroup, "caughtUp"> = parse(from);
  const states: string[] = [];
  for (let i = 0; i < 20; i++) {
    const { voters, learners } = group;
    const caughtUp = [...voters, ...learners].filter((id) => !idsOf(down).includes(id));
    const eligible = voters.filter((id) => !idsOf(ineligible).includes(id));
    const step = nextStep({ ...group, caughtUp, eligible }, parse(to));
    if (step.kind === "transfer") group = { ...group, leader: step.to };
    else if (step.kind !== "change") return [...states, step.kind].join(" ");
    for (const { type, id } of step.kind === "change" ? step.changes : []) {
      const next = (ids: readonly StoreId[], isIn: boolean) =>
        ids.filter((one) => one !== id).concat(isIn ? [id] : []);
      group = {
        leader: group.leader,
        voters: next(group.voters, type === "addVoter"),
        learners: next(group.learners, type === "addLearner"),
      };
    }
    const ordered = [group.leader, ...group.voters.filter((id) => id !== group.leader).sort()];
    states.push([ordered.join(""), group.learners.join("")].filter(Boolean).join("/"));
  }
  return assert.fail(`no end: ${states.join(" ")}`);
}

test("a new member joins as a learner, and replaces the old one in a single change", () => {
  assert.equal(statesOf("123", "124"), "123/4 124 reached");
});

test("a leader that must leave transfers leadership before anything is copied", () => {
  assert.equal(statesOf("123", "324"), "312 312/4 324 reached");
});

test("a sole voter stays until its successor leads", () => {
  assert.equal(statesOf("1", "2"), "1/2 12 21 2 reached");
});

test("the number of voters goes from 1 to 3 to 5 and back without an even step", () => {
  assert.equal(statesOf("1", "123"), "1/2 1/23 123 reached");
  assert.equal(statesOf("123", "12345"), "123/4 123/45 12345 reached");
  assert.equal(statesOf("12345", "123"), "123 reached");
  assert.equal(statesOf("123", "3"), "312 3 reached");
});

test("a voter that is assigned as a learner keeps its replica", () => {
  assert.equal(statesOf("123", "1/2"), "1/2 reached");
});

test("a dead voter is replaced without its help", () => {
  assert.equal(statesOf("123", "124", { down: "3" }), "123/4 124 reached");
});

test("a learner that has not caught up is not promoted", () => {
  assert.equal(statesOf("123", "124", { down: "4" }), "123/4 wait");
});

test("the learner of an abandoned move is removed", () => {
  assert.equal(statesOf("123/4", "125", { down: "4" }), "123 123/5 125 reached");
});

test("the voters do not shrink to a set whose quorum needs a dead node", () => {
  assert.equal(statesOf("123", "12", { down: "2" }), "wait");
  assert.equal(statesOf("12345", "123", { down: "23" }), "wait");
});

test("leadership goes to no node that is down or not eligible", () => {
  assert.equal(statesOf("12345", "234", { down: "2", ineligible: "3" }), "41235 423 reached");
});
