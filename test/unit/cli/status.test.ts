/** Tests the problems that `status` reports, and their suggested fixes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type {
  ClusterNodeRecord,
  RaftGroupRecord,
} from "../../../src/common/api/generated/types.ts";
import {
  compareTimeZones,
  findDownNodes,
  findPartitions,
  isDrained,
  noShardReason,
} from "../../../src/common/base/cluster-problems.ts";

const node = (id: string, reachable: boolean) => ({ id, reachable }) as ClusterNodeRecord;
const nodes = [node("n1", true), node("n2", true), node("n3", true)];

function groupWith(more: object): RaftGroupRecord {
  const group = { shard: 0, leaderId: "n1", voters: ["n1", "n2", "n3"], lastIndex: 5000 };
  return { ...group, ...more } as unknown as RaftGroupRecord;
}

test("reports a node that is down", () => {
  assert.deepEqual(findDownNodes(nodes), []);
  assert.match(findDownNodes([node("n2", false)]).join(), /^node n2 is not reachable: start it/u);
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
  assert.deepEqual(findDownNodes(views[0]?.nodes ?? [], partitions.nodes), []);
  // A node that does not respond to the CLI either is down, not partitioned.
  assert.deepEqual(findPartitions(views.slice(0, 2)).problems, []);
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
