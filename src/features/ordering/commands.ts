/** The commands of ordered queues. Creates, claims and settles reach state.ts through its hooks. */

import { constants } from "../../base/constants/index.ts";
import { errorCodes } from "../../base/errors.ts";
import { featureLevels } from "../../base/feature-level.ts";
import { field, structCodec } from "../../queue/field-codec.ts";
import type { RedriveGuard } from "../../queue/guard.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../../queue/module.ts";
import { taskKeyOf } from "../../queue/rules.ts";
import type { State } from "../../queue/state/state.ts";
import { advanceFollowUp, prefetchFirst, releaseTask } from "./advance.ts";
import { checkKeyOrder } from "./invariants.ts";
import { KeyOrderRebuild } from "./rebuild.ts";
import {
  firstAt,
  isMisplaced,
  keyOrderOf,
  type OrderedKey,
  orderPrefixes,
  ShardKeyOrder,
} from "./state.ts";

/** Lets a blocked key continue without its dead or failed head. */
export interface SkipHeadCommand {
  readonly kind: "skipHead";
  readonly tenant: string;
  readonly queue: string;
  readonly key: string;
}

export interface SkipHeadResult {
  readonly kind: "headSkipped";
  /** `not_found` if the key is not blocked. */
  readonly code: number;
  /** The skipped task. */
  readonly blockKey: string;
  readonly offset: number;
}

function findBlocked(state: State, command: SkipHeadCommand): OrderedKey | undefined {
  const queue = state.findQueue(command.tenant, command.queue);
  const ordered = queue && keyOrderOf(state).find(queue.id, command.key);
  return ordered?.isBlocked ? ordered : undefined;
}

const skipHead: CommandType<SkipHeadCommand, SkipHeadResult> = {
  ...structCodec<SkipHeadCommand>("skipHead", {
    tenant: field.latin1,
    queue: field.latin1,
    key: field.latin1,
  }),
  number: 125,
  level: featureLevels.rules,
  admission: "settle",
  prefetch: (state, command) => prefetchFirst(state, findBlocked(state, command)),
  apply(state, command) {
    const ordered = findBlocked(state, command);
    const block = ordered && state.block(ordered.firstBlock);
    if (!ordered || !block) {
      return { kind: "headSkipped", code: errorCodes.not_found.number, blockKey: "", offset: 0 };
    }
    const offset = firstAt(block, ordered.first);
    releaseTask(state, ordered, block, offset);
    keyOrderOf(state).advanceLater(ordered);
    return { kind: "headSkipped", code: 0, blockKey: block.key, offset };
  },
  result: {
    ...structCodec<SkipHeadResult>("headSkipped", {
      code: field.u8,
      blockKey: field.latin1,
      offset: field.u8,
    }),
    number: 125,
  },
};

/** Continues the work that is too large for the command that caused it. */
export interface AdvanceKeysCommand {
  readonly kind: "advanceKeys";
  /** The ids of 1..255 keys. */
  readonly ids: readonly string[];
}

const advanceKeys: CommandType<AdvanceKeysCommand, DoneResult> = {
  kind: "advanceKeys",
  number: 126,
  level: featureLevels.rules,
  admission: "leader",
  result: doneCodec,
  encode(out, { ids }) {
    out.u8(ids.length);
    for (const id of ids) out.latin1(id);
  },
  decode(input) {
    return { kind: "advanceKeys", ids: Array.from({ length: input.u8() }, () => input.latin1()) };
  },
  apply(state, { ids }) {
    const order = keyOrderOf(state);
    for (const id of ids) {
      const ordered = order.findById(id);
      if (ordered) order.advanceLater(ordered);
    }
    return doneResult;
  },
};

const leaderJob: LeaderJob<AdvanceKeysCommand> = {
  admission: "settle",
  wait: (state) => (keyOrderOf(state).pending.size > 0 ? 0 : Number.POSITIVE_INFINITY),
  command(state) {
    const ids: string[] = [];
    for (const { id } of keyOrderOf(state).pending) {
      if (ids.push(id) === constants.orderedKeysPerCommand) break;
    }
    return { kind: "advanceKeys", ids };
  },
};

/** A task cannot change its shard, so outside its key's home shard it would run out of order. */
const guard: RedriveGuard<State> = {
  prefetch: () => null,
  veto: (state) => (block) =>
    block.queue.settings?.ordered === true && isMisplaced(state, taskKeyOf(block)),
  defers: () => false,
};

export const orderingModule = {
  commands: [skipHead, advanceKeys],
  rows: [
    {
      prefix: orderPrefixes.key,
      memory: { boundedBy: "constants.taskKeys" },
      load: (state, key, row) => keyOrderOf(state).provide(key.slice(1), row),
    },
    { prefix: orderPrefixes.position },
  ],
  leaderJob,
  guard,
  followUp: advanceFollowUp,
  createKeyOrder: (state) => new ShardKeyOrder(state),
  createRebuilder: (put) => new KeyOrderRebuild(put),
  check: checkKeyOrder,
} as const satisfies QueueModule;

declare module "../../queue/registry.ts" {
  interface RegisteredModules {
    ordering: typeof orderingModule;
  }
}
