/** Finds tasks by what a user types: an id, the short id that the pages show, or a key. */
import { call, pathOf } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { navigate } from "./navigation.ts";
import { run } from "./parts/dialog.tsx";
import { routeHref } from "./pure/route.ts";
import type { TaskJson, TaskPageJson } from "./pure/types.ts";

const fullIdPattern = /^[0-9a-f]{8}-[0-9a-f-]{27}$/u;
const shortIdPattern = /^[0-9a-f]{8,12}$/u;
/** Maximum requests of one search. The server reads a bounded number of tasks for each. */
const maxCalls = 50;
/** The server rejects a longer idempotency key. */
const keyBytesMax = 256;

function orNone(found: Promise<TaskJson>): Promise<readonly TaskJson[]> {
  return found.then(
    (task) => [task],
    (thrown) =>
      thrown instanceof ApiError && thrown.code === "not_found" ? [] : Promise.reject(thrown),
  );
}

/** Returns the tasks with an id or short id, in any queue and state; none for another text. */
export async function findById(text: string, signal?: AbortSignal): Promise<readonly TaskJson[]> {
  const id = text.trim().toLowerCase();
  if (fullIdPattern.test(id)) return orNone(call(`tasks/${pathOf(id)}`, { signal }));
  if (!shortIdPattern.test(id)) return [];
  let cursor: string | undefined;
  for (let i = 0; i < maxCalls; i++) {
    const query = { shortId: id, order: "newest", payloadBytes: 2_000, cursor };
    const page: TaskPageJson = await call("tasks", { query, signal });
    cursor = page.cursor;
    if (page.tasks.length > 0 || cursor === undefined) return page.tasks;
  }
  return [];
}

/** Returns the task with an idempotency key, if there is one. */
export async function findByIdempotencyKey(
  idempotencyKey: string,
  signal?: AbortSignal,
): Promise<readonly TaskJson[]> {
  if (new TextEncoder().encode(idempotencyKey).length > keyBytesMax) return [];
  return orNone(call("tasks/by-idempotency-key", { query: { idempotencyKey }, signal }));
}

/** Returns the task of a queue with an external id, if there is one. */
export async function findByExternalId(
  queue: string,
  externalId: string,
  signal: AbortSignal,
): Promise<readonly TaskJson[]> {
  const options = { method: "POST", body: { tasks: [{ externalId }] }, signal } as const;
  try {
    type Read = { readonly tasks: readonly ({ readonly id: string } | null)[] };
    const [task] = (await call<Read>(`queues/${pathOf(queue)}/read`, options)).tasks;
    return task ? await findById(task.id, signal) : [];
  } catch (thrown) {
    // The queue is not a single-shard queue, or the text is not a valid external id.
    if (thrown instanceof ApiError && thrown.status >= 400 && thrown.status < 500) return [];
    throw thrown;
  }
}

/** Shows the task with an id, short id or idempotency key, or the list if several have the id. */
export function openTask(text: string): Promise<void> {
  return run(async () => {
    const byId = await findById(text);
    const [task, other] = byId.length > 0 ? byId : await findByIdempotencyKey(text);
    if (task === undefined) {
      throw new ApiError("not_found", 404, `No task has the id or idempotency key ${text}.`);
    }
    navigate(other ? routeHref(["tasks"], { text }) : routeHref(["tasks", task.id]));
    return other ? "Several tasks have this short id" : `Task of ${task.queue}`;
  });
}
