import { constants } from "../../../common/base/constants/index.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import type { Limiter } from "../limits/limiter.ts";
import { limitersOf } from "../limits/state.ts";
import type { BreakerPhase } from "./breaker.ts";
import { type BreakerQueue, findLimiter } from "./commands.ts";

export interface BreakersArgs {
  /** The queues, or a page number among all queues with a breaker. Page numbers wrap around. */
  readonly which: readonly BreakerQueue[] | number;
}

/**
 * One shard's part of a breaker, as JSON with wire names. Times are relative, because the clocks of
 * two shards may differ.
 */
export interface BreakerView extends BreakerQueue {
  /**
   * The queue's threshold of consecutive failures and, in `openMs`, how long the breaker stays
   * open.
   */
  readonly failuresMax: number;
  readonly openMs: number;
  readonly phase: BreakerPhase;
  /** The shard's queue time at which the breaker becomes half-open, and the ms until then; or 0. */
  readonly untilMs: number;
  readonly leftMs: number;
  /** The ms since the shard's last success, and since each failure after it. */
  readonly successAgeMs: number;
  readonly failureAgesMs: readonly number[];
  /** Whether the shard has a task that could be the probe. */
  readonly hasTask: boolean;
  /**
   * Whether it has ready tasks under a limit. They may lack only their key's permits, which are not
   * allocated to a held shard.
   */
  readonly hasLimitedTask: boolean;
  /** The ms since `untilMs`; negative before that. */
  readonly halfOpenMs: number;
}

export const breakersQuery: Query<BreakersArgs, readonly (BreakerView | null)[]> = {
  name: "breakers",
  run: (shard, args) => viewBreakers(shard.state, args, shard.now()),
};

/**
 * Returns a view for each requested queue, or null if it has no breaker in this shard.
 * @param nowMs - queue time
 */
export function viewBreakers(
  state: State,
  { which }: BreakersArgs,
  nowMs: number,
): (BreakerView | null)[] {
  const { lastSuccessMs } = limitersOf(state).breakers;
  const limiters =
    typeof which === "number"
      ? pageOf([...lastSuccessMs.keys()], which)
      : which.map((name) => findLimiter(state, name));
  return limiters.map((limiter) => {
    if (!limiter?.breakerRule?.queueThreshold) return null;
    const { phase = "closed", untilMs = 0, failuresMs = [] } = limiter.breakers.get("") ?? {};
    const { queue, limits } = limiter;
    return {
      tenant: queue.tenant.name,
      queue: queue.name,
      failuresMax: limiter.breakerRule.queueThreshold,
      openMs: limiter.breakerRule.openMs,
      phase,
      untilMs,
      leftMs: Math.max(0, Math.ceil(untilMs - nowMs)),
      successAgeMs: nowMs - (lastSuccessMs.get(limiter) ?? nowMs),
      failureAgesMs: failuresMs.map((atMs) => nowMs - atMs),
      hasTask: limiter.available.some((count) => count > 0),
      hasLimitedTask: limits.length > 0 && !queue.paused && queue.readyTotal > 0,
      halfOpenMs: nowMs - untilMs,
    };
  });
}

export function hasBreakers(state: State): boolean {
  return limitersOf(state).breakers.lastSuccessMs.size > 0;
}

function pageOf(limiters: readonly Limiter[], page: number): readonly Limiter[] {
  const size = constants.breakerRoundQueues;
  const from = size * (page % Math.max(1, Math.ceil(limiters.length / size)));
  return limiters.slice(from, from + size);
}
