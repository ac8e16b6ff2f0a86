/** Batches that are incomplete, have lost history, or meet a quota or a full disk. */
import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { describe, mock, test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { namedKey } from "../../../../../src/engine/queue/named-objects.ts";
import { batchModule } from "../../../../../src/server/features/batches/commands.ts";
import { BatchPart, batchesOf } from "../../../../../src/server/features/batches/state.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { specTenant as tenant } from "../../../../spec/product/http-api.ts";
import { BatchNode, restrictedTo } from "./node.ts";

const lastEntry = { index: 0, position: 0 };

const key = namedKey(tenant, "b");
const noFollowUps = { onSuccess: undefined, onFinish: undefined };
const queueParams = { queue: "q" };

function shardOf(node: BatchNode, distanceFromHome: number) {
  const id = (node.client.shardOf(tenant, "b") + distanceFromHome) % node.shards.length;
  return node.shards[id] as BatchNode["shards"][number];
}

async function outcomeOf(node: BatchNode) {
  return [(await node.get()).state, await node.followUpCounts()];
}

for (const cause of ["cancel", "closeWithinSeconds"]) {
  for (const state of ["completed", "canceled"]) {
    test(`a batch stays canceled by ${cause} when its ${state} tasks are retried`, async () => {
      const node = await BatchNode.start();
      await node.open({ closeWithinSeconds: 2 });
      await node.spread(4);
      if (state === "completed") await node.work();
      await (cause === "cancel" ? node.ok("POST /batches/:id/cancel") : node.pass(2_100));
      const body = { from: "2020-01-01T00:00:00Z", to: "2031-01-01T00:00:00Z", states: [state] };
      await node.ok("POST /queues/:queue/retry", { params: queueParams, body });
      const running = await node.get();
      deepEqual([running.state, running["finishedAt"]], ["canceled", undefined]);
      equal(await node.work(), 4);
      deepEqual(await outcomeOf(node), ["canceled", [0, 1]]);
      await node.ok("POST /batches/:id/retry");
      deepEqual(await outcomeOf(node), ["completed", [1, 1]]);
    });
  }
}

test("reads name an unavailable shard, and show a restricted token no batch that may be hidden", async (t) => {
  const node = await BatchNode.start();
  await node.open(noFollowUps);
  await node.spread(4);
  const list = async (who?: ReturnType<typeof restrictedTo>) => {
    const { batches, missingShards } = await node.ok("GET /batches", {}, who);
    return [batches.length, missingShards];
  };
  deepEqual(await list(restrictedTo("q")), [1, undefined]);
  const { id } = shardOf(node, 1);
  const { reads } = present(node.client.routes.replica(id), "a replica");
  t.mock.method(reads, "barrier", () => Promise.reject(new QueueError("no_leader", "down")));
  deepEqual(await list(), [1, [id]]);
  deepEqual(await list(restrictedTo("q")), [0, [id]]);
  await rejects(node.ok("GET /batches/:id", {}, restrictedTo("q")), /no_leader/);
});

describe("after a loss of history", () => {
  type Shard = ReturnType<typeof shardOf>;
  const partOf = ({ state }: Shard) => batchesOf(state).part(key);
  const losses: Record<string, (shard: Shard) => void> = {
    "was copied before the close"(shard) {
      Object.assign(partOf(shard).row, { phase: "open", revision: 1 });
      batchModule.historyLost(shard.state, lastEntry, shard.state.wallMs);
    },
    "was copied before the create": ({ state }) => void batchesOf(state).parts.delete(key),
    "has lost the row of its part"(shard) {
      partOf(shard).row = new BatchPart(key).row;
    },
  };

  /** Returns a closed batch with one task, and a shard that is neither its home nor the task's. */
  async function closedBatch() {
    const node = await BatchNode.start();
    await node.open();
    await node.add(1);
    await node.ok("POST /batches/:id/close");
    const others = [shardOf(node, 1), shardOf(node, 2)];
    return { node, shard: others.find((one) => partOf(one).row.total === 0) as Shard };
  }

  for (const [name, lose] of Object.entries(losses)) {
    test(`a batch fails until it is retried if a shard ${name}`, async () => {
      const { node, shard } = await closedBatch();
      lose(shard);
      await node.work();
      deepEqual(await outcomeOf(node), ["failed", [0, 1]]);
      await node.ok("POST /batches/:id/retry");
      deepEqual(await outcomeOf(node), ["completed", [1, 1]]);
    });
  }

  test("a batch completes if all shards had closed it", async () => {
    const { node } = await closedBatch();
    for (const { state } of node.shards) batchModule.historyLost(state, lastEntry, state.wallMs);
    await node.work();
    deepEqual(await outcomeOf(node), ["completed", [1, 1]]);
  });

  for (const isRetried of [false, true]) {
    test(`an open batch ${isRetried ? "completes after" : "fails without"} a retry`, async () => {
      const node = await BatchNode.start();
      await node.open();
      for (const { state } of node.shards) batchModule.historyLost(state, lastEntry, state.wallMs);
      if (isRetried) await node.ok("POST /batches/:id/retry");
      equal((await node.ok("POST /batches/:id/close")).state, isRetried ? "completed" : "failed");
      await node.check();
    });
  }

  test("an open batch fails if one shard is restored from before its create", async () => {
    const node = await BatchNode.start();
    await node.open();
    const { state } = shardOf(node, 1);
    batchesOf(state).parts.delete(key);
    batchModule.historyLost(state, lastEntry, state.wallMs + 1);
    await node.pass(1000);
    await node.add(1);
    await node.ok("POST /batches/:id/close");
    await node.work();
    deepEqual(await outcomeOf(node), ["failed", [0, 1]]);
  });

  test("tasks whose batch has no record get their ordinary retention", async () => {
    const node = await BatchNode.start();
    await node.open(noFollowUps);
    await node.add(8, (i) => ({
      idempotencyKey: `${i}`,
      doneRetentionSeconds: 5,
      failedRetentionSeconds: 5,
    }));
    await node.work((payload) => (payload === 0 ? "failed" : "completed"));
    await node.add(1, () => ({ doneRetentionSeconds: 5 }));
    const home = shardOf(node, 0);
    const version = batchesOf(home.state).records.byKey.get(key)?.row.version ?? 0;
    const drop = { tenant, id: "b", version, observed: "dropped", reruns: 0 } as const;
    await node.loop.finish(node.client.submit(home.id, { kind: "observeBatch", ...drop }));
    equal(await node.work(), 1);
    await node.restart();
    await node.pass(4_000);
    equal((await node.listTasks()).length, 9);
    await node.check();
    await node.pass(3_000);
    deepEqual([(await node.listTasks()).length, node.residentCount], [0, 0]);
  });
});

test("the queues of follow-up tasks count against the quota until they are created", async () => {
  const node = await BatchNode.start();
  const used = () =>
    [0, 1, 2, 3, 4, 5].find(
      (count) => !node.services.router.admission.usage.exceedsQueues(tenant, ["new"], count + 1),
    );
  await node.open();
  await node.open({ id: "c", onSuccess: { queue: "other", payload: 1 } });
  equal(used(), 3);
  await node.restart();
  equal(used(), 3);
  await node.ok("POST /batches/:id/cancel", { params: { id: "c" } });
  equal(used(), 3);
  await node.ok("DELETE /batches/:id", { params: { id: "c" } });
  equal(used(), 2);
  await node.ok("POST /batches/:id/close");
  equal(used(), 2);
  ok(node.shards.every(({ state }) => batchesOf(state).heldQueues.size === 0));
});

/** Returns the number of queries that the node sends while the time passes. */
async function queriesDuring(node: BatchNode, ms: number): Promise<number> {
  const query = mock.method(ShardClient.prototype, "query");
  await node.pass(ms);
  const count = query.mock.callCount();
  query.mock.restore();
  return count;
}

test("the changes of an election do not start a reconciliation", async () => {
  const node = await BatchNode.start(1);
  await node.pass(100);
  node.services.router.changed(shardOf(node, 0), new Set([namedKey("team", "leader")]));
  equal(await queriesDuring(node, 100), 0);
});

test("a deleted batch whose task blocks an ordered key is polled less and less often", async () => {
  const node = await BatchNode.start(1);
  await node.ok("PUT /queues/:queue", { params: queueParams, body: { ordered: true } });
  await node.open(noFollowUps);
  await node.add(1, () => ({ fairnessKey: "k" }));
  await node.work(() => "failed");
  await node.ok("POST /batches/:id/close");
  await node.ok("DELETE /batches/:id");
  await node.pass(60_000);
  const count = await queriesDuring(node, 60_000);
  ok(count > 0 && count <= 6, `${count}`);
});

test("on a full disk, the retention of a batch still ends", async () => {
  const node = await BatchNode.start();
  await node.open({ ...noFollowUps, retentionSeconds: 2 });
  await node.spread(8);
  await node.work();
  await node.ok("POST /batches/:id/close");
  const { admission } = node.services.router;
  admission.setSpaceLevel("stop");
  await node.pass(5_000);
  equal((await node.listTasks()).length, 0);
  admission.setSpaceLevel("ok");
  await node.pass(30_000);
  equal(node.residentCount, 0);
});

for (const cause of ["cancel", "closeWithinSeconds"]) {
  test(`a batch that was canceled by ${cause} cannot be closed until it is retried`, async () => {
    const node = await BatchNode.start();
    await node.open({ closeWithinSeconds: 2 });
    await node.spread(4);
    await (cause === "cancel" ? node.ok("POST /batches/:id/cancel") : node.pass(2_100));
    equal((await node.call("POST /batches/:id/close")).code, "batch_closed");
    await node.ok("POST /batches/:id/retry");
    equal((await node.ok("POST /batches/:id/close")).state, "closed");
  });
}

describe("a batch is retained until its follow-up task has finished", () => {
  const followUps: Record<string, object> = {
    ready: { onSuccess: undefined },
    leased: { onSuccess: undefined },
    delayed: { ...noFollowUps, onSuccess: { queue: "finish", payload: 1, delaySeconds: 5 } },
    "on disk": { onSuccess: undefined },
  };
  for (const [name, fields] of Object.entries(followUps)) {
    test(`if that is ${name}`, async () => {
      const node = await BatchNode.start();
      await node.open({ ...fields, retentionSeconds: 1 });
      await node.spread(4);
      await node.work();
      await node.ok("POST /batches/:id/close");
      const leased = name === "leased" ? await node.claim("finish") : [];
      if (name === "on disk") await node.restart();
      await node.pass(6_000);
      equal((await node.get()).counts["completed"], 4);
      for (const task of leased) {
        const { route, ...request } = node.settleRequest(task);
        await node.ok(route, request);
      }
      await node.work(undefined, "finish");
      await node.pass(7_000);
      deepEqual([(await node.call("GET /batches/:id")).code, node.residentCount], ["not_found", 0]);
      await node.check();
    });
  }
});
