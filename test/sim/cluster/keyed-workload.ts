/**
 * Keyed workload: creates tasks with idempotency keys in several requests, so that they share a block,
 * and purges some. A key is recognized exactly as long as its task exists, and erasing a purged task
 * leaves its neighbors intact. No worker claims the tasks.
 */
import { shardOfTaskId, taskIdBytes } from "../../../src/common/base/task/id.ts";
import { maskOf } from "../../../src/engine/shard/queries/task-reads.ts";
import type { CreateResults } from "../../../src/server/router/router.ts";
import { must } from "../violation.ts";
import type { ScriptClient } from "./script-client.ts";

const queue = "q";
const options = { queue, priority: 0, maxAttempts: 1, delayMs: 0, runAtMs: 0, metadata: null };

interface KeyedTask {
  readonly key: string;
  readonly payload: string;
  id: Buffer | null;
  /** Whether an attempt to create it may still arrive. It is then never purged. */
  mayBeCreatedAgain: boolean;
}

export function runKeyedScript(client: ScriptClient): Promise<void> {
  const { random } = client;
  const kept = new Set<KeyedTask>();
  let count = 0;
  const newTask = (key = `k${count}`): KeyedTask => {
    return { key, payload: `${key} ${count++}`, id: null, mayBeCreatedAgain: false };
  };
  const add = async (tasks: readonly KeyedTask[]) => {
    await create(client, tasks);
    for (const task of tasks) kept.add(task);
  };
  return client.repeat(async () => {
    const first = kept.size;
    for (let i = random.between(2, 3); i > 0; i--) {
      await add(Array.from({ length: random.between(1, 3) }, () => newTask()));
      await client.sim.sleep(random.pick([0, 0, 300]));
    }
    // Either the new block goes as a whole, or some of the recent tasks.
    const chosen = random.chance(0.4)
      ? [...kept].slice(first)
      : [...kept].slice(-10).filter(() => random.chance(0.3));
    const purged = chosen.filter(({ mayBeCreatedAgain }) => !mayBeCreatedAgain);
    for (const task of purged) kept.delete(task);
    const isFinal = await purge(client, purged);
    if (isFinal && purged[0] && random.chance(0.5)) await add([newTask(purged[0].key)]);
    const repeated = [...kept].filter(() => random.chance(3 / kept.size));
    if (repeated.length > 0) await create(client, repeated);
    for (const { id, payload } of repeated) {
      const stored = (await client.read(id as Buffer)).payload.toString();
      must(stored === payload, "the payload is unchanged", payload, stored);
    }
  });
}

/** Creates the tasks, or repeats the creation of those that have an id. */
async function create(client: ScriptClient, tasks: readonly KeyedTask[]): Promise<void> {
  const failedBefore = client.failedAttempts;
  const { ids, duplicates } = await client.call(async (router) => {
    const batch = router.createBatch(client.tenant);
    for (const { key, payload } of tasks)
      batch.add({ ...options, idempotencyKey: key }, Buffer.from(payload), 0, payload.length);
    const results = await new Promise<CreateResults>((done) => batch.send(null, done));
    const failed = results.codes.findIndex((code) => code !== 0);
    if (failed >= 0) throw results.error(failed);
    return results;
  });
  const wasRetried = client.failedAttempts > failedBefore;
  for (const [i, task] of tasks.entries()) {
    const id = ids.subarray(i * taskIdBytes, (i + 1) * taskIdBytes);
    const isDuplicate = duplicates[i] === 1;
    if (task.id) must(isDuplicate && task.id.equals(id), "a key is recognized", task.key);
    else must(!isDuplicate || wasRetried, "a key without a task is free", task.key);
    task.id = id;
    task.mayBeCreatedAgain ||= wasRetried;
  }
}

/** @returns false if an attempt may still arrive, and purge a later task with the same key */
async function purge(client: ScriptClient, tasks: readonly KeyedTask[]): Promise<boolean> {
  const { tenant, sim, failedAttempts } = client;
  const all = tasks.map(({ id }) => id as Buffer);
  for (const shard of sim.shardIds) {
    const own = all.filter((id) => shardOfTaskId(id, 0, sim.shardIds.length) === shard);
    if (own.length === 0) continue;
    const choice = { ids: Buffer.concat(own), states: maskOf(null), failureReason: 0 };
    await client.submit(shard, { kind: "purge", tenant, queue, ...choice });
  }
  return client.failedAttempts === failedAttempts;
}
