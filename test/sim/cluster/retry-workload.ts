/**
 * Retry workload: cancels tasks one by one, then retries the instant at which one of them
 * finished. Exactly the tasks that finished at that instant must be ready again.
 */
import { maskOf } from "../../../src/engine/shard/queries/task-reads.ts";
import { must } from "../violation.ts";
import type { ScriptClient } from "./script-client.ts";

const queue = "q";
const states = maskOf(["canceled"]);

export function runRetryScript(client: ScriptClient): Promise<void> {
  return client.repeat(() => retryOneInstant(client));
}

async function retryOneInstant(client: ScriptClient): Promise<void> {
  const { tenant, random } = client;
  const shard = random.pick(client.sim.shardIds);
  const ids = await client.createBlock(client.newBlockId(shard), queue, [null, null, null]);
  const failedBefore = client.failedAttempts;
  const finishedMs: number[] = [];
  for (const id of ids) finishedMs.push((await client.cancel(id)).updatedAtMs);
  // A cancel that timed out may arrive after the retry and cancel its task again.
  const mayBeCanceledAgain = client.failedAttempts > failedBefore;
  const atMs = random.pick(finishedMs);
  const choice = { ids: Buffer.concat(ids), states, failureReason: 0, fromMs: atMs, toMs: atMs };
  await client.submit(shard, { kind: "retry", tenant, queue, ...choice });
  for (const [i, id] of ids.entries()) {
    const { state } = await client.read(id);
    if (finishedMs[i] === atMs) {
      must(
        state === "ready" || mayBeCanceledAgain,
        "a retry requeues tasks in its range",
        state,
        atMs,
      );
    } else {
      must(state === "canceled", "a retry ignores tasks outside its range", finishedMs[i], atMs);
    }
  }
}
