/**
 * Tracks whose clock queue time follows. A new leader continues from the time that it learned from
 * the previous leader. A replica that has followed no leader since it started has only its wall
 * clock:
 * 1. A holder renews its lease. Then all nodes restart, and the holder is partitioned.
 * 2. The new leader's wall clock is an hour ahead, so the lease seems to have expired.
 * 3. A second holder would get the lease while the first still relies on it.
 * Such a leader therefore logs a break. After a break, elections and ownership groups wait one full
 * lease before they choose a new holder (`heldUntil`).
 *
 * Task leases do not need this rule: once a task has gone to another worker, the first worker's
 * settle is rejected.
 */

import { decodeWith, encodeRow, field, recordOf, structCodec } from "../../../common/base/codec.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
  recoverIfValid,
} from "../module.ts";
import { fixedSize } from "../pools.ts";
import type { State } from "../state/state.ts";

/** Logged by every leader before it serves. */
export interface AnchorTimeCommand {
  readonly kind: "anchorTime";
  /** The leader's Raft term. */
  readonly term: number;
  /** Whether the leader's clock does not continue from that of the previous leader. */
  readonly isBreak: boolean;
}

interface Anchor {
  /** The term of the leader that logged the last anchor; 0 = none. */
  term: number;
  /** The queue time of the last break; 0 = none. */
  breakMs: number;
}

const prefix = "A";
const anchorRow = recordOf<Anchor>({ term: field.varint, breakMs: field.u48 });
const decodeRow = (row: Buffer) => decodeWith(anchorRow, row);
const lastAnchor = { memory: fixedSize, create: (): Anchor => ({ term: 0, breakMs: 0 }) };

/** Returns the term of the leader whose clock queue time follows; 0 = unknown. */
export function anchorTerm(state: State): number {
  return state.moduleState(lastAnchor).term;
}

/**
 * Returns the earliest queue time at which a lease of length `leaseMs` may be taken over, even if
 * it seems to have expired; 0 if there was never a break.
 */
export function heldUntil(state: State, leaseMs: number): number {
  const { breakMs } = state.moduleState(lastAnchor);
  return breakMs === 0 ? 0 : breakMs + leaseMs;
}

const anchorTime: CommandType<AnchorTimeCommand, DoneResult> = {
  ...structCodec<AnchorTimeCommand>("anchorTime", { term: field.varint, isBreak: field.bool }),
  number: 20,
  admission: "leader",
  result: doneCodec,
  apply(state, { term, isBreak }) {
    const anchor = state.moduleState(lastAnchor);
    anchor.term = term;
    if (isBreak) anchor.breakMs = state.counters.timeMs;
    state.overlay.replace(prefix, encodeRow(anchorRow, anchor));
    return doneResult;
  },
};

export const timeAnchorModule = {
  commands: [anchorTime],
  rows: [
    {
      prefix,
      memory: fixedSize,
      load: (state, _key, row) => void Object.assign(state.moduleState(lastAnchor), decodeRow(row)),
      recover: recoverIfValid((_key, row) => decodeRow(row)),
    },
  ],
} as const satisfies QueueModule;
