/**
 * settle: complete, fail, nack, postpone, abandon and heartbeat for leased tasks. An item is
 * authorized by its lease token, or by the worker id if it has no token. The holder may settle
 * until the lease's expiry is logged. Items are grouped by block, so index rows change once per
 * group.
 */

import { assert, unreachable } from "../../../common/base/assert.ts";
import { asBuffer, DecodeError } from "../../../common/base/bytes.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { decodeProgressReport } from "../../../common/base/task/progress.ts";
import { settleEndings } from "../../../common/base/task/state.ts";
import { abandonBackoffMs, retryBackoffMs } from "../backoff.ts";
import { type SettleCommand, type SettleResult, settleOps } from "../command.ts";
import type { ResultCodec } from "../module.ts";
import type { Prefetch } from "../prefetch.ts";
import { effectiveSettings } from "../rules.ts";
import { col, failureReason, type TaskBlock, taskState } from "../state/block.ts";
import { resultKey, type State } from "../state/state.ts";
import { hasAttempts, logKey, recordAttempt } from "../state/task-history.ts";
import { type MoveOptions, type Operation, operations, Transition } from "../transition.ts";
import { reportProgress } from "./progress.ts";
import { readResultRow, SettleGroupReader, SettleGroupWriter } from "./settle-groups.ts";
import { prefetchBlock } from "./task-refs.ts";

const notFound = errorCodes.not_found.number;
const leaseLost = errorCodes.lease_lost.number;
const noError = new Uint8Array(0);

/** The block of each group of a settle; undefined if it does not exist. */
type GroupBlocks = readonly (TaskBlock | undefined)[];

/**
 * Returns the command with the places of keyed tasks instead of their ids, so that the tasks of one block
 * share a group like any others.
 */
export function locateSettle({ ids }: State, command: SettleCommand): SettleCommand {
  const { groups } = command;
  const reader = new SettleGroupReader(groups);
  let isKeyed = false;
  while (!isKeyed && reader.nextGroup()) isKeyed = reader.isKeyed;
  if (!isKeyed) return command;
  const writer = new SettleGroupWriter(groups.length);
  for (const own = new SettleGroupReader(groups); own.nextGroup();) {
    if (own.isKeyed && ids.find(groups, own.keyFrom)) writer.addAt(own, ids);
    else writer.addGroup(own);
  }
  return { ...command, groups: writer.finish() };
}

/** @param blocks - receives the block of each group; undefined if it is not in memory */
export function prefetchSettle(
  state: State,
  command: SettleCommand,
  blocks: (TaskBlock | undefined)[],
): Prefetch[] | null {
  let missing: Prefetch[] | null = null;
  const reader = new SettleGroupReader(command.groups);
  while (reader.nextGroup()) {
    const { key } = reader;
    const block = state.block(key);
    blocks.push(block);
    if (!block) missing = prefetchBlock(state, key, missing);
    else if (reader.op <= settleOps.fail)
      missing = prefetchStoredResults(state, block, reader, missing);
  }
  return missing === null && command.reports ? prefetchLogs(state, command, blocks) : missing;
}

/** Requests the logs to which the progress reports are added. */
function prefetchLogs(
  state: State,
  command: SettleCommand,
  blocks: GroupBlocks,
): Prefetch[] | null {
  const rows: Prefetch[] = [];
  forEachHeldItem(command, blocks, (block, offset, item) => {
    const key = command.reports?.[item]?.length ? logKey(block, offset) : null;
    if (key !== null && !state.isRowLoaded(key)) rows.push({ kind: "row", key });
  });
  return rows.length > 0 ? rows : null;
}

/** Requests the stored results with which repeated completes and fails are compared. */
function prefetchStoredResults(
  state: State,
  block: TaskBlock,
  reader: SettleGroupReader,
  requested: Prefetch[] | null,
): Prefetch[] | null {
  if (reader.token === 0) return requested;
  if (reader.count === block.live && block.countState(taskState.leased) === block.live)
    return requested;
  let missing = requested;
  for (let i = 0; i < reader.count; i++) {
    reader.nextItem();
    if (!isRepeat(block, reader)) continue;
    const reference = block.get(col.RESULT, reader.offset);
    if (reference < 256) continue;
    const key = resultKey(Math.floor(reference / 256));
    if (state.isRowLoaded(key)) continue;
    missing ??= [];
    missing.push({ kind: "row", key });
  }
  return missing;
}

function isRepeat(block: TaskBlock, reader: SettleGroupReader): boolean {
  const { offset } = reader;
  if (offset >= block.count || reader.token === 0) return false;
  if (block.get(col.TOKEN, offset) !== reader.token) return false;
  return reader.op === settleOps.complete
    ? block.get(col.STATE, offset) === taskState.completed
    : block.getOptional(col.FAILURE_REASON, offset) === failureReason.permanent;
}

/** @param blocks - from the last call of `prefetchSettle` */
export function settle(state: State, command: SettleCommand, blocks: GroupBlocks): SettleResult {
  const { exceptions } = command;
  if (command.costs) correctCosts(state, command, blocks);
  if (command.reports) storeReports(state, command, blocks);
  const result = settleResultOf(command.count);
  const reader = new SettleGroupReader(command.groups);
  let item = 0;
  for (let group = 0; reader.nextGroup(); group++) {
    const block = blocks[group];
    if (!block || block.queue.tenant.name !== command.tenant) {
      result.codes.fill(notFound, item, item + reader.count);
    } else {
      new GroupSettler(state, command.workerId, block, reader, result).settle(item, exceptions);
    }
    item += reader.count;
  }
  assert(item === command.count, "items in the groups", item, command.count);
  return result;
}

function settleResultOf(count: number): SettleResult {
  return {
    kind: "settled",
    codes: new Uint8Array(count),
    times: new Float64Array(count),
    endings: new Uint8Array(count),
  };
}

/** A rejected settle that would end a lease confirms that a revoked lease's handler has ended. */
export function confirmRevoked(
  state: State,
  command: SettleCommand,
  { codes }: SettleResult,
): void {
  const reader = new SettleGroupReader(command.groups);
  for (let item = 0; reader.nextGroup();) {
    for (let i = 0; i < reader.count; i++, item++) {
      reader.nextItem();
      if (codes[item] === 0 || reader.op === settleOps.heartbeat) continue;
      state.revoked.confirm(command, reader);
    }
  }
}

/** Returns 0 if the worker holds the lease of the item's task, else the number of an error code. */
export function checkLease(
  block: TaskBlock,
  { offset, token }: Pick<SettleGroupReader, "offset" | "token">,
  workerId: string,
): number {
  if (offset >= block.count || block.columns[offset] === taskState.removed) return notFound;
  if (block.columns[offset] !== taskState.leased) return leaseLost;
  if (token !== 0) return block.get(col.TOKEN, offset) === token ? 0 : leaseLost;
  return block.workerOf(offset) === workerId ? 0 : leaseLost;
}

/** What a transaction adds to a settle. */
export interface SettleOptions extends MoveOptions {
  /** When the task is due after a nack or a postpone. Such a nack never fails the task. */
  readonly dueMs: number;
  readonly exception: Buffer | undefined;
}

/** Grants hold the number of attempts in 16 bits, so it stops rising here. */
const countedAttemptsMax = 0xffff;
const unreadResult = settleResultOf(1);

/** Settles one task, whose lease the caller has checked. @param group - has one item */
export function settleTask(
  state: State,
  block: TaskBlock,
  offset: number,
  group: Buffer,
  options: SettleOptions,
): void {
  const reader = new SettleGroupReader(group);
  reader.nextGroup();
  new GroupSettler(state, "", block, reader, unreadResult, options).settleChecked(offset);
}

/** Gives a task that was created as finished the result or error in a settle group. */
export function storeOutcome(state: State, block: TaskBlock, offset: number, group: Buffer): void {
  const reader = new SettleGroupReader(group);
  reader.nextGroup();
  const row = state.nextSeq();
  state.setResult(block, offset, row * 256, state.putResults(block, row, reader.resultRow()));
}

/** Settles one group, whose tasks belong to one block. */
class GroupSettler {
  private readonly state: State;
  private readonly workerId: string;
  private readonly block: TaskBlock;
  private readonly reader: SettleGroupReader;
  private readonly result: SettleResult;
  private readonly options: SettleOptions | null;
  private readonly transition: Transition;
  /** The number of this group's result row; 0 = none written yet. */
  private resultRow = 0;
  private resultRowBytes = 0;

  constructor(
    state: State,
    workerId: string,
    block: TaskBlock,
    reader: SettleGroupReader,
    result: SettleResult,
    options: SettleOptions | null = null,
  ) {
    this.state = state;
    this.workerId = workerId;
    this.block = block;
    this.reader = reader;
    this.result = result;
    this.options = options;
    this.transition = new Transition(state, block, options);
  }

  settleChecked(offset: number): void {
    this.reader.nextItem();
    this.reader.offset = offset;
    this.recordHistory(this.options?.exception);
    this.settleItem(0, 0);
    this.transition.commit();
  }

  settle(firstItem: number, exceptions: readonly Buffer[] | undefined): void {
    const { reader, result } = this;
    for (let i = 0; i < reader.count; i++) {
      reader.nextItem();
      const code = checkLease(this.block, reader, this.workerId);
      const item = firstItem + i;
      if (code !== 0) {
        result.codes[item] = this.repeatsStoredResult() ? this.acceptRepeat(item) : code;
        continue;
      }
      const exception = exceptions?.[item];
      this.recordHistory(exception?.length ? exception : undefined);
      this.settleItem(item, i);
    }
    this.transition.commit();
  }

  /** A successful attempt is recorded only after an earlier one, or if the task's owner needs it. */
  private recordHistory(exception: Buffer | undefined): void {
    const { block, reader, state } = this;
    const { op, offset, bytes, errorFrom, errorTo } = reader;
    if (op === settleOps.complete) {
      const isTimed = state.ownersOf(block)?.recordsEveryAttempt;
      if (isTimed || (block.hasOptionalColumns && hasAttempts(block, offset))) {
        recordAttempt(state, block, offset, "completed", noError);
      }
    } else if (op === settleOps.fail || op === settleOps.nack) {
      const outcome = op === settleOps.fail ? "failed" : "nacked";
      const cause = state.attachmentsOf(block, offset)?.causeOf(block, offset);
      const error = bytes.subarray(errorFrom, errorTo);
      recordAttempt(state, block, offset, outcome, error, { exception, cause });
    }
  }

  /** Returns whether the item repeats the task's stored result, with the same lease token. */
  private repeatsStoredResult(): boolean {
    const { block, reader, state } = this;
    if (reader.op > settleOps.fail || !isRepeat(block, reader)) return false;
    const reference = block.get(col.RESULT, reader.offset);
    if (reference < 256) return reader.resultFrom < 0 && reader.errorFrom < 0;
    const key = resultKey(Math.floor(reference / 256));
    const row = state.overlay.get(key) ?? state.loadedRows.get(key);
    if (!row) return false;
    const stored = readResultRow(asBuffer(row), reference % 256);
    const { bytes } = reader;
    return (
      equalSlices(stored.result, bytes, reader.resultFrom, reader.resultTo) &&
      equalSlices(stored.error, bytes, reader.errorFrom, reader.errorTo)
    );
  }

  private acceptRepeat(item: number): number {
    this.result.times[item] = this.state.wall.of(this.block.get(col.UPDATED, this.reader.offset));
    return 0;
  }

  private settleItem(item: number, index: number): void {
    const { block, reader, state, result, transition } = this;
    const { op, offset } = reader;
    const now = state.counters.timeMs;
    if (op === settleOps.heartbeat) {
      const until = now + (reader.ms || block.get(col.LEASE, offset));
      transition.setDue(offset, until);
      if (!block.isLeaseRenewed(offset)) this.markRenewed(offset);
      state.activities.of(block.queue, now).leases.renewed(block.get(col.UPDATED, offset));
      result.times[item] = state.wall.of(until);
      if (state.attachmentsOf(block, offset)?.pendingCancelOf(block, offset) != null)
        result.endings[item] = settleEndings.canceled;
      return;
    }
    if (op === settleOps.release) {
      // A task that reached no worker is refunded.
      if (block.queue.limiter !== null) {
        state.limiters.correctCost(block, offset, 0);
      }
      transition.move(operations.release, offset, taskState.ready);
      return;
    }
    // The worker received the task and did not crash.
    if (block.hasOptionalColumns) state.setOptional(block, col.CRASHES, offset, 0);
    const abandons = op === settleOps.abandon ? block.get(col.ABANDONS, offset) + 1 : 0;
    block.set(col.ABANDONS, offset, abandons);
    switch (op) {
      case settleOps.complete:
      case settleOps.fail:
        this.storeResult(offset, index, reader.resultFrom >= 0 || reader.errorFrom >= 0);
        if (op === settleOps.fail) this.fail(operations.fail, offset);
        else transition.move(operations.complete, offset, taskState.completed);
        result.times[item] = state.wallMs;
        return;
      case settleOps.nack:
        this.storeResult(offset, index, reader.errorTo > reader.errorFrom);
        this.nack(item, offset);
        return;
      case settleOps.postpone:
        // A reason replaces the previous attempt's error. Without one, that error is kept.
        if (reader.errorTo > reader.errorFrom) this.storeResult(offset, index, true);
        transition.enqueue(operations.handBack, offset, this.options?.dueMs ?? now + reader.ms);
        this.reportRequeue(item, offset, reader.ms);
        return;
      case settleOps.abandon:
        transition.enqueue(operations.handBack, offset, now + abandonBackoffMs(abandons));
        this.reportRequeue(item, offset, abandonBackoffMs(abandons));
        return;
      default:
        unreachable(op as never);
    }
  }

  /** A step that fails its task has forfeited the task's attempts. The task then shows those of the step. */
  private fail(operation: Operation, offset: number): void {
    const { block, state } = this;
    const attempts = state.attachmentsOf(block, offset)?.causeOf(block, offset)?.attempt;
    if (attempts)
      block.set(col.ATTEMPTS, offset, Math.min(attempts, block.get(col.MAX_ATTEMPTS, offset)));
    this.transition.move(operation, offset, taskState.failed);
  }

  private markRenewed(offset: number): void {
    const { block, state } = this;
    state.setOptional(block, col.RENEWED_TOKEN, offset, block.get(col.TOKEN, offset));
    state.touch(block);
  }

  private nack(item: number, offset: number): void {
    const { block, reader, state, result, transition } = this;
    const attempts = block.get(col.ATTEMPTS, offset);
    if (this.options !== null) {
      const next = Math.min(attempts + 1, countedAttemptsMax);
      block.set(col.ATTEMPTS, offset, next - 1);
      block.set(col.MAX_ATTEMPTS, offset, Math.max(block.get(col.MAX_ATTEMPTS, offset), next));
      transition.enqueue(operations.nack, offset, this.options.dueMs);
      return;
    }
    if (attempts >= block.get(col.MAX_ATTEMPTS, offset)) {
      this.fail(operations.nack, offset);
      const isCanceled = block.get(col.STATE, offset) === taskState.canceled;
      result.endings[item] = isCanceled ? settleEndings.canceled : settleEndings.failed;
      return;
    }
    const delayMs =
      reader.ms < 0
        ? retryBackoffMs(
            effectiveSettings(state.settings, block),
            block.addressOf(offset),
            attempts,
          )
        : reader.ms;
    transition.enqueue(operations.nack, offset, state.counters.timeMs + delayMs);
    this.reportRequeue(item, offset, delayMs);
  }

  /** A superseded or canceled task is not delayed: it is canceled, or ready for its cleanup. */
  private reportRequeue(item: number, offset: number, delayMs: number): void {
    const now = this.block.get(col.STATE, offset);
    this.result.times[item] = now === taskState.delayed ? delayMs : 0;
    this.result.endings[item] =
      now === taskState.canceled ? settleEndings.canceled : settleEndings.requeued;
  }

  /** Points the task at its result or error. The group gets a row if any of its items has one. */
  private storeResult(offset: number, index: number, has: boolean): void {
    const { state, block } = this;
    if (has && this.resultRow === 0) {
      this.resultRow = state.nextSeq();
      this.resultRowBytes = state.putResults(block, this.resultRow, this.reader.resultRow());
    }
    if (has) state.setResult(block, offset, this.resultRow * 256 + index, this.resultRowBytes);
    else state.setResult(block, offset, 0);
  }
}

function equalSlices(stored: Buffer | null, bytes: Buffer, from: number, to: number): boolean {
  if (stored === null) return from < 0;
  return from >= 0 && stored.equals(bytes.subarray(from, to));
}

/** Visits the items whose lease the worker holds. `item` is the index within the command. */
function forEachHeldItem(
  { tenant, workerId, groups }: SettleCommand,
  blocks: GroupBlocks,
  visit: (block: TaskBlock, offset: number, item: number) => void,
): void {
  const reader = new SettleGroupReader(groups);
  let item = 0;
  for (let group = 0; reader.nextGroup(); group++) {
    const block = blocks[group];
    for (let i = 0; i < reader.count; i++, item++) {
      reader.nextItem();
      if (!block || block.queue.tenant.name !== tenant) continue;
      if (checkLease(block, reader, workerId) === 0) visit(block, reader.offset, item);
    }
  }
}

/** Charges the actual costs to the rate limits, only while the lease is held. */
function correctCosts(state: State, command: SettleCommand, blocks: GroupBlocks): void {
  forEachHeldItem(command, blocks, (block, offset, item) => {
    const cost = command.costs?.[item] ?? 0;
    if (cost === 0 || block.queue.limiter === null) return;
    state.limiters.correctCost(block, offset, cost);
  });
}

/** Stores the progress reports, except those from a worker that does not hold the lease. */
function storeReports(state: State, command: SettleCommand, blocks: GroupBlocks): void {
  forEachHeldItem(command, blocks, (block, offset, item) => {
    const report = command.reports?.[item];
    if (!report?.length) return;
    const key = logKey(block, offset);
    const log = key === null ? null : (state.overlay.get(key) ?? state.loadedRows.get(key));
    reportProgress(state, block, offset, decodeProgressReport(report), log ?? null);
  });
}

export const settledCodec: ResultCodec<SettleResult> = {
  kind: "settled",
  encode(out, { codes, endings, times }) {
    out.varint(codes.length);
    out.bytes(codes);
    out.bytes(endings);
    for (const time of times) out.u64(time);
  },
  decode(input) {
    const count = input.varint();
    if (count * 10 > input.left) throw new DecodeError(`${count} settles`);
    const codes = Uint8Array.from(input.bytes(count));
    const endings = Uint8Array.from(input.bytes(count));
    const times = Float64Array.from({ length: count }, () => input.u64());
    return { kind: "settled", codes, endings, times };
  },
};
