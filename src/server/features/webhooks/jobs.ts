/** Starts the webhook dispatcher and the subscription notifier. */
import { constants } from "../../../common/base/constants/index.ts";
import type { WebhookQueueSettings } from "../../../common/base/webhook-secrets.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import { createOutbound } from "../../../common/platform/outbound.ts";
import { createAddressFilter } from "../../../common/platform/webhook-addresses.ts";
import { addressRulesOf } from "../../config/rules.ts";
import type { Job } from "../../router/periodic-job.ts";
import { activityTopics } from "../../router/remote/activity.ts";
import type { FeatureContext } from "../feature.ts";
import { WebhookDispatcher } from "./delivery/dispatcher.ts";
import { WebhookFailures } from "./delivery/failures.ts";
import { Notifier } from "./delivery/notifier.ts";
import { secretsOf } from "./delivery/secrets.ts";
import { WebhookSender } from "./delivery/sender.ts";
import { hasSubscriptions } from "./subscription-commands.ts";

export function startWebhookJobs(context: FeatureContext): Job[] {
  const { router, admin, config, budget, self, clock, timers, logger, metrics } = context;
  const sockets = (share: number) => Math.max(Math.floor(share * budget.outboundSockets), 2);
  const outbound = createOutbound(timers, process.env, sockets(constants.idleSocketShare));
  const sender = new WebhookSender(
    { outbound, clock, metrics },
    {
      version: self.version,
      secretsOf(tenant) {
        const settings: WebhookQueueSettings = router.queueSettings(systemTenant, tenant) ?? {};
        return secretsOf(config.webhooks, tenant, settings.secretGeneration, clock.wallMs());
      },
      mayReach: createAddressFilter(addressRulesOf(config)),
    },
  );
  const replicas = () => router.routes.replicas();
  const failures = new WebhookFailures({ router, replicas });
  const caller = new WebhookDispatcher(
    { router, replicas, sender, failures, clock, timers, logger },
    { nodeId: self.id, calls: sockets(constants.webhookSocketShare), bytes: budget.outboundBytes },
  );
  const isQuiet = () => router.activity.isQuiet(activityTopics.log);
  const subscribed = () => replicas().filter(({ state }) => hasSubscriptions(state));
  const notifier = new Notifier(
    { replicas: subscribed, admin, isQuiet, sender, clock, timers, logger },
    sockets(constants.notifierSocketShare),
  );
  caller.start();
  return [{ stop: () => caller.stop(), checkHealth: () => failures.check() }, notifier.start()];
}
