/** tasks.md: creating and reading tasks, delays and idempotency keys. */
import { timeText } from "../protocol.ts";
import type { Call, Expected, Feature } from "./model.ts";
import { type Task, type TaskFields, toMs } from "./task.ts";

function viewOf({ id, queue, origin, createdAt, contents }: Task): Expected {
  // Other tasks may be created while the product is restarted, before the model sees them.
  const created = origin === "client" && { createdAt: timeText(createdAt) };
  return { id, queue, payload: contents.payload, ...created };
}

export const tasks: Feature = (model) => {
  function create(fields: TaskFields): Expected {
    const { idempotencyKey, payload: name } = fields;
    const hasKey = (task: Task) =>
      task.origin === "client" && task.fields.idempotencyKey === idempotencyKey;
    const original = idempotencyKey === undefined ? undefined : model.tasks.find(hasKey);
    if (original) {
      // Options are not compared, and an update of the payload does not count.
      const isRepeat = original.queue === fields.queue && original.fields.payload === name;
      return isRepeat ? { ...viewOf(original), duplicate: true } : { code: "idempotency_conflict" };
    }
    const code = model.rejection(fields);
    if (code !== undefined) return { code };
    const due = model.now + toMs(fields.delaySeconds);
    const { id, state, maxAttempts } = model.create({ name, origin: "client", fields, due });
    return { id, state, maxAttempts };
  }

  return {
    routes: {
      "POST /tasks": ({ body }: Call<TaskFields>) => create(body),
      "POST /tasks/bulk": ({ body }: Call<{ tasks: TaskFields[] }>) => ({
        results: body.tasks.map(create).map((task) => ("code" in task ? task : { task })),
      }),
      "GET /tasks/:id/result"({ params }: Call) {
        const task = model.task(params.id);
        if (task.state === "deleted") return { code: "not_found" };
        const result = task.state === "completed" && { result: { result: task.result } };
        return { task: viewOf(task), ...result };
      },
    },

    update() {
      for (const task of model.tasks) {
        if (task.state !== "delayed" || task.due === null) continue;
        if (model.isDue(task.due)) model.move(task, "delayEnd", "ready");
      }
    },
  };
};
