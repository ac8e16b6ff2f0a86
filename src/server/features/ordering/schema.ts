/** Request and response schemas of ordered queues. */
import Type from "typebox";
import {
  apiField,
  missingShardsField,
  namedObject,
  nextCursorField,
  plain,
  strictObject,
} from "../../../common/api/schemas/common.ts";
import { failureReasonField, taskIdField } from "../../../common/api/schemas/tasks.ts";
import { taskFields } from "../../../common/base/task/fields.ts";

const fairnessKey = plain(
  Type.String({
    pattern: taskFields.fairnessKey.pattern,
    maxLength: taskFields.fairnessKey.charsMax,
    description: "The fairness key",
  }),
);

const blockedKey = namedObject("BlockedKey", {
  fairnessKey,
  taskId: taskIdField,
  failureReason: failureReasonField,
  since: apiField.time("When that task finished"),
  waiting: apiField.count("Number of tasks behind it"),
});

export const blockedKeyPageSchema = namedObject("BlockedKeyPage", {
  keys: apiField.list(blockedKey, "Ordered by key"),
  cursor: nextCursorField,
  missingShards: missingShardsField,
});

export const skipBody = strictObject({ fairnessKey });

export const skippedSchema = namedObject("Skipped", { fairnessKey, taskId: taskIdField });
