/** A leader whose disk stalls, and members that fall behind. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { ProgressStatus, RaftNodeStatus } from "../../../../src/engine/raft/types.ts";
import {
  AppendWriter,
  type AppendWriterDeps,
} from "../../../../src/engine/shard/replication/append-writer.ts";
import { FollowerLag } from "../../../../src/engine/shard/replication/consensus.ts";
import {
  DiskStallDetector,
  mostUpToDateVoter,
} from "../../../../src/engine/shard/replication/disk-stall.ts";
import { at, id, term } from "../raft/lab.ts";

function member(storeId: number, match: number, more: Partial<ProgressStatus> = {}) {
  return {
    id: id(storeId),
    state: "replicate",
    match: at(match),
    next: at(match + 1),
    isLearner: false,
    isPaused: false,
    recentActive: true,
    pendingSnapshot: at(0),
    inflightMsgs: 0,
    inflightFull: false,
    ...more,
  } satisfies ProgressStatus;
}

/** Node 1 leads, and has entry 5 on its disk. */
function status(others: readonly ProgressStatus[], transferee = 0): RaftNodeStatus {
  return {
    id: id(1),
    role: "leader",
    term: term(1),
    vote: id(1),
    leaderId: id(1),
    commitIndex: at(6),
    appliedIndex: at(5),
    lastIndex: at(6),
    membership: {
      voters: [id(1), id(2), id(3)],
      votersOutgoing: [],
      learners: [],
      learnersNext: [],
      autoLeave: false,
    },
    transferee: id(transferee),
    progress: [member(1, 5), ...others],
  };
}

/** The decision at each of `ticks` ticks while the write of entry 6 does not end. */
function decisions(ticks: number, look: () => RaftNodeStatus): (number | null)[] {
  const stall = new DiskStallDetector(3);
  return Array.from({ length: ticks }, () => stall.tick(at(6), look));
}

test("when a write stalls, leadership goes to a voter that has the entry on disk", () => {
  const look = () => status([member(2, 5), member(3, 6)]);
  assert.deepEqual(decisions(5, look), [null, null, null, 3, 3]);
});

test("the target is never an inactive replica, a learner or one that lacks the entry", () => {
  const others = [member(2, 6, { recentActive: false }), member(3, 5)];
  assert.deepEqual(decisions(5, () => status(others)).at(-1), null);
  const learner = [member(2, 6, { isLearner: true }), member(3, 5)];
  assert.deepEqual(decisions(5, () => status(learner)).at(-1), null);
});

test("there is no transfer if the others cannot form a quorum without this replica", () => {
  const others = [member(2, 6), member(3, 6, { recentActive: false })];
  assert.equal(decisions(5, () => status(others)).at(-1), null);
});

test("no other target is chosen during a transfer", () => {
  assert.equal(decisions(5, () => status([member(2, 6), member(3, 6)], 2)).at(-1), null);
});

test("the replica with the longest log comes first", () => {
  assert.equal(decisions(4, () => status([member(2, 6), member(3, 7)])).at(-1), 3);
});

test("a sequence of completing writes is not a stall", () => {
  const stall = new DiskStallDetector(3);
  const look = () => status([member(2, 90), member(3, 90)]);
  for (let index = 6; index < 80; index++) {
    for (let tick = 0; tick < 3; tick++) assert.equal(stall.tick(at(index), look), null);
  }
  for (let tick = 0; tick < 9; tick++) assert.equal(stall.tick(null, look), null);
  for (let tick = 0; tick < 3; tick++) assert.equal(stall.tick(at(79), look), null);
  assert.equal(stall.tick(at(79), look), 2);
});

test("a member counts as steady only once it has the entries committed a second ago", () => {
  const lag = new FollowerLag(1_000);
  lag.tick(0, at(10), [member(2, 10), member(3, 10)]);
  lag.tick(900, at(50), [member(2, 50), member(3, 9)]);
  assert.equal(lag.steadyMs(id(3), 900), 900, "the member has a second to catch up");
  lag.tick(1_000, at(60), [member(2, 10), member(3, 9)]);
  assert.deepEqual([lag.steadyMs(id(2), 1_500), lag.steadyMs(id(3), 1_500)], [1_500, 500]);
  lag.tick(2_000, at(90), [member(2, 90), member(3, 60)]);
  assert.equal(lag.steadyMs(id(3), 2_000), 1_000, "the member has caught up");
});

test("a member that the leader does not know yet is not steady, and a new leader starts from the beginning", () => {
  const lag = new FollowerLag(1_000);
  lag.tick(0, at(10), [member(2, 10)]);
  assert.equal(lag.steadyMs(id(3), 5_000), 0);
  lag.tick(5_000, at(10), [member(2, 10), member(3, 10)]);
  assert.equal(lag.steadyMs(id(3), 6_000), 1_000);
  lag.reset();
  assert.equal(lag.steadyMs(id(2), 6_000), 0);
});

test("a removed leader transfers to the most up-to-date reachable voter", () => {
  const others = [
    member(2, 4),
    member(3, 6, { recentActive: false }),
    member(4, 5),
    member(5, 6, { isLearner: true }),
  ];
  assert.equal(mostUpToDateVoter(status(others)), 4);
  assert.equal(mostUpToDateVoter(status(others, 2)), null);
  assert.equal(mostUpToDateVoter(status([member(3, 6, { recentActive: false })])), null);
});

test("a checkpoint counts as the oldest write only while new entries wait for it", () => {
  let isOverfull = false;
  const deps = {
    log: { initialState: () => ({ hardState: { commit: 0 } }), lastIndex: () => at(6) },
    commit: { addInBackground: () => undefined },
    awaitsCheckpoint: () => isOverfull,
  };
  const writer = new AppendWriter(deps as unknown as AppendWriterDeps);
  writer.writeCheckpoint(assert.ifError, () => assert.fail("the disk has stalled"));
  assert.equal(writer.oldestIndex, null);
  isOverfull = true;
  assert.equal(writer.oldestIndex, 6);
});
