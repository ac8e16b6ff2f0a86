/** tasks.md: creating tasks, delays and idempotency keys. */
import { isDeepStrictEqual } from "node:util";
import type { Call, Expected, Feature } from "./model.ts";
import { type Task, type TaskFields, toMs } from "./task.ts";

export const tasks: Feature = (model) => {
  function create(fields: TaskFields): Expected {
    const { idempotencyKey, payload: name } = fields;
    const hasKey = (task: Task) =>
      task.origin === "client" && task.fields.idempotencyKey === idempotencyKey;
    const original = idempotencyKey === undefined ? undefined : model.tasks.find(hasKey);
    if (original) {
      const isRepeat = isDeepStrictEqual(original.fields, fields);
      return isRepeat ? { id: original.id, duplicate: true } : { code: "idempotency_conflict" };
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
    },

    update() {
      for (const task of model.tasks) {
        if (task.state !== "delayed" || task.due === null) continue;
        if (model.isDue(task.due)) model.move(task, "delayEnd", "ready");
      }
    },
  };
};
