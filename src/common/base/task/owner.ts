/**
 * A task's owner is the object of a feature that the task belongs to. A task has at most one, which
 * an item of its rules names. The feature attaches its behavior through engine/queue/owners.ts.
 */
import { taskFields } from "./fields.ts";
import { findItemOf, internalItems } from "./metadata.ts";

/** The item that names each kind of owner. Only features set the internal ones. */
export const ownerItems = {
  workflow: internalItems.workflow,
  unique: internalItems.unique,
  batch: taskFields.batchId.create,
} as const;

export type OwnerKind = keyof typeof ownerItems;

export interface TaskOwner {
  readonly kind: OwnerKind;
  /** A latin1 string; "" if each task has its own (`TaskBlock.ownerIds`). */
  readonly id: string;
  /** The task field with which a client adds tasks to the owner; null if only its feature does. */
  readonly field: string | null;
}

const kindsByItem = new Map(
  Object.entries(ownerItems).map(([kind, item]) => {
    const field = Object.entries(taskFields).find(([, { create }]) => create === item)?.[0] ?? null;
    return [item as number, { kind: kind as OwnerKind, field }];
  }),
);

/** Returns the owner that a task's rules name, without decoding the others. @throws DecodeError */
export function ownerIn(rules: Buffer | null | undefined): TaskOwner | null {
  const found = rules && findItemOf(rules, kindsByItem);
  if (!found) return null;
  const [{ kind, field }, id] = found;
  return { kind, id: id.toString("latin1"), field };
}

/** The messages of the errors with which an owner rejects a client's tasks, by error code. */
export const ownerErrorMessages = {
  not_found: "no such batch",
  batch_closed: "the batch is closed and accepts no new tasks",
} as const;
