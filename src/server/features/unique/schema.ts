/** The request schema of unique tasks. */
import { strictObject } from "../../../common/api/schemas/common.ts";
import {
  newTaskFields,
  taskOptionFields,
  uniqueKeyField,
  uniqueOptionFields,
} from "../../../common/api/schemas/tasks.ts";

const { queue, ...otherFields } = newTaskFields;

export const createUniqueTaskBody = strictObject({
  queue,
  uniqueKey: uniqueKeyField,
  ...uniqueOptionFields,
  ...otherFields,
  ...taskOptionFields,
});
