/**
 * Prefetches the rows that a command needs from the store into the state. It runs between commands,
 * while nothing else changes the state. A checkpoint may become durable during a read, so the
 * overlay is pinned (`Overlay.hold`) to keep rows from being missed or resurrected.
 */

import type { Prefetch } from "../queue/prefetch.ts";
import type { DueIndex } from "../queue/state/due-index.ts";
import { keyBytes, prefixes } from "../queue/state/keys.ts";
import type { ReadyList, ReadyRow } from "../queue/state/ready-list.ts";
import type { State } from "../queue/state/state.ts";
import type { Kv } from "../storage/kv.ts";
import { scratchBlockKey } from "./checkpoint.ts";

/** How much one read of the store loads. */
export interface ReadAhead {
  readonly readyRows: number;
  readonly dueRows: number;
}

export const defaultReadAhead: ReadAhead = { readyRows: 512, dueRows: 2048 };

/** Up to this many blocks are read synchronously, at about 3 µs each. */
const syncBlocksMax = 64;

/** Loads the given rows. Returns a promise only if it has to wait for the store. */
export function prefetchRows(
  state: State,
  kv: Kv,
  needs: readonly Prefetch[],
  readAhead: ReadAhead,
): Promise<void> | null {
  if (needs.length <= syncBlocksMax && needs.every(isSmall)) {
    for (const need of needs) {
      if (need.kind === "block")
        state.provideBlock(need.key, kv.getSync(scratchBlockKey(need.key)));
      else if (need.kind === "row") state.loadedRows.set(need.key, kv.getSync(keyBytes(need.key)));
    }
    return null;
  }
  return loadAll(state, kv, needs, readAhead);
}

function isSmall(need: Prefetch): boolean {
  return need.kind === "block" || (need.kind === "row" && need.isSmall === true);
}

export function blockRowKey(key: string): Buffer {
  return keyBytes(prefixes.block + key);
}

async function loadAll(
  state: State,
  kv: Kv,
  needs: readonly Prefetch[],
  readAhead: ReadAhead,
): Promise<void> {
  const blockKeys: string[] = [];
  for (const need of needs) {
    switch (need.kind) {
      case "block":
        blockKeys.push(need.key);
        break;
      case "ready":
        await loadReady(state, kv, need.list, readAhead.readyRows);
        break;
      case "due":
        await loadDue(state, kv, need.index, readAhead.dueRows);
        break;
      case "row":
        state.loadedRows.set(need.key, await kv.get(keyBytes(need.key)));
        break;
      case "range": {
        const { gte, lt, limit } = need;
        const rows = await kv.range({ gte: keyBytes(gte), lt: keyBytes(lt), limit });
        state.loadedRanges.set(
          gte,
          rows.map((row) => row.key.toString("latin1")),
        );
        break;
      }
    }
  }
  if (blockKeys.length === 0) return;
  const rows = await kv.getMany(blockKeys.map(blockRowKey));
  for (let i = 0; i < blockKeys.length; i++) state.provideBlock(blockKeys[i] as string, rows[i]);
}

async function loadReady(state: State, kv: Kv, list: ReadyList, limit: number): Promise<void> {
  const rows = await readReadyRows(kv, list, limit);
  list.load(state.overlay, rows, rows.length < limit);
}

/** Reads the rows after a list's window. */
export async function readReadyRows(kv: Kv, list: ReadyList, limit: number): Promise<ReadyRow[]> {
  const rows = await kv.range({ ...list.restRange(), limit });
  return rows.map((row) => ({ key: row.key.toString("latin1"), value: row.value }));
}

export async function loadDue(state: State, kv: Kv, index: DueIndex, limit: number): Promise<void> {
  const keys = await readDueRows(kv, index, limit);
  index.load(state.overlay, keys, keys.length < limit);
}

/** Reads the keys after an index's window. */
export async function readDueRows(kv: Kv, index: DueIndex, limit: number): Promise<string[]> {
  const rows = await kv.range({ ...index.restRange(), limit });
  return rows.map(({ key }) => key.toString("latin1"));
}
