/** The HTTP routes of ordered queues. */
import { formatTime } from "../../../common/base/rfc3339.ts";
import { queueParameter, requestedQueue } from "../../edge/http/fields.ts";
import { audited, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import { adminWrite, routeFactory, routeTags } from "../../edge/http/route.ts";
import { blockedKeyPageSchema, skipBody, skippedSchema } from "./schema.ts";
import type { OrderingService } from "./service.ts";

const route = routeFactory<OrderingService>(routeTags.admin, queueParameter);

export const orderingRoutes = [
  route({
    id: "listBlockedKeys",
    endpoint: "GET /queues/:queue/blocked-keys",
    summary: "List the keys of an ordered queue that a failed task blocks",
    role: "admin",
    query: pageQuery(100),
    response: [200, blockedKeyPageSchema, "A page of blocked keys"],
    async handle(call) {
      const queue = requestedQueue(call);
      const [{ items }, cursor] = await paginate(call, `blocked keys of ${queue}`, (page) =>
        call.service.blockedKeys(call.tenant, queue, page),
      );
      const keys = items.map(({ key, sinceMs, ...view }) => ({
        fairnessKey: key,
        ...view,
        since: formatTime(sinceMs),
      }));
      return { keys, ...cursor };
    },
  }),
  route({
    id: "skipBlockingTask",
    endpoint: "POST /queues/:queue/skip",
    summary: "Let a blocked key continue without its failed task",
    ...adminWrite,
    body: skipBody,
    example: { fairnessKey: "customer-7" },
    requiresBody: true,
    response: [200, skippedSchema, "The task that was skipped; it stays failed"],
    async handle(call) {
      const [queue, { fairnessKey: key }] = [requestedQueue(call), call.body];
      const skip = () => call.service.skip(call.tenant, queue, key);
      const taskId = await audited(call, "skip", { queue, key }, skip, (id) => ({ taskId: id }));
      return { fairnessKey: key, taskId };
    },
  }),
];
