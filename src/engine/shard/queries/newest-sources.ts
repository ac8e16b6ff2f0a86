/**
 * The sources from which a list finds the newest tasks (engine/queue/state/time-indexes.ts).
 *
 * A position is a latin1 string that sorts like the list in reverse: a time u48, the block key, the
 * offset and the shard. A source returns blocks, and lowers its floor as it goes.
 */

import { constants } from "../../../common/base/constants/index.ts";
import { effectiveSettings } from "../../queue/rules.ts";
import { isKeyedBlock, taskState } from "../../queue/state/block.ts";
import { blockKeyFrom } from "../../queue/state/due-index.ts";
import { endOfPrefix, keyBytes, prefixes, readU48, u48String } from "../../queue/state/keys.ts";
import { failurePrefix } from "../../queue/state/time-indexes.ts";
import { type BlockFilter, FirstKeys, readRange } from "./listing.ts";
import type { ShardData } from "./query.ts";

/** The keys per read of the store. */
const windowRows = 256;
export const timeChars = 6;
/** Retention ends are rounded up by at most this much (`State.retentionEnd`). */
const retentionStepMs = 60_000;

/** The floor of a source that has no more candidates. */
export const endOfList = "";

export interface ListCandidate {
  /** Null for a row that another source covers. */
  readonly blockKey: string | null;
  /** Set if the row stands for one task, and not for all of the block. */
  readonly offset?: number;
  /** The source's floor after this candidate. */
  readonly floor: string;
}

export interface Source {
  /** All tasks that it has yet to return have lower positions. */
  floor: string;
  readonly candidates: AsyncIterator<ListCandidate>;
  /** Whether its candidates are unordered, so that it must be read to the end or truncated. */
  readonly isUnordered?: true;
}

/** Returns the sources of a list by creation time. */
export function creationSources(shard: ShardData, wanted: BlockFilter, before: string): Source[] {
  const [time, rest] = [before.slice(0, timeChars), before.slice(timeChars)];
  // A version 7 key starts with the time of its position.
  const keyEnd = rest.startsWith(time) ? rest : rest < time ? time : `${time}\xff`;
  const blocks = candidatesOf(shard, prefixes.block, keyEnd, (key) => ({
    blockKey: isKeyedBlock(key) ? null : key,
    floor: key.slice(0, timeChars) + key,
  }));
  // Keyed tasks join a block while it is open, so an older block may have newer tasks.
  const keyed = candidatesOf(shard, prefixes.block, `${time}\xff`, (key) => ({
    blockKey: isKeyedBlock(key) ? key : null,
    floor: u48String(readU48(key, 0) + constants.openBlockMs),
  }));
  const sources: Source[] = [blocks, keyed].map((candidates) => ({ floor: before, candidates }));
  const floor = unindexedFloor(wanted);
  if (floor === endOfList) return sources;
  const all = candidatesOf(shard, prefixes.block, null, (blockKey) => ({ blockKey, floor }));
  return [...sources, { floor, candidates: all, isUnordered: true }];
}

/** Returns the sources of a list of failed tasks by finish time. */
export function failureSources(shard: ShardData, wanted: BlockFilter, before: string): Source[] {
  const prefix = failurePrefix(wanted.tenant.name, wanted.queue?.id ?? 0);
  const candidates = candidatesOf(shard, prefix, before, (key) => ({
    blockKey: key.slice(timeChars, -1),
    offset: key.charCodeAt(key.length - 1),
    floor: key,
  }));
  return [{ floor: before, candidates }];
}

/** Returns the floor of the tasks that the index by creation time lacks. */
function unindexedFloor({ tenant, queue }: BlockFilter): string {
  const { unindexed, unindexedUntilMs } = queue ?? tenant;
  return unindexed === 0 ? endOfList : u48String(unindexedUntilMs + 1);
}

/** Returns the sources of a list of completed, canceled or expired tasks by finish time. */
export function finishSources(shard: ShardData, wanted: BlockFilter, before: string): Source[] {
  const { recentFinishes, queues } = shard.state;
  const recent = recentFinishes.upTo(readU48(before, 0), (id) => {
    const queue = queues.get(id);
    return queue !== undefined && wanted.mayHold(queue);
  });
  async function* candidates(): AsyncIterator<ListCandidate> {
    for (const { blockKey, timeMs } of recent) yield { blockKey, floor: u48String(timeMs + 1) };
  }
  const source: Source = { floor: before, candidates: candidates() };
  const { horizonMs } = recentFinishes;
  if (horizonMs === 0) return [source];
  return [source, retainedSource(shard, wanted, before, u48String(horizonMs + 1))];
}

/**
 * Returns all finished tasks from the retention index. It starts with those that finished just
 * before the position if they have the usual retention, in case it is truncated.
 */
function retainedSource(
  shard: ShardData,
  wanted: BlockFilter,
  before: string,
  floor: string,
): Source {
  const { settings, counters } = shard.state;
  const { queue, states } = wanted;
  const usual = queue ? effectiveSettings(settings, { rules: null, queue }) : settings;
  const retentionMs =
    (states >> taskState.failed) & 1 ? usual.failedRetentionMs : usual.doneRetentionMs;
  const finishedMs = Math.min(readU48(before, 0), counters.timeMs);
  const middle = prefixes.retention + u48String(finishedMs + retentionMs + retentionStepMs + 1);
  async function* candidates(): AsyncIterator<ListCandidate> {
    for (const [gte, lt] of [
      [prefixes.retention, middle],
      [middle, endOfPrefix(prefixes.retention)],
    ] as const) {
      for await (const key of keysDescending(shard, gte, lt))
        yield { blockKey: key.slice(blockKeyFrom), floor };
    }
  }
  return { floor, candidates: candidates(), isUnordered: true };
}

/** @param end - the rest of the first key that is not wanted; null for all keys */
async function* candidatesOf(
  shard: ShardData,
  prefix: string,
  end: string | null,
  candidateOf: (restOfKey: string) => ListCandidate,
): AsyncIterator<ListCandidate> {
  const lt = end === null ? endOfPrefix(prefix) : prefix + end;
  for await (const key of keysDescending(shard, prefix, lt))
    yield candidateOf(key.slice(prefix.length));
}

/** Yields the keys of a range within one prefix, from the store and the unsaved changes. */
export async function* keysDescending(
  shard: ShardData,
  gte: string,
  end: string,
): AsyncIterable<string> {
  const { state } = shard;
  for (let lt = end; lt > gte;) {
    const range = {
      gte: keyBytes(gte),
      lt: keyBytes(lt),
      limit: windowRows,
      reverse: true,
      keysOnly: true,
    };
    const window = await readRange(shard, range, (rows) => {
      const stored = rows.map(({ key }) => key.toString("latin1"));
      const from = stored.length < windowRows ? gte : (stored.at(-1) as string);
      const first = new FirstKeys(windowRows, "descending");
      for (const key of stored) if (state.overlay.get(key) !== null) first.add(key);
      state.overlay.forRange(from, lt, (key, value) => value !== null && first.add(key));
      for (const blocks of gte === prefixes.block ? [state.savingBlocks, state.dirtyBlocks] : []) {
        const [low, high] = [from.slice(1), lt.startsWith(gte) ? lt.slice(1) : null];
        for (const { key } of blocks)
          if (key >= low && (high === null || key < high)) first.add(gte + key);
      }
      const keys = first.sorted();
      return { keys, lt: keys.length === windowRows ? (keys.at(-1) as string) : from };
    });
    yield* window.keys;
    lt = window.lt;
  }
}
