/**
 * The settings log, which gives every shard the same changes in the same order: queue settings,
 * pauses, closed queues, limits and their key overrides.
 *
 * 1. `publishChange` applies a change in shard 0, and appends it to the log with a new version.
 * 2. `adoptChanges` applies entries in another shard, which skips the versions that it has.
 * 3. `trimChanges` removes the entries that all shards have.
 *
 * A change is an ordinary command, so the log knows nothing about its meaning. Steps 2 and 3 may be
 * lost or repeated; server/router/settings-delivery.ts submits them until the log is empty.
 */

import { ByteReader, DecodeError } from "../../../common/base/bytes.ts";
import {
  type Codec,
  encodeRow,
  field,
  listOf,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { absentETag, type Precondition, satisfies } from "../../../common/base/settings-etag.ts";
import { noFootprint } from "../footprint.ts";
import {
  type CommandType,
  type Kinded,
  type LogPosition,
  type QueueModule,
  type RowType,
  recoverIfValid,
} from "../module.ts";
import { fixedSize, type Pool, type PoolLedger } from "../pools.ts";
import { readU64, u64String } from "../state/keys.ts";
import type { State } from "../state/state.ts";

export interface PublishChangeCommand {
  readonly kind: "publishChange";
  readonly tenant: string;
  /** Compared with the command's `CommandType.etagOf`. */
  readonly precondition: Precondition;
  /** Compared with its `CommandType.basisOf`, unless it is empty. */
  readonly basis: string;
  /** false applies the change in this shard only, without a log entry. */
  readonly isShared: boolean;
  /** See `encodeChange` (command-codec.ts). */
  readonly change: Buffer;
}

export interface SettingsChange {
  readonly version: number;
  /** How long ago shard 0 applied it, in ms. */
  readonly ageMs: number;
  readonly change: Buffer;
}

export interface AdoptChangesCommand {
  readonly kind: "adoptChanges";
  /** Empty, because the entries may be of several tenants. */
  readonly tenant: string;
  /** Consecutive entries, starting no later than the first one that the shard lacks. */
  readonly changes: readonly SettingsChange[];
}

export interface TrimChangesCommand {
  readonly kind: "trimChanges";
  /** Empty. */
  readonly tenant: string;
  /** A version that all shards have. */
  readonly version: number;
}

export interface SettingsLogResult {
  readonly kind: "settingsVersion";
  /** 0, `precondition_failed`, `overloaded` for another basis, or the change's own error. */
  readonly code: number;
  /** The last version that the shard has applied. */
  readonly version: number;
}

interface ChangeRow {
  /** The queue time at which shard 0 applied it. */
  readonly atMs: number;
  readonly change: Buffer;
}

interface StoredChange extends ChangeRow {
  readonly tenant: string;
}

class SettingsLog {
  version = 0;
  /** By version, in ascending order. Only shard 0 has entries. */
  readonly entries = new Map<number, StoredChange>();
  bytes = 0;
  private readonly ledger: PoolLedger;

  constructor(ledger: PoolLedger) {
    this.ledger = ledger;
  }

  add(version: number, entry: StoredChange): void {
    this.entries.set(version, entry);
    this.bytes += sizeOf(entry);
    this.ledger.charge(logPool, entry.tenant, heapBytesOf(entry));
  }

  remove(version: number, entry: StoredChange): void {
    this.entries.delete(version);
    this.bytes -= sizeOf(entry);
    this.ledger.charge(logPool, entry.tenant, -heapBytesOf(entry));
  }
}

const versionKey = "U";
const entryPrefix = "V";
const entryRow = recordOf<ChangeRow>({ atMs: field.u48, change: field.sizedKept });
/** What an entry counts besides its change. Replicas must agree on it. */
const entryOverheadBytes = 200;

const sizeOf = ({ change }: ChangeRow) => change.length + entryOverheadBytes;
const heapBytesOf = ({ change }: Pick<ChangeRow, "change">) => change.length + 450;
const logPool: Pool = {
  name: "settings",
  remedy: "wait until all shards have a leader and have applied the changes",
};
const settingsLog = { memory: logPool, create: (ledger: PoolLedger) => new SettingsLog(ledger) };
const logOf = (state: State) => state.moduleState(settingsLog);

/** Returns the last version that a shard has applied. */
export function settingsVersionOf(state: State): number {
  return logOf(state).version;
}

/** Returns the first entries after a version, as many as one command may carry. */
export function changesAfter(state: State, after: number, nowMs: number): SettingsChange[] {
  const changes: SettingsChange[] = [];
  let bytes = 0;
  for (const [version, entry] of logOf(state).entries) {
    if (version <= after) continue;
    changes.push({
      version,
      ageMs: Math.max(0, Math.floor(nowMs - entry.atMs)),
      change: entry.change,
    });
    bytes += sizeOf(entry);
    if (bytes >= constants.settingsBatchBytes) break;
  }
  return changes;
}

/** Returns whether the log has changes that some shard may still lack. */
export function hasLoggedSettings(state: State): boolean {
  return logOf(state).entries.size > 0;
}

export function setSettingsVersion(state: State, version: number): void {
  logOf(state).version = version;
  state.overlay.replace(versionKey, encodeRow(field.u64, version));
}

function resultOf(state: State, code = 0): SettingsLogResult {
  return { kind: "settingsVersion", code, version: logOf(state).version };
}

const resultCodec = structCodec<SettingsLogResult>("settingsVersion", {
  code: field.u8,
  version: field.u64,
});
const common = { admission: "settle", result: resultCodec } as const;

type TypeLookup = (number: number) => CommandType | undefined;

/** A decoded change. A temporary one, such as a timed pause, has its length in `forMs`. */
interface DecodedChange {
  readonly type: CommandType;
  readonly command: Kinded & { readonly tenant?: string; readonly forMs?: number };
}

/** @throws DecodeError */
function decodeChange(typeOf: TypeLookup, change: Buffer): DecodedChange {
  const input = new ByteReader(change);
  const type = typeOf(input.u8());
  if (!type || type.admission === "leader" || type.prefetch) {
    throw new DecodeError("not a settings change");
  }
  return { type, command: type.decode(input) };
}

function publish(
  state: State,
  { precondition, basis, isShared, change }: PublishChangeCommand,
  { type, command }: DecodedChange,
  at: LogPosition,
): number {
  const etag = precondition.length > 0 ? type.etagOf?.(state, command) : undefined;
  if (!satisfies(etag ?? absentETag, precondition)) return errorCodes.precondition_failed.number;
  if (basis !== "" && basis !== type.basisOf?.(state, command)) return errorCodes.overloaded.number;
  const { code = 0 }: Kinded & { code?: number } = type.apply(state, command, at);
  if (code === 0 && isShared) appendChange(state, command.tenant ?? "", change);
  return code;
}

/** Appends a change that shard 0 has applied to the log, with a new version. */
export function appendChange(state: State, tenant: string, change: Buffer): void {
  const log = logOf(state);
  // Based on the time, so that versions increase even if shard 0 has lost its data.
  const { timeMs } = state.counters;
  const version = Math.max(log.version + 1, timeMs * 1000);
  const entry = { atMs: timeMs, change, tenant };
  log.add(version, entry);
  state.overlay.put(entryPrefix + u64String(version), encodeRow(entryRow, entry));
  setSettingsVersion(state, version);
}

function adopt(state: State, { type, command }: DecodedChange, ageMs: number, at: LogPosition) {
  // A temporary change that arrives late ends when it does in shard 0.
  const { forMs = 0 } = command;
  const aged = forMs > 0 ? { ...command, forMs: Math.max(1, forMs - ageMs) } : command;
  type.apply(state, aged, at);
  state.endCommand();
}

const trimChanges: CommandType<TrimChangesCommand, SettingsLogResult> = {
  ...structCodec<TrimChangesCommand>("trimChanges", { tenant: field.latin1, version: field.u64 }),
  ...common,
  number: 26,
  apply(state, command) {
    const log = logOf(state);
    for (const [version, entry] of log.entries) {
      if (version > command.version) break;
      log.remove(version, entry);
      state.overlay.remove(entryPrefix + u64String(version));
    }
    return resultOf(state);
  },
};

const rowTypes = (typeOf: TypeLookup): readonly RowType[] => [
  {
    prefix: versionKey,
    memory: fixedSize,
    load(state, _key, row) {
      logOf(state).version = new ByteReader(row).u64();
    },
    recover: recoverIfValid((_key, row) => new ByteReader(row).u64()),
  },
  {
    prefix: entryPrefix,
    memory: logPool,
    load(state, key, row) {
      const entry = entryRow.read(new ByteReader(row));
      const { tenant = "" } = decodeChange(typeOf, entry.change).command;
      logOf(state).add(readU64(key, 1), { ...entry, tenant });
    },
    recover: recoverIfValid((_key, row) =>
      decodeChange(typeOf, entryRow.read(new ByteReader(row)).change),
    ),
  },
];

/** @param typeOf - returns the type of a command by its number */
export function createSettingsLogModule(typeOf: TypeLookup) {
  /** Rejects a malformed change when it is received, so that `apply` cannot fail. */
  const change: Codec<Buffer> = {
    write: field.sized.write,
    read(input) {
      const bytes = field.sizedKept.read(input);
      decodeChange(typeOf, bytes);
      return bytes;
    },
  };
  const publishChange: CommandType<PublishChangeCommand, SettingsLogResult> = {
    ...structCodec<PublishChangeCommand>("publishChange", {
      tenant: field.latin1,
      precondition: listOf(field.latin1),
      basis: field.latin1,
      isShared: field.bool,
      change,
    }),
    ...common,
    number: 24,
    admission(state, published) {
      const { type, command } = decodeChange(typeOf, published.change);
      return typeof type.admission === "function" ? type.admission(state, command) : noFootprint;
    },
    growth(state, published) {
      const { type, command } = decodeChange(typeOf, published.change);
      const own = type.growth?.(state, command);
      if (own && own.bytes > 0) return own;
      // Entries are trimmed at once unless a shard is unavailable. Until they pile up, a change that
      // adds nothing, such as a delete, needs no capacity.
      const isBackedUp = published.isShared && logOf(state).bytes > constants.settingsBacklogBytes;
      return isBackedUp ? { pool: logPool, bytes: heapBytesOf(published) } : (own ?? null);
    },
    apply: (state, command, at) =>
      resultOf(state, publish(state, command, decodeChange(typeOf, command.change), at)),
  };
  const adoptChanges: CommandType<AdoptChangesCommand, SettingsLogResult> = {
    ...structCodec<AdoptChangesCommand>("adoptChanges", {
      tenant: field.latin1,
      changes: listOf(recordOf<SettingsChange>({ version: field.u64, ageMs: field.u48, change })),
    }),
    ...common,
    number: 25,
    apply(state, { changes }, at) {
      for (const entry of changes) {
        if (entry.version <= logOf(state).version) continue;
        adopt(state, decodeChange(typeOf, entry.change), entry.ageMs, at);
        setSettingsVersion(state, entry.version);
      }
      return resultOf(state);
    },
  };
  const commands = [publishChange, adoptChanges, trimChanges] as const;
  return { commands, rows: rowTypes(typeOf), check: checkLog } as const satisfies QueueModule;
}

/** Checks that the stored entries match those in memory. */
function checkLog(state: State, stored: ReadonlyMap<string, Uint8Array>): void {
  const { entries } = logOf(state);
  const keys = [...stored.keys()].filter((key) => key.startsWith(entryPrefix));
  if (keys.length !== entries.size || !keys.every((key) => entries.has(readU64(key, 1)))) {
    throw new Error(`settings log: ${keys.length} entries stored, ${entries.size} in memory`);
  }
}
