/**
 * Workers' subscriptions and tenants' signing secrets. One shard stores all of a tenant's
 * subscriptions.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { SecretGeneration } from "../../../common/base/webhook-secrets.ts";
import type { FeatureContext } from "../feature.ts";
import { secretsOf } from "./delivery/secrets.ts";
import type { SubscriptionTerms } from "./subscription-commands.ts";

export type { SubscriptionTerms };

type WebhookServiceDeps = Pick<FeatureContext, "shards" | "config" | "clock">;

const errors = {
  not_found: "no such subscription",
  overloaded: `a tenant has at most ${constants.subscriptionsPerTenant} subscriptions: delete some, or let them expire`,
};

export class WebhookService {
  private readonly deps: WebhookServiceDeps;

  constructor(deps: WebhookServiceDeps) {
    this.deps = deps;
  }

  /**
   * Returns the secrets that sign a tenant's webhooks, newest first; none if signing is off.
   * @param turn - undefined if the tenant has never rotated its secret
   */
  secrets(tenant: string, turn: SecretGeneration | undefined): readonly string[] {
    return secretsOf(this.deps.config.webhooks, tenant, turn, this.deps.clock.wallMs()).own;
  }

  /**
   * Creates, renews or removes a subscription.
   * @param given - null keeps the current terms; an interval of 0 selects the configured one
   * @param ttlMs - the time to live from now; 0 removes the subscription
   * @returns when the subscription expires, in ms since the epoch
   * @throws QueueError not_found, overloaded
   */
  async set(
    tenant: string,
    id: string,
    given: SubscriptionTerms | null,
    ttlMs: number,
  ): Promise<number> {
    const { shards, config } = this.deps;
    const intervalMs = given?.intervalMs || 1000 * config.webhooks.subscriptionIntervalSeconds;
    const terms = given && { ...given, intervalMs };
    const home = shards.shardOf(tenant, "subscriptions");
    const command = { kind: "subscribe", tenant, id, terms, ttlMs } as const;
    const bytes = terms === null ? 0 : JSON.stringify(terms).length;
    return (await shards.submit(home, command, { bytes, errors })).endsMs;
  }
}
