/**
 * Carries the settings of one shard to another that is recovered on its own. The settings log cannot
 * do that, because it trims the entries that every shard has had.
 */
import { present } from "../../../common/base/assert.ts";
import { ByteReader } from "../../../common/base/bytes.ts";
import { beginEntry } from "../../queue/apply.ts";
import { encodeChange } from "../../queue/command-codec.ts";
import {
  appendChange,
  setSettingsVersion,
  settingsVersionOf,
} from "../../queue/commands/settings-log.ts";
import type { LogPosition } from "../../queue/module.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import type { State } from "../../queue/state/state.ts";

/** Serialized as JSON. */
export interface SettingsCopy {
  /** The last version of the settings log that it contains. */
  readonly version: number;
  /** The time from which its temporary settings count, Unix ms. */
  readonly wallMs: number;
  /** The commands that give an empty shard these settings, in base64. */
  readonly changes: readonly string[];
}

const nowhere: LogPosition = { index: 0, position: 0 };

export function copySettings(registry: ModuleRegistry, state: State): SettingsCopy {
  const empty = { version: settingsVersionOf(state), wallMs: state.wallMs, changes: [] };
  const changes = align(registry, state, stateOf(registry, empty, state), nowhere);
  return { ...empty, changes: changes.map(({ change }) => change.toString("base64")) };
}

/**
 * Gives a shard that has lost history the settings of the cluster.
 * @param copy - of shard 0. For shard 0 itself, the newest of any other shard; null if there is none
 */
export function adoptSettings(
  registry: ModuleRegistry,
  state: State,
  copy: SettingsCopy | null,
  at: LogPosition,
): void {
  const own = copySettings(registry, state);
  const hasLog = state.home.shard === 0;
  const wanted = copy && (!hasLog || copy.version > own.version) ? copy : own;
  const source = stateOf(registry, wanted, state);
  align(registry, source, state, at);
  setSettingsVersion(state, wanted.version);
  if (!hasLog || wanted === own) return;
  // The entries that the log has lost may have reached only some shards.
  for (const { tenant, change } of align(registry, source, stateOf(registry, own, state), nowhere))
    appendChange(state, tenant, change);
}

/** Returns a state with nothing but these settings, in the cluster of `member` and of no shard. */
function stateOf(registry: ModuleRegistry, copy: SettingsCopy, member: State): State {
  const state = registry.createState(true);
  state.home = { shard: -1, shards: member.home.shards };
  beginEntry(state, copy.wallMs);
  for (const change of copy.changes) {
    const input = new ByteReader(Buffer.from(change, "base64"));
    const type = present(registry.commandTypeByNumber(input.u8()), "a module's command");
    type.apply(state, type.decode(input), nowhere);
    state.endCommand();
  }
  setSettingsVersion(state, copy.version);
  return state;
}

/** Gives `target` the settings of `source`, which stays unchanged. Returns the commands. */
function align(registry: ModuleRegistry, source: State, target: State, at: LogPosition) {
  const applied: { readonly tenant: string; readonly change: Buffer }[] = [];
  for (const module of registry.modules) {
    for (const [state, command] of module.alignSettings?.(source, [source, target]) ?? []) {
      if (state !== target) continue;
      const type = present(registry.commandType(command.kind), "a module's command");
      type.apply(state, command, at);
      state.endCommand();
      const tenant = "tenant" in command ? String(command.tenant) : "";
      applied.push({ tenant, change: encodeChange(type, command) });
    }
  }
  return applied;
}
