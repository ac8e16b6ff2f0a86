/** Creates the tasks of a workflow, all waiting, in one block per queue, priority and rules. */

import { constants } from "../../../common/base/constants/index.ts";
import { internalItems, rulesIn, withItem } from "../../../common/base/task/metadata.ts";
import { createBlock } from "../../../engine/queue/commands/create.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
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

/** Creates all tasks and adds them to the workflow. */
export function createWorkflowTasks(
  state: State,
  flow: Workflow,
  { tasks, edges }: { readonly tasks: readonly NewWorkflowTask[]; readonly edges: ResolvedEdges },
): void {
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
  const first = flow.blocks.length;
  for (const { queue, priority, rules, records } of groups) {
    const fields = { tenant: flow.tenant, queue, priority, count: records.length, rules };
    const key = createBlock(state, { ...fields, records: Buffer.concat(records) });
    flow.blocks.push({ key, queue });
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
}

/** Returns the task fields that the queue acts on. */
function rulesOf({ record }: NewWorkflowTask): Buffer | null {
  const cursor = new RecordCursor(record);
  cursor.next();
  const metadata = cursor.metadata();
  return metadata && rulesIn(metadata);
}
