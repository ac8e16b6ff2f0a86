/** How long the permits of a key take to move between shards, on virtual time. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Product } from "../../../spec/product/product.ts";
import type { ApiRequest } from "../../../spec/protocol.ts";

/** The duration of each disk operation, in ms. */
const diskMs = 40;

for (const keyConcurrency of [1, 3]) {
  test(`a key whose tasks are in all shards goes on soon after its limit is set to ${keyConcurrency}, on a slow disk`, async () => {
    const product = new Product(4, 1, diskMs);
    const { loop } = product;
    await product.start();
    const send = async (request: ApiRequest) => {
      const exchange = product.send(request);
      await loop.runUntil(() => exchange.response !== null);
      assert.ok((exchange.response?.status ?? 0) < 300, JSON.stringify(exchange.response));
      return exchange.response?.body as { readonly id: string; readonly leaseToken: string };
    };
    const setLimit = (body: object) =>
      send({ route: "PUT /limits/:name", params: { name: "api" }, body });
    await setLimit({ keyConcurrency: 2 });
    const params = { queue: "q" };
    await send({ route: "PUT /queues/:queue", params, body: { limits: ["api"] } });
    const tasks = 16;
    for (let i = 0; i < tasks; i++) {
      const body = { queue: "q", payload: 1, fairnessKey: "k", uniqueKey: `u${i}` };
      await send({ route: "POST /tasks/unique", body });
    }
    const waitsMs: number[] = [];
    for (let i = 0; i < tasks; i++) {
      if (i % 4 === 1) await setLimit({ keyConcurrency: i % 8 === 1 ? keyConcurrency : 2 });
      const fromMs = loop.now;
      const claim = { route: "POST /tasks/claim", body: { waitSeconds: 30 } };
      const { id, leaseToken } = await send(claim);
      waitsMs.push(loop.now - fromMs);
      const body = { state: "completed", result: {}, leaseToken };
      await send({ route: "POST /tasks/:id/result", params: { id }, body });
    }
    assert.ok(Math.max(...waitsMs) < 15 * diskMs, waitsMs.join());
  });
}
