/** The request schema of unique tasks. */
import { Optional } from "typebox";
import { apiField, plain, strictObject } from "../../api/schemas/common.ts";
import { newTaskFields, taskOptionFields } from "../../api/schemas/tasks.ts";
import { constants } from "../../base/constants/index.ts";

const { command, ...otherFields } = newTaskFields;

export const createUniqueTaskBody = strictObject({
  command,
  uniqueKey: plain(
    apiField.nonEmpty(constants.idempotencyKeyBytes, "Deduplication key within the queue"),
  ),
  uniqueFor: Optional(
    apiField.oneOf(
      ["waiting", "unended"],
      "Hold the key until the task is claimed (waiting) or has finished (unended, the default)",
    ),
  ),
  uniqueSeconds: Optional(apiField.duration("Minimum number of seconds to hold the key")),
  onRepeat: Optional(
    apiField.oneOf(
      ["first", "replace", "postpone", "refuse"],
      "What to do if the key is held: keep the first task (default), replace it, postpone it, " +
        "or reject the request",
    ),
  ),
  latestSeconds: Optional(
    apiField.duration("Maximum seconds that repeats may delay the first task"),
  ),
  ...otherFields,
  ...taskOptionFields,
});
