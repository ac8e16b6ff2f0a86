/** The margins of shards, and what follows from them. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type StoreId, toStoreId } from "../../../../../src/common/base/brand.ts";
import { blankAnnouncement } from "../../../../../src/server/cluster/placement/cluster-map.ts";
import { drainNode, removeNode } from "../../../../../src/server/cluster/placement/edits.ts";
import {
  hasIntendedMargins,
  marginsOf,
  type SurveyedNode,
  type SurveyedReplica,
  shardsBeingRebuilt,
} from "../../../../../src/server/cluster/placement/margin.ts";
import {
  checkRemoval,
  lowestOf,
  marginLossText,
  marginProblems,
  stopObstacles,
} from "../../../../../src/server/cluster/placement/margin-texts.ts";
import { initialTable } from "../../../../../src/server/cluster/placement/planner.ts";
import {
  reasonsAgainstStop,
  reservationsOf,
  reserveStop,
} from "../../../../../src/server/cluster/placement/stop-reservations.ts";
import type {
  PlacementTable,
  ReplicaCount,
} from "../../../../../src/server/cluster/placement/table.ts";

const ids = (digits: string) => [...digits].map((digit) => toStoreId(Number(digit)));

/** Returns a table of one shard. @param zones - one letter per node, or "-" for none */
function tableOf(zones: string, replicas: ReplicaCount, voters: string, more = {}): PlacementTable {
  const members = [...zones].map((zone, i) => {
    const addresses = { raft: "", http: "", grpc: "" };
    const node = { storeId: toStoreId(i + 1), nodeId: `n${i + 1}`, ...addresses };
    return { ...node, zone: zone.replace("-", "") };
  });
  const shard = { version: 1, learners: [], leaving: [], isMoving: false, leader: toStoreId(1) };
  const shards = [{ ...shard, voters: ids(voters), ...more }];
  return { ...initialTable(members, 1, replicas, ""), version: 1, shards };
}

type Changes = Record<number, Partial<SurveyedNode & SurveyedReplica>>;

/** Returns the responses of the nodes in `up`, of which the first leads and all are in sync. */
function surveyOf(up: string, quorums: readonly string[], changes: Changes = {}): SurveyedNode[] {
  return ids(up).map((storeId, i) => {
    const replica = { shard: 0, term: 2, quorums: quorums.map(ids) };
    const replicas = [{ ...replica, ...(i === 0 && { inSync: ids(up) }), ...changes[storeId] }];
    const node = { storeId, tableVersion: 1, unreachable: [], expectedNodes: 0, replicas };
    return { ...node, startedAtMs: 0, ...changes[storeId] };
  });
}

function peersOf(up: string) {
  const led = [{ shard: 0, term: 2, reachedVersion: 0 }];
  return {
    announcementOf: (id: StoreId) => (ids(up).includes(id) ? { ...blankAnnouncement, led } : null),
  };
}

/** Returns the margin of nodes, and the nodes that may stop. */
function verdictOf(table: PlacementTable, survey: readonly SurveyedNode[]): [number, string] {
  const margins = marginsOf(table, survey);
  const free = table.nodes.filter(({ nodeId }) => !stopObstacles(table, margins, nodeId).length);
  return [lowestOf(margins).nodes, free.map(({ storeId }) => storeId).join("")];
}

const three = tableOf("----", 3, "123");

test("a voter counts only if it responds, holds the replica, follows the leader and has its log", () => {
  assert.deepEqual(verdictOf(three, surveyOf("1234", ["123"])), [1, "1234"]);
  const without3 = [
    surveyOf("124", ["123"], { 1: { inSync: ids("123") } }),
    surveyOf("1234", ["123"], { 3: { replicas: [] } }),
    surveyOf("1234", ["123"], { 3: { term: 1 } }),
    surveyOf("1234", ["123"], { 1: { inSync: ids("124") } }),
    surveyOf("1234", ["123"], { 3: { unreachable: ids("2") } }),
  ];
  for (const survey of without3) assert.deepEqual(verdictOf(three, survey), [0, "34"]);
  const stalled = surveyOf("123", ["123"], { 1: { inSync: ids("23") } });
  assert.deepEqual(verdictOf(three, stalled), [0, "14"]);
});

test("no node may stop while a shard's leader or the table is unknown", () => {
  const deposed = surveyOf("123", ["123"], { 2: { term: 3 } });
  assert.deepEqual(verdictOf(three, deposed), [-1, ""]);
  assert.deepEqual(verdictOf(three, []), [-1, ""]);
  const newer = surveyOf("123", ["123"], { 2: { tableVersion: 2 } });
  assert.deepEqual(verdictOf(three, newer), [1, ""]);
  assert.equal(hasIntendedMargins(marginsOf(three, newer)), false);
  const [problem] = marginProblems(three, marginsOf(three, surveyOf("1", ["123"])));
  assert.match(
    problem?.text ?? "",
    /^shard 0 has no leader with a majority: .* start n2, n3, or .* placement recover$/u,
  );
});

test("both halves of a joint configuration count, and so does one that a follower has not left", () => {
  assert.deepEqual(verdictOf(three, surveyOf("124", ["124", "123"])), [0, "34"]);
  const behind = surveyOf("123", ["123"], { 2: { quorums: [ids("123"), ids("1")] } });
  assert.deepEqual(verdictOf(three, behind), [0, "234"]);
});

test("a node must not stop if a move is about to depend on it", () => {
  const shrinking = tableOf("---", 1, "2", { leaving: ids("13"), isMoving: true });
  assert.deepEqual(verdictOf(shrinking, surveyOf("213", ["123"])), [1, "13"]);
  const moving = tableOf("---", 1, "2", { leaving: ids("1"), isMoving: true });
  assert.deepEqual(verdictOf(moving, surveyOf("123", ["1"])), [0, "3"]);
});

test("a node must not stop if a move that has finished during the survey depends on it", () => {
  const [, mayStop] = verdictOf(tableOf("-----", "all", "1245"), surveyOf("1235", ["12345"]));
  assert.equal(mayStop, "34");
});

test("the target of a move does not count unless it responds", () => {
  const table = tableOf("----", 3, "123", { leaving: ids("4"), isMoving: true });
  assert.equal(verdictOf(table, surveyOf("1234", ["124"]))[1], "1234");
  assert.equal(verdictOf(table, surveyOf("124", ["124"]))[1], "34");
});

const measure = (table: PlacementTable, survey: readonly SurveyedNode[]) => {
  return { table, survey, margins: marginsOf(table, survey) };
};

function reserve(table: PlacementTable, survey: SurveyedNode[], node: string, ttlMs = 50) {
  return { ...table, stopReservations: reserveStop(measure(table, survey), node, 100, ttlMs, "a") };
}

test("reserved nodes count as stopped, and only one is reserved while shards move", () => {
  const free = (table: PlacementTable, survey: SurveyedNode[]) =>
    table.nodes
      .filter(({ nodeId }) => !reasonsAgainstStop(measure(table, survey), nodeId, 100, "a").length)
      .map(({ storeId }) => storeId)
      .join("");
  const survey = surveyOf("123456", ["12345"]);
  const one = reserve(tableOf("------", 5, "12345"), survey, "n1");
  assert.equal(free(one, survey), "123456");
  assert.equal(free(reserve(one, survey, "n2"), survey), "126");
  assert.equal(free(one, surveyOf("12346", ["12345"])), "156");
  const { shards } = tableOf("------", 5, "12345", { isMoving: true });
  assert.equal(free({ ...one, shards }, survey), "1");
  // A move from n3 to n4 has finished during the survey.
  const former = surveyOf("1234", ["123"]);
  assert.equal(free(reserve(tableOf("----", 3, "124"), former, "n4"), former), "34");
});

test("a reservation ends with its time or a restart, but not when a silent node responds again", () => {
  const startedAt = (startedAtMs: number) => surveyOf("123", ["123"], { 3: { startedAtMs } });
  const holds = (table: PlacementTable, survey: SurveyedNode[], nowMs = 149) =>
    reservationsOf(measure(table, survey), nowMs).length === 1;
  const silent = surveyOf("12", ["123"]);
  const table = reserve(three, startedAt(10), "n3");
  assert.ok(holds(table, startedAt(10)) && holds(table, silent));
  assert.ok(!holds(table, startedAt(11)) && !holds(table, startedAt(10), 150));
  assert.ok(holds(reserve(table, startedAt(10), "n3", 1), startedAt(10)));
  assert.ok(holds(reserve(table, startedAt(10), "n3", 60), startedAt(10), 150));
  assert.ok(holds(reserve(table, startedAt(11), "n3"), startedAt(11)));
  const unseen = reserve(three, silent, "n3");
  assert.ok(holds(unseen, startedAt(10)) && !holds(unseen, startedAt(101)));
});

test("one voter of three is short, also before the nodes of a restored cluster have joined", () => {
  const textOf = (table: PlacementTable, survey: SurveyedNode[]) =>
    marginProblems(table, marginsOf(table, survey))[0]?.text ?? "";
  assert.match(
    textOf(tableOf("---", 3, "1"), surveyOf("12", ["1"])),
    /^shard 0 has 1 of 3 voters up to date, .*: start or replace n3 /u,
  );
  const alone = tableOf("-", "all", "1");
  assert.equal(textOf(alone, surveyOf("1", ["1"])), "");
  assert.match(textOf(alone, surveyOf("1", ["1"], { 1: { expectedNodes: 2 } })), /1 of 3 voters/u);
});

test("two nodes are short of a third, although every member runs", () => {
  for (const voters of ["12", "1"]) {
    const table = tableOf("--", "all", voters);
    const [problem] = marginProblems(table, marginsOf(table, surveyOf("12", [voters])));
    assert.match(problem?.text ?? "", /the cluster has 2 of 3 active nodes, so add a node/u);
  }
});

test("shards with different numbers of voters are described separately", () => {
  const voters = ["12345", "124", "1", "134"];
  const one = tableOf("-----", 3, "1");
  const shards = voters.flatMap((text) => tableOf("-----", 3, text).shards);
  const table = { ...one, shards };
  const survey = surveyOf("123", []).map((node) => {
    const replicas = voters.flatMap((text, shard) => {
      const replica = { shard, term: 1, quorums: [ids(text)], inSync: ids("123") };
      return ids(text).includes(node.storeId) ? replica : [];
    });
    return { ...node, replicas };
  });
  assert.match(
    marginProblems(table, marginsOf(table, survey))[0]?.text ?? "",
    /^shard 2 has 1 of 3 .*; shards 1, 3 have 2 of 3 .*; shard 0 has 3 of 5 /u,
  );
});

test("a shard is meant to survive a zone only if the zones allow it", () => {
  const zonesOf = (zones: string, replicas: ReplicaCount, voters: string) => {
    const margins = marginsOf(tableOf(zones, replicas, voters), surveyOf(voters, [voters]));
    return [lowestOf(margins).zones, margins.intended.zones];
  };
  assert.deepEqual(zonesOf("abca", 3, "123"), [1, 1]);
  assert.deepEqual(zonesOf("abca", 3, "124"), [0, 1]);
  assert.deepEqual(zonesOf("aab", 3, "123"), [0, 0]);
  assert.deepEqual(zonesOf("aabbc", 5, "12345"), [1, 1]);
  assert.deepEqual(zonesOf("aaabc", 5, "12345"), [0, 0]);
  assert.deepEqual(zonesOf("abca", "all", "1234"), [0, 0]);
});

test("a dry run shows that a drain ends the safety against the loss of a zone", () => {
  const [table, peers] = [tableOf("abca", 3, "123"), peersOf("1234")];
  const lossBy = (node: string) => marginLossText(table, drainNode(table, node), peers);
  assert.equal(lossBy("n3"), "shard 0 would no longer survive the loss of a zone");
  assert.equal(lossBy("n1"), "");
});

test("a removal is refused if it takes a shard further below the intent", () => {
  const remove = (table: PlacementTable, node: string, up: string) => () =>
    checkRemoval(table, removeNode(table, node, peersOf(up)), peersOf(up));
  assert.throws(remove(tableOf("---", 3, "123"), "n3", "123"), /2 of 3 voters .*--force/u);
  assert.throws(remove(tableOf("---", "all", "123"), "n3", "123"), /2 of 3 voters/u);
  assert.throws(remove(tableOf("--", 3, "12"), "n2", "12"), /1 of 3 voters/u);
  assert.throws(remove(tableOf("--", "all", "12"), "n2", "12"), /1 of 3 voters/u);
  assert.throws(remove(tableOf("abca", 3, "123"), "n3", "1234"), /loss of a zone/u);
  assert.doesNotThrow(remove(three, "n3", "1234"));
  assert.doesNotThrow(remove(tableOf("-----", "all", "12345"), "n3", "12345"));
  assert.doesNotThrow(remove(tableOf("---", 3, "123"), "n3", "12"));
});

test("a new store waits for the shards that are being rebuilt, but not for a node that is down", () => {
  const awaited = (table: PlacementTable, up: string, voters: string) =>
    shardsBeingRebuilt(table, peersOf(up), marginsOf(table, surveyOf(up, [voters])));
  assert.deepEqual(awaited(tableOf("---", 3, "1"), "123", "1"), [0]);
  assert.deepEqual(awaited(tableOf("--", 3, "1", { learners: ids("2") }), "12", "1"), []);
  assert.deepEqual(awaited(tableOf("----", 3, "123", { learners: ids("4") }), "124", "123"), []);
  assert.deepEqual(awaited(three, "14", "123"), []);
});
