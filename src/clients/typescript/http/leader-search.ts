/**
 * Finds out what the error `no_leader` means. Either this node is cut off, and another one knows more
 * leaders. Or some shards are down, and leaving the node would only disturb the calls for the others.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Clock } from "../../../common/base/effects.ts";
import { jsonField } from "./json-source.ts";
import type { HttpSender } from "./send.ts";

export class LeaderSearch {
  /** Whether any request has succeeded since the last search. */
  hasProgress = true;
  /** Resolves when `nextShard` reflects the last search. Never rejects. */
  reading: Promise<unknown> = Promise.resolve();
  private readonly clock: Clock;
  private readonly sender: HttpSender;
  /** The shards that had a leader at the last search. */
  private led: readonly number[] = [];
  private searchedMs = Number.NEGATIVE_INFINITY;
  private rotation = 0;

  constructor(clock: Clock, sender: HttpSender) {
    this.clock = clock;
    this.sender = sender;
  }

  /** Returns a shard for new tasks, in round robin. Null unless a shard has lately lacked a leader. */
  nextShard(): number | null {
    if (this.clock.monotonicMs() - this.searchedMs >= constants.clientMembersMs) return null;
    return this.led[this.rotation++ % this.led.length] ?? null;
  }

  /**
   * Asks the nodes for the leaders, unless it has just done so.
   * @param found - called with a node that is more promising than `current`
   */
  run(current: string, found: (base: string) => void): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.searchedMs < constants.clientNoLeaderMs) return;
    const isStuck = !this.hasProgress;
    this.searchedMs = nowMs;
    this.hasProgress = false;
    this.reading = this.read(current).then((led) => {
      this.led = led ?? [];
      void this.askOthers(current, isStuck || this.led.length === 0, found);
    });
  }

  /** @param acceptsEqual - whether a node that knows as many leaders is worth a try */
  private async askOthers(current: string, acceptsEqual: boolean, found: (base: string) => void) {
    const { endpoints } = this.sender;
    const at = endpoints.indexOf(current);
    const others = [...endpoints.slice(at + 1), ...endpoints.slice(0, Math.max(at, 0))];
    const asked = others.slice(0, constants.clientLeaderCheckNodes);
    let best: string | undefined;
    for (const [i, led] of (await Promise.all(asked.map((one) => this.read(one)))).entries()) {
      const countMin = this.led.length + (acceptsEqual && best === undefined ? 0 : 1);
      if (led !== null && led.length >= countMin) [best, this.led] = [asked[i], led];
    }
    if (best !== undefined) found(best);
  }

  /** Returns the shards whose leaders a node can reach, or null if it does not respond. */
  private async read(base: string): Promise<number[] | null> {
    const endMs = this.clock.monotonicMs() + constants.clientLeaderCheckMs;
    const request = { method: "GET", path: "/v1/cluster/nodes", endMs } as const;
    const result = await this.sender.attempt(base, request);
    if (result.kind !== "responded") return null;
    return [jsonField(result.body, "nodes")]
      .flat()
      .flatMap((node) => (jsonField(node, "reachable") ? jsonField(node, "shardsLed") : []))
      .filter((shard) => typeof shard === "number");
  }
}
