/** Tests the problems that `status` reports, and their suggested fixes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type {
  ClusterNodeRecord,
  RaftGroupRecord,
} from "../../../src/common/api/generated/types.ts";
import {
  compareTimeZones,
  findClusterProblems,
  findPartitions,
  isDrained,
  noShardReason,
} from "../../../src/common/base/cluster-problems.ts";

const node = (id: string, reachable: boolean) => ({ id, reachable }) as ClusterNodeRecord;
const nodes = [node("n1", true), node("n2", true), node("n3", true)];

function groupWith(more: object): RaftGroupRecord {
  const group = { shard: 0, leaderId: "n1", voters: ["n1", "n2", "n3"], lastIndex: 5000 };
  const followers = [{ id: "n2", matchIndex: 4990, lastContactMs: 40 }];
  return { ...group, followers, ...more } as unknown as RaftGroupRecord;
}

test("reports no problem for a follower that is a few entries behind", () => {
  assert.deepEqual(findClusterProblems(nodes, [groupWith({})]), []);
});

test("distinguishes silent from slow followers, and reports an unreachable node once", () => {
  const silent = { id: "n2", matchIndex: 2919, lastContactMs: 12_000 };
  const slow = { id: "n2", matchIndex: 2919, lastContactMs: 30 };
  const [one = ""] = findClusterProblems(nodes, [groupWith({ followers: [silent] })]);
  assert.match(one, /n2 has not responded for 12 s/u);
  const [other = ""] = findClusterProblems(nodes, [groupWith({ followers: [slow] })]);
  assert.match(other, /n2 is 2081 entries behind/u);
  const unreachable = findClusterProblems(
    [node("n2", false)],
    [groupWith({ followers: [silent] })],
  );
  assert.equal(unreachable.length, 1);
  assert.match(unreachable[0] ?? "", /^node n2 is not reachable: start it/u);
});

test("reports a partition between running nodes instead of advising a restart", () => {
  const at = (id: string, reachable: boolean) => ({
    ...node(id, reachable),
    address: `${id}:7400`,
  });
  const views = [
    { id: "n1", nodes: [at("n1", true), at("n2", true), at("n3", false)] },
    { id: "n2", nodes: [at("n1", true), at("n2", true), at("n3", true)] },
    { id: "n3", nodes: [at("n1", false), at("n2", true), at("n3", true)] },
  ];
  const partitions = findPartitions(views);
  assert.equal(partitions.problems.length, 1);
  assert.match(
    partitions.problems[0] ?? "",
    /^nodes n1 and n3 are running but cannot reach each other/u,
  );
  const silent = { id: "n3", matchIndex: 2919, lastContactMs: 12_000 };
  const group = groupWith({ followers: [silent] });
  assert.deepEqual(findClusterProblems(views[0]?.nodes ?? [], [group], partitions.nodes), []);
  // A node that does not respond to the CLI either is down, not partitioned.
  assert.deepEqual(findPartitions(views.slice(0, 2)).problems, []);
});

test("lists the nodes needed for a quorum when there is no leader", () => {
  const [one = ""] = findClusterProblems(nodes, [groupWith({ leaderId: "", followers: [] })]);
  assert.match(one, /no leader: more than half of n1, n2, n3/u);
});

test("a node without shards counts as drained, unless a shard expects it or it has another problem", () => {
  const groups = [groupWith({ learners: ["n4"] })];
  const drained = (id: string, reason = noShardReason) => isDrained({ id, reason }, groups);
  assert.equal(drained("n5"), true);
  assert.equal(drained("n3"), false);
  assert.equal(drained("n4"), false);
  assert.equal(drained("n5", "the disk is full"), false);
});

test("differing time-zone rules are a problem, unknown ones are not", () => {
  const of = (...releases: string[]) =>
    compareTimeZones(releases.map((timeZones) => ({ timeZones })));
  assert.deepEqual(of("2026f", "", "2026f"), { zones: ["2026f"], problems: [] });
  assert.match(of("2026f", "2025c").problems.join(), /differ \(2026f, 2025c\)/);
});
