import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../../src/common/base/brand.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import {
  drainNode,
  removeNode,
  replaceStore,
  setPaused,
  setReplicas,
  undrainNode,
} from "../../../../../src/server/cluster/placement/edits.ts";
import { initialTable, planMoves } from "../../../../../src/server/cluster/placement/planner.ts";
import {
  holdersOf,
  replicasOfShard,
  type ShardAssignment,
} from "../../../../../src/server/cluster/placement/table.ts";
import { iterations } from "../../../../prerequisites.ts";
import { Stream } from "../../../../sim/random.ts";
import { Model, member, members, nameOf, spread } from "./model.ts";

function assertEven(model: Model, label = ""): void {
  assert.ok(spread(model.voterCounts) <= 1, `${label} voters ${model.voterCounts}`);
  assert.ok(spread(model.leaderCounts) <= 1, `${label} leaders ${model.leaderCounts}`);
  assert.ok(Math.min(...model.count(holdersOf)) > 0, `${label} a node holds nothing`);
  assert.deepEqual(planMoves(model.table, model), [], label);
}

const remove = (model: Model, n: number) => model.edit((t) => removeNode(t, nameOf(n), model));
const drain = (model: Model, n: number) => model.edit((t) => drainNode(t, nameOf(n)));
const reasonsOf = (model: Model) => [
  ...new Set(planMoves(model.table, model).map((m) => m.reason)),
];
const heldBy = (model: Model, n: number) =>
  model.table.shards.filter((shard) => holdersOf(shard).includes(toStoreId(n))).length;

test("an initial table is even, needs no move, and ignores the order of the nodes", () => {
  for (const nodes of [1, 2, 3, 4, 5, 7, 9, 20]) {
    for (const shards of [1, 2, 7, 18, 64]) {
      for (const replicas of [1, 3, 5] as const) {
        const model = new Model(nodes, shards, replicas);
        assertEven(model, `${nodes} ${shards} ${replicas}`);
        assert.equal(model.step(), false);
        const reversed = initialTable(members(nodes).reverse(), shards, replicas, "c");
        assert.deepEqual(reversed.shards, model.table.shards);
        for (const [id, { voters }] of model.table.shards.entries()) {
          const wanted = id === 0 && replicas === 3 ? 5 : replicas;
          assert.equal(voters.length, Math.min(wanted, nodes % 2 === 0 ? nodes - 1 : nodes));
        }
      }
    }
  }
});

test("shard 0 has five voters while five nodes are active, and sheds dead ones first", () => {
  const model = new Model(4, 12, 3);
  const voters = () => model.settle().table.shards[0]?.voters.toSorted();
  assert.equal(voters()?.length, 3);
  model.add(5);
  assert.deepEqual(voters(), [1, 2, 3, 4, 5]);
  model.kill(1).down.add(4);
  assert.deepEqual(voters(), [2, 3, 5]);
  model.revive(1).revive(4);
  assert.deepEqual(voters(), [1, 2, 3, 4, 5]);
});

test("shard 0 keeps three voters if a zone would hold three of five", () => {
  const model = new Model(4, 6, 3, 3).add(5, "z0").settle();
  assert.deepEqual([model.sizes, model.zoneMajorities], [["3+0"], 0]);
  assert.deepEqual([model.add(6, "z1").settle().sizes, model.zoneMajorities], [["5+0", "3+0"], 0]);
});

test("moves that are stuck on shards without a majority hold up no repair", () => {
  const model = new Model(5, 24, 3).add(6);
  model.concurrentMoves = 1;
  model.finishes = () => false;
  const [stuck] = model.settle().moving;
  const [a = 0, b = 0] = stuck?.voters ?? [];
  model.kill(a).kill(b).finishes = () => true;
  const named = ({ voters }: ShardAssignment) => voters.filter((id) => id === a || id === b).length;
  const { shards } = model.settle().table;
  assert.deepEqual(
    [model.moving.map(({ version }) => version), shards.filter((shard) => named(shard) === 1)],
    [[stuck?.version], []],
  );
});

test("with one replica and a shard per node, shard k is on the k-th node", () => {
  const voters = new Model(4, 4, 1).table.shards.map((shard) => shard.voters);
  assert.deepEqual(voters, [[1], [2], [3], [4]]);
});

test("shards that lack their other voters stay on the first node until a third one joins", () => {
  const model = new Model(1, 6, 3).add(2).settle();
  assert.deepEqual([model.voterCounts, heldBy(model, 1), heldBy(model, 2)], [[6, 0], 6, 1]);
  assert.deepEqual(model.add(3).settle().sizes, ["3+0"]);
});

test("with all, the preferred leaders go round robin in the order of the node ids", () => {
  const leaders = new Model(3, 5, "all").table.shards.map(({ leader }) => leader);
  assert.deepEqual(leaders, [1, 2, 3, 1, 2]);
});

test("new nodes take their share with the fewest copies", () => {
  for (const [nodes, added, shards, replicas] of [
    [3, 1, 16, 3],
    [3, 3, 18, 3],
    [3, 6, 18, 3],
    [5, 2, 64, 5],
    [9, 1, 64, 3],
    [4, 3, 30, 1],
  ] as const) {
    const model = new Model(nodes, shards, replicas);
    for (let n = 1; n <= added; n++) model.add(nodes + n);
    const total = shards * replicas + (replicas === 3 && nodes + added >= 5 ? 2 : 0);
    const share = Math.floor(total / (nodes + added));
    const fewest = added * share + Math.max(0, (total % (nodes + added)) - nodes);
    assert.equal(planMoves(model.table, model).flatMap(({ add }) => add).length, fewest);
    assertEven(model.settle());
    assert.equal(model.copies, fewest, `${nodes}+${added}`);
  }
});

test("a drain copies only the replicas of its node, which stays listed until it is removed", () => {
  const model = new Model(6, 18, 3);
  assert.deepEqual(reasonsOf(drain(model, 6)), ["drain"]);
  assertEven(model.settle());
  assert.deepEqual([model.copies, heldBy(model, 6), model.table.nodes.length], [9, 0, 6]);
  assert.equal(remove(model, 6).settle().table.nodes.length, 5);
});

test("a canceled drain gives the node its share again", () => {
  const model = drain(new Model(4, 8, 3), 4).settle();
  assertEven(model.edit((table) => undrainNode(table, nameOf(4))).settle());
  assert.equal(heldBy(model, 4), 6);
});

test("replicas go from 1 to 3 to 5 and back, and shrinking copies nothing", () => {
  const model = new Model(7, 21, 1);
  for (const [replicas, size, copies] of [
    [3, "5+0,3+0", 44],
    [5, "5+0", 40],
    [3, "5+0,3+0", 0],
    [1, "1+0", 0],
    ["all", "7+0", 126],
    [3, "5+0,3+0", 0],
  ] as const) {
    model.copies = 0;
    assert.deepEqual(reasonsOf(model.edit((table) => setReplicas(table, replicas))), ["replicas"]);
    assertEven(model.settle());
    assert.deepEqual([model.sizes.join(), model.copies], [size, copies]);
  }
});

test("with all, a node that would make the voters even is a learner, and joins at once", () => {
  const model = new Model(3, 16, "all").add(4);
  model.step();
  assert.equal(model.moving.length, 16);
  assert.deepEqual(model.settle().sizes, ["3+1"]);
  assert.deepEqual(model.add(5).settle().sizes, ["5+0"]);
  assert.deepEqual(remove(model, 1).settle().sizes, ["4+0"]);
});

test("removing one of three nodes leaves two voters, also if it is down", () => {
  for (const replicas of [3, "all"] as const) {
    const model = new Model(3, 4, replicas);
    model.down.add(3);
    assert.deepEqual(remove(model, 3).settle().sizes, ["2+0"]);
    assert.deepEqual(remove(model, 2).settle().sizes, ["1+0"]);
    assert.equal(model.table.nodes.length, 1);
  }
});

test("with all, a removal does not wait for a learner that is down", () => {
  const model = new Model(3, 2, "all").add(4).settle();
  model.down.add(4);
  assert.deepEqual(remove(model, 1).settle().sizes, ["2+1"]);
  model.down.clear();
  assert.deepEqual(model.settle().sizes, ["3+0"]);
});

test("a node's new store takes the place of the former one", () => {
  for (const replicas of [3, "all"] as const) {
    const model = new Model(5, 10, replicas);
    const held = heldBy(model, 2);
    model.down.add(2);
    model.edit((table) => replaceStore(table, { ...member(2), storeId: toStoreId(9) })).settle();
    assert.deepEqual([model.copies, model.table.nodes.length], [held, 5]);
    assertEven(model);
  }
});

test("a node without a share gets a standby replica, and gives it up for a voting one", () => {
  const model = new Model(3, 1, 3).add(4).settle();
  assert.deepEqual(model.sizes, ["3+1"]);
  assert.deepEqual([drain(model, 1).settle().sizes, model.copies], [["3+0"], 1]);
});

test("no zone holds a majority where the zones allow it", () => {
  assert.equal(new Model(9, 18, 3, 3).zoneMajorities, 0);
  assert.equal(new Model(9, 18, 5, 3).zoneMajorities, 0);
  const model = new Model(4, 12, 3, 2);
  assert.equal(model.zoneMajorities, 12);
  assert.equal(model.add(5, "z2").settle().zoneMajorities, 0);
  assert.equal(heldBy(model, 5), 12);
});

test("a drain waits for a disconnected node that the zones call for", () => {
  const model = new Model(6, 6, 3, 3);
  model.down.add(4);
  assert.deepEqual([drain(model, 1).settle().copies, model.zoneMajorities], [0, 0]);
  model.down.clear();
  assert.equal(heldBy(model.settle(), 1), 0);
});

test("a dead node's replicas are rebuilt only if another node can take them", () => {
  assert.equal(new Model(3, 6, 3).kill(3).settle().copies, 0);
  const model = new Model(5, 10, 3).kill(5);
  assert.deepEqual(reasonsOf(model), ["repair"]);
  assertEven(model.settle());
  assert.deepEqual([heldBy(model, 5), model.copies], [0, 6]);
  assertEven(model.revive(5).settle());
});

test("with one replica, a dead node's shard is left alone", () => {
  const model = new Model(3, 3, 1).kill(2).settle();
  assert.deepEqual(model.table.shards, new Model(3, 3, 1).table.shards);
});

test("a full disk gets no replica, and a move to it is redirected", () => {
  const model = drain(new Model(6, 12, 3), 1);
  model.step();
  const [target = 0] = model.moving[0]?.joining ?? [];
  const complete =
    heldBy(model, target) -
    model.moving.filter((s) => s.joining?.includes(toStoreId(target))).length;
  model.full.add(target);
  assert.deepEqual([heldBy(model.settle(), 1), heldBy(model, target) <= complete], [0, true]);
});

test("repairs start before drains, and drains before balancing", () => {
  const model = drain(new Model(9, 30, 3), 2)
    .kill(5)
    .add(10)
    .add(11)
    .add(12);
  assert.deepEqual(reasonsOf(model), ["repair", "drain", "join"]);
  model.step();
  assert.ok(model.moving.every(({ leaving }) => leaving.includes(toStoreId(5))));
});

test("moves are bounded in the cluster and on each node", () => {
  const model = new Model(3, 30, 3).add(4);
  model.finishes = () => false;
  assert.equal(model.settle().moving.length, constants.movesPerNode);
  assert.equal(model.add(5).add(6).add(7).settle().moving.length, model.concurrentMoves);
});

test("moves to a disconnected node block no others, and are redirected once it is dead", () => {
  const model = new Model(3, 12, 3).add(4);
  model.concurrentMoves = 2;
  model.step();
  model.down.add(4);
  assert.ok(heldBy(model.add(5).settle(), 5) >= 6);
  assert.equal(model.moving.length, 2);
  assertEven(model.kill(4).settle());
  assert.deepEqual([model.moving.length, heldBy(model, 4)], [0, 0]);
});

test("a pause stops new moves, but shows the plan, admits a node and removes one", () => {
  const model = new Model(4, 12, 3).edit((table) => setPaused(table, true));
  assert.equal(drain(model, 1).settle().copies, 0);
  assert.deepEqual(reasonsOf(model), ["drain"]);
  assert.equal(heldBy(model.add(5).settle(), 5), 1);
  assert.equal(remove(model, 2).settle().table.nodes.length, 4);
  assert.ok(heldBy(model, 1) > 0);
  assertEven(model.edit((table) => setPaused(table, false)).settle());
});

function disturb(model: Model, random: Stream, zones: number, next: number): void {
  const n = random.pick(model.table.nodes).storeId;
  const actions = [
    () => model.add(next, zones ? `z${next % zones}` : ""),
    () => drain(model, n),
    () => remove(model, n),
    () => model.edit((table) => undrainNode(table, nameOf(n))),
    () => model.edit((table) => setReplicas(table, random.pick([1, 3, 3, 5, "all"]))),
    () => model.edit((table) => setPaused(table, random.chance(0.3))),
    () => model.kill(n),
    () => model.down.add(n),
    () => model.revive(n),
    () => model.full.add(n),
    () => model.full.clear(),
  ];
  try {
    random.pick(actions)();
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
  }
}

test("after any history of edits and faults, the planner converges on an even layout", () => {
  for (let seed = 1; seed <= iterations(750); seed++) {
    const random = new Stream(seed, "planner");
    const zones = random.pick([0, 0, 3, 4]);
    const model = new Model(random.between(1, 12), random.pick([1, 3, 8, 24]), 3, zones);
    try {
      model.finishes = () => random.chance(0.5);
      for (let next = 20; next < 50; next++) {
        disturb(model, random, zones, next);
        for (let steps = random.between(0, 3); steps > 0; steps--) model.step();
      }
      // The planner must also come to rest while the faults last.
      model.finishes = () => true;
      model.settle().full.clear();
      for (const { storeId } of model.table.nodes) model.revive(storeId);
      model.edit((table) => setPaused(table, false)).settle();
      assert.deepEqual([model.moving, planMoves(model.table, model)], [[], []]);
      assert.ok(Math.min(...model.count(holdersOf)) > 0, "every active node holds a replica");
      assert.ok(model.table.nodes.every(({ state }) => state !== "removing"));
      const { replicas, nodes } = model.table;
      const active = nodes.filter(({ state }) => state === "active");
      if (replicas === "all" || active.length < replicas) continue;
      for (const [id, { voters }] of model.table.shards.entries()) {
        assert.equal(voters.length, replicasOfShard(model.table, id));
      }
      if (zones === 0) assertEven(model);
      const zoneCount = new Set(active.map(({ zone }) => zone)).size;
      if (replicas === 3 && zoneCount >= 3) assert.equal(model.zoneMajorities, 0);
    } catch (cause) {
      throw new Error(`seed ${seed}: ${(cause as Error).message}`, { cause });
    }
  }
});
