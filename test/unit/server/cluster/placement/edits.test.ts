import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../../src/common/base/brand.ts";
import { DecodeError } from "../../../../../src/common/base/bytes.ts";
import {
  addNode,
  drainNode,
  removeNode,
  replaceStore,
  setPaused,
  setReplicas,
  undrainNode,
  updateNode,
} from "../../../../../src/server/cluster/placement/edits.ts";
import {
  decodeTable,
  encodeTable,
} from "../../../../../src/server/cluster/placement/table-codec.ts";
import { Model, member, nameOf } from "./model.ts";

const refused = (message: RegExp) => ({ code: "invalid_argument", message });
const newStore = { ...member(2), storeId: toStoreId(9) };

test("an edit that changes nothing returns its table", () => {
  const { table } = new Model(4, 4, 3);
  assert.equal(addNode(table, member(2)), table);
  assert.equal(updateNode(table, member(2)), table);
  assert.equal(undrainNode(table, nameOf(2)), table);
  assert.equal(setReplicas(table, 3), table);
  assert.equal(setPaused(table, false), table);
  const drained = drainNode(table, nameOf(2));
  assert.equal(drainNode(drained, nameOf(2)), drained);
  const replaced = replaceStore(table, newStore);
  assert.equal(replaceStore(replaced, newStore), replaced);
  assert.equal(undrainNode(replaced, nameOf(2)), replaced);
});

test("an update changes the addresses and keeps the zone", () => {
  const { nodes } = updateNode(new Model(3, 1, 3, 3).table, { ...member(2), raft: "new" });
  assert.deepEqual([nodes[1]?.raft, nodes[1]?.zone], ["new", "z1"]);
});

test("edits name an unknown node, and refuse a second store of one node", () => {
  const model = new Model(3, 1, 3);
  const { table } = model;
  assert.throws(() => drainNode(table, "x"), { code: "not_found" });
  assert.throws(() => removeNode(table, "x", model), { code: "not_found" });
  assert.throws(() => updateNode(table, newStore), { code: "not_found" });
  assert.throws(() => addNode(table, newStore), refused(/another store/));
});

test("the number of nodes is bounded", () => {
  assert.throws(() => new Model(128, 1, 3).add(129), refused(/at most 128/));
  assert.throws(() => new Model(64, 1, "all").add(65), refused(/at most 64/));
  assert.throws(() => setReplicas(new Model(65, 1, 3).table, "all"), refused(/at most 64/));
});

test("a drain is refused if too few live nodes would remain", () => {
  assert.throws(() => drainNode(new Model(3, 1, 3).table, nameOf(1)), refused(/lower replicas/));
  assert.throws(
    () => drainNode(new Model(4, 1, 3).kill(4).table, nameOf(1)),
    refused(/there are 2/),
  );
  assert.throws(() => drainNode(new Model(1, 1, "all").table, nameOf(1)), refused(/add a node/));
});

test("the last node cannot be removed, nor an unreachable one with the only copy of a shard", () => {
  const single = new Model(1, 1, 3);
  assert.throws(() => removeNode(single.table, nameOf(1), single), refused(/last voter/));
  const model = new Model(3, 3, 1);
  model.down.add(2);
  assert.throws(
    () => removeNode(model.table, nameOf(2), model),
    refused(/no other copy of shard 1/),
  );
  assert.equal(removeNode(model.table, nameOf(3), model).nodes[2]?.state, "removing");
});

test("a new store replaces the only copy of a shard only if it brings that shard", () => {
  const model = new Model(3, 3, 1);
  assert.throws(() => replaceStore(model.table, newStore), refused(/only copy of shard 1/));
  const { shards, nodes } = model.edit((table) => replaceStore(table, newStore, 1)).settle().table;
  assert.deepEqual([shards[1]?.voters, nodes.map(({ storeId }) => storeId)], [[9], [1, 9, 3]]);
});

test("a table survives encoding, and an invalid one is rejected with its field", () => {
  const model = new Model(3, 2, 3).add(4);
  model.step();
  const { table } = model;
  assert.deepEqual(decodeTable(encodeTable(table)), table);
  const [shard] = table.shards;
  for (const [change, message] of [
    [{ version: -1 }, /version/],
    [{ replicas: 2 }, /replicas/],
    [{ nodes: [...table.nodes, table.nodes[0]] }, /nodes/],
    [{ nodes: table.nodes.slice(1) }, /shards\[0]/],
    [{ shards: [] }, /shards/],
    [{ shards: [{ ...shard, voters: [] }] }, /shards\[0]/],
    [{ shards: [{ ...shard, leaving: shard?.voters }] }, /shards\[0]/],
  ] as const) {
    assert.throws(() => decodeTable(Buffer.from(JSON.stringify({ ...table, ...change }))), message);
  }
  for (const text of ["", "null", "{}"]) {
    assert.throws(() => decodeTable(Buffer.from(text)), DecodeError);
  }
});
