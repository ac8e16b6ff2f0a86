/** Request and response schemas of ordered queues. */
import Type from "typebox";
import {
  apiField,
  namedObject,
  nextCursorField,
  plain,
  strictObject,
} from "../../api/schemas/common.ts";
import { taskIdField } from "../../api/schemas/tasks.ts";
import { taskFields } from "../../base/task/fields.ts";

const key = plain(
  Type.String({
    pattern: taskFields.key.pattern,
    maxLength: taskFields.key.charsMax,
    description: "The task key",
  }),
);

const blockedKey = Type.Object({
  key,
  taskId: taskIdField,
  state: apiField.oneOf(["dead", "failed"], "The state of the task that blocks the key"),
  since: apiField.time("When that task finished"),
  waiting: apiField.count("Number of tasks behind it"),
});

export const blockedKeyPageSchema = namedObject("BlockedKeyPage", {
  keys: apiField.list(blockedKey, "Ordered by key"),
  cursor: nextCursorField,
});

export const skipBody = strictObject({ key });

export const skippedSchema = namedObject("Skipped", { key, taskId: taskIdField });
