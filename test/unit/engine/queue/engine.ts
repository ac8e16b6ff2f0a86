/**
 * Runs the queue as the shard does, but under a test's control: entries are encoded and decoded,
 * and needed rows are loaded. The test decides when a checkpoint begins and when it is written. A
 * crash leaves only the store and the log.
 */
import assert from "node:assert/strict";
import { toLogIndex } from "../../../../src/common/base/brand.ts";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { Applier, beginEntry } from "../../../../src/engine/queue/apply.ts";
import { EntryReader, EntryWriter } from "../../../../src/engine/queue/command-codec.ts";
import { readResultRow } from "../../../../src/engine/queue/commands/settle-groups.ts";
import { checkInvariants, exportRows } from "../../../../src/engine/queue/invariants.ts";
import type { Prefetch } from "../../../../src/engine/queue/prefetch.ts";
import {
  col,
  hasTask,
  leaseExpiredResult,
  type TaskBlock,
  taskState,
} from "../../../../src/engine/queue/state/block.ts";
import { decodeBlock } from "../../../../src/engine/queue/state/block-codec.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { resultKey, type State } from "../../../../src/engine/queue/state/state.ts";
import { evictBlocks, putCheckpoint, readState } from "../../../../src/engine/shard/checkpoint.ts";
import { prefetchRows, type ReadAhead } from "../../../../src/engine/shard/prefetch.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import type { Trace } from "./model/task.ts";
import { type Op, type Outcome, type TaskName, toCommand, toOutcome } from "./ops.ts";
import { type TestBatch, TestKv } from "./test-kv.ts";

export interface EngineOptions {
  readonly readAhead: ReadAhead;
  /** The bytes of blocks that stay in memory after a checkpoint is written. */
  readonly evictBytes: number;
}

interface LogEntry {
  readonly data: Buffer;
  readonly outcomes: readonly Outcome[];
}

/**
 * More prefetch rounds than any test command needs, so that a command that never has enough data
 * fails instead of hanging.
 */
const loadRoundsMax = 2_000;

/** Returns the bytes by tenant and pool, except for progress reports, which are not stored. */
export function chargesOf({ memory }: Pick<State, "memory">): Record<string, number> {
  const charges: Record<string, number> = {};
  for (const [tenant, { byPool }] of memory.tenants) {
    for (const [{ name }, bytes] of byPool) {
      if (bytes !== 0 && name !== "progress") charges[`${tenant} ${name}`] = bytes;
    }
  }
  return charges;
}

const leaderJobs = moduleRegistry.modules.flatMap(({ leaderJob }) => leaderJob ?? []);

/** Returns a function that asserts that every job that is due earlier than now has been woken. */
function watchJobs(state: State, timeMs: number): () => void {
  const now = { queueMs: timeMs, wallMs: timeMs };
  const jobs = leaderJobs.map((job) => {
    return { job, watched: job.watches(state), waitMs: job.wait(state, now) };
  });
  const { featureLevel } = state.counters;
  state.woken.clear();
  return () => {
    // The scheduler asks every job after a change of the level.
    if (state.counters.featureLevel !== featureLevel) return;
    const asleep = jobs.filter(({ watched }) => watched !== null && !state.woken.has(watched));
    for (const { job, waitMs } of asleep) {
      if (waitMs > 0 && job.wait(state, now) < waitMs) assert.fail(`not woken: ${job.wait}`);
    }
  };
}

export class Engine {
  readonly kv = new TestKv();
  state = moduleRegistry.createState(true);
  readonly options: EngineOptions;
  readonly log: LogEntry[] = [];
  private applier = new Applier(this.state, moduleRegistry);
  private pending: { readonly batch: TestBatch; readonly generation: number } | null = null;
  /** The last checkpoint that began; `durable` is the last one that was written. */
  private generation = 0;
  private durable = 0;
  private loading = false;
  /** Writes the pending checkpoint in the middle of the next read. */
  landDuringRead = false;

  constructor(options: EngineOptions) {
    this.options = options;
    this.state.readStored = (key) => this.kv.rows.get(key);
  }

  /** Log index of the last entry. */
  get index(): number {
    return this.log.length;
  }

  /** Runs the operations as one log entry. */
  async run(timeMs: number, ops: readonly Op[]): Promise<Outcome[]> {
    const writer = new EntryWriter(moduleRegistry, timeMs, 256);
    for (const op of ops) writer.add(toCommand(op));
    return this.append(writer.finish());
  }

  /** Appends an entry to the log and applies it. */
  async append(data: Buffer): Promise<Outcome[]> {
    const outcomes = await this.applyEntry(data, this.index + 1);
    this.log.push({ data, outcomes });
    this.evict();
    return outcomes;
  }

  private async applyEntry(data: Buffer, index: number): Promise<Outcome[]> {
    const entry = new EntryReader(moduleRegistry, data);
    const checkJobs = watchJobs(this.state, entry.timeMs);
    beginEntry(this.state, entry.timeMs);
    const outcomes: Outcome[] = [];
    for (;;) {
      await this.load(() => this.applier.runFollowUps(), "a workflow");
      const { position: offset } = entry;
      const command = entry.next();
      if (!command) break;
      await this.load(() => this.applier.prefetch(command), command.kind);
      outcomes.push(toOutcome(this.applier.apply(command, toLogIndex(index), offset)));
    }
    checkJobs();
    return outcomes;
  }

  private async load(findNeeds: () => Prefetch[] | null, what: string): Promise<void> {
    for (let round = 0; ; round++) {
      assert.ok(round < loadRoundsMax, `${what} never has enough data`);
      const missing = findNeeds();
      if (!missing) break;
      if (this.landDuringRead) this.kv.duringRead = () => this.landCheckpoint();
      this.loading = true;
      await prefetchRows(this.state, this.kv, missing, this.options.readAhead);
    }
    this.loading = false;
    this.kv.duringRead = null;
  }

  beginCheckpoint(): void {
    if (this.pending) return;
    const batch = this.kv.batch();
    const applied = { index: this.index, term: 1 };
    putCheckpoint(this.state, batch, applied, ++this.generation, new ByteWriter(256));
    this.pending = { batch, generation: this.generation };
  }

  landCheckpoint(): void {
    if (!this.pending) return;
    const { batch, generation } = this.pending;
    batch.land();
    this.pending = null;
    this.durable = generation;
    this.state.overlay.thaw();
    this.evict();
  }

  private evict(): void {
    // No checkpoint may begin between a command's loading and its apply.
    if (this.loading) return;
    evictBlocks(this.state, this.options.evictBytes, this.durable);
    this.state.windows.evict(this.options.evictBytes);
  }

  checkpoint(): void {
    this.landCheckpoint();
    this.beginCheckpoint();
    this.landCheckpoint();
  }

  /**
   * Simulates a crash and a restart.
   * @param landed - whether the pending checkpoint was written
   * @param charged - the charges to expect afterwards
   */
  async crash(landed: boolean, charged = chargesOf(this.state)): Promise<void> {
    if (landed) this.pending?.batch.land();
    await this.open();
    assert.deepEqual(chargesOf(this.state), charged, "a restart charges the same memory");
  }

  /** Reads the state from the store, and applies the log entries after it. */
  async open(): Promise<void> {
    this.pending = null;
    this.generation = 0;
    this.durable = 0;
    const first = { compactedIndex: 0, compactedTerm: 0 };
    const { state, applied } = await readState(this.kv, first, moduleRegistry, this.state.home);
    this.state = state;
    this.applier = new Applier(state, moduleRegistry);
    for (let i = applied.index; i < this.log.length; i++) {
      const { data, outcomes } = this.log[i] as LogEntry;
      assert.deepEqual(await this.applyEntry(data, i + 1), outcomes, `replay of entry ${i + 1}`);
    }
  }

  /** Every row that a checkpoint would leave in the store now. Does not change the state. */
  exported(): Map<string, Uint8Array> {
    const { rows } = this.kv;
    const stored: [string, Uint8Array][] = [];
    for (let i = 0; i < rows.size; i++) {
      const key = rows.keyAt(i);
      stored.push([key, rows.get(key) as Buffer]);
    }
    return exportRows(this.state, stored, moduleRegistry);
  }

  check(): void {
    checkInvariants(this.state, this.exported(), moduleRegistry);
  }

  /** Returns the current state of a block, without loading it into memory. */
  peek(key: string): TaskBlock | undefined {
    const inMemory = this.state.block(key);
    if (inMemory) return inMemory;
    if (this.state.isKnownAbsent(key)) return undefined;
    const row = this.kv.rows.get(prefixes.block + key);
    return row && decodeBlock(key, row, (id) => this.state.queues.get(id));
  }

  /** Returns the place of a task, whose block is that of `peek`; undefined if there is no such task. */
  find({ key, offset: named }: TaskName): { block: TaskBlock; offset: number } | undefined {
    const { blockKey, offset } = this.state.ids.locate({ blockKey: key, offset: named });
    const block = this.peek(blockKey);
    return hasTask(block, offset) ? { block, offset } : undefined;
  }

  /** The result or error of the task's last settle. */
  trace(block: TaskBlock, offset: number): Trace | null {
    const reference = block.get(col.RESULT, offset);
    if (reference === 0) return null;
    if (reference === leaseExpiredResult) return { op: "expired", result: null, error: "" };
    const key = resultKey(Math.floor(reference / 256));
    const row = this.state.overlay.get(key) ?? this.kv.rows.get(key);
    assert.ok(row, "the result row exists");
    const found = readResultRow(Buffer.from(row), reference % 256);
    const ops = { 1: "complete", 2: "fail", 3: "nack", 7: "postpone" } as const;
    return {
      op: ops[found.op as keyof typeof ops],
      result: found.result?.toString() ?? null,
      error: found.error?.toString() ?? "",
    };
  }

  /** Counts a queue's stored tasks by state name. */
  counts(tenant: string, name: string): Record<string, number> {
    const queue = this.state.findQueue(tenant, name);
    if (!queue) return {};
    const { delayed, leased, failed, ended } = queue;
    return { ready: queue.readyTotal, delayed, leased, failed, ended };
  }
}

export const stateNames = Object.keys(taskState);
