/**
 * Prepares the stores of a node that has lost part of its history, by a restore or a recovery, for
 * clients that remember that part: it raises the fencing tokens, lets the modules invalidate what
 * they granted, and gives all shards the same settings.
 *
 * The changes are written as a checkpoint and not as log entries, so they need no feature level.
 * Each store must be the only member of its group; later members start from a snapshot.
 */
import { present } from "../../../common/base/assert.ts";
import { toLogIndex } from "../../../common/base/brand.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { Applier, beginEntry } from "../../queue/apply.ts";
import { EntryReader } from "../../queue/command-codec.ts";
import { setSettingsVersion, settingsVersionOf } from "../../queue/commands/settings-log.ts";
import type { Prefetch } from "../../queue/prefetch.ts";
import type { ModuleRegistry } from "../../queue/registry.ts";
import type { State } from "../../queue/state/state.ts";
import type { Kv } from "../../storage/kv.ts";
import type { Vote } from "../../storage/vote-file.ts";
import { type AppliedPoint, putCheckpoint, readState } from "../checkpoint.ts";
import { defaultReadAhead, prefetchRows } from "../prefetch.ts";
import { type LogStart, LogStore } from "../replication/log-store.ts";
import { entriesAfter } from "./force-group.ts";
import { adoptSettings, type SettingsCopy } from "./settings-copy.ts";
import { isAboveLine, resumePosition, type TokenBounds } from "./token-floor.ts";

/** A quarter of the numbers that tell the derived block keys of one millisecond apart. */
const derivedBlocksSkipped = 2 ** 25;

/** An open store of one shard. */
export interface ResumedStore {
  readonly home: State["home"];
  readonly kv: Kv;
  readonly vote: Vote;
  /** Whether it was rebuilt from a damaged store, so that it may lack any row. */
  readonly isRebuilt: boolean;
}

/** A shard's state after its whole log. */
export interface ResumedShard {
  readonly state: State;
  readonly applied: AppliedPoint;
  readonly isRebuilt: boolean;
}

/** Where the remaining history of a node's shards ends. */
export interface HistoryEnd {
  /** The shards' wall time at the last entry, Unix ms. */
  readonly wallMs: number;
  /** Whether a shard's tokens were already higher than the clock accounts for. */
  readonly hasTokensAhead: boolean;
}

/** Given for a single shard whose cluster keeps running; see `adoptSettings`. */
interface RunningCluster {
  readonly settings: SettingsCopy | null;
}

/**
 * Safe to repeat.
 * @param first - the log start of a store that has never been written to
 * @throws StorageError corrupt, io
 */
export async function resumeStores(
  registry: ModuleRegistry,
  stores: readonly ResumedStore[],
  first: LogStart,
  bounds: TokenBounds,
  cluster?: RunningCluster,
): Promise<HistoryEnd> {
  const shards: ResumedShard[] = [];
  for (const store of stores) shards.push(await replay(registry, store, first));
  const end = resumeShards(registry, shards, bounds, cluster);
  for (const [i, { state, applied }] of shards.entries()) {
    const batch = present(stores[i], "a shard's store").kv.batch();
    putCheckpoint(state, batch, applied, 1, new ByteWriter(4096));
    await batch.write();
  }
  return end;
}

/** Returns a token that no entry of a store's log has exceeded. @throws StorageError corrupt, io */
export async function lastTokenOf(
  registry: ModuleRegistry,
  store: ResumedStore,
  first: LogStart,
): Promise<number> {
  const { state, applied } = await replay(registry, store, first);
  return state.tokenAt(applied.index + 1, 0) - 1;
}

/** Applies the entries after the checkpoint. Their claims need the token offset that they had. */
async function replay(
  registry: ModuleRegistry,
  { kv, vote, home, isRebuilt }: ResumedStore,
  first: LogStart,
): Promise<ResumedShard> {
  const { state, applied } = await readState(kv, first, registry, home);
  const log = await LogStore.open(kv, vote, applied.index, first);
  const applier = new Applier(state, registry);
  const load = async (findMissing: () => Prefetch[] | null) => {
    for (let missing = findMissing(); missing; missing = findMissing()) {
      await prefetchRows(state, kv, missing, defaultReadAhead);
    }
  };
  const entries = entriesAfter(log, applied.index);
  for (const { type, data, index } of entries) {
    if (type !== "normal" || data.length === 0) continue;
    const reader = new EntryReader(registry, data);
    beginEntry(state, reader.timeMs);
    for (;;) {
      await load(() => applier.runFollowUps());
      const { position } = reader;
      const command = reader.next();
      if (!command) break;
      await load(() => applier.prefetch(command));
      applier.apply(command, toLogIndex(index), position);
    }
  }
  const { index, term } = entries.at(-1) ?? applied;
  return { state, applied: { index, term }, isRebuilt };
}

/** Changes the states in memory. @param shards - all shards of the node, in order */
export function resumeShards(
  registry: ModuleRegistry,
  shards: readonly ResumedShard[],
  bounds: TokenBounds,
  cluster?: RunningCluster,
): HistoryEnd {
  const end = { wallMs: 0, hasTokensAhead: false };
  for (const { state, applied } of shards) {
    const { counters } = state;
    const wallMs = state.wall.of(counters.timeMs);
    const last = { position: applied.index + counters.tokenOffset, wallMs };
    end.wallMs = Math.max(end.wallMs, wallMs);
    end.hasTokensAhead ||= isAboveLine(last.position, bounds.nowMs);
    counters.tokenOffset = resumePosition(last, bounds) - applied.index;
    if (!cluster) continue;
    adoptSettings(registry, state, cluster.settings, { index: applied.index, position: 0 });
    // A former group that is cut off may still derive keys, in the same milliseconds.
    counters.derivedBlocks += derivedBlocksSkipped;
  }
  if (shards.length > 1) alignSettings(registry, shards);
  // The settings come first, because the lost history may have granted permits under any of them.
  for (const { state, applied } of shards) {
    state.limiters.invalidateAllocations();
    for (const module of registry.modules) {
      module.historyLost?.(state, { index: applied.index, position: 0 }, bounds.nowMs);
    }
    state.endCommand();
  }
  return end;
}

/**
 * Shards are copied, and lose their logs, at different points of the settings log. Each has applied
 * a prefix of it, so the one with the highest version has the newest settings.
 */
function alignSettings(registry: ModuleRegistry, shards: readonly ResumedShard[]): void {
  const states = shards.map(({ state }) => state);
  const version = Math.max(...states.map(settingsVersionOf));
  const newest = shards.filter(({ state }) => settingsVersionOf(state) === version);
  const source = present(newest.find(({ isRebuilt }) => !isRebuilt) ?? newest[0], "a shard").state;
  for (const module of registry.modules) {
    for (const [state, command] of module.alignSettings?.(source, states) ?? []) {
      const { index } = present(shards[states.indexOf(state)], "a shard").applied;
      const type = present(registry.commandType(command.kind), "a module's command");
      type.apply(state, command, { index, position: 0 });
      state.endCommand();
    }
  }
  // The entries that are still in the log must not be applied again.
  if (version > 0) for (const state of states) setSettingsVersion(state, version);
}
