/** What operators are told about a placement table. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../../src/common/base/brand.ts";
import type { Announcements } from "../../../../../src/server/cluster/placement/layout.ts";
import { advanceTable, initialTable } from "../../../../../src/server/cluster/placement/planner.ts";
import type { PlacementTable } from "../../../../../src/server/cluster/placement/table.ts";
import type { FeatureContext } from "../../../../../src/server/features/feature.ts";
import { startPlacementMonitor } from "../../../../../src/server/features/placement/jobs.ts";
import { describePlacement } from "../../../../../src/server/features/placement/report.ts";

/** Returns a table of four shards with three replicas, and one node in each of the zones. */
function tableOf(zones: string, changes: Record<number, object> = {}): PlacementTable {
  const members = [...zones].map((zone, i) => {
    return { storeId: toStoreId(i + 1), nodeId: `n${i + 1}`, raft: "", http: "", grpc: "", zone };
  });
  const table = initialTable(members, 4, 3, "");
  const nodes = table.nodes.map((node) => ({ ...node, ...changes[node.storeId] }));
  return { ...table, nodes, version: 1 };
}

/** The first connected voter leads each shard that has a majority. */
function peersOf(
  { shards }: PlacementTable,
  down: number[] = [],
  full: number[] = [],
): Announcements {
  const leaders = shards.map(({ voters }) => {
    const up = voters.filter((id) => !down.includes(id));
    return 2 * up.length > voters.length ? up[0] : 0;
  });
  return {
    announcementOf(id) {
      const led = leaders.flatMap((leader, shard) =>
        leader === id ? [{ shard, term: 1, reachedVersion: 0 }] : [],
      );
      const isDiskFull = full.includes(id);
      return down.includes(id) ? null : { tableVersion: 1, zone: "", isDiskFull, led };
    },
  };
}

function kindsOf(table: PlacementTable, down?: number[], full?: number[]) {
  return describePlacement(table, peersOf(table, down, full)).problems.map(({ kind }) => kind);
}

test("each obstacle to the intended placement is named", () => {
  assert.deepEqual(kindsOf(tableOf("abc")), []);
  assert.deepEqual(kindsOf(tableOf("abc"), [2, 3]), ["no_quorum"]);
  assert.deepEqual(kindsOf(tableOf("aab")), ["zone_majority"]);
  assert.deepEqual(kindsOf(tableOf("aaa")), []);
  assert.deepEqual(kindsOf(tableOf("abc", { 3: { isDead: true } }), [3]), [
    "under_replicated",
    "dead_node",
  ]);
  assert.deepEqual(kindsOf({ ...tableOf("abc"), version: 0 }), ["starting"]);
});

test("a drain that no disk has space for is not settled", () => {
  const table = tableOf("abcd", { 4: { state: "draining" } });
  const { isSettled, plan, problems } = describePlacement(table, peersOf(table, [], [1, 2, 3]));
  assert.deepEqual([isSettled, plan, problems[0]?.kind], [false, [], "no_space"]);
});

test("a full disk that keeps shard 0 from having five voters is named", () => {
  const four = tableOf("abcd");
  const table = { ...four, nodes: tableOf("abcde").nodes };
  assert.deepEqual(kindsOf(table), []);
  const { problems } = describePlacement(table, peersOf(table, [], [5]));
  assert.match(
    problems.find(({ kind }) => kind === "stuck_move")?.text ?? "",
    /shard 0 gets three voters instead of five, .*: the disk of n5 is full/u,
  );
  assert.deepEqual(kindsOf(four, [], [4]), ["no_space"]);
});

test("a move is reported as stuck after half an hour", async () => {
  const before = tableOf("abcd", { 4: { state: "draining" } });
  const peers = peersOf(before);
  const moving = advanceTable(before, peers, 4);
  let nowMs = 1_000;
  const shards = moving.shards.map((shard) => ({ ...shard, startedAtMs: nowMs }));
  const map = { ...peers, table: { ...moving, shards }, onChange: () => undefined };
  const { checkHealth } = startPlacementMonitor({
    placement: { map },
    clock: { wallMs: () => nowMs },
    metrics: { gaugeFrom: () => undefined },
  } as unknown as FeatureContext);
  assert.deepEqual(await checkHealth?.(), []);
  nowMs += 1_800_000;
  assert.equal((await checkHealth?.())?.[0]?.kind, "stuck_move");
});
