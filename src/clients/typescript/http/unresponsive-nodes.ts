/**
 * Detects nodes that accept requests but never respond, such as a paused container or a hung
 * machine. A busy node is also slow but still responds to `/livez`, so a request that is safe to
 * repeat does not have to wait long for a hung one.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { ClientEffects } from "../system.ts";

export class UnresponsiveNodes {
  private readonly effects: ClientEffects;
  private readonly isLive: (origin: string) => Promise<boolean>;
  /** When each origin was last found unresponsive, in monotonic ms. */
  private readonly found = new Map<string, number>();
  /** The probes in progress. One per request would add to the overload that has made them all slow. */
  private readonly probes = new Map<
    string,
    { readonly isLive: Promise<boolean>; hasResponded: boolean }
  >();

  /** @param isLive - whether `/livez` responds within `constants.clientProbeMs`; never rejects */
  constructor(effects: ClientEffects, isLive: (origin: string) => Promise<boolean>) {
    this.effects = effects;
    this.isLive = isLive;
  }

  /** Returns whether the node was recently unresponsive and should be avoided. */
  has(origin: string): boolean {
    const sinceMs = this.found.get(origin);
    if (sinceMs === undefined) return false;
    if (this.effects.clock.monotonicMs() - sinceMs < constants.clientAvoidNodeMs) return true;
    this.found.delete(origin);
    return false;
  }

  /** Any response shows that a node is alive, even if the probe waits behind a burst of connections. */
  noteResponse(url: URL): void {
    const probe = this.probes.size > 0 && this.probes.get(url.origin);
    if (probe) probe.hasResponded = true;
  }

  private async responds(origin: string): Promise<boolean> {
    const probe = this.probes.get(origin) ?? {
      isLive: this.isLive(origin).finally(() => this.probes.delete(origin)),
      hasResponded: false,
    };
    this.probes.set(origin, probe);
    return (await probe.isLive) || probe.hasResponded;
  }

  /**
   * Monitors the node of one request.
   * @param waitMs - how long the node may take before its liveness is probed
   * @param abort - called once if the node is unresponsive
   * @returns a function that stops monitoring
   */
  watch(origin: string, waitMs: number, abort: () => void): () => void {
    const { clock, timers } = this.effects;
    let isStopped = false;
    let timer: TimerHandle;
    const probe = async (): Promise<void> => {
      const isAlive = await this.responds(origin);
      if (isStopped) return;
      if (isAlive) {
        timer = timers.after(constants.clientProbeMs, () => void probe());
        return;
      }
      this.found.set(origin, clock.monotonicMs());
      abort();
    };
    timer = timers.after(waitMs, () => void probe());
    return () => {
      isStopped = true;
      timer.cancel();
    };
  }
}
