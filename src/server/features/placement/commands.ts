/**
 * Stores the placement table (server/cluster/placement/table.ts) in shard 0. The state machine treats the
 * table as opaque bytes, and only orders the changes. It also raises the tokens of any shard after a recovery.
 */
import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import type { State } from "../../../engine/queue/state/state.ts";

interface StoredTable {
  readonly clusterId: string;
  readonly version: number;
  readonly table: Buffer;
}

/** Replaces the table if `storedVersion` is still stored and `version` is higher. */
export interface SetPlacementCommand extends StoredTable {
  readonly kind: "setPlacement";
  /** Always "". Only commands with a tenant are forwarded. */
  readonly tenant: string;
  /** 0 if this cluster has stored no table. */
  readonly storedVersion: number;
}

interface PlacementResult {
  readonly kind: "placementSet";
  readonly isSet: boolean;
}

const rowKey = "@";
const rowFields = { clusterId: field.utf8, version: field.varint, table: field.sizedKept };
const rowCodec = recordOf<StoredTable>(rowFields);
const readRow = (row: Buffer) => rowCodec.read(new ByteReader(row));

const memory = { boundedBy: "the maximum numbers of nodes and shards" };
const placementState = { memory, create: (): { stored: StoredTable | null } => ({ stored: null }) };

/** Returns the stored table, or null if there is none or it belongs to another cluster. */
export function storedTableOf(state: State, clusterId: string): StoredTable | null {
  const { stored } = state.moduleState(placementState);
  return stored?.clusterId === clusterId ? stored : null;
}

const setPlacement: CommandType<SetPlacementCommand, PlacementResult> = {
  ...structCodec<SetPlacementCommand>("setPlacement", {
    tenant: field.latin1,
    storedVersion: field.varint,
    ...rowFields,
  }),
  number: 82,
  // Moving shards is the remedy for a node that is short of space or memory.
  admission: "always",
  result: structCodec<PlacementResult>("placementSet", { isSet: field.bool }),
  apply(state, { clusterId, version, table, storedVersion }) {
    const current = storedTableOf(state, clusterId)?.version ?? 0;
    const isSet = storedVersion === current && version > current;
    if (isSet) {
      const stored = { clusterId, version, table };
      state.moduleState(placementState).stored = stored;
      state.overlay.replace(rowKey, encodeRow(rowCodec, stored));
    }
    return { kind: "placementSet", isSet };
  },
};

/** Makes the shard's tokens higher than one of a diverged replica (server/cluster/recovery/diverged-tokens.ts). */
export interface ExceedTokenCommand {
  readonly kind: "exceedToken";
  /** Always "". Only commands with a tenant are forwarded. */
  readonly tenant: string;
  readonly token: number;
}

const exceedToken: CommandType<ExceedTokenCommand, DoneResult> = {
  ...structCodec<ExceedTokenCommand>("exceedToken", { tenant: field.latin1, token: field.varint }),
  number: 98,
  admission: "always",
  result: doneCodec,
  apply(state, { token }, at) {
    const offset = Math.floor(token / constants.entryCommands) + 1 - at.index;
    state.counters.tokenOffset = Math.max(state.counters.tokenOffset, offset);
    for (const hook of state.tokenHooks) hook(state, at, token);
    return doneResult;
  },
};

export const placementModule = {
  commands: [setPlacement, exceedToken],
  rows: [
    {
      prefix: rowKey,
      memory,
      load(state, _key, row) {
        state.moduleState(placementState).stored = readRow(row);
      },
      recover: recoverIfValid((_key, row) => readRow(row)),
    },
  ],
  // A restored table names stores that no longer exist.
  historyLost(state) {
    const placement = state.moduleState(placementState);
    if (placement.stored) state.overlay.remove(rowKey);
    placement.stored = null;
  },
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    placement: typeof placementModule;
  }
}
