/** tasks.md, "Metadata" and "Updating a task". */
import { isDeepStrictEqual } from "node:util";
import { type Call, Difference, type Feature } from "./model.ts";
import type { Task } from "./task.ts";

type Contents = Partial<Task["contents"]>;

function checkContents(
  task: Task,
  { payload, attributes }: { payload?: string; attributes?: object | undefined },
): void {
  if (isDeepStrictEqual({ payload, attributes }, task.contents)) return;
  const [wanted, got] = [task.contents, { payload, attributes }].map((one) => JSON.stringify(one));
  throw new Difference("contents", `${task.name} should have ${wanted}, not ${got}`);
}

export const updates: Feature = (model) => ({
  routes: {
    "POST /tasks/:id/update"({ params, body, response }: Call<Contents, Contents>) {
      const task = model.task(params.id);
      if (task.state === "deleted") return { code: "not_found" };
      const merged = Object.entries({ ...task.contents.attributes, ...body.attributes });
      const members = merged.filter(([, value]) => value !== null);
      task.contents = {
        payload: body.payload ?? task.contents.payload,
        attributes: members.length > 0 ? Object.fromEntries(members) : undefined,
      };
      for (const rules of model.rules) rules.updated?.(task);
      checkContents(task, response);
      return { state: task.state };
    },
  },

  checkDelivery: (task, delivery) => checkContents(task, delivery),
});
