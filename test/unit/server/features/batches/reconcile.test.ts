/** The protocol between the record of a batch and its parts, under crashes, races and lost history. */
import { deepEqual, equal } from "node:assert/strict";
import { describe, test } from "node:test";
import { namedKey } from "../../../../../src/engine/queue/named-objects.ts";
import { batchPartsQuery } from "../../../../../src/server/features/batches/queries.ts";
import { BatchRebuilder } from "../../../../../src/server/features/batches/rebuild.ts";
import { reconcileBatches } from "../../../../../src/server/features/batches/reconcile.ts";
import {
  type BatchDirective,
  batchesOf,
} from "../../../../../src/server/features/batches/state.ts";
import type { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { specTenant as tenant } from "../../../../spec/product/http-api.ts";
import type { ApiRequest } from "../../../../spec/protocol.ts";
import { BatchNode, followUps, type Reply } from "./node.ts";

const key = namedKey(tenant, "b");
const params = { id: "b" };
const opening: BatchDirective = { phase: "open", action: "none", actionId: 0 };

/** Sends the requests, and cuts the power after each number of disk operations in turn. */
async function crashAtEveryPoint(
  prepare: (node: BatchNode) => Promise<readonly ApiRequest[]>,
  verify: (node: BatchNode) => Promise<void>,
): Promise<void> {
  for (let ms = 0, isQuiet = false; !isQuiet; ms++) {
    const node = await BatchNode.start(2, 1);
    const sent = (await prepare(node)).map((request) => node.send(request));
    await node.pass(ms);
    isQuiet =
      sent.every(({ response }) => response !== null) && node.loop.nextAt > node.loop.now + 1;
    await node.restart();
    await node.pass(1_000);
    await verify(node);
    await node.check();
  }
}

describe("after a crash at any point", () => {
  const phasesOf = (node: BatchNode) =>
    new Set(node.shards.map(({ state }) => batchesOf(state).parts.get(key)?.row.phase));

  test("of a create, all shards have the batch or none", () =>
    crashAtEveryPoint(
      async () => [{ route: "POST /batches", body: { ...params, ...followUps } }],
      async (node) => equal(phasesOf(node).size, 1),
    ));

  test("of the last settles, the follow-up tasks are created once", () =>
    crashAtEveryPoint(
      async (node) => {
        await node.open();
        await node.spread(4);
        await node.ok("POST /batches/:id/close");
        return [...(await node.claim()), ...(await node.claim())].map((one) =>
          node.settleRequest(one),
        );
      },
      async (node) => {
        const created = await node.followUpCounts();
        deepEqual(created, (await node.get()).counts["completed"] === 4 ? [1, 1] : [0, 0]);
      },
    ));

  test("of a cancel, all tasks are canceled or none", () =>
    crashAtEveryPoint(
      async (node) => {
        await node.open();
        await node.spread(4);
        return [{ route: "POST /batches/:id/cancel", params }];
      },
      async (node) => {
        const canceled = (await node.listTasks()).filter(({ state }) => state === "canceled");
        const seen = [canceled.length, await node.followUpCounts()];
        deepEqual(seen, (await node.get()).state === "open" ? [0, [0, 0]] : [4, [0, 1]]);
      },
    ));

  test("of a delete, everything is deleted or nothing", () =>
    crashAtEveryPoint(
      async (node) => {
        await node.open({ onFinish: undefined });
        await node.spread(4);
        await node.ok("POST /batches/:id/cancel");
        return [{ route: "DELETE /batches/:id", params }];
      },
      async (node) => {
        const seen = [node.residentCount, (await node.listTasks()).length];
        deepEqual(seen, (await node.call("GET /batches/:id")).status === 200 ? [3, 4] : [0, 0]);
      },
    ));
});

test("a batch waits for every task that was accepted while it was being closed", async () => {
  for (let ms = 0; ms < 5; ms++) {
    const node = await BatchNode.start(4, 1);
    await node.open();
    node.send({ route: "POST /batches/:id/close", params });
    await node.pass(ms);
    const accepted = (await node.spread(8)).filter(({ code }) => code === undefined).length;
    await node.pass(100);
    const { state, total } = await node.get();
    deepEqual([state, total], [accepted > 0 ? "closed" : "completed", accepted]);
  }
});

test("a batch does not finish on parts that were idle at different times", async () => {
  const node = await BatchNode.start(2);
  await node.open();
  await node.spread(8);
  await node.ok("POST /batches/:id/close");
  // The parts as they would be read before a retry in one shard, and after the last task in another.
  const client: ShardClient = Object.create(node.client);
  let reads = 0;
  client.query = async (shard, query, args) => {
    const result = await node.client.query(shard, query, args);
    if (query !== (batchPartsQuery as unknown) || reads++ >= 2) return result;
    const views = result as { part: object }[];
    return views.map((view) => ({ ...view, part: { ...view.part, isIdle: true } })) as never;
  };
  const submitted: string[] = [];
  client.submit = (shard, command, options) => {
    submitted.push(command.kind);
    return node.client.submit(shard, command, options);
  };
  await node.loop.finish(reconcileBatches(client, { tenant, keys: [key] }));
  deepEqual([submitted, await node.followUpCounts()], [[], [0, 0]]);
});

describe("a late command", () => {
  function sync(node: BatchNode, shard: number, directive: BatchDirective, revision: number) {
    const command = {
      kind: "syncBatch",
      tenant,
      id: "b",
      directive,
      revision,
      createdMs: 0,
    } as const;
    return node.loop.finish(node.client.submit(shard, command));
  }
  const phasesAfter = async (node: BatchNode, directive: BatchDirective, revision: number) => {
    const phases = new Set<string | undefined>();
    for (const shard of node.shards) {
      const { applied } = shard.stats();
      await sync(node, shard.id, directive, revision);
      // A directive that took effect would be undone by further commands.
      equal(shard.stats().applied, applied + 1);
      phases.add(batchesOf(shard.state).parts.get(key)?.row.phase);
    }
    return [...phases];
  };

  test("neither reopens a batch, nor revives it, nor deletes its successor", async () => {
    const node = await BatchNode.start();
    const home = batchesOf(node.shards[node.client.shardOf(tenant, "b")]?.state as never);
    await node.open();
    const openRevision = home.revision;
    await node.ok("POST /batches/:id/close");
    deepEqual(await phasesAfter(node, opening, openRevision), ["closed"]);
    await node.ok("DELETE /batches/:id");
    const deletedRevision = home.revision;
    await node.restart();
    deepEqual(await phasesAfter(node, opening, openRevision), [undefined]);
    await node.open();
    deepEqual(await phasesAfter(node, { ...opening, phase: "deleted" }, deletedRevision), ["open"]);
  });

  test("does not finish a batch that has changed since", async () => {
    const node = await BatchNode.start();
    const shard = node.client.shardOf(tenant, "b");
    await node.open();
    await node.add(1);
    await node.ok("POST /batches/:id/cancel");
    const { version } = batchesOf(node.shards[shard]?.state as never).records.byKey.get(key)
      ?.row ?? { version: 0 };
    await node.ok("POST /batches/:id/retry");
    const observed = { version, observed: "completed", reruns: 0 } as const;
    await node.loop.finish(
      node.client.submit(shard, { kind: "observeBatch", tenant, id: "b", ...observed }),
    );
    deepEqual([(await node.get()).state, await node.followUpCounts()], ["closed", [0, 1]]);
  });

  /** A backup copies the shards at different times, so a part can know more than the home. */
  describe("from history that the home has lost", () => {
    const otherShard = (node: BatchNode) => (node.client.shardOf(tenant, "b") + 1) % 4;

    for (const phase of ["closed", "deleted"] as const) {
      test(`is undone if it has ${phase} a part`, async () => {
        const node = await BatchNode.start();
        await node.open();
        await sync(node, otherShard(node), { phase, action: "cancel", actionId: 900 }, 1_000);
        await node.restart();
        equal((await node.spread(12)).filter(({ code }) => code).length, 0);
        deepEqual((await node.ok("POST /batches/:id/cancel")).counts["canceled"], 12);
        await node.check();
      });
    }

    test("is undone if it has created a part", async () => {
      const node = await BatchNode.start();
      await sync(node, otherShard(node), opening, 1_000);
      equal(node.residentCount, 0);
      await node.open();
      equal((await node.spread(12)).filter(({ code }) => code).length, 0);
    });
  });
});

test("`recover` counts the tasks of a lost block as purged", async () => {
  const node = await BatchNode.start(1);
  await node.open();
  // Each priority has its own block.
  await node.add(3, (priority) => ({ priority }));
  await node.work();
  const { state } = node.shards[0] as BatchNode["shards"][number];
  const rebuilder = new BatchRebuilder((rowKey, row) => {
    if (rowKey.startsWith("t")) batchesOf(state).load(rowKey, Buffer.from(row));
  });
  for (const block of [...state.blocks.values()].slice(1)) rebuilder.add(block);
  rebuilder.finish();
  const batch: Reply = await node.ok("POST /batches/:id/close");
  deepEqual([batch.state, batch.counts["completed"], batch.counts["purged"]], ["failed", 2, 1]);
});
