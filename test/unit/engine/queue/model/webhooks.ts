/** The expected webhook calls: one for each time that a task with a webhook finishes. */
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { taskStates } from "../../../../../src/common/base/task/state.ts";
import { systemTenant } from "../../../../../src/common/base/webhooks.ts";
import { taskState } from "../../../../../src/engine/queue/state/block.ts";
import type { TaskName } from "../ops.ts";
import type { ModelTask } from "./task.ts";

export interface ModelCall extends TaskName {
  readonly tenant: string;
  /** The final state, as in the call's `type`. */
  readonly end: string;
  readonly atMs: number;
}

export class ModelWebhooks {
  /** All calls so far. No worker claims them, so none is removed. */
  readonly calls: ModelCall[] = [];
  /** The tenant and the receiving host of each call of the current command. */
  private readonly added: { readonly tenant: string; readonly host: string }[] = [];

  ended({ block, name }: ModelTask, state: number, atMs: number): void {
    if (block.rules.webhook === undefined || state < taskState.completed) return;
    const end = taskStates[state - 1] as string;
    this.calls.push({ ...name, tenant: block.queue.tenant, end, atMs });
    this.added.push({ tenant: block.queue.tenant, host: new URL(block.rules.webhook).host });
  }

  /** Creates the queues and the blocks of new calls, which happens at the end of a command. */
  sync(addBlock: (tenant: string, queue: string) => void): void {
    const counts = new Map<string, number>();
    for (const { tenant, host } of this.added.splice(0)) {
      const count = counts.get(`${tenant} ${host}`) ?? 0;
      counts.set(`${tenant} ${host}`, count + 1);
      if (count % constants.blockTasks === 0) addBlock(systemTenant, tenant);
    }
  }
}
