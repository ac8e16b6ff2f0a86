/**
 * The generation of a tenant's webhook secret. It is stored with the settings of the queue that
 * holds the tenant's webhook calls, and is preserved when those settings are replaced.
 */
import type { QueueSettings } from "./task/queue-settings.ts";

/**
 * The number of times a tenant has rotated its secret, and the time of the last rotation in Unix
 * ms.
 */
export type SecretGeneration = readonly [generation: number, sinceMs: number];

export interface WebhookQueueSettings extends QueueSettings {
  readonly secretGeneration?: SecretGeneration;
}

/** Returns `next` with the secret generation carried over, or null if there are no settings. */
export function keepSecretGeneration(
  next: WebhookQueueSettings | null,
  current: WebhookQueueSettings | null,
): WebhookQueueSettings | null {
  const secretGeneration = next?.secretGeneration ?? current?.secretGeneration;
  return secretGeneration === undefined ? next : { ...next, secretGeneration };
}
