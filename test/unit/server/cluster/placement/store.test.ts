/** The placement table in the state of shard 0. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  placementModule,
  storedTableOf,
} from "../../../../../src/server/features/placement/commands.ts";
import { createPlacementStore, moduleRegistry } from "../../../../../src/server/node/features.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { Driver } from "../../../engine/queue/driver.ts";
import { openShards } from "../../router/shards.ts";
import { Model } from "./model.ts";

const { table } = new Model(3, 2, 3);

test("a write needs the stored version, and passes a full disk and memory pressure", async (t) => {
  const node = await openShards(1);
  t.after(() => node.close());
  const shards = new ShardClient(node.router);
  node.router.admission.setSpaceLevel("stop");
  node.router.admission.setMemoryPressure("no memory", true);
  const store = createPlacementStore(shards, () => "c");
  assert.equal(await store.read(), null);
  assert.equal(await store.write(table, 0), true);
  assert.equal(await store.write({ ...table, version: 2 }, 0), false);
  assert.equal(await store.write({ ...table, isPaused: true }, 1), false);
  assert.deepEqual(await store.read(), table);
  assert.equal(await store.write({ ...table, version: 9 }, 1), true);

  const restored = createPlacementStore(shards, () => "other");
  assert.equal(await restored.read(), null);
  assert.equal(await restored.write({ ...table, clusterId: "other" }, 0), true);
});

test("the table survives a restart and a rebuild, but not the loss of history", async () => {
  const driver = new Driver();
  const stored = { clusterId: "c", version: 1, table: Buffer.from("{}") };
  await driver.run({ kind: "setPlacement", tenant: "", storedVersion: 0, ...stored });
  const row = Buffer.from(driver.engine.state.overlay.get("@") ?? []);
  await driver.restart();
  assert.deepEqual(storedTableOf(driver.engine.state, "c"), stored);

  const kept: Uint8Array[] = [];
  const rows = moduleRegistry.rows.find(({ prefix }) => prefix === "@");
  rows?.recover?.("@", row, (_key, value) => kept.push(value));
  assert.deepEqual(kept, [row]);

  placementModule.historyLost(driver.engine.state);
  await driver.restart();
  assert.equal(storedTableOf(driver.engine.state, "c"), null);
});
