/**
 * Decides whether creates whose ids were in use repeat the requests that created those tasks. It compares
 * queues and payloads. Options may differ, because they change with deployments, and a producer that
 * receives an event again must not fail for that.
 *
 * The outcome changes no state, so the comparison is left out of `apply`, and runs in slices.
 */
import { QueueError } from "../../common/base/errors.ts";
import type { Slices } from "../../common/base/fair-scheduler.ts";
import { payloadDigest } from "../../common/base/json-hash.ts";
import { formatTaskId, taskIdVersion } from "../../common/base/task/id.ts";
import { createdTasksQuery } from "../../engine/shard/queries/created-tasks.ts";
import type { ShardRoutes } from "./shard-routes.ts";

export interface RepeatDeps {
  readonly routes: ShardRoutes;
  inSlices<Result>(tenant: string, slices: Slices<Result>): Promise<Result>;
}

export interface RepeatedCreate {
  readonly id: Buffer;
  readonly queue: string;
  readonly payload: Buffer;
}

/**
 * Returns for each create its conflict, or null if it is a repeat. So is one whose task has been removed
 * since the create was applied.
 * @throws QueueError no_leader, not_leader, overloaded
 */
export async function findConflicts(
  deps: RepeatDeps,
  tenant: string,
  shard: number,
  creates: readonly RepeatedCreate[],
): Promise<(QueueError | null)[]> {
  const { routes } = deps;
  const reads = routes.reads(shard);
  if (!routes.leads(shard)) await reads.barrier();
  const ids = creates.map(({ id }) => id.toString("hex"));
  const tasks = await reads.query(createdTasksQuery, { tenant, ids });
  function* compare() {
    const conflicts: (QueueError | null)[] = [];
    for (const [i, { id, queue, payload }] of creates.entries()) {
      const task = tasks[i];
      if (task && task.queue !== queue) conflicts.push(conflictOf(id, "is in another queue"));
      else if (task && task.digest !== (yield* payloadDigest(payload)))
        conflicts.push(conflictOf(id, "has another payload"));
      else conflicts.push(null);
      yield;
    }
    return conflicts;
  }
  return deps.inSlices(tenant, compare());
}

function conflictOf(id: Buffer, difference: string): QueueError {
  const name = taskIdVersion(id) === 8 ? "idempotency key" : "run id";
  const text = `the ${name} belongs to the task ${formatTaskId(id)}, which ${difference}`;
  return new QueueError("idempotency_conflict", text);
}
