/**
 * Fan-out workload: a queue copies all tasks to one queue, and tagged tasks to another. Each copy
 * is created once, however often a create is retried. No worker claims the tasks, so the counts are
 * exact.
 */
import { encodeMetadata } from "../../../src/common/base/task/metadata.ts";
import { queueCountsQuery } from "../../../src/engine/shard/queries/core-queries.ts";
import { must } from "../violation.ts";
import type { ScriptClient } from "./script-client.ts";

const queue = "source";
const settings = { copyTo: ["all", "tagged=red"] };

export async function runFanOutScript(client: ScriptClient): Promise<void> {
  const { tenant, random } = client;
  const shard = random.pick(client.sim.shardIds);
  await client.submit(shard, { kind: "setQueue", tenant, queue, settings });
  let [all, tagged] = [0, 0];
  await client.repeat(async () => {
    const tags = Array.from({ length: random.between(1, 3) }, () => random.pick(["red", "blue"]));
    const metadata = tags.map((tag) => encodeMetadata({ tags: [tag] }));
    const runId = client.newBlockId(shard);
    for (let i = random.between(1, 2); i > 0; i--) await client.createBlock(runId, queue, metadata);
    all += tags.length;
    tagged += tags.filter((tag) => tag === "red").length;
    const copies = await readyIn(client, shard, "all");
    must(copies === all, "each task is copied once", copies, all);
    const chosen = await readyIn(client, shard, "tagged");
    must(chosen === tagged, "only tasks with the tag are copied", chosen, tagged);
  });
}

function readyIn(client: ScriptClient, shard: number, name: string): Promise<number> {
  return client.call(async ({ routes }) => {
    const reads = routes.reads(shard);
    await reads.barrier();
    return (
      (await reads.query(queueCountsQuery, { tenant: client.tenant, queue: name }))?.ready ?? 0
    );
  });
}
