/** Block keys that several shards create at the same instant, and lists of blocks that share a key. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  createBlockKeySource,
  derivedBlockKey,
  formatTaskId,
  writeTaskId,
} from "../../../../src/common/base/task/id.ts";
import type { ListQuery } from "../../../../src/server/router/admin/admin.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Product } from "../../../spec/product/product.ts";
import type { ApiRequest } from "../../../spec/protocol.ts";
import { recordsOf } from "../../engine/queue/ops.ts";
import { openShards, type Shards } from "./shards.ts";

const shardCount = 4;

async function send(product: Product, route: string, params: object, body: object = {}) {
  const exchange = product.send({ route, params, body } as ApiRequest);
  await product.loop.runUntil(() => exchange.response !== null);
  assert.ok((exchange.response?.status ?? 500) < 300, JSON.stringify(exchange.response));
}

/** Each creates one task on the server's side. Virtual time stands still between the calls. */
const sources: Record<string, (product: Product, name: string) => Promise<void>> = {
  "schedule runs": async (product, name) => {
    await send(
      product,
      "PUT /schedules/:name",
      { name },
      { queue: "q", payload: 1, cron: "0 0 1 1 *" },
    );
    await send(product, "POST /schedules/:name/run", { name });
  },
  "unique tasks": (product, uniqueKey) =>
    send(product, "POST /tasks/unique", {}, { queue: "q", payload: 1, uniqueKey }),
  "workflow tasks": (product, id) =>
    send(product, "POST /workflows", {}, { id, tasks: [{ name: "a", queue: "q", payload: 1 }] }),
  copies: async (product) => {
    await send(product, "PUT /queues/:queue", { queue: "q" }, { copyTo: ["a", "b"] });
    await send(product, "POST /tasks", {}, { queue: "q", payload: 1 });
  },
};

for (const [what, create] of Object.entries(sources)) {
  test(`${what} of one instant have distinct block keys, also across a restart`, async () => {
    const product = new Product(shardCount, 1);
    await product.start();
    for (let i = 0; i < 24; i++) {
      if (i === 16) {
        product.crash();
        await product.start();
      }
      await create(product, `n${i}`);
    }
    const keys = (await product.listTasks()).map(({ id }) => id.slice(0, -4));
    assert.equal(new Set(keys).size, what === "copies" ? 72 : 24);
  });
}

test("a derived key is not repeated when time steps back", () => {
  const numbers = [0, 1, 255, 256, 7000, 65_535, 65_536, 2 ** 26, 2 ** 27 - 1];
  const keys = numbers.flatMap((number) =>
    [0, 1, 255].map((shard) => derivedBlockKey(1_000, number, shard).toString("hex")),
  );
  assert.equal(new Set(keys).size, keys.length);
  assert.deepEqual(keys, keys.toSorted());
});

/** Stores three tasks under the same key in every shard. @returns the payloads by id */
async function storeCollisions({ router }: Shards, key: Buffer): Promise<Map<string, string>> {
  const payloads = new Map<string, string>();
  for (let shard = 0; shard < shardCount; shard++) {
    const tasks = [0, 1, 2].map((offset) => {
      const id = Buffer.alloc(16);
      writeTaskId(key, offset, shard, shardCount, id);
      const payload = `${10 * shard + offset}`;
      payloads.set(formatTaskId(id), payload);
      return { payload, max: 1, delayMs: 0, runAtMs: 0 };
    });
    const block = { tenant: "t", queue: "q", priority: 0, count: 3, records: recordsOf(tasks) };
    const groups = [{ ...block, key, isRepeatable: false }];
    const command = { kind: "create", tenant: "t", count: 3, groups } as const;
    await new Promise((done, failed) =>
      router.routes.target(shard, false).submit(command, 0, { done, failed }),
    );
  }
  return payloads;
}

async function listAll({ admin }: Shards, limit: number, more: ListQuery["more"] = {}) {
  const found: [string, string][] = [];
  let after: Buffer | null = null;
  do {
    const query: ListQuery = { queue: null, state: null, tag: null, after, limit, more };
    const page = await admin.list("t", query);
    for (const { id, payload } of page.tasks) found.push([id, Buffer.from(payload).toString()]);
    after = page.next;
  } while (after !== null);
  return found;
}

const clientKey = Buffer.alloc(14);
createBlockKeySource(createSeededRandom(1)).next(1_000, clientKey, 0);

test("blocks that share a client's key are listed, paged and changed separately", async (t) => {
  const shards = await openShards(shardCount);
  t.after(() => shards.close());
  // By offset, and then by shard.
  const expected = [...(await storeCollisions(shards, clientKey))].sort(
    ([, a], [, b]) => (Number(a) % 10) - (Number(b) % 10),
  );
  for (const limit of [1, 2, 5, 100]) {
    assert.deepEqual(await listAll(shards, limit), expected);
    assert.deepEqual(await listAll(shards, limit, { text: "q" }), expected);
  }
  const [[first = ""] = [], ...others] = expected;
  const id = Buffer.from(first.replaceAll("-", ""), "hex");
  await shards.router.cancel("t", id);
  const { signal } = new AbortController();
  const selection = { ids: null, states: ["canceled"], limit: 100, signal } as const;
  assert.equal(await shards.admin.purge("t", "q", selection), 1);
  assert.deepEqual(await listAll(shards, 1), others);
});
