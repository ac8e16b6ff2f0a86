/** What is still accepted at each level of free disk space (engine/storage/free-space.ts). */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { Grant } from "../../../../src/server/router/router.ts";
import { openShards, type Shards } from "./shards.ts";

const refused = { code: "insufficient_storage" };
const { signal } = new AbortController();
let node: Shards;
let held: Grant;
let settled = 0;

before(async () => {
  node = await openShards(1);
  await node.create("t", Array(6).fill({}));
  [held] = (await node.claim("t", "q", 5)) as [Grant];
});
after(() => node.close());

/** Completes the next leased task with a result of this size, or with none for null. */
async function complete(bytes: number | null): Promise<void> {
  const result = bytes === null ? null : Buffer.alloc(bytes, "1");
  await node.settle("t", (batch) => {
    batch.complete(held.ids, 16 * settled, held.leaseToken, result);
  });
  settled++;
}

const purge = (states: readonly ("completed" | "ready")[]) =>
  node.admin.purge("t", "q", { limit: 1, states, ids: null, signal });

test("below the reserve, short results are accepted and creates are rejected", async () => {
  node.router.admission.setSpaceLevel("no_creates");
  await assert.rejects(node.create("t", [{}]), refused);
  await assert.rejects(complete(constants.reserveResultBytes + 1), refused);
  await complete(constants.reserveResultBytes);
});

test("the last free space is kept for purges and for settles without a result", async () => {
  node.router.admission.setSpaceLevel("last");
  await assert.rejects(complete(1), refused);
  await assert.rejects(node.claim("t", "q", 1), refused);
  await complete(null);
  assert.equal(await purge(["completed"]), 1);
});

test("a full disk rejects all writes until space is freed", async () => {
  node.router.admission.setSpaceLevel("stop");
  await assert.rejects(complete(null), refused);
  await assert.rejects(purge(["completed"]), refused);
  node.router.admission.setSpaceLevel("ok");
  await complete(constants.reserveResultBytes + 1);
  await node.create("t", [{}]);
});

test("a leader with a full disk tells clients to retry while another node takes over", async () => {
  node.router.admission.setSpaceLevel("stop", true);
  const again = { code: "no_leader" };
  await assert.rejects(node.create("t", [{}]), again);
  await assert.rejects(node.claim("t", "q", 1), again);
  await assert.rejects(purge(["ready"]), again);
  node.router.admission.setSpaceLevel("last", true);
  await assert.rejects(complete(1), again);
});
