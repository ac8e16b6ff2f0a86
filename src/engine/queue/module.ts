/**
 * A queue module extends the replicated state machine with commands, rows and leader jobs. The log,
 * the store, RPC, the invariant checks and `recover` all find them through registry.ts. Create,
 * claim, settle and expire are not modules: they are the hot path, and apply.ts calls them
 * directly.
 *
 * A module is as pure as the rest of engine/queue/: a command's effect depends only on the state and the
 * command. The leader resolves anything external (wall clock, randomness, time zones, addresses)
 * and puts it into the command. To create tasks, use `createBlock` (commands/create.ts).
 */

import type { ByteReader, ByteWriter } from "../../common/base/bytes.ts";
import type { Calendar } from "../../common/base/calendar.ts";
import { structCodec } from "../../common/base/codec.ts";
import type { QueueError } from "../../common/base/errors.ts";
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { Attachments } from "./attachments.ts";
import type { Footprint, JobAdmission, StoreReader } from "./footprint.ts";
import type { RetryGuard } from "./guard.ts";
import type { TaskHolds } from "./holds.ts";
import type { LimiterHost, Limiters } from "./limiters.ts";
import type { TaskObserver } from "./observer.ts";
import type { Owners } from "./owners.ts";
import type { Growth, MemoryUse, ReducedCommand } from "./pools.ts";
import type { Prefetch } from "./prefetch.ts";
import type { TaskBlock } from "./state/block.ts";
import type { Queue } from "./state/queue.ts";
import type { State, TaskSources, WallPositions } from "./state/state.ts";
import type { RowOwner } from "./state/stored-bytes.ts";
import type { TaskIndex } from "./task-index.ts";

/** Any command or result. */
export interface Kinded {
  readonly kind: string;
}

/** A command's position in the log. It is unique, and equal on every replica. */
export interface LogPosition {
  readonly index: number;
  /** The position within the entry. */
  readonly position: number;
}

/** Encodes a result for the node that forwarded the command to the leader. */
export interface ResultCodec<R extends Kinded = Kinded> {
  readonly kind: R["kind"];
  encode(out: ByteWriter, result: R): void;
  /** @throws DecodeError */
  decode(input: ByteReader): R;
}

/** Written as a method, so that a `CommandType` of one command is also one of any command. */
type FootprintRule<C> = { of(state: State, command: C): Footprint }["of"];

/** The format and the effect of one kind of command. */
export interface CommandType<C extends Kinded = Kinded, R extends Kinded = Kinded> {
  readonly kind: C["kind"];
  /** The command's number in the log. It must never change or be reused. */
  readonly number: number;
  /** The lowest feature level at which it may be logged (common/base/feature-level.ts). Default: the first. */
  readonly level?: number;
  /**
   * Who may submit the command, and what it needs to be admitted (server/router/admission.ts):
   * - A function: clients. It returns what the command may add to the leader's state, and the
   *   command is rejected unless the node and the tenant's quotas have capacity for that.
   * - `settle`: clients, even while the disk is almost full. The command adds little or nothing.
   * - `always`: any node, whatever the condition of the leader. The command is rare and bounded.
   * - `leader`: only the leader itself; see `LeaderJob.admission`.
   *
   * Whatever it declares, what it really writes is measured and bounded (server/router/overdrafts.ts).
   * A command that clients submit must have a `tenant` field.
   */
  readonly admission: FootprintRule<C> | "settle" | "always" | "leader";
  readonly result: ResultCodec<R>;
  encode(out: ByteWriter, command: C): void;
  /** @throws DecodeError */
  decode(input: ByteReader): C;
  /** Returns the command with the shard's wall time in it. The leader calls it before logging. */
  stamp?(command: C, wallMs: number): C;
  /**
   * Returns the most that the command adds to a pool (pools.ts), judged by what is in memory. The
   * leader rejects it if the tenant has no capacity for that. Omit it if the command adds nothing.
   */
  growth?(state: State, command: C): Growth | null;
  /** Returns what to log instead of rejecting the command for its `growth`; null to reject it. */
  withoutGrowth?(state: State, command: C): ReducedCommand<C, R> | null;
  /** Returns whether the command may lease tasks. If it was forwarded, the leader admits it as a claim. */
  claims?(command: C): boolean;
  /**
   * Returns the most bytes that the command stores for one task without a footprint. If it was
   * forwarded, the leader checks them against its own disk, as it does the results of a settle.
   */
  resultBytes?(command: C): number;
  /**
   * Returns why the command may write more at the disk reserve and above a quota than other commands.
   */
  purpose?(command: C): Purpose;
  /**
   * Returns the error for a command with the purpose `store` or `cleanup` whose allowance is spent, or
   * null if it replaces as much as it stores. Default: `error`.
   */
  withoutAllowance?(
    state: State,
    command: C,
    store: StoreReader,
    error: QueueError,
  ): QueueError | null;
  /** Returns what must be loaded first. Called repeatedly until it returns null. */
  prefetch?(state: State, command: C): Prefetch[] | null;
  /** Executes the command. Everything that `prefetch` requested is in memory. */
  apply(state: State, command: C, at: LogPosition): R;
  /** Returns the ETag (common/base/settings-etag.ts) of the settings that the command replaces. */
  etagOf?(state: State, command: C): string;
  /** Returns a hash of the other settings on which the checks of the change depend. */
  basisOf?(state: State, command: C): string;
}

/**
 * - finish: it lets admitted tasks finish, and is sent by workers or by the node
 * - settle: the same, but it only settles or extends leases, and stores as little as any settle may
 * - store: it stores data for a running task, which can wait for capacity
 * - cleanup: the same, for a task's cleanup
 * - resume: a producer sends it to tasks that wait for it
 * - remove: it removes something
 */
export type Purpose = "finish" | "settle" | "store" | "cleanup" | "resume" | "remove" | null;

/** A module's rows, which `apply` writes through `state.overlay`. */
export type RowType = StoredRows & (ResidentRows | RowsOnDisk);

/** Rows that commands must prefetch. */
interface RowsOnDisk {
  /** Who pays for them (state/stored-bytes.ts), or else what bounds them. */
  readonly storage: RowOwner | { readonly boundedBy: string };
  readonly load?: undefined;
}

/** Rows that are always in memory. */
interface ResidentRows {
  /** Who pays for them, if they hold a tenant's data and not just bookkeeping. */
  readonly storage?: RowOwner;
  /** The pool that they are charged to, or what else bounds them (pools.ts). */
  readonly memory: MemoryUse;
  /** Loads a row when the store is opened. */
  load(state: State, key: string, row: Buffer): void;
}

interface StoredRows {
  /** The first character of their keys. It must be unique (state/keys.ts). */
  readonly prefix: string;
  /**
   * Validates a row of a damaged store and writes it, with its index rows, for `quorumq recover`.
   * Omit it for rows that `recover` should drop, such as those index rows.
   * @throws DecodeError to have the row set aside
   */
  recover?(key: string, row: Buffer, put: (key: string, row: Uint8Array) => void): void;
}

/** Returns a `RowType.recover` that keeps a row unchanged unless `decode` throws. */
export function recoverIfValid(decode: (key: string, row: Buffer) => unknown) {
  return (key: string, row: Buffer, put: (key: string, row: Uint8Array) => void): void => {
    decode(key, row);
    put(key, row);
  };
}

export type PutRow = (key: string, row: Uint8Array) => void;

/** Regenerates the rows that a module derives from blocks, for `quorumq recover`. */
export interface BlockRebuilder {
  /** Receives each block that is kept, before it is written. It may correct the block's columns. */
  add(block: TaskBlock): void;
  /** Called after the last block. */
  finish(): void;
}

/** Makes the leader log a command when something in the module is due. */
export interface LeaderJob<C extends Kinded = Kinded> {
  /**
   * - `settle`: its commands only finish or remove what was admitted before. They need no admission,
   *   and wait only while the disk is completely full.
   * - `create`: its commands add tasks or queues. It must pass each part through
   *   `LeaderTime.admission`, and leave the rejected parts for later.
   */
  readonly admission: "create" | "settle";
  /** Whether it also runs on a full disk (`LeaderTime.isDiskFull`), because it removes tasks. */
  readonly freesSpace?: boolean;
  /**
   * Returns the part of the state from which `wait` derives its result; null if only the job's own
   * commands change that. Whatever may make the job due earlier must pass this object to
   * `State.wake`. `State.moduleState` does so for the object that it returns.
   */
  watches(state: State): object | null;
  /**
   * Returns the ms until something is due: 0 or less for now, Infinity for never. It is called when
   * a replica starts to lead, and again when that time has passed, the job was woken, or its command
   * has ended.
   */
  wait(state: State, now: LeaderTime): number;
  /** Returns the command to log. Applying it must increase the result of `wait`. */
  command(state: State, now: LeaderTime): C;
}

/**
 * Reacts to tasks that finished, were retried or were removed (`State.pendingFollowUps`). It runs
 * as part of the command that caused this, before the next one.
 */
export interface FollowUp {
  /** The prefix of the row keys that it handles. */
  readonly prefix: string;
  /** See `CommandType.prefetch`. @param id - the row key without its prefix */
  prefetch(state: State, id: string): Prefetch[] | null;
  apply(state: State, id: string): void;
}

export interface LeaderTime {
  /** Queue time, which is steady and monotonic. Use it for leases, delays and rates. */
  readonly queueMs: number;
  /** Wall time, which steps when the clocks are corrected. Use it for calendar times. */
  readonly wallMs: number;
  /** The calendar of the leader's node. */
  readonly calendar?: Calendar | undefined;
  /** Given to jobs that declare `create`. Absent outside a node, where everything is admitted. */
  readonly admission?: JobAdmission | undefined;
  /** The shard's part of the memory pools on the leader's node. */
  readonly poolBytes?: number | undefined;
  /** Whether the disk is so full that only commands that lead to free space should be logged. */
  readonly isDiskFull?: boolean;
}

/** A command without prefetch, and the shard to apply it in. */
export type ShardChange = readonly [state: State, command: Kinded];

export interface QueueModule {
  readonly commands: readonly CommandType[];
  readonly rows?: readonly RowType[];
  readonly leaderJob?: LeaderJob;
  readonly followUp?: FollowUp;
  readonly wallPositions?: WallPositions;
  readonly guard?: RetryGuard<State>;
  /** Creates the limiters of a shard (limiters.ts). Exactly one module provides this. */
  readonly createLimiters?: (host: LimiterHost) => Limiters;
  /** Creates the hooks that hold tasks back (holds.ts). At most one module provides this. */
  readonly createHolds?: (state: State) => TaskHolds;
  /** Creates the hooks for tasks with rows of their own (attachments.ts). At most one module provides this. */
  readonly createAttachments?: (state: State) => Attachments;
  /** Creates the hooks for the tasks that the module's objects own (owners.ts). */
  readonly createOwners?: (state: State) => Owners;
  /** Creates the index of a shard's tasks (task-index.ts). At most one module provides this. */
  readonly createTaskIndex?: (state: State) => TaskIndex;
  /** Creates the hooks for the tasks of queues whose settings ask for them (observer.ts). */
  readonly createObserver?: (state: State) => TaskObserver;
  readonly createRebuilder?: (put: PutRow) => BlockRebuilder;
  /** The objects that stand in the way of settings which require a shard (commands/task-homes.ts). */
  readonly taskSources?: TaskSources;
  /** Called after the settings of a queue have been replaced. */
  settingsChanged?(state: State, queue: Queue, before: QueueSettings | null): void;
  /**
   * Called on a stopped store after a restore or a recovery (engine/shard/rebuild/resume.ts). Invalidates whatever
   * clients may have seen replaced in the lost history. The token at `at` is higher than all of it.
   * @param nowMs - the wall clock
   */
  historyLost?(state: State, at: LogPosition, nowMs: number): void;
  /**
   * Called on a running shard when another history of it turns out to have granted tokens up to `token`.
   * Replaces the long-lived ones that are not higher. It may be called again with the same token.
   */
  tokensOvertaken?(state: State, at: LogPosition, token: number): void;
  /**
   * Called before `historyLost`. Yields the commands that give all shards the settings of `source`.
   * Each is applied before the next one is requested. If a shard is recovered on its own, `all` is only
   * that shard and `source`, which may be a copy with the shard number -1 (rebuild/settings-copy.ts).
   */
  alignSettings?(source: State, all: readonly State[]): Iterable<ShardChange>;
  /**
   * Asserts the module's invariants, for tests and the simulator.
   * @param rows - all rows as of the next checkpoint, by key
   */
  check?(state: State, rows: ReadonlyMap<string, Uint8Array>): void;
}

/** The result of commands that return nothing. */
export interface DoneResult {
  readonly kind: "done";
}

export const doneResult: DoneResult = { kind: "done" };

export const doneCodec = structCodec<DoneResult>("done", {});
