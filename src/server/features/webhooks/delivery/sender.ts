/**
 * Sends one webhook or subscription call: signed, with a timeout, and only to allowed addresses.
 */

import { constants } from "../../../../common/base/constants/index.ts";
import type { Clock, Counter, Metrics } from "../../../../common/base/effects.ts";
import { parseRetryAfter } from "../../../../common/base/retry-after.ts";
import type { OutboundClient } from "../../../../common/platform/outbound.ts";
import type { TenantSecrets } from "./secrets.ts";
import { signatureOf } from "./signature.ts";

export interface SenderDeps {
  readonly outbound: OutboundClient;
  readonly clock: Pick<Clock, "wallMs">;
  readonly metrics: Pick<Metrics, "counter">;
}

export interface SenderOptions {
  /** The QuorumQ version, for the User-Agent header. */
  readonly version: string;
  readonly secretsOf: (tenant: string) => TenantSecrets;
  /** Returns whether a host may be called at an address; null if only the proxy can resolve it. */
  readonly mayReach: (host: string, address: string | null) => boolean;
}

export interface WebhookMessage {
  readonly tenant: string;
  /** Stays the same across retries. */
  readonly id: string;
  readonly url: URL;
  readonly body: Buffer;
}

export interface DeliveryFailure {
  readonly why: string;
  /** The receiver's Retry-After in ms, or -1. */
  readonly delayMs: number;
  /** Whether there was no response at all. */
  readonly isSilent: boolean;
}

export class WebhookSender {
  private readonly deps: SenderDeps;
  private readonly options: SenderOptions;
  private readonly delivered: Counter;
  private readonly failed: Counter;

  constructor(deps: SenderDeps, options: SenderOptions) {
    this.deps = deps;
    this.options = options;
    const help = "Webhooks called, by outcome";
    const name = "quorumq_webhook_calls_total";
    this.delivered = deps.metrics.counter(name, help, { outcome: "delivered" });
    this.failed = deps.metrics.counter(name, help, { outcome: "failed" });
  }

  /** Resolves with null if the message was delivered. */
  async send(message: WebhookMessage): Promise<DeliveryFailure | null> {
    const failure = await this.call(message);
    (failure === null ? this.delivered : this.failed).add(1);
    return failure;
  }

  private async call({ tenant, id, url, body }: WebhookMessage): Promise<DeliveryFailure | null> {
    const { clock, outbound } = this.deps;
    const { secretsOf, version, mayReach } = this.options;
    const seconds = Math.floor(clock.wallMs() / 1000);
    try {
      const { status, headers } = await outbound({
        method: "POST",
        url,
        owner: tenant,
        headers: {
          "content-type": "application/json",
          "user-agent": `quorumq/${version}`,
          ...signatureOf(secretsOf(tenant), { id, seconds, body }),
        },
        body,
        timeoutMs: constants.webhookCallMs,
        responseBytes: constants.webhookResponseBytes,
        mayReach: (address) => mayReach(url.hostname, address),
      });
      if (status >= 200 && status < 300) return null;
      const [retryAfter, date] = [headers["retry-after"], headers["date"]];
      const pauseMs = parseRetryAfter(retryAfter?.toString(), date?.toString(), clock.wallMs());
      // Immediate retries would use up the attempts, so the backoff applies to a delay of 0.
      const delayMs = pauseMs === null || pauseMs === 0 ? -1 : Math.ceil(pauseMs);
      return { why: `answered ${status}`, delayMs, isSilent: false };
    } catch (error) {
      const why = error instanceof Error ? error.message : String(error);
      return { why, delayMs: -1, isSilent: true };
    }
  }
}
