/** A queue has one circuit breaker across all shards and nodes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClaimedTaskRecord } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { variants } from "../../prerequisites.ts";
import { Cluster } from "./cluster.ts";

const tasks = 24;
const setups = { "with Raft": { shards: 4 }, "without copies": { hashed: true } };

for (const [name, setup] of variants(setups)) {
  test(`${name}: the breaker opens on all shards, admits one probe task, and closes`, async (t) => {
    const cluster = await Cluster.start(setup);
    t.after(() => cluster.stop());
    const http = httpClient(cluster.nodes.map(({ url }) => url));
    const claim = (waitSeconds: number) => http.workers.claim({ queues: ["pay"], waitSeconds });
    const take = async () => (await claim(20)) as ClaimedTaskRecord;
    // Idempotency keys spread the tasks, so no shard has enough failures by itself.
    const fill = async (batch: string) => {
      for (let i = 0; i < tasks; i++)
        await http.tasks.enqueue("pay", i, { idempotencyKey: batch + i });
    };
    await http.queues.set("pay", { breakerFailures: tasks, breakerSeconds: 2 });
    await fill("first");
    const held: ClaimedTaskRecord[] = [];
    while (held.length < tasks) held.push(await take());
    for (const { id, leaseToken } of held)
      await http.workers.fail(id, { leaseToken, error: "down" });
    await cluster.until("the breaker is half-open", async () => {
      const { breakerOpenUntil = "" } = await http.queues.get("pay");
      return Date.parse(breakerOpenUntil) < Date.now() || null;
    });
    await fill("second");
    const { id, leaseToken } = await take();
    if ("shards" in setup) await (await cluster.leader()).kill();
    assert.equal(await claim(2), null, "no second task starts beside the trial");
    await http.workers.complete(id, { leaseToken });
    for (let i = 1; i < tasks; i++) assert.ok(await take());
    assert.equal((await http.queues.get("pay")).breakerOpenUntil, undefined);
  });
}
