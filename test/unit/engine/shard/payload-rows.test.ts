/** Claims find the payloads of tasks in the store. */
import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";
import { keyBytes, prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { PayloadCache } from "../../../../src/engine/shard/record-reader.ts";
import { openShards, type Shards } from "../../server/router/shards.ts";

/** Stops the shard, returns the keys of its payload rows, and starts it again. */
async function restart(shards: Shards): Promise<string[]> {
  await shards.close();
  const kv = shards.stores.pop();
  const rows = await kv?.range({ gte: keyBytes("!"), lt: keyBytes("\x7f"), limit: 10_000 });
  await kv?.close();
  await shards.open(1);
  const keys = (rows ?? []).map(({ key }) => key.toString("latin1"));
  return keys.filter((key) => key.startsWith(prefixes.payload));
}

async function claimPayloads(shards: Shards): Promise<string[]> {
  const grants = await shards.claim("t", "q", 1000);
  return grants.flatMap(({ payloads, payloadFrom, payloadTo }) =>
    Array.from(payloadFrom, (from, i) => payloads.toString("latin1", from, payloadTo[i])),
  );
}

test("keyed tasks keep their payloads over a restart, whatever their size", async () => {
  const shards = await openShards(1);
  const payloads = [10, 500, 2000, 70_000].map((bytes) => "x".repeat(bytes));
  for (const payload of payloads) {
    await shards.create("t", [{ idempotencyKey: `${payload.length}` }], payload);
  }
  await restart(shards);
  deepEqual(await claimPayloads(shards), payloads);
  await shards.close();
});

test("a claim reads more payloads from the store than it may read synchronously", async () => {
  const shards = await openShards(1);
  const payloads = Array.from({ length: 300 }, (_, i) => `${i}`.padEnd(200, "x"));
  for (const one of payloads) await shards.create("t", [{}], one);
  equal((await restart(shards)).length, 300);
  deepEqual(await claimPayloads(shards), payloads);
  await shards.close();
});

test("a purge removes the payload row, and the key can then have another payload", async () => {
  const shards = await openShards(1);
  await shards.create("t", [{ idempotencyKey: "k" }], "a".repeat(500));
  await restart(shards);
  const all = { states: null, ids: null, limit: 10, signal: new AbortController().signal };
  equal(await shards.admin.purge("t", "q", all), 1);
  await shards.create("t", [{ idempotencyKey: "k" }], "b".repeat(500));
  equal((await restart(shards)).length, 1);
  deepEqual(await claimPayloads(shards), ["b".repeat(500)]);
  await shards.close();
});

test("the cache does not keep the payload of a removed task whose id is used again", () => {
  const cache = new PayloadCache(1000);
  cache.put("Pid", Buffer.from("first"));
  cache.put("Pid", Buffer.from("second"));
  equal(cache.get("Pid")?.toString(), "second");
  cache.put("Pid", Buffer.alloc(2000));
  equal(cache.get("Pid"), undefined);
});
