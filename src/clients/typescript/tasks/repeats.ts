/**
 * The server takes a repeated idempotency key with other bytes for a conflict. The same call can have other bytes,
 * because a default was computed anew, so the client then compares the values.
 */
import { QuorumQError } from "../errors.ts";
import type { TaskAccess } from "../namespaces/task-access.ts";
import type { Enqueued, EnqueueOutcome } from "../producer/create-call.ts";
import type { EnqueueItem } from "../producer/create-input.ts";
import type { TaskProducer } from "../producer/options.ts";
import { differencesOf, type Path } from "../values/compare.ts";
import { EncodedPayload, parseValue } from "../values/encoding.ts";

type Reader = Pick<TaskAccess, "getByIdempotencyKey">;

/** Whether a repetition of the call that creates a task may send other bytes. */
export function mayDiffer(payload: unknown, idempotencyKey: string | undefined): boolean {
  return (
    idempotencyKey !== undefined && payload instanceof EncodedPayload && payload.filled.length > 0
  );
}

/** Returns the existing task if an error is a conflict with an equal one. @throws the error otherwise */
export async function resolveConflict(
  tasks: Reader,
  { queue, payload, idempotencyKey = "" }: EnqueueItem,
  error: unknown,
): Promise<Enqueued> {
  if (!hasCode(error, "idempotency_conflict")) throw error;
  const task = await tasks.getByIdempotencyKey(idempotencyKey).catch((failure: unknown) => {
    throw hasCode(failure, "not_found") || hasCode(failure, "permission_denied") ? error : failure;
  });
  const { json, filled } = payload as EncodedPayload;
  const known = new Set(filled.map((path) => JSON.stringify(path)));
  const isFilled = (path: Path) =>
    path.some((_, i) => known.has(JSON.stringify(path.slice(0, i + 1))));
  const isEqual = () =>
    differencesOf(task.payload, parseValue(json)).every(({ path }) => isFilled(path));
  if (task.queue !== queue || !isEqual()) throw error;
  return { id: task.id, duplicate: true };
}

/** Like `TaskProducer.enqueueBatch`, and resolves the conflicts. */
export function enqueueResolving(
  tasks: Reader,
  producer: TaskProducer,
  ...[items, options]: Parameters<TaskProducer["enqueueBatch"]>
): Promise<readonly EnqueueOutcome[]> {
  const sent = producer.enqueueBatch(items, options);
  if (!items.some((item) => mayDiffer(item.payload, item.idempotencyKey))) return sent;
  const resolve = async (outcome: EnqueueOutcome, i: number): Promise<EnqueueOutcome> => {
    const item = items[i] as EnqueueItem;
    if (outcome.kind === "created" || !mayDiffer(item.payload, item.idempotencyKey)) return outcome;
    try {
      return { kind: "created", ...(await resolveConflict(tasks, item, outcome.error)) };
    } catch (error) {
      if (!(error instanceof QuorumQError)) throw error;
      return { ...outcome, error };
    }
  };
  return sent.then((outcomes) => Promise.all(outcomes.map(resolve)));
}

function hasCode(error: unknown, code: QuorumQError["code"]): boolean {
  return error instanceof QuorumQError && error.code === code;
}
