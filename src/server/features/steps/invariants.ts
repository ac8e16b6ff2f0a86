/** The invariants between a shard's tasks and their steps, for tests and the simulator. */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import {
  col,
  hasTask,
  isDeferred,
  isFinished,
  never,
  type TaskBlock,
  taskState,
  untilResumed,
} from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { IdIndex } from "../../../engine/queue/state/id-index.ts";
import { prefixes, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { remoteLinksKey, remoteLinksPrefix } from "./audit.ts";
import { shardOfTaskNamed, stepBacklogOf } from "./backlog.ts";
import {
  stepDirectoryKey,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  stepRowsPrefix,
  stepWorkPrefixes,
  suspendedFlags,
} from "./column.ts";
import { entriesOfRow, StepDirectory } from "./directory.ts";
import { entryFlags, entryKind, entryState, isStep, type StepEntry } from "./entry.ts";
import { signalSuffixes } from "./inbox.ts";
import { outboxesOf } from "./outbox.ts";
import { parseAddress } from "./state.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

/** @throws InvariantError */
export function checkSteps(state: State, rows: Rows): void {
  const keys = [...rows.keys()];
  const { first, next } = stepBacklogOf(state);
  const items = keys.filter((key) => key.startsWith(stepWorkPrefixes.backlog)).length;
  assert(items === next - first, "a row for each item of the steps' backlog", items, next - first);
  const unsent = [...outboxesOf(state).values()].reduce(
    (sum, one) => sum + one.next - one.first,
    0,
  );
  const outgoing = keys.filter((key) => key.startsWith(stepWorkPrefixes.outbox)).length;
  assert(outgoing === unsent, "a row for each item of the outboxes", outgoing, unsent);
  // The other invariants hold once the backlog is processed.
  if (items > 0) return;
  const blocks = new Map<string, TaskBlock>();
  for (const [key, row] of rows) {
    if (!key.startsWith(prefixes.block)) continue;
    const block = decodeBlock(key.slice(1), asBuffer(row), (id) => state.queues.get(id));
    blocks.set(block.key, block);
  }
  const wanted = new Set<string>();
  for (const block of blocks.values()) {
    for (let offset = 0; offset < block.count; offset++) {
      for (const key of checkTask(state, rows, blocks, block, offset)) wanted.add(key);
    }
  }
  for (const key of wanted) assert(rows.has(key), "a row of a task's steps exists", key.length);
  const stored = keys.filter(
    (key) => key.startsWith(stepRowsPrefix) || key.startsWith(remoteLinksPrefix),
  ).length;
  assert(stored === wanted.size, "rows of steps belong to tasks", stored, wanted.size);
}

/** Returns the keys of the task's rows. */
function checkTask(
  state: State,
  rows: Rows,
  blocks: ReadonlyMap<string, TaskBlock>,
  block: TaskBlock,
  offset: number,
): string[] {
  const [number, flags] = [stepNumberOf(block, offset), stepFlagsOf(block, offset)];
  const current = block.get(col.STATE, offset);
  const isSuspended = (flags & suspendedFlags) !== 0;
  const needsResume = block.get(col.DUE, offset) === untilResumed;
  assert(isSuspended ? isDeferred(current) : !needsResume, "suspended", current, flags);
  assert(isSuspended || current !== taskState.waiting, "a waiting task is suspended", flags);
  if (number === 0) return [];
  const key = stepDirectoryKey(number);
  const entries = entriesOfRow(rows.get(key));
  const waiting = entries.filter((entry) => isStep(entry) && entry.state === entryState.waiting);
  const isAwaited = ({ flags }: StepEntry) => (flags & entryFlags.isAwaited) !== 0;
  assert(!isSuspended || waiting.some(isAwaited), "a suspended task has a wait");
  const isWatched = entries.some(({ kind }) => kind === entryKind.watcher);
  assert(isWatched === ((flags & stepFlags.isWatched) !== 0), "watchers are flagged", flags);
  const isRetained = !isFinished(current) || block.get(col.DUE, offset) === never;
  assert(!isWatched || isRetained, "a child is retained", current);
  // Reads the given rows instead of the store.
  const readRow = (name: string) => rows.get(name);
  for (const { kind, subject } of waiting) {
    if (kind !== entryKind.child || shardOfTaskNamed(state, subject) !== state.home.shard) continue;
    const address = new IdIndex({ overlay: state.overlay, block: () => undefined, readRow }).locate(
      parseAddress(subject),
    );
    const child = blocks.get(address.blockKey);
    const isOpen =
      hasTask(child, address.offset) && !isFinished(child.get(col.STATE, address.offset));
    assert(isOpen, "a waiting step has a child", subject, current);
  }
  const links = entries.filter(({ kind, link }) => kind === entryKind.wait && link > 0);
  assert(new Set(links.map(({ link }) => link)).size === links.length, "a signal is consumed once");
  const outside = entries.filter(({ value, valueBytes }) => valueBytes > 0 && value === null);
  const reader = Object.create(state, { readRow: { value: readRow } });
  const signals = signalSuffixes(new StepDirectory(reader, number, flags));
  const parts = [...outside.map(({ sequence }) => u48String(sequence)), ...signals];
  assert(parts.length === 0 || (flags & stepFlags.hasParts) !== 0, "parts are flagged");
  const index = flags & stepFlags.hasRemoteLinks ? [remoteLinksKey(number)] : [];
  return [key, ...index, ...parts.map((suffix) => key + suffix)];
}
