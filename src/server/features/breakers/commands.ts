/**
 * The command with which jobs.ts coordinates the breakers that a queue has in several shards.
 */

import { errorCodes } from "../../../common/base/errors.ts";
import type { QueueModule } from "../../../engine/queue/module.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { jsonCommand } from "../limits/allocation/commands.ts";
import type { Limiter } from "../limits/limiter.ts";
import { limitersOf } from "../limits/state.ts";
import type { BreakerMove } from "./breaker.ts";

export interface BreakerQueue {
  readonly tenant: string;
  readonly queue: string;
}

/** Rejected with `not_found` if the breaker has changed since the coordinator read it. */
export interface MoveBreakerCommand extends BreakerQueue, BreakerMove {
  readonly kind: "moveBreaker";
}

const moveBreaker = jsonCommand<MoveBreakerCommand>("moveBreaker", 37, (state, command) => {
  const limiter = findLimiter(state, command);
  const isMoved = limiter !== undefined && limitersOf(state).breakers.maybeMove(limiter, command);
  return { kind: "limitSet", code: isMoved ? 0 : errorCodes.not_found.number };
});

export const breakerModule = {
  commands: [moveBreaker],
} as const satisfies QueueModule;

export function findLimiter(state: State, { tenant, queue }: BreakerQueue): Limiter | undefined {
  const found = state.findQueue(tenant, queue);
  return found ? limitersOf(state).limiterOf(found) : undefined;
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    breaker: typeof breakerModule;
  }
}
