/** The HTTP route that shows a tenant its quotas. */
import { routeFactory, routeTags } from "../../edge/http/route.ts";
import { usageSchema } from "./schema.ts";
import type { UsageService } from "./service.ts";

const route = routeFactory<UsageService>(routeTags.admin);

export const usageRoutes = [
  route({
    id: "getUsage",
    endpoint: "GET /admin/usage",
    summary: "Get the tenant's tasks and stored bytes, and their quotas",
    role: "admin",
    queues: "all",
    response: [200, usageSchema, "The sums over the available shards"],
    handle: ({ service, tenant, missing }) => service.read(tenant, missing),
  }),
];
