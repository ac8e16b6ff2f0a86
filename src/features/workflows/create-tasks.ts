/** Creates the tasks of a workflow, all waiting, in one block per queue, priority and rules. */

import { constants } from "../../base/constants/index.ts";
import { errorCodes } from "../../base/errors.ts";
import { featureLevels, hasLevel } from "../../base/feature-level.ts";
import { internalItems, rulesIn, withItem } from "../../base/task/metadata.ts";
import { createBlock } from "../../queue/commands/create.ts";
import type { LogPosition } from "../../queue/module.ts";
import type { State } from "../../queue/state/state.ts";
import { RecordCursor } from "../../queue/state/task-record.ts";
import type { NewWorkflowTask, ResolvedEdges } from "./new-tasks.ts";
import type { Workflow } from "./state.ts";

interface PendingBlock {
  readonly queue: string;
  readonly priority: number;
  readonly rules: Buffer;
  readonly records: Buffer[];
  /** The index among the blocks that the command creates. */
  readonly number: number;
}

export interface WorkflowRejection {
  /** An error code number. */
  readonly code: number;
  readonly message: string;
}

/** Creates all tasks and adds them to the workflow, or changes nothing and returns the reason. */
export function createWorkflowTasks(
  state: State,
  flow: Workflow,
  { tasks, edges }: { readonly tasks: readonly NewWorkflowTask[]; readonly edges: ResolvedEdges },
  at: LogPosition,
): WorkflowRejection | null {
  const groups: PendingBlock[] = [];
  const open = new Map<string, PendingBlock>();
  const locations = tasks.map((task) => {
    const own = rulesOf(task);
    const shared = `${task.queue}\0${task.priority}\0${own?.toString("latin1") ?? ""}`;
    let group = open.get(shared);
    if (!group || group.records.length === constants.blockTasks) {
      const { queue, priority } = task;
      const rules = withItem(own, internalItems.workflow, Buffer.from(flow.key, "latin1"));
      group = { queue, priority, rules, records: [], number: groups.length };
      groups.push(group);
      open.set(shared, group);
    }
    return { group, offset: group.records.push(task.record) - 1 };
  });
  const rejection = checkCapacity(state, flow.tenant, groups);
  if (rejection) return rejection;
  const first = flow.blocks.length;
  for (const { queue, priority, rules, records, number } of groups) {
    const fields = { tenant: flow.tenant, queue, priority, count: records.length, rules };
    const created = createBlock(state, at, number, { ...fields, records: Buffer.concat(records) });
    flow.blocks.push({ key: created.blockKey, queue });
  }
  tasks.forEach(({ name, delayMs, record }, i) => {
    const { group, offset } = locations[i] as (typeof locations)[number];
    const blockIndex = first + group.number;
    const after = edges[i] ?? [];
    // Built without a spread, which is slower and gives the members several shapes.
    const bytes = record.length;
    flow.add({ name, blockIndex, offset, delayMs, bytes, after, outcome: 0, resultBytes: 0 });
  });
  flow.link();
  return null;
}

/** Returns the task fields that the queue acts on. */
function rulesOf({ record }: NewWorkflowTask): Buffer | null {
  const cursor = new RecordCursor(record);
  cursor.next();
  const metadata = cursor.metadata();
  return metadata && rulesIn(metadata);
}

function checkCapacity(
  state: State,
  tenant: string,
  groups: readonly PendingBlock[],
): WorkflowRejection | null {
  const isLegacy = !hasLevel(state, "rules");
  if (isLegacy && groups.length > constants.workflowBlocksLegacy) {
    const message =
      `tasks: until the cluster is at feature level ${featureLevels.rules}, one request can have ` +
      `at most ${constants.workflowBlocksLegacy} combinations of queue, priority, key, cost and settings`;
    return { code: errorCodes.invalid_argument.number, message };
  }
  const names = new Set(groups.map(({ queue }) => queue));
  const added = [...names].filter((name) => !state.findQueue(tenant, name)).length;
  if (state.hasQueueCapacity(added)) return null;
  return {
    code: errorCodes.overloaded.number,
    message: "this shard has no capacity for another queue",
  };
}
