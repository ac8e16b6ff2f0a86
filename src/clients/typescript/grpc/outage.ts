/**
 * Tracks an outage, a period in which the client has no working connection. The failure of each
 * address is kept for the errors of waiting calls and is reported after a few seconds. Otherwise a
 * mistyped address, a wrong port or a stopped node would look like an empty queue.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { QuorumQError } from "../errors.ts";
import type { ClientEffects } from "../system.ts";

export interface OutageDeps {
  readonly effects: ClientEffects;
  /** Describes what is listening at an endpoint instead of a node, or returns null if unknown. */
  readonly probe: (endpoint: string) => Promise<string | null>;
  /** Called after `constants.clientOutageReportMs`, then at growing intervals while the outage lasts. */
  readonly report: (error: QuorumQError) => void;
}

export class Outage {
  private readonly deps: OutageDeps;
  /** The reason for the last failure of each endpoint. */
  private readonly reasons = new Map<string, string>();
  /** The probe's diagnosis of each endpoint, which takes precedence over the reason. */
  private readonly diagnoses = new Map<string, string>();
  /** Why the last attempt did not get as far as an endpoint; "" if it did. */
  private obstacle = "";
  private timer: TimerHandle | null = null;
  private sinceMs = 0;
  private isOpen = false;

  constructor(deps: OutageDeps) {
    this.deps = deps;
  }

  /** Each failed address with its reason, or "" if none has failed. */
  get summary(): string {
    const { reasons, diagnoses, obstacle } = this;
    if (obstacle !== "") return obstacle;
    return [...reasons].map(([endpoint, reason]) => diagnoses.get(endpoint) ?? reason).join("; ");
  }

  /** Records the start of a connection attempt. */
  begin(): void {
    this.obstacle = "";
    this.isOpen = false;
    if (this.timer !== null) return;
    this.sinceMs = this.deps.effects.clock.monotonicMs();
    this.wait(constants.clientOutageReportMs);
  }

  /** Records an attempt that failed for lack of a token or a certificate. */
  blocked(reason: string): void {
    this.begin();
    this.obstacle = reason;
  }

  /** @param reason - a message that includes the endpoint */
  failed(endpoint: string, reason: string): void {
    this.isOpen = false;
    this.reasons.set(endpoint, reason);
  }

  /** Records that a stream is open. It counts as working once it stays up or makes progress. */
  opened(): void {
    this.isOpen = true;
  }

  /** Ends the outage, because the connection works or is no longer needed. */
  end(): void {
    this.isOpen = true;
    this.timer?.cancel();
    this.timer = null;
    this.obstacle = "";
    this.reasons.clear();
    this.diagnoses.clear();
  }

  private wait(delayMs: number): void {
    this.timer = this.deps.effects.timers.after(delayMs, () => {
      if (this.isOpen) this.end();
      else void this.report(delayMs);
    });
  }

  /** Never rejects. */
  private async report(delayMs: number): Promise<void> {
    this.wait(Math.min(delayMs * 2, constants.clientOutageReportMsMax));
    await Promise.all([...this.reasons.keys()].map((endpoint) => this.explain(endpoint)));
    if (this.isOpen) return;
    const { clock } = this.deps.effects;
    const seconds = Math.round((clock.monotonicMs() - this.sinceMs) / 1000);
    const summary = this.summary === "" ? "no response yet" : this.summary;
    this.deps.report(new QuorumQError("timeout", `no connection for ${seconds} s: ${summary}`));
  }

  private async explain(endpoint: string): Promise<void> {
    const found = await this.deps.probe(endpoint);
    if (found === null) this.diagnoses.delete(endpoint);
    else this.diagnoses.set(endpoint, `${endpoint}: ${found}`);
  }
}
