/** Builds the settles of one frame, split by shard into commands of at most 1,000 tasks. */

import { assert } from "../../common/base/assert.ts";
import { truncatedLength } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import { QueueError } from "../../common/base/errors.ts";
import { boundException, type TaskException } from "../../common/base/task/exception.ts";
import { shardOfTask } from "../../common/base/task/id.ts";
import {
  encodeProgressReport,
  isEmptyReport,
  type ProgressReport,
} from "../../common/base/task/progress.ts";
import type { SettleCommand } from "../../engine/queue/command.ts";
import { SettleGroupWriter } from "../../engine/queue/commands/settle-groups.ts";
import type { CommandResult } from "../../engine/queue/registry.ts";
import { encodeException } from "../../engine/queue/state/task-exceptions.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import type { Admission } from "./admission.ts";
import { Countdown, errorOfCode } from "./create-batch.ts";
import { ItemResults, RejectedItems } from "./item-errors.ts";
import type { SettleBatch, SettleResults } from "./router.ts";
import type { RouterMetrics } from "./router-metrics.ts";
import type { PermittedSettles, QueueFinder, SettleGroups } from "./settle-guard.ts";
import type { ForwardPolicy, ShardRoutes } from "./shard-routes.ts";
import type { BatchTraces } from "./task-traces.ts";

export interface SettleDeps {
  readonly shardCount: number;
  readonly routes: ShardRoutes;
  readonly finder: QueueFinder;
  readonly admission: Admission;
  soon(callback: () => void): void;
  /** Returns monotonic time in ms. */
  nowMs(): number;
  readonly metrics: RouterMetrics;
}

export interface SettleCaller {
  readonly tenant: string;
  readonly workerId: string;
  readonly forwardPolicy: ForwardPolicy;
  /** The queues whose tasks the caller may settle, or null for all. */
  readonly queues: ReadonlySet<string> | null;
}

/** The most exceptions in one command, because each may rewrite those of its task. */
const exceptionsMax = 128;

/** One command under construction. */
class SettleSlice {
  readonly shard: number;
  readonly writer = new SettleGroupWriter();
  readonly items: number[] = [];
  /** The optional columns, by item. */
  private costs: Map<number, number> | null = null;
  private exceptions: Map<number, Buffer> | null = null;
  private reports: Map<number, Buffer> | null = null;
  /** The size of the exceptions and reports. */
  columnBytes = 0;

  constructor(shard: number) {
    this.shard = shard;
  }

  get isFull(): boolean {
    if (this.exceptions !== null && this.exceptions.size >= exceptionsMax) return true;
    const bytes = this.writer.bytes + this.columnBytes;
    return this.items.length >= constants.sliceTasks || bytes >= constants.draftBytes;
  }

  /** Returns the command for some of its items. */
  commandFor({ tenant, workerId }: SettleCaller, { groups, items }: SettleGroups): SettleCommand {
    const command = { kind: "settle", tenant, workerId, count: items.length, groups } as const;
    if (this.costs === null && this.columnBytes === 0) return command;
    return {
      ...command,
      costs: columnOf(this.costs, items, 0),
      exceptions: columnOf(this.exceptions, items, noBytes),
      reports: columnOf(this.reports, items, noBytes),
    };
  }

  addCost(item: number, cost: number): void {
    this.costs ??= new Map();
    this.costs.set(item, cost);
  }

  addException(item: number, exception: Buffer): void {
    this.exceptions ??= new Map();
    this.exceptions.set(item, exception);
    this.columnBytes += exception.length;
  }

  addReport(item: number, report: Buffer): void {
    this.reports ??= new Map();
    this.reports.set(item, report);
    this.columnBytes += report.length;
  }
}

function columnOf<T>(values: Map<number, T> | null, items: readonly number[], absent: T) {
  return values ? items.map((item) => values.get(item) ?? absent) : undefined;
}

const noBytes = Buffer.alloc(0);
const noSuchTask = new QueueError("not_found", "no such task");

export class SettleBatchBuilder implements SettleBatch {
  private readonly deps: SettleDeps;
  private readonly by: SettleCaller;
  private readonly slices: SettleSlice[] = [];
  /** For each shard, the slice that still accepts items. */
  private readonly open: (SettleSlice | undefined)[] = [];
  /** What the next item has in the optional columns. */
  private cost = 0;
  private report: ProgressReport | null = null;
  private exception: Buffer | null = null;
  private rejected: RejectedItems | null = null;
  private readonly traces: BatchTraces | null;
  count = 0;

  constructor(deps: SettleDeps, by: SettleCaller) {
    this.deps = deps;
    this.by = by;
    this.traces = deps.metrics.traces?.batch("settle") ?? null;
  }

  nextCost(cost: number): void {
    this.cost = cost;
  }

  nextProgress(report: ProgressReport): void {
    this.report = isEmptyReport(report) ? null : report;
  }

  nextException(given: TaskException): void {
    const exception = boundException(given);
    const bytes = exception ? encodeException(exception) : null;
    this.exception = bytes && !this.checkSize(bytes.length) ? bytes : null;
  }

  complete(id: Uint8Array, at: number, leaseToken: number, result: Uint8Array | null): void {
    const rejected = result && this.checkSize(result.length);
    if (rejected) this.addRejected(rejected);
    else this.writerForResult(id, at)?.complete(id, at, leaseToken, result);
  }

  private checkSize(bytes: number): QueueError | null {
    return this.deps.admission.checkResultSize(this.by.tenant, bytes);
  }

  /** Encodes a reason. One that would be rejected as a result is truncated, so that the lease ends. */
  private reasonBytes(reason: string): Buffer {
    if (reason === "") return noBytes;
    const bytes = Buffer.from(reason);
    if (!this.checkSize(bytes.length)) return bytes;
    return bytes.subarray(0, truncatedLength(bytes, constants.reserveResultBytes));
  }

  private writerForResult(id: Uint8Array, at: number): SettleGroupWriter | null {
    this.traceSettle(id, at);
    const { cost, exception } = this;
    const slice = this.sliceFor(id, at);
    if (slice === null) return null;
    if (cost > 0) slice.addCost(this.count - 1, cost);
    if (exception !== null) slice.addException(this.count - 1, exception);
    this.cost = 0;
    this.exception = null;
    return slice.writer;
  }

  fail(
    id: Uint8Array,
    at: number,
    leaseToken: number,
    error: Uint8Array,
    result: Uint8Array | null,
  ): void {
    const rejected = this.checkSize(error.length + (result?.length ?? 0));
    if (rejected) this.addRejected(rejected);
    else this.writerForResult(id, at)?.fail(id, at, leaseToken, error, result);
  }

  nack(id: Uint8Array, at: number, leaseToken: number, delayMs: number, reason: string): void {
    const bytes = this.reasonBytes(reason);
    this.writerForResult(id, at)?.nack(id, at, leaseToken, delayMs, bytes);
  }

  postpone(id: Uint8Array, at: number, leaseToken: number, delayMs: number, reason: string): void {
    const bytes = this.reasonBytes(reason);
    this.traceSettle(id, at);
    this.sliceFor(id, at)?.writer.postpone(id, at, leaseToken, delayMs, bytes);
  }

  abandon(id: Uint8Array, at: number, leaseToken: number): void {
    this.traceSettle(id, at);
    this.sliceFor(id, at)?.writer.abandon(id, at, leaseToken);
  }

  release(id: Uint8Array, at: number, leaseToken: number): void {
    this.sliceFor(id, at)?.writer.release(id, at, leaseToken);
  }

  heartbeat(id: Uint8Array, at: number, leaseToken: number, extendMs: number): void {
    const report = this.report && encodeProgressReport(this.report);
    this.report = null;
    const slice = this.sliceFor(id, at);
    slice?.writer.heartbeat(id, at, leaseToken, extendMs);
    // When the disk is nearly full, drop the report and only renew the lease.
    if (report !== null && this.deps.admission.acceptsReport(this.by.tenant, report.length)) {
      slice?.addReport(this.count - 1, report);
    }
  }

  addRejected(error: QueueError): void {
    this.cost = 0;
    this.exception = null;
    this.rejected ??= new RejectedItems();
    this.rejected.add(this.count++, error);
  }

  /** Adds the trace of a task whose lease this batch ends. */
  private traceSettle(id: Uint8Array, at: number): void {
    if (this.traces !== null) this.deps.metrics.traces?.settled(id, at, this.traces);
  }

  /** Assigns the next item to a slice. Returns null if the id is invalid. */
  private sliceFor(id: Uint8Array, at: number): SettleSlice | null {
    const { shardCount } = this.deps;
    const shard = shardOfTask(id, at, shardCount);
    if (shard < 0) {
      this.addRejected(noSuchTask);
      return null;
    }
    let slice = this.open[shard];
    if (!slice || slice.isFull) {
      slice = new SettleSlice(shard);
      this.open[shard] = slice;
      this.slices.push(slice);
    }
    slice.items.push(this.count++);
    return slice;
  }

  send(done: (results: SettleResults) => void): void {
    const results = new SettleResultColumns(this.count, this.rejected);
    const { metrics } = this.deps;
    const startedMs = this.deps.nowMs();
    const wait = new Countdown(() => {
      metrics.settle.tasks.add(results.accepted);
      const durationMs = this.deps.nowMs() - startedMs;
      metrics.settle.seconds.observe(durationMs / 1000);
      this.traces?.end({ tasks: results.count, accepted: results.accepted, durationMs });
      done(results);
    });
    const concerned = this.slices.map(({ shard }) => shard);
    const shouldForward = this.deps.routes.shouldForward(concerned, this.by.forwardPolicy);
    for (const slice of this.slices) {
      wait.add();
      const all = { groups: slice.writer.finish(), items: slice.items };
      const send = (some: SettleGroups) =>
        this.sendSlice(slice, some, new SliceCallback(some.items, results, wait), shouldForward);
      if (this.by.queues === null) send(all);
      else this.sendPermitted(slice, all, new SliceCallback(all.items, results, wait), send);
    }
    wait.start(this.deps);
  }

  /** Submits the items that the caller may settle, and rejects the others as not found. */
  private sendPermitted(
    slice: SettleSlice,
    all: SettleGroups,
    callback: SliceCallback,
    send: (some: SettleGroups) => void,
  ): void {
    const { deps } = this;
    const by = { tenant: this.by.tenant, queues: this.by.queues ?? new Set<string>() };
    const take = ({ rejected, ...some }: PermittedSettles): void => {
      callback.reject(rejected, noSuchTask);
      if (some.items.length > 0) send(some);
      else deps.soon(() => callback.skip());
    };
    const permitted = deps.finder.permitted(by, slice.shard, all);
    if (permitted instanceof Promise) {
      permitted.then(take, (thrown) => {
        const isOurs = thrown instanceof QueueError;
        callback.failed(
          isOurs ? thrown : new QueueError("internal", "no queue", { cause: thrown }),
        );
      });
    } else take(permitted);
  }

  private sendSlice(
    slice: SettleSlice,
    some: SettleGroups,
    callback: SliceCallback,
    shouldForward: boolean,
  ): void {
    const { deps } = this;
    try {
      const shard = deps.routes.target(slice.shard, shouldForward);
      const bytes = some.groups.length + slice.columnBytes;
      deps.admission.admitSettle(shard, this.by.tenant, bytes);
      shard.submit(slice.commandFor(this.by, some), bytes, callback);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      deps.soon(() => callback.failed(error));
    }
  }
}

class SliceCallback implements CommandCallback {
  private readonly items: readonly number[];
  private readonly results: SettleResultColumns;
  private readonly wait: Countdown;

  constructor(items: readonly number[], results: SettleResultColumns, wait: Countdown) {
    this.items = items;
    this.results = results;
    this.wait = wait;
  }

  done(result: CommandResult): void {
    assert(result.kind === "settled", "result of a settle", result.kind);
    const { items } = this;
    const { codes, times, endings } = this.results;
    for (let i = 0; i < items.length; i++) {
      const item = items[i] as number;
      codes[item] = result.codes[i] as number;
      if (result.codes[i] === 0) this.results.accepted++;
      times[item] = result.times[i] as number;
      endings[item] = result.endings[i] as number;
    }
    this.wait.completeOne();
  }

  failed(error: QueueError): void {
    this.reject(this.items, error);
    this.wait.completeOne();
  }

  reject(items: readonly number[], error: QueueError): void {
    this.results.failItems(items, error);
  }

  /** Completes a slice that has no items left. */
  skip(): void {
    this.wait.completeOne();
  }
}

const errorMessages = {
  not_found: "no such task",
  lease_lost: "the lease has expired, another worker holds it, or the task is already settled",
};

class SettleResultColumns extends ItemResults implements SettleResults {
  readonly times: Float64Array;
  readonly endings: Uint8Array;

  constructor(count: number, rejected: RejectedItems | null) {
    super(count, rejected);
    this.times = new Float64Array(count);
    this.endings = new Uint8Array(count);
  }

  error(i: number): QueueError | undefined {
    const code = this.codes[i] as number;
    if (code === 0) return undefined;
    return this.failureOf(i) ?? errorOfCode(code, errorMessages);
  }
}
