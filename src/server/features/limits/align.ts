/** Gives all shards the same limits and key overrides; see `QueueModule.alignSettings`. */
import { settingsVersionOf } from "../../../engine/queue/commands/settings-log.ts";
import type { ShardChange } from "../../../engine/queue/module.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { type KeyOverride, layersOf } from "./key-override.ts";
import { homeOfLimit, limitKey } from "./limiter.ts";
import { limitersOf } from "./state.ts";

interface LimitName {
  readonly tenant: string;
  readonly name: string;
}

const limitIn = (state: State, { tenant, name }: LimitName) =>
  limitersOf(state).limits.get(limitKey(tenant, name));

export function* alignLimits(source: State, all: readonly State[]): Iterable<ShardChange> {
  const names = new Map<string, LimitName>();
  for (const state of all) {
    for (const [key, { tenant, name, isOfQueue }] of limitersOf(state).limits)
      if (!isOfQueue) names.set(key, { tenant, name });
  }
  for (const name of names.values()) {
    yield* alignDefinition(source, all, name);
    for (const state of all) if (state !== source) yield* alignOverrides(source, state, name);
  }
}

function* alignDefinition(
  source: State,
  all: readonly State[],
  limit: LimitName,
): Iterable<ShardChange> {
  const idIn = (state: State) => limitIn(state, limit)?.allocation?.id ?? 0;
  const { shards } = source.home;
  const homeShard = homeOfLimit(limit.tenant, limit.name, shards);
  const home = all.find((state) => state.home.shard === homeShard) ?? source;
  // A copy does not show which ids the other shards have from the home's lost history.
  const isHomeAlone = source.home.shard < 0 && home !== source;
  if (!isHomeAlone && all.every((state) => idIn(state) === idIn(home))) return;
  // A definition changes in its home shard before it enters the settings log.
  const isHomeCurrent = settingsVersionOf(home) >= settingsVersionOf(source);
  const settings = limitIn(isHomeCurrent ? home : source, limit)?.settings ?? null;
  const command = { kind: "setLimit", ...limit, settings, shards } as const;
  // This gives it a new id, higher than any that another shard has from the lost history.
  yield [home, command];
  const copy = { ...command, id: idIn(home) };
  for (const state of all) if (state !== home) yield [state, copy];
}

function* alignOverrides(source: State, state: State, limit: LimitName): Iterable<ShardChange> {
  const [wanted, own] = [limitIn(source, limit)?.keys, limitIn(state, limit)?.keys];
  for (const key of new Set([...(wanted?.keys() ?? []), ...(own?.keys() ?? [])])) {
    const override = wanted?.get(key)?.override ?? null;
    if (rulesOf(override) === rulesOf(own?.get(key)?.override ?? null)) continue;
    const removal = { kind: "setLimitKey", ...limit, key, rule: null, forMs: 0 } as const;
    yield [state, removal];
    for (const { rule, untilMs } of layersOf(override)) {
      const forMs = untilMs === 0 ? 0 : Math.max(1, source.wall.of(untilMs) - state.wallMs);
      const layer = { ...removal, rule, forMs };
      yield [state, layer];
    }
  }
}

/** Omits the ends of temporary layers, which differ slightly between shards. */
function rulesOf(override: KeyOverride | null): string {
  return JSON.stringify(layersOf(override).map(({ rule, untilMs }) => [rule, untilMs > 0]));
}
