/**
 * The commands that change how wall time relates to queue time (state/wall-time.ts). The leader
 * decides when (engine/shard/timekeeper.ts).
 */

import { ByteReader } from "../../../common/base/bytes.ts";
import {
  type Codec,
  encodeRow,
  field,
  listOf,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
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
import { type ClockStep, type WallTime, wallDueBase } from "../state/wall-time.ts";

const prefix = "z";

/** A signed number of ms, stored as a u48 with a bias. */
const offset: Codec<number> = {
  write: (out, value) => out.u48(wallDueBase + value),
  read: (input) => input.u48() - wallDueBase,
};

const rowCodec = recordOf<Pick<WallTime, "setBackFromMs" | "steps">>({
  setBackFromMs: field.u48,
  steps: listOf(recordOf<ClockStep>({ fromMs: field.u48, offsetMs: offset })),
});

/** Sets the wall time, and rewinds whatever is ahead of it. */
export interface SetWallClockCommand {
  readonly kind: "setWallClock";
  /** Wall time minus queue time from now on, in ms. */
  readonly offsetMs: number;
}

const setWallClock: CommandType<SetWallClockCommand, DoneResult> = {
  ...structCodec<SetWallClockCommand>("setWallClock", { offsetMs: offset }),
  number: 21,
  admission: "leader",
  result: doneCodec,
  apply(state, { offsetMs }) {
    const { wall, counters } = state;
    if (offsetMs < wall.offsetMs) wall.setBackFromMs = Math.max(wall.setBackFromMs, state.wallMs);
    const isForward = offsetMs > wall.offsetMs;
    if (offsetMs !== wall.offsetMs) wall.step({ fromMs: counters.timeMs, offsetMs });
    if (isForward) for (const positions of state.wallPositions) positions.stepForward(state);
    return rewind(state, false);
  },
};

/** An operator's confirmation that the wall time is right, and every later time was wrong. */
export interface RepairClockCommand {
  readonly kind: "repairClock";
  /** The caller's tenant. The command affects all tenants. */
  readonly tenant: string;
}

const repairClock: CommandType<RepairClockCommand, DoneResult> = {
  ...structCodec<RepairClockCommand>("repairClock", { tenant: field.latin1 }),
  number: 22,
  admission: "settle",
  result: doneCodec,
  apply(state) {
    state.wall.setBackFromMs = 0;
    return rewind(state, true);
  },
};

function rewind(state: State, isRepair: boolean): DoneResult {
  for (const positions of state.wallPositions) positions.rewind(state, isRepair);
  state.overlay.replace(prefix, encodeRow(rowCodec, state.wall));
  return doneResult;
}

export const wallClockModule = {
  commands: [setWallClock, repairClock],
  rows: [
    {
      prefix,
      memory: fixedSize,
      load({ wall }, _key, row) {
        const { setBackFromMs, steps } = rowCodec.read(new ByteReader(row));
        wall.setBackFromMs = setBackFromMs;
        for (const step of steps) wall.step(step);
      },
      recover: recoverIfValid((_key, row) => rowCodec.read(new ByteReader(row))),
    },
  ],
} as const satisfies QueueModule;
