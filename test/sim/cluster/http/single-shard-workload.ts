import type {
  QueueTaskRecord,
  SectionPageRecord,
} from "../../../../src/common/api/generated/types.ts";
import { homeShardOfQueue } from "../../../../src/common/base/task/home-shard.ts";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { must } from "../../violation.ts";
import type { ScriptClient } from "../script-client.ts";
import { ApiClient } from "./api-client.ts";

/** Longer than all jumps of wall clocks in a run. */
const longSeconds = 100 * 86_400;

export function runSingleShardScript(script: ScriptClient): Promise<void> {
  const api = new ApiClient(script);
  return api.script.repeat((round) => runRound(api, `line-${round}`));
}

async function runRound(api: ApiClient, queue: string): Promise<void> {
  const { script } = api;
  const { random, sim, tenant } = script;
  const settings = {
    singleShard: true,
    requeueExpiredLeases: true,
    maxCompleted: 2,
    maxFailed: random.pick([0, 1]),
    eventLogSize: 10,
    doneRetentionSeconds: longSeconds,
  };
  for (const shard of sim.shardIds)
    await script.submit(shard, { kind: "setQueue", tenant, queue, settings });
  const home = homeShardOfQueue(tenant, queue, sim.shardIds.length);
  const created: string[] = [];
  for (const metadata of [null, encodeMetadata({ fairnessKey: "a" })]) {
    const ids = await script.createBlock(script.newBlockId(home), queue, [metadata, metadata]);
    created.push(...ids.map((id) => formatTaskId(id)));
  }
  // A late repetition changes nothing, because no other task has this rank.
  const transactions = [{ operations: [{ op: "rank", id: created[0], rank: 3 }] }];
  await api.send({
    route: "POST /queues/:queue/transactions",
    params: { queue },
    body: { transactions },
  });
  created.push(created.shift() as string);
  const listed = (await list(api, queue, "ready")).map(({ id }) => id);
  must(listed.join() === created.join(), "ready tasks are listed in order", queue, listed.join());
  while ((await api.countUnfinished(queue)) > 0) {
    for (const { id, leaseToken } of await api.claim(queue)) {
      const state = random.pick(["completed", "completed", "failed", null]);
      if (state !== null) await finish(api, id, leaseToken, state);
    }
  }
  const [completed, failed] = [
    await list(api, queue, "completed"),
    await list(api, queue, "failed"),
  ];
  for (const { id, failureReason = "permanent", attempts } of [...completed, ...failed]) {
    const isFirst = failureReason === "permanent" && attempts === 1;
    must(isFirst, "an expired lease uses no attempt", id, attempts);
  }
}

/** A repeated settle may find its task removed, so the outcome is ignored. */
function finish(api: ApiClient, id: string, token: string, state: string): Promise<void> {
  const bytes = Buffer.from(id.replaceAll("-", ""), "hex");
  return api.script.call((router) => {
    const batch = router.settleBatch(api.script.tenant, "w");
    if (state === "completed") batch.complete(bytes, 0, Number(token), null);
    else batch.fail(bytes, 0, Number(token), Buffer.from("no"), null);
    return new Promise((resolve) => batch.send(() => resolve()));
  });
}

async function list(
  api: ApiClient,
  queue: string,
  section: string,
): Promise<readonly QueueTaskRecord[]> {
  const request = { route: "GET /queues/:queue/tasks", params: { queue }, query: { section } };
  return (await api.send<SectionPageRecord>(request)).tasks;
}
