/** Response schemas of the event log, the list of values and the wait for work. */
import Type, { Optional } from "typebox";
import { apiField, namedObject, nextCursorField } from "../../../common/api/schemas/common.ts";
import { taskStates } from "../../../common/base/task/state.ts";

const event = namedObject("QueueEvent", {
  cursor: apiField.string("The event's position: two decimal numbers with a dash"),
  atMs: apiField.count("When it happened, in ms since 1970"),
  operation: apiField.string("What happened, such as create, claim, complete or publish"),
  taskId: Optional(apiField.uuid("The task")),
  externalId: Optional(apiField.string("The task's external ID")),
  from: Optional(apiField.oneOf(taskStates, "The state before; absent for a new task")),
  to: Optional(apiField.oneOf(taskStates, "The state after; absent for a removed task")),
  runAtMs: Optional(
    apiField.count("When a delayed or waiting task becomes ready, in ms since 1970"),
  ),
  result: Optional(apiField.json("The result of a task that finished")),
  resultBase64: Optional(apiField.string("The result, if it is not JSON")),
  error: Optional(apiField.string("The error of a task that finished")),
  data: Optional(
    Type.Unsafe<unknown>({ type: "object", description: "What the transaction gave the event" }),
  ),
});

export const eventLogPageSchema = namedObject("EventLogPage", {
  events: apiField.list(event, "In the order of the log"),
  cursor: apiField.string("The `after` of the next request"),
  isTruncated: Optional(apiField.boolean("Events after `after` were dropped before this read")),
});

const value = namedObject("QueueValue", {
  key: apiField.string("The key"),
  value: apiField.string("The text"),
  revision: apiField.count("Higher after every change, and never reused"),
  ttlMs: Optional(apiField.count("The time until the value expires, in ms")),
});

export const valuePageSchema = namedObject("ValuePage", {
  values: apiField.list(value, "Ordered by the UTF-8 bytes of their keys"),
  cursor: nextCursorField,
});

export const repeatPageSchema = namedObject("RepeatPage", {
  repeats: apiField.list(
    namedObject("QueueRepeat", {
      key: apiField.string("The key of its value"),
      atMs: apiField.count("The time of its pending task, in ms since 1970"),
    }),
    "Ordered by time, and then by key",
  ),
  count: apiField.count("The number of all repeats of the queue"),
  cursor: nextCursorField,
});

export const claimableSchema = namedObject("Claimable", {
  isClaimable: apiField.boolean("Whether a claim would get a task; false after the wait"),
});
