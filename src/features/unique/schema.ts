/** The request schema of unique tasks. */
import { strictObject } from "../../api/schemas/common.ts";
import {
  newTaskFields,
  taskOptionFields,
  uniqueKeyField,
  uniqueOptionFields,
} from "../../api/schemas/tasks.ts";

const { command, ...otherFields } = newTaskFields;

export const createUniqueTaskBody = strictObject({
  command,
  uniqueKey: uniqueKeyField,
  ...uniqueOptionFields,
  ...otherFields,
  ...taskOptionFields,
});
