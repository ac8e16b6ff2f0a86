/**
 * Reports failing webhooks: deliveries that have failed for good, and those that have failed repeatedly and are
 * still being retried. One failure that the next attempt fixes needs no operator.
 */
import { constants } from "../../../../common/base/constants/index.ts";
import type { HealthWarning } from "../../../../common/base/health-warning.ts";
import { systemTenant, webhookQueue } from "../../../../common/base/webhooks.ts";
import { FairCache } from "../../../../common/platform/fair-cache.ts";
import type { Shard } from "../../../../engine/shard/shard-port.ts";
import type { Router } from "../../../router/router.ts";
import { ignoreQueueError } from "../../../router/shard-client.ts";

export interface WebhookFailuresDeps {
  readonly router: Pick<Router, "task">;
  readonly replicas: () => readonly Pick<Shard, "leads" | "tenant">[];
}

/** A delivery that this node has attempted. */
export interface AttemptedCall {
  readonly tenant: string;
  readonly id: Buffer;
  readonly url: string;
}

export class WebhookFailures {
  private readonly deps: WebhookFailuresDeps;
  /** By tenant and URL, the first delivery that has failed since the last success. */
  private readonly failing = new FairCache<string, AttemptedCall & { why: string }>(
    constants.webhookFailingUrls,
  );

  constructor(deps: WebhookFailuresDeps) {
    this.deps = deps;
  }

  /** Records an attempt. @param why - the reason for its failure; null if it succeeded */
  record({ tenant, id, url }: AttemptedCall, why: string | null): void {
    if (why === null && this.failing.size === 0) return;
    const known = this.failing.get(tenant, url);
    if (why === null) this.failing.delete(tenant, url);
    else if (known) known.why = why;
    else this.failing.set(tenant, url, { tenant, id, url, why });
  }

  /** Returns one warning for each affected tenant. */
  async check(): Promise<HealthWarning[]> {
    const faults = new Map<string, string>();
    for (const { tenant, id, url, why } of this.failing.values()) {
      if (faults.has(tenant)) continue;
      // It may have been purged, or delivered by another node.
      const task = await this.deps.router.task(systemTenant, id, "stale").catch(ignoreQueueError);
      if (!task || !["ready", "delayed", "leased"].includes(task.state))
        this.failing.delete(tenant, url);
      // The rest of the URL may contain a secret.
      else if (task.attempts > 1) faults.set(tenant, `calls to ${new URL(url).host} fail (${why})`);
    }
    for (const shard of this.deps.replicas()) {
      for (const [tenant, { failed }] of shard.tenant(systemTenant)?.queues ?? []) {
        if (shard.leads && failed > 0 && !faults.has(tenant))
          faults.set(tenant, "calls have failed");
      }
    }
    return [...faults].map(([tenant, fault]) => {
      const text = `webhooks of tenant ${tenant}: ${fault}: quorumq task list --queue '${webhookQueue}' shows the errors; fix the receiver, and retry or purge that queue`;
      return { kind: "failing_webhooks", about: `${tenant}/${webhookQueue}`, text };
    });
  }
}
