/** The HTTP route of unique tasks. */
import type Type from "typebox";
import { taskSchema } from "../../api/schemas/tasks.ts";
import { constants } from "../../base/constants/index.ts";
import { pickTaskFields } from "../../base/task/fields.ts";
import { encodeMetadata } from "../../base/task/metadata.ts";
import {
  delayMsOf,
  maxAttemptsOf,
  priorityOf,
  rejectOrderedKey,
  validateNewTask,
} from "../../edge/http/fields.ts";
import { heldJson } from "../../edge/http/handler-tools.ts";
import { routeFactory, routeTags } from "../../edge/http/route.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { createUniqueTaskBody } from "./schema.ts";
import type { UniqueRule, UniqueService } from "./service.ts";

export const uniqueRoutes = [
  routeFactory<UniqueService>(routeTags.tasks)({
    id: "createUniqueTask",
    endpoint: "POST /tasks/unique",
    summary: "Create a task unless another task holds its unique key",
    role: "producer",
    queues: "named",
    body: createUniqueTaskBody,
    example: {
      command: "mail",
      payload: { to: "ada@example.org" },
      priority: 5,
      uniqueKey: "customer-7",
      uniqueFor: "waiting",
      onRepeat: "postpone",
    },
    bodyBytes: "payload",
    response: [202, taskSchema, "The new or the existing task; see `outcome`"],
    async handle(call) {
      const { tenant, body } = call;
      const rule = ruleOf(body);
      validateNewTask(call, body, "");
      rejectOrderedKey(call, body, "unique tasks");
      const fields = pickTaskFields(body);
      const task = {
        queue: body.command,
        priority: priorityOf(body),
        maxAttempts: maxAttemptsOf(call, body),
        delayMs: delayMsOf(body.delaySeconds ?? 0),
        metadata: fields && encodeMetadata(fields),
        payload: body.payload,
      };
      const { outcome, taskId } = await call.service.create(tenant, task, rule);
      const stored = await call.deps.router.task(tenant, taskId, "linearizable");
      const serialize = () => `${call.json.task(stored).slice(0, -1)},"outcome":"${outcome}"}`;
      return heldJson(call, stored.payload.length, serialize);
    },
  }),
];

function ruleOf(body: Type.Static<typeof createUniqueTaskBody>): UniqueRule {
  const { uniqueKey, uniqueFor: scope = "unended", onRepeat = "first" } = body;
  const { uniqueSeconds, latestSeconds } = body;
  if (Buffer.byteLength(uniqueKey) > constants.idempotencyKeyBytes) {
    throw fieldError("uniqueKey", `must have at most ${constants.idempotencyKeyBytes} bytes`);
  }
  const changesFirst = onRepeat === "replace" || onRepeat === "postpone";
  // Otherwise a repeat that arrives while the first task is running would be lost.
  if (changesFirst && (scope !== "waiting" || uniqueSeconds !== undefined)) {
    throw fieldError("onRepeat", `${onRepeat} needs uniqueFor waiting, without uniqueSeconds`);
  }
  if (!changesFirst && latestSeconds !== undefined) {
    throw fieldError("latestSeconds", "requires onRepeat replace or postpone");
  }
  return {
    key: Buffer.from(uniqueKey).toString("latin1"),
    scope,
    windowMs: delayMsOf(uniqueSeconds ?? 0),
    onRepeat,
    latestMs: delayMsOf(latestSeconds ?? 0),
  };
}
