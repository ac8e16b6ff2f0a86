/** Reads a task's progress, attempt history, log and output. */

import {
  taskHistoryQuery,
  taskOutputQuery,
  versionTagQuery,
} from "../../../engine/shard/queries/core-queries.ts";
import type {
  TaskHistoryArgs,
  TaskHistoryView,
} from "../../../engine/shard/queries/task-history.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import { locateTask } from "../task-reads.ts";

export type { TaskHistoryView };

export type TaskHistories = Pick<TaskHistoryRouter, "read" | "readOutput" | "versionTag">;

export class TaskHistoryRouter {
  private readonly routes: ShardRoutes;

  constructor(routes: ShardRoutes) {
    this.routes = routes;
  }

  /**
   * Reads the history without a barrier, so the caller must have just read the task.
   * @returns null if the task has no history
   * @throws QueueError not_found, not_leader, no_leader
   */
  async read(tenant: string, id: Uint8Array, part: TaskHistoryArgs["part"]) {
    const { shard, blockKey, offset } = locateTask(id, this.routes.shardCount);
    return this.routes.reads(shard).query(taskHistoryQuery, { tenant, blockKey, offset, part });
  }

  /** Reads the next chunks of the output, like `read` without a barrier. */
  async readOutput(tenant: string, id: Uint8Array, from: number) {
    const { shard, blockKey, offset } = locateTask(id, this.routes.shardCount);
    return this.routes.reads(shard).query(taskOutputQuery, { tenant, blockKey, offset, from });
  }

  /** Returns a version tag that changes whenever the task does, or "" if there is no such task. */
  async versionTag(tenant: string, id: Uint8Array): Promise<string> {
    const { shard, blockKey, offset } = locateTask(id, this.routes.shardCount);
    return this.routes.reads(shard).query(versionTagQuery, { tenant, blockKey, offset });
  }
}
