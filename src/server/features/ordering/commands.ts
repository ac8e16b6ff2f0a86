/** The commands of ordered queues. Creates, claims and settles reach state.ts through its hooks. */

import { field, listOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { leadsToOrdered } from "../../../common/base/task/queue-settings.ts";
import { hasOrderedKey, isMisplaced } from "../../../engine/queue/commands/task-homes.ts";
import type { RetryGuard } from "../../../engine/queue/guard.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import { readU32, u32String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { advanceFollowUp, prefetchFirst, releaseTask } from "./advance.ts";
import { checkKeyOrder } from "./invariants.ts";
import { idsIn, keyRange } from "./key-range.ts";
import { KeyOrderRebuild } from "./rebuild.ts";
import { firstOf, keyOrderOf, type OrderedKey, orderPrefixes, ShardKeyOrder } from "./state.ts";

/** Lets a blocked key continue without its failed head. */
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
  number: 55,
  admission: "settle",
  prefetch: (state, command) => prefetchFirst(state, findBlocked(state, command)),
  apply(state, command) {
    const ordered = findBlocked(state, command);
    const block = ordered && state.block(ordered.firstBlock);
    if (!ordered || !block) {
      return { kind: "headSkipped", code: errorCodes.not_found.number, blockKey: "", offset: 0 };
    }
    const offset = firstOf(block, ordered);
    releaseTask(state, ordered, block, offset);
    keyOrderOf(state).advanceLater(ordered);
    return { kind: "headSkipped", code: 0, ...block.addressOf(offset) };
  },
  result: structCodec<SkipHeadResult>("headSkipped", {
    code: field.u8,
    blockKey: field.latin1,
    offset: field.u8,
  }),
};

/** Continues the work that is too large for the command that caused it. */
export interface AdvanceKeysCommand {
  readonly kind: "advanceKeys";
  /** The ids of the keys. */
  readonly ids: readonly string[];
}

const advanceKeys: CommandType<AdvanceKeysCommand, DoneResult> = {
  ...structCodec<AdvanceKeysCommand>("advanceKeys", { ids: listOf(field.latin1) }),
  number: 56,
  admission: "leader",
  result: doneCodec,
  apply(state, { ids }) {
    const order = keyOrderOf(state);
    for (const id of ids) {
      const ordered = order.findById(id);
      if (ordered) order.advanceLater(ordered);
    }
    return doneResult;
  },
};

/** Makes stored keys resident if they need it: the blocked ones, or all of an unordered queue. */
export interface LoadKeysCommand {
  readonly kind: "loadOrderedKeys";
  readonly queueId: number;
  /** The key after which to start; "" = from the first. */
  readonly after: string;
  readonly limit: number;
}

function rangeToLoad(state: State, { queueId, after, limit }: LoadKeysCommand) {
  const isOrdered = state.queues.get(queueId)?.settings?.ordered === true;
  return keyRange(state, isOrdered ? "blocked" : "stored", { queueId, after, limit });
}

const loadKeys: CommandType<LoadKeysCommand, DoneResult> = {
  ...structCodec<LoadKeysCommand>("loadOrderedKeys", {
    queueId: field.varint,
    after: field.latin1,
    limit: field.varint,
  }),
  number: 57,
  admission: "leader",
  result: doneCodec,
  prefetch(state, command) {
    const range = rangeToLoad(state, command);
    return state.loadedRanges.has(range.gte) ? null : [{ kind: "range", ...range }];
  },
  apply(state, command) {
    const order = keyOrderOf(state);
    const range = rangeToLoad(state, command);
    const ids = idsIn(state, range, state.loadedRanges.get(range.gte) ?? []).slice(
      0,
      command.limit,
    );
    for (const id of ids) order.save(order.findById(id) as OrderedKey);
    order.lastLoadedId = ids.at(-1) ?? "";
    return doneResult;
  },
};

const leaderJob: LeaderJob<AdvanceKeysCommand | LoadKeysCommand> = {
  admission: "settle",
  watches: keyOrderOf,
  wait: (state) =>
    keyOrderOf(state).pending.size + keyOrderOf(state).toLoad.size > 0
      ? 0
      : Number.POSITIVE_INFINITY,
  command(state) {
    const keys = keyOrderOf(state).pending;
    if (keys.size === 0) {
      const { toLoad, lastLoadedId } = keyOrderOf(state);
      const [queueId = 0] = toLoad;
      // Starting from the first key each time would scan the rows that were just deleted.
      const after = lastLoadedId.startsWith(u32String(queueId)) ? lastLoadedId.slice(4) : "";
      return { kind: "loadOrderedKeys", queueId, after, limit: constants.parkedKeysPerCommand };
    }
    const ids: string[] = [];
    for (const { id } of keys) {
      if (ids.push(id) === constants.orderedKeysPerCommand) break;
    }
    return { kind: "advanceKeys", ids };
  },
};

/** A task from before its queue was ordered would run out of order in another shard, or in a workflow. */
const guard: RetryGuard<State> = {
  prefetch: () => null,
  veto: (state) => (block, offset) => {
    const { tenant, name: queue } = block.queue;
    const task = { tenant: tenant.name, queue, key: block.fairnessKeyOf(offset) };
    if (state.ownersOf(block)?.ordersTasks && hasOrderedKey(state, task)) return true;
    return task.key !== "" && isMisplaced(state, task, leadsToOrdered);
  },
  defers: () => false,
};

export const orderingModule = {
  commands: [skipHead, advanceKeys, loadKeys],
  rows: [
    {
      prefix: orderPrefixes.key,
      memory: { boundedBy: "constants.residentKeys, and the leader job that advances the others" },
      load: (state, key, row) => keyOrderOf(state).provide(key.slice(1), row),
    },
    {
      prefix: orderPrefixes.counts,
      memory: { boundedBy: "one per queue" },
      load: (state, key, row) => keyOrderOf(state).provideCounts(readU32(key, 1), row),
    },
    { prefix: orderPrefixes.stored.charAt(0), storage: { boundedBy: "two per task" } },
    { prefix: orderPrefixes.position, storage: { boundedBy: "one per task" } },
  ],
  leaderJob,
  guard,
  followUp: advanceFollowUp,
  settingsChanged: (state, queue) => keyOrderOf(state).settingsChanged(queue),
  createHolds: (state) => new ShardKeyOrder(state),
  createRebuilder: (put) => new KeyOrderRebuild(put),
  check: checkKeyOrder,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    ordering: typeof orderingModule;
  }
}
