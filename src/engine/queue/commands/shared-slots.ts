/**
 * Replicates the bound of a shard's `TenantSlots` (pools.ts). Every replica must make the same
 * decisions with it, so the leader derives it from its own memory and logs it.
 */
import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../module.ts";
import { fixedSize, slotBytes } from "../pools.ts";

export interface SetSlotsCommand {
  readonly kind: "setSlots";
  /** Objects that exist are kept, even if there are more. */
  readonly max: number;
}

const rowKey = "N";

const setSlots: CommandType<SetSlotsCommand, DoneResult> = {
  ...structCodec<SetSlotsCommand>("setSlots", { max: field.varint }),
  number: 23,
  admission: "leader",
  result: doneCodec,
  apply(state, { max }) {
    state.slotsMax = max;
    state.overlay.replace(rowKey, encodeRow(field.varint, max));
    return doneResult;
  },
};

/** Gives each kind of slot a sixth of the shard's pools, and at least a hundredth of the maximum. */
function slotsFor(poolBytes = Number.POSITIVE_INFINITY): number {
  const { sharedSlots } = constants;
  return Math.min(Math.max(Math.floor(poolBytes / 6 / slotBytes), sharedSlots / 100), sharedSlots);
}

const leaderJob: LeaderJob<SetSlotsCommand> = {
  admission: "settle",
  watches: () => null,
  wait: (state, { poolBytes }) =>
    state.slotsMax !== slotsFor(poolBytes) ? 0 : Number.POSITIVE_INFINITY,
  command: (_, { poolBytes }) => ({ kind: "setSlots", max: slotsFor(poolBytes) }),
};

const readRow = (row: Buffer) => new ByteReader(row).varint();

export const sharedSlotsModule = {
  commands: [setSlots],
  rows: [
    {
      prefix: rowKey,
      memory: fixedSize,
      load(state, _key, row) {
        state.slotsMax = readRow(row);
      },
      recover: recoverIfValid((_key, row) => readRow(row)),
    },
  ],
  leaderJob,
} as const satisfies QueueModule;
