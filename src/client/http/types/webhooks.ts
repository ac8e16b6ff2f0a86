/** Types of the HTTP client's calls for webhook secrets and worker subscriptions. */
import type { Duration } from "../../../base/task/duration.ts";
import type { CallOptions } from "./common.ts";

export interface WebhookSecret {
  /** `whsec_` followed by base64, the format that Standard Webhooks libraries expect. */
  readonly secret: string;
  /** The previous secret, which also signs during a rotation, or undefined if there is none. */
  readonly previousSecret: string | undefined;
}

export interface SubscriptionOptions extends CallOptions {
  /** The lifetime in seconds unless the subscription is renewed, 1..86,400. Defaults to 300. */
  readonly ttlSeconds?: Duration | undefined;
  /**
   * The minimum interval between calls in seconds, 1..86,400. Defaults to the server's setting (5).
   */
  readonly minIntervalSeconds?: Duration | undefined;
  /**
   * Which subscriptions are called. `fanout` calls each one, `group` calls those with the same
   * `groupId` in round robin, and `hash` calls one of all subscriptions with this mode, a different
   * one each minute. Defaults to `fanout`.
   */
  readonly deliveryMode?: "fanout" | "group" | "hash" | undefined;
  readonly groupId?: string | undefined;
}

export interface SubscriptionRecord {
  readonly subscriptionId: string;
  /** When the subscription expires, in RFC 3339 format. */
  readonly expiresAt: string;
}
