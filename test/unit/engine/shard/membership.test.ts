/** The only code that proposes membership changes, and the rules that it adds to the core's. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { ErrorCode } from "../../../../src/common/base/errors.ts";
import type { RaftConfig } from "../../../../src/engine/raft/types.ts";
import type {
  GroupMember,
  GroupMembers,
} from "../../../../src/engine/shard/replication/members.ts";
import { MembershipProposer } from "../../../../src/engine/shard/replication/membership.ts";
import { at, flush, id, Lab, type Member as LabMember, members } from "../raft/lab.ts";

function memberAt(storeId: number): GroupMember {
  const name = `n${storeId}`;
  return { storeId: toStoreId(storeId), nodeId: name, raft: `${name}:1`, http: "", grpc: "" };
}

/**
 * A replica with its proposer, which serves while the replica leads and has committed in its term.
 */
class Proposing {
  readonly replica: LabMember;
  readonly proposer: MembershipProposer;
  found: GroupMembers;
  /** The error code or `ok` of each call, in order of completion. */
  readonly results: string[] = [];

  constructor(replica: LabMember, found: GroupMembers) {
    this.replica = replica;
    this.found = found;
    this.proposer = new MembershipProposer({
      raft: replica.node,
      members: () => this.found,
      isServing: () => this.serves(),
      proposed: () => undefined,
    });
    replica.applyChange = (entry) => {
      this.found = this.proposer.apply(entry);
      this.proposer.applied(entry);
    };
  }

  serves(): boolean {
    const { node, log } = this.replica;
    return node.role === "leader" && log.newest?.term === node.term;
  }

  addLearner(storeId: number): void {
    this.watch(
      this.proposer.propose([{ type: "addLearner", id: id(storeId) }], [memberAt(storeId)]),
    );
  }

  watch(call: Promise<void>): void {
    call.then(
      () => this.results.push("ok"),
      (error: { code: ErrorCode }) => this.results.push(error.code),
    );
  }
}

/**
 * Runs until nothing is left to do. After each applied entry the proposer checks its changes, as in
 * a shard. A change counts as done once a later entry is committed.
 */
function settle(lab: Lab, group: Proposing): void {
  for (let i = 0; i < 3; i++) {
    lab.settle();
    group.proposer.confirm();
  }
}

/** Waits until all completed calls are in `ends`. */
async function flushResults(): Promise<void> {
  for (let i = 0; i < 5; i++) await Promise.resolve();
}

/** A group of `size` replicas with `voters` as voters; 1 leads and proposes. */
function leaderOfGroup(
  size: number,
  voters: number,
  options: Partial<RaftConfig> = {},
): { lab: Lab; group: Proposing } {
  const lab = new Lab(size, options, voters);
  const found = Array.from({ length: voters }, (_, i) => memberAt(i + 1));
  const group = new Proposing(lab.at(1), found);
  lab.elect(1);
  settle(lab, group);
  return { lab, group };
}

test("B35 errata: no change before the leader has committed an entry of its own term", async () => {
  const lab = new Lab(3, {}, 3);
  const group = new Proposing(lab.at(1), []);
  lab.isLost = (each) => each.kind === "append";
  lab.elect(1);
  assert.equal(lab.node(1).role, "leader");
  group.addLearner(4);
  await flushResults();
  assert.deepEqual(group.results, ["no_leader"]);
  assert.equal(lab.node(1).lastIndex, 1, "nothing is logged");
  lab.heal();
  lab.tick(1, 1);
  settle(lab, group);
  group.addLearner(4);
  settle(lab, group);
  await flushResults();
  assert.deepEqual(group.results, ["no_leader", "ok"]);
});

test("only a leader proposes", async () => {
  const lab = new Lab(3);
  lab.elect(1);
  const group = new Proposing(lab.at(2), [1, 2, 3].map(memberAt));
  group.addLearner(4);
  group.watch(group.proposer.propose([{ type: "remove", id: id(3) }], []));
  group.proposer.confirm();
  await flushResults();
  assert.deepEqual(group.results, ["no_leader", "no_leader"]);
  assert.deepEqual(flush(lab.at(2)), []);
});

test("a new member is a learner, and all members know its addresses from then on", async () => {
  const { lab, group } = leaderOfGroup(4, 3);
  group.addLearner(4);
  assert.equal(group.found.length, 3, "not before the change is in force");
  settle(lab, group);
  await flushResults();
  assert.deepEqual(group.results, ["ok"]);
  assert.deepEqual(lab.node(1).membership, members([1, 2, 3], [4]));
  assert.deepEqual(group.found, [1, 2, 3, 4].map(memberAt));
});

test("adding a member again updates its addresses and keeps its role", async () => {
  const { lab, group } = leaderOfGroup(3, 3);
  const moved = { ...memberAt(2), raft: "elsewhere:1" };
  group.watch(group.proposer.propose([{ type: "update", id: id(2) }], [moved]));
  settle(lab, group);
  await flushResults();
  assert.deepEqual(group.results, ["ok"]);
  assert.deepEqual(lab.node(1).membership, members([1, 2, 3]));
  assert.equal(group.found.find(({ storeId }) => storeId === 2)?.raft, "elsewhere:1");
});

test("B36 one change at a time: the next is rejected until the last is in effect", async () => {
  const { lab, group } = leaderOfGroup(5, 3);
  group.addLearner(4);
  assert.equal(group.proposer.isBusy(), true);
  group.addLearner(5);
  group.watch(group.proposer.propose([{ type: "remove", id: id(3) }], []));
  await flushResults();
  assert.deepEqual(group.results, ["overloaded", "overloaded"]);
  settle(lab, group);
  group.addLearner(5);
  settle(lab, group);
  await flushResults();
  assert.deepEqual(group.results, ["overloaded", "overloaded", "ok", "ok"]);
});

test("a change counts as done when a later entry is committed, not earlier", async () => {
  const { lab, group } = leaderOfGroup(4, 3);
  group.addLearner(4);
  lab.settle();
  await flushResults();
  assert.deepEqual(lab.node(1).membership, members([1, 2, 3], [4]), "in force");
  assert.deepEqual(group.results, []);
  assert.equal(group.proposer.isBusy(), true);
  group.proposer.confirm();
  await flushResults();
  assert.deepEqual(group.results, [], "proposed, not committed");
  assert.deepEqual(group.proposer.reported, members([1, 2, 3]), "and the caller has no answer yet");
  lab.settle();
  group.proposer.confirm();
  await flushResults();
  assert.deepEqual(group.results, ["ok"]);
  assert.equal(group.proposer.isBusy(), false);
  assert.deepEqual(group.proposer.reported, members([1, 2, 3], [4]));
});

test("a member is removed with its addresses", async () => {
  const { lab, group } = leaderOfGroup(3, 3);
  group.watch(group.proposer.propose([{ type: "remove", id: id(3) }], []));
  settle(lab, group);
  await flushResults();
  assert.deepEqual(group.results, ["ok"]);
  assert.deepEqual(lab.node(2).membership, members([1, 2]));
  assert.deepEqual(group.found, [1, 2].map(memberAt));
});

test("a caller that waits when leadership is lost gets an unknown outcome", async () => {
  const { lab, group } = leaderOfGroup(3, 3);
  lab.isolate(1);
  group.addLearner(4);
  settle(lab, group);
  group.proposer.failAll();
  await flushResults();
  assert.deepEqual(group.results, ["unknown_outcome"]);
});

test("another leader's change at the same index is not mistaken for this replica's", async () => {
  const { lab, group } = leaderOfGroup(4, 3);
  lab.isolate(1);
  group.addLearner(4);
  settle(lab, group);
  lab.elect(2);
  const other = new Proposing(lab.at(2), [1, 2, 3].map(memberAt));
  settle(lab, other);
  lab.heal();
  // The other replica's log has entry 3 of term 2 there; the change is entry 5.
  other.addLearner(4);
  settle(lab, other);
  lab.tick(2, 1);
  settle(lab, other);
  await flushResults();
  assert.deepEqual(other.results, ["ok"]);
  assert.deepEqual(lab.node(1).membership, members([1, 2, 3], [4]));
  assert.deepEqual(group.results, [], "the caller of the own change has no answer yet");
  group.proposer.applied({
    index: at(3),
    term: lab.node(2).term,
    type: "confChangeV2",
    data: Buffer.alloc(0),
  });
  await flushResults();
  assert.deepEqual(group.results, ["unknown_outcome"]);
});
