import type { HealthWarning } from "../../../common/base/health-warning.ts";
import { homeShardOfQueue } from "../../../common/base/task/home-shard.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";

/** Finds the single-shard queues that have unfinished tasks in a shard that is not their home. */
export function findMisplacedTasks({
  leads,
  state,
}: Pick<Shard, "leads" | "state">): HealthWarning[] {
  const { shard, shards } = state.home;
  const found: HealthWarning[] = [];
  for (const queue of leads && shards > 1 ? state.queues.values() : []) {
    if (!queue.settings?.singleShard) continue;
    if (queue.readyTotal + queue.delayed + queue.waiting === 0) continue;
    const { tenant, name } = queue;
    if (homeShardOfQueue(tenant.name, name, shards) === shard) continue;
    const text = `queue ${name}: some tasks are outside its home shard, where transactions do not see them: they come from a schedule, workflow or batch that predates the setting singleShard; run them with an ordinary worker or cancel them, and give their source another queue`;
    found.push({ kind: "misplaced_tasks", about: `${tenant.name}/${name}`, text });
  }
  return found;
}
