/**
 * Ordered-queue workload: every delivery must be the first task of its key that has not completed.
 * Tasks are created with idempotency keys or run ids, at several priorities, and are nacked,
 * abandoned, failed and retried, or left to expire. A claim that timed out leaves a lease that
 * expires too.
 */

import { codeOfNumber, QueueError } from "../../../src/common/base/errors.ts";
import type { Grant } from "../../../src/common/base/task/grant.ts";
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { formatTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../src/common/base/task/metadata.ts";
import { anyFinishTime } from "../../../src/engine/queue/command.ts";
import { maskOf } from "../../../src/engine/shard/queries/task-reads.ts";
import type { CreateResults, SettleBatch } from "../../../src/server/router/router.ts";
import { must } from "../violation.ts";
import type { ScriptClient } from "./script-client.ts";

const queue = "ledger";
const settings = { ordered: true, backoffPolicy: "fixed", backoffSeconds: 0.05 } as const;
const keys = ["a", "b", "c"];
const payload = Buffer.from("1");
const leaseMs = 700;

export async function runOrderedScript(client: ScriptClient): Promise<void> {
  const { tenant, random, sim } = client;
  for (const shard of sim.shardIds) {
    await client.submit(shard, { kind: "setQueue", tenant, queue, settings });
  }
  /** By key, the ids of the tasks that have not completed, in order of creation. */
  const lines = new Map(keys.map((key) => [key, [] as string[]]));
  await client.repeat(async (round) => {
    for (let i = 0; i < 4; i++) {
      const key = random.pick(keys);
      lines.get(key)?.push(await create(client, key, `${round}-${i}`));
    }
    for (let i = 0; i < 4; i++) {
      const tasks = (await claim(client)).flatMap(tasksOf);
      const heads = [...lines.values()].map(([head]) => head);
      for (const { id } of tasks) {
        const text = formatTaskId(id);
        must(heads.includes(text), "only the first task of an ordered key starts", text);
      }
      for (const { id, token } of tasks) {
        if (!(await work(client, id, token))) continue;
        [...lines.values()].find(([head]) => head === formatTaskId(id))?.shift();
      }
    }
  });
}

async function create(client: ScriptClient, key: string, name: string): Promise<string> {
  const { random, sim, tenant } = client;
  const home = homeShardOfKey(key, sim.shardIds.length);
  const runId = random.pick([null, client.newBlockId(home)]);
  const task = {
    queue,
    priority: random.pick([0, 0, 5]),
    maxAttempts: 1000,
    delayMs: random.pick([0, 0, 100]),
    runAtMs: 0,
    metadata: encodeMetadata({ fairnessKey: key }),
    idempotencyKey: runId ? null : name,
  };
  const id = await client.call(async (router) => {
    const batch = router.createBatch(tenant);
    batch.add(task, payload, 0, payload.length);
    const { codes, ids } = await new Promise<CreateResults>((done) => batch.send(runId, done));
    const code = codeOfNumber(codes[0] as number);
    if (code) throw new QueueError(code, "failed to create an ordered task");
    return Buffer.from(ids);
  });
  must(shardOfTask(id, 0, sim.shardIds.length) === home, "an ordered task is at home", key);
  return formatTaskId(id);
}

function claim(client: ScriptClient): Promise<readonly Grant[]> {
  const { tenant } = client;
  const request = { tenant, queues: [queue], count: 10, bytesMax: 1 << 20, leaseMs };
  return client.call((router) => {
    return new Promise((resolve, reject) => {
      router.claim({ ...request, workerId: "w", waitMs: 100 }, (outcome) => {
        if (outcome.kind === "failed") reject(outcome.error);
        else resolve(outcome.kind === "granted" ? outcome.grants : []);
      });
    });
  });
}

function tasksOf({ count, ids, leaseToken: token }: Grant) {
  return Array.from({ length: count }, (_, i) => {
    return { id: Buffer.from(ids.subarray(16 * i, 16 * i + 16)), token };
  });
}

/** Ends an attempt in some way. Returns whether the task has completed. */
async function work(client: ScriptClient, id: Buffer, token: number): Promise<boolean> {
  const { tenant, random, sim } = client;
  const action = random.pick([
    "complete",
    "complete",
    "complete",
    "nack",
    "abandon",
    "fail",
    "hang",
  ]);
  if (action === "hang") return false;
  await settle(client, (batch) => {
    if (action === "complete") batch.complete(id, 0, token, null);
    else if (action === "fail") batch.fail(id, 0, token, payload, null);
    else if (action === "nack") batch.nack(id, 0, token, -1, "");
    else batch.abandon(id, 0, token);
  });
  const { state } = await client.read(id);
  if (state === "failed") {
    const retry = { tenant, queue, ids: id, states: maskOf(["failed"]), failureReason: 0 };
    await client.submit(shardOfTask(id, 0, sim.shardIds.length), {
      kind: "retry",
      ...retry,
      ...anyFinishTime,
    });
  }
  return state === "completed";
}

/** Repeats a settle until it is accepted or the lease is lost, so that no attempt can act later. */
function settle(client: ScriptClient, add: (batch: SettleBatch) => void): Promise<void> {
  return client.call((router) => {
    const batch = router.settleBatch(client.tenant, "w");
    add(batch);
    return new Promise((resolve, reject) => {
      batch.send((results) => {
        const error = results.error(0);
        if (error && error.code !== "lease_lost") reject(error);
        else resolve();
      });
    });
  });
}
