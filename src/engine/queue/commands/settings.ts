/**
 * Shard-wide state that all replicas must agree on: the settings that `apply` depends on, the lease
 * token offset and the feature level. Only leaders log these commands.
 */

import { enumOf, field, recordOf, structCodec } from "../../../common/base/codec.ts";
import { backoffPolicies } from "../../../common/base/task/backoff-policies.ts";
import type { ConfigureCommand, RaiseTokensCommand, Settings } from "../command.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
} from "../module.ts";

/** The log indexes that `raiseTokens` skips: more than the lost tail of a log can contain. */
const tokenOffsetStep = 2 ** 24;

export function equalSettings(a: Settings, b: Settings): boolean {
  return (
    a.backoffPolicy === b.backoffPolicy &&
    a.backoffBaseMs === b.backoffBaseMs &&
    a.backoffMaxMs === b.backoffMaxMs &&
    a.doneRetentionMs === b.doneRetentionMs &&
    a.failedRetentionMs === b.failedRetentionMs
  );
}

export const shardSettingsCodec = recordOf<Settings>({
  backoffPolicy: enumOf(backoffPolicies),
  backoffBaseMs: field.u48,
  backoffMaxMs: field.u48,
  doneRetentionMs: field.u48,
  failedRetentionMs: field.u48,
});

const configure: CommandType<ConfigureCommand, DoneResult> = {
  ...structCodec<ConfigureCommand>("configure", { settings: shardSettingsCodec }),
  number: 17,
  admission: "leader",
  result: doneCodec,
  apply(state, { settings }) {
    state.settings = settings;
    return doneResult;
  },
};

const raiseTokens: CommandType<RaiseTokensCommand, DoneResult> = {
  ...structCodec<RaiseTokensCommand>("raiseTokens", {}),
  number: 18,
  admission: "leader",
  result: doneCodec,
  apply(state) {
    state.counters.tokenOffset += tokenOffsetStep;
    state.limiters.invalidateAllocations();
    return doneResult;
  },
};

/**
 * Raises the shard's feature level (common/base/feature-level.ts); a lower level has no effect. The leader
 * logs it once all nodes that read the log support that level (engine/shard/feature-level-manager.ts).
 */
export interface RaiseLevelCommand {
  readonly kind: "raiseLevel";
  readonly level: number;
}

const raiseLevel: CommandType<RaiseLevelCommand, DoneResult> = {
  // Logged while the old level still applies, once the leader knows that all nodes can read it.
  ...structCodec<RaiseLevelCommand>("raiseLevel", { level: field.varint }),
  number: 19,
  admission: "leader",
  result: doneCodec,
  apply(state, { level }) {
    state.counters.featureLevel = Math.max(state.counters.featureLevel, level);
    return doneResult;
  },
};

export const settingsModule = {
  commands: [configure, raiseTokens, raiseLevel],
} as const satisfies QueueModule;
