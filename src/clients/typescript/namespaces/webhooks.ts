/** `client.webhooks`: the secrets that sign webhooks. */

import type * as types from "../../../common/api/generated/types.ts";
import type { Api } from "../http/api.ts";
import type { CallOptions } from "../http/types/common.ts";

/** `client.webhooks`. The calls require the role `admin`. */
export interface WebhookCalls {
  /**
   * Returns the secret that signs the webhooks of the token's tenant. Each tenant has its own.
   * @throws QuorumQError not_found if the server does not sign webhooks
   */
  getSecret(options?: CallOptions): Promise<types.WebhookSecretRecord>;
  /**
   * Rotates the tenant's secret. The previous one also signs for a day, while receivers switch
   * over.
   */
  rotateSecret(options?: CallOptions): Promise<types.WebhookSecretRecord>;
}

export function createWebhookCalls(api: Api): WebhookCalls {
  return {
    getSecret: (options) => api.call("getWebhookSecret", [], options),
    // Not retried, because a second rotation would retire the old secret too early.
    rotateSecret: (options) =>
      api.call("rotateWebhookSecret", [], options, { isRepeatable: false }),
  };
}
