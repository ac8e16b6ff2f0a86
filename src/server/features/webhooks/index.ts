import type { Feature } from "../feature.ts";
import { webhookModule } from "./commands.ts";
import { startWebhookJobs } from "./jobs.ts";
import { subscriptionsQuery } from "./queries.ts";
import { webhookRoutes } from "./routes.ts";
import { WebhookService } from "./service.ts";
import { subscriptionModule } from "./subscription-commands.ts";

export const webhooksFeature: Feature<WebhookService> = {
  name: "webhooks",
  modules: [webhookModule, subscriptionModule],
  queries: [subscriptionsQuery],
  createService: (context) => new WebhookService(context),
  routes: webhookRoutes,
  startJobs: startWebhookJobs,
};
