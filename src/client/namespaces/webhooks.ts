/** `client.webhooks`: the secrets that sign webhooks. */

import { type Api, callOf } from "../http/api.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { WebhookSecret } from "../http/types/webhooks.ts";

/** `client.webhooks`. The calls require the role `admin`. */
export interface WebhookCalls {
  /**
   * Returns the secret that signs the webhooks of the token's tenant. Each tenant has its own.
   * @throws QuorumQError not_found if the server does not sign webhooks
   */
  getSecret(options?: CallOptions): Promise<WebhookSecret>;
  /**
   * Rotates the tenant's secret. The previous one also signs for a day, while receivers switch
   * over.
   */
  rotateSecret(options?: CallOptions): Promise<WebhookSecret>;
}

export function createWebhookCalls(api: Api): WebhookCalls {
  return {
    getSecret: async (options) => api.get("webhookSecret", "/v1/webhooks/secret", callOf(options)),
    async rotateSecret(options) {
      // Not retried, because a second rotation would retire the old secret too early.
      const once = { isRepeatable: false };
      return api.post("webhookSecret", "/v1/webhooks/secret/rotate", callOf(options), once);
    },
  };
}
