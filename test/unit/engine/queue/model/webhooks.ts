/** The expected webhook calls: one for each time that a task with a webhook finishes. */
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
  private seen = 0;

  ended({ block, name }: ModelTask, state: number, atMs: number): void {
    if (block.rules.webhook === undefined || state < taskState.completed) return;
    const end = taskStates[state - 1] as string;
    this.calls.push({ ...name, tenant: block.queue.tenant, end, atMs });
  }

  /** Creates the queues of new calls, which happens at the end of a command. */
  sync(obtainQueue: (tenant: string, name: string) => void): void {
    for (const { tenant } of this.calls.slice(this.seen)) obtainQueue(systemTenant, tenant);
    this.seen = this.calls.length;
  }
}
