/** Retention by count, on a whole node with virtual time. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { parseTaskId, taskIdBytes } from "../../../../../src/common/base/task/id.ts";
import { locateTask } from "../../../../../src/server/router/task-reads.ts";
import { specIdentity } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";

test("a read after a cancel sees the removal, even if the apply slice ends between them", async () => {
  const product = new Product(1, 1);
  const { loop } = product;
  await product.start();
  const send = async (route: string, body: object) => {
    const exchange = product.send({ route, params: { queue: "q" }, body });
    await loop.runUntil(() => exchange.response !== null);
    return exchange.response?.body as { id: string };
  };
  await send("PUT /queues/:queue", { maxFailed: 0 });
  const id = Buffer.alloc(taskIdBytes);
  assert.ok(parseTaskId((await send("POST /tasks", { queue: "q", payload: 1 })).id, id));
  const { blockKey, offset } = locateTask(id, 1);
  const { tenant } = specIdentity;
  const read = () => product.services.router.task(tenant, id, "linearizable");
  assert.equal((await loop.finish(read())).state, "ready");

  const canceled = new Promise<void>((resolve, failed) => {
    const done = () => {
      // The command has used up the slice, so its follow-up runs in a later iteration.
      loop.now += 100;
      resolve();
    };
    const command = { kind: "cancel", tenant, blockKey, offset } as const;
    present(product.shards[0], "a shard").submit(command, 0, { done, failed });
  });
  await assert.rejects(loop.finish(canceled.then(read)), { code: "not_found" });
});
