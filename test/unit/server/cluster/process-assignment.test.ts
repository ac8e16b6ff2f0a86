import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { PlacementTable } from "../../../../src/server/cluster/placement/table.ts";
import { assignProcesses } from "../../../../src/server/cluster/processes/assignment.ts";

const [self, other] = [toStoreId(1), toStoreId(3)];

/** @param roles - this node's role in each shard: Leader, follower, x for leaving, - for none */
function tableOf(roles: string, version = 1): PlacementTable {
  const shards = [...roles].map((role) => ({
    version,
    voters: "Lf".includes(role) ? [self, other] : [other],
    learners: [],
    leaving: role === "x" ? [self] : [],
    isMoving: role === "x",
    leader: role === "L" ? self : other,
  }));
  return { clusterId: "", version, replicas: 3, isPaused: false, nodes: [], shards };
}

/** Returns the process of each shard after a sequence of tables. */
function after(count: number, ...tables: readonly string[]): string {
  const assignment = tables.reduce<ReadonlyMap<number, number>>(
    (previous, roles) => assignProcesses(previous, tableOf(roles), self, count),
    new Map(),
  );
  return [...(tables[0] ?? "")].map((_, shard) => assignment.get(shard) ?? "-").join("");
}

test("the primary runs everything until the cluster has stored a table", () => {
  assert.equal(assignProcesses(new Map(), tableOf("LfLf", 0), self, 2).size, 0);
});

test("replicas and leaders are spread over the processes, whatever their shard numbers", () => {
  assert.equal(after(2, "f-f-f-f-"), "0-1-0-1-");
  assert.equal(after(3, "LffLffLff"), "001120212");
});

test("a new replica goes to the process with the fewest, and the others stay", () => {
  assert.equal(after(2, "-fff", "ffff"), "1010");
  assert.equal(after(2, "ffffff", "ff-f-f"), "01-1-1");
});

test("a process gets another replica as soon as its last one starts to leave", () => {
  assert.equal(after(2, "ffff", "fxfx"), "0111");
  assert.equal(after(2, "LLff", "Lxf-"), "011-");
});

test("the primary takes the last replica of the node", () => {
  assert.equal(after(2, "ff", "xf"), "00");
  assert.equal(after(2, "ff", "fx"), "01");
});
