/** The HTTP route of unique tasks. */
import { taskSchema } from "../../../common/api/schemas/tasks.ts";
import { routeFactory, routeTags } from "../../edge/http/route.ts";
import { respondToCreate } from "../../edge/http/routes/create.ts";
import { createUniqueTaskBody } from "./schema.ts";

export const uniqueRoutes = [
  routeFactory(routeTags.tasks)({
    id: "createUniqueTask",
    endpoint: "POST /tasks/unique",
    summary: "Create a task unless another task holds its unique key",
    role: "producer",
    queues: "named",
    body: createUniqueTaskBody,
    example: {
      queue: "mail",
      payload: { to: "ada@example.org" },
      priority: 5,
      uniqueKey: "customer-7",
      uniqueFor: "waiting",
      onDuplicate: "postpone",
    },
    bodyBytes: "payload",
    response: [202, taskSchema, "The new or the existing task; see `outcome`"],
    respond: (call) => respondToCreate(call, undefined),
  }),
];
