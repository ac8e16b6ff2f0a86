/**
 * Lists a shard's tasks with the functions behind `GET /tasks`. That happens after every step, so
 * the parts of a task that never change are read only once.
 */
import { present } from "../../../src/common/base/assert.ts";
import { decodeMetadata } from "../../../src/common/base/task/metadata.ts";
import { scanQuery } from "../../../src/engine/shard/queries/core-queries.ts";
import { formatRef, scanTasks, type TaskRef } from "../../../src/engine/shard/queries/listing.ts";
import type { ShardData } from "../../../src/engine/shard/queries/query.ts";
import {
  findBlock,
  headOf,
  maskOf,
  readTask,
} from "../../../src/engine/shard/queries/task-reads.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { epochMs, type ListedTask, timeOf } from "../protocol.ts";
import { specTenant } from "./http-api.ts";

type Contents = Pick<ListedTask, "id" | "payload" | "key" | "tags" | "scheduledAt">;

const filter = { tenant: specTenant, queue: null, states: maskOf(null), tag: null };
const bounds = { after: "", limit: 10_000, rows: 10_000 };

export class TaskLister {
  private readonly contents = new Map<string, Contents & { readonly createdAtMs: number }>();

  async list({ id, reads }: LiveShard): Promise<readonly ListedTask[]> {
    const run = (shard: ShardData) => this.read(shard, id);
    return reads.query<null, ListedTask[]>({ ...scanQuery, run } as never, null);
  }

  forget(): void {
    this.contents.clear();
  }

  private async read(shard: ShardData, shardId: number): Promise<ListedTask[]> {
    const tasks: ListedTask[] = [];
    for (const ref of (await scanTasks(shard, filter, bounds)).refs) {
      const block = findBlock(shard, ref.blockKey);
      const head = present(block && headOf(shard.state, block, ref.offset), "a listed task exists");
      const { queue, state, failureReason, priority, attempts, maxAttempts, createdAtMs } = head;
      let known = this.contents.get(ref.id);
      // An idempotency key yields the same id again after its first task was deleted.
      if (known?.createdAtMs !== createdAtMs) {
        known = { ...(await readContents(shard, ref)), createdAtMs };
        this.contents.set(ref.id, known);
      }
      const { id, payload, key, tags, scheduledAt } = known;
      const dueMs = head.runAtMs || head.leaseUntilMs;
      const due = dueMs === 0 ? null : dueMs - epochMs;
      tasks.push({
        id,
        shard: shardId,
        queue,
        payload,
        state,
        priority,
        failureReason,
        ending: head.ending,
        attempts,
        maxAttempts,
        due,
        key,
        tags,
        scheduledAt,
      });
    }
    return tasks;
  }
}

async function readContents(shard: ShardData, ref: TaskRef): Promise<Contents> {
  const task = present(await readTask(shard, specTenant, ref), "a task");
  const {
    fairnessKey: key,
    tags = [],
    scheduledAt,
  } = task.metadata ? decodeMetadata(task.metadata) : {};
  return {
    id: formatRef(ref),
    payload: JSON.parse(task.payload.toString()),
    key,
    tags,
    scheduledAt: scheduledAt === undefined ? undefined : timeOf(scheduledAt),
  };
}
