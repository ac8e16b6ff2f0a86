/** The invariants between a shard's tasks and their steps, for tests and the simulator. */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import {
  col,
  hasTask,
  isDeferred,
  isFinished,
  type TaskBlock,
  taskState,
  untilResumed,
} from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { prefixes, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { stepBacklogOf, stepBacklogPrefix } from "./backlog.ts";
import {
  stepDirectoryKey,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  stepRowsPrefix,
  suspendedFlags,
} from "./column.ts";
import { entriesOfRow, StepDirectory } from "./directory.ts";
import { entryFlags, entryKind, entryState, isStep, type StepEntry } from "./entry.ts";
import { signalSuffixes } from "./inbox.ts";
import { parseAddress } from "./state.ts";

type Rows = ReadonlyMap<string, Uint8Array>;

/** @throws InvariantError */
export function checkSteps(state: State, rows: Rows): void {
  const keys = [...rows.keys()];
  const { first, next } = stepBacklogOf(state);
  const items = keys.filter((key) => key.startsWith(stepBacklogPrefix)).length;
  assert(items === next - first, "a row for each item of the steps' backlog", items, next - first);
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
  const stored = keys.filter((key) => key.startsWith(stepRowsPrefix)).length;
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
  for (const { kind, subject } of waiting) {
    if (kind !== entryKind.child) continue;
    const address = parseAddress(subject);
    const child = blocks.get(address.blockKey);
    const isOpen =
      hasTask(child, address.offset) && !isFinished(child.get(col.STATE, address.offset));
    assert(isOpen, "a waiting step has a child", subject, current);
  }
  const links = entries.filter(({ kind, link }) => kind === entryKind.wait && link > 0);
  assert(new Set(links.map(({ link }) => link)).size === links.length, "a signal is consumed once");
  const outside = entries.filter(({ value, valueBytes }) => valueBytes > 0 && value === null);
  // Reads the given rows instead of the store.
  const reader = Object.create(state, { readRow: { value: (key: string) => rows.get(key) } });
  const signals = signalSuffixes(new StepDirectory(reader, number, flags));
  const parts = [...outside.map(({ sequence }) => u48String(sequence)), ...signals];
  assert(parts.length === 0 || (flags & stepFlags.hasParts) !== 0, "parts are flagged");
  return [key, ...parts.map((suffix) => key + suffix)];
}
