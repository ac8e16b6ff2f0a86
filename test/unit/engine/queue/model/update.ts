/** Updates of tasks in the naive model. */
import { errorCodes } from "../../../../../src/common/base/errors.ts";
import type { UpdateTaskCommand } from "../../../../../src/engine/queue/commands/update.ts";
import { type Outcome, recordsOf } from "../ops.ts";
import type { ModelTask } from "./task.ts";

export function update(task: ModelTask | null | undefined, op: UpdateTaskCommand): Outcome {
  if (task?.block.queue.tenant !== op.tenant) {
    return { kind: "taskUpdated", code: errorCodes.not_found.number };
  }
  const { spec } = task;
  const merged = { ...JSON.parse(spec.attributes ?? "{}"), ...JSON.parse(op.attributes ?? "{}") };
  const members = Object.entries(merged).filter(([, value]) => value !== null);
  const attributes = members.length > 0 ? JSON.stringify(Object.fromEntries(members)) : undefined;
  task.spec = { ...spec, payload: op.payload?.toString() ?? spec.payload, attributes };
  task.size = recordsOf([task.spec]).length;
  return { kind: "taskUpdated", code: 0 };
}
