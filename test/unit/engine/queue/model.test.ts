/**
 * After any sequence of operations, the state machine returns the same results as the naive model,
 * its rows and counters are consistent, and a crash changes nothing. Half of the sequences evict
 * blocks and index windows immediately, so that every read goes through the store.
 */

import assert from "node:assert/strict";
import { it } from "node:test";
import * as fc from "fast-check";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { storedRecords } from "../../../../src/engine/queue/commands/update.ts";
import { maxAttemptsAt } from "../../../../src/engine/queue/rules.ts";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { RecordCursor } from "../../../../src/engine/queue/state/task-record.ts";
import { limitKey } from "../../../../src/server/features/limits/limiter.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { iterations } from "../../../prerequisites.ts";
import { Engine, type EngineOptions } from "./engine.ts";
import { Model } from "./model/model.ts";
import type { ModelQueue } from "./model/task.ts";
import type { Op } from "./ops.ts";
import { recordsOf } from "./ops.ts";
import {
  type Event,
  type Step,
  steps,
  toOp,
  withMoreLeases,
  withOpenBlocks,
  withPrefetch,
} from "./sequences.ts";

const startMs = 1_700_000_000_000;

const tiny: EngineOptions = { readAhead: { readyRows: 1, dueRows: 2 }, evictBytes: 0 };
const some: EngineOptions = { readAhead: { readyRows: 3, dueRows: 3 }, evictBytes: 2_000 };
const plenty: EngineOptions = { readAhead: { readyRows: 512, dueRows: 2048 }, evictBytes: 1e9 };

/** Claims all remaining tasks, which compares the order of every queue. */
const drain: readonly Op[] = ["acme", "bolt"].map((tenant) => ({
  kind: "claim",
  tenant,
  queues: null,
  count: 1000,
  bytesMax: 1e8,
  leaseMs: 1000,
  worker: "w9",
}));

class Pair {
  readonly engine: Engine;
  readonly model = new Model();
  /** Last lease token of each claimed task. */
  private readonly tokens = new Map<string, number>();
  /** The keyed tasks that joined the block of an earlier log entry. */
  readonly joins = new Set<string>();
  private now = startMs;

  private readonly adapt: (op: Op) => Op;

  /** @param adapt - replaces the operations that the run must not contain */
  constructor(options: EngineOptions, adapt = (op: Op) => op) {
    this.adapt = adapt;
    this.engine = new Engine(options);
  }

  async runScenario(all: readonly Step[]): Promise<void> {
    for (let i = 0; i < all.length;) {
      // The operations of one entry are planned together: they see the model as it was before the
      // entry.
      const first = all[i] as Step;
      const entry = [first];
      for (i++; i < all.length && entry.length < 4 && (all[i] as Step).joined; i++) {
        entry.push(all[i] as Step);
      }
      this.now += first.dt;
      await this.before(first.event);
      const ops: Op[] = [];
      for (const step of entry)
        ops.push(this.adapt(toOp(step, this.model, this.tokens, ops.length)));
      await this.run(ops);
      for (const op of ops) if (op.kind === "setAllocation") await this.endRecount(op);
      await this.after(first.event);
    }
    await this.run(drain);
    this.engine.checkpoint();
    this.engine.check();
  }

  private async run(ops: readonly Op[]): Promise<void> {
    const outcomes = await this.engine.run(this.now, ops);
    const { index } = this.engine;
    const wanted = ops.map((op, offset) => this.model.apply(op, this.now, index, offset));
    assert.deepEqual(outcomes, wanted, JSON.stringify(ops));
    for (const outcome of wanted) {
      if (outcome.kind !== "claimed") continue;
      for (const { key, offset, token } of outcome.grants)
        this.tokens.set(`${key} ${offset}`, token);
    }
    this.compare();
  }

  /** Does what the allocator does after an allocation. The model does not know a recount's number. */
  private async endRecount({ tenant, name }: { tenant: string; name: string }): Promise<void> {
    const limit = limitersOf(this.engine.state).limits.get(limitKey(tenant, name));
    if (!limit?.allocation || (limit.recount === 0 && limit.keyRecounts.size === 0)) return;
    const { allocation, recount } = limit;
    const keys = [...limit.keyRecounts];
    await this.run([{ kind: "endRecount", tenant, name, id: allocation.id, recount, keys }]);
  }

  private async before(event: Event): Promise<void> {
    const { engine } = this;
    engine.landDuringRead = event === "race";
    if (event === "begin" || event === "race") engine.beginCheckpoint();
    if (event === "land") engine.landCheckpoint();
  }

  private async after(event: Event): Promise<void> {
    const { engine } = this;
    if (event === "checkpoint") engine.checkpoint();
    if (event === "crash" || event === "crashLanded") await engine.crash(event === "crashLanded");
    if (event !== "none") engine.check();
  }

  /** Compares every task, every count and every cursor. */
  private compare(): void {
    const { engine, model } = this;
    const counts = new Map<ModelQueue, number[]>();
    for (const task of model.tasks()) {
      const found = engine.find(task.name);
      assert.ok(found, "the task exists");
      const { block, offset } = found;
      assert.deepEqual(
        [block.key, offset, block.createdAtOf(offset), block.eraseAt],
        [task.block.key, task.offset, task.createdAt, task.block.eraseAt],
      );
      if (block.ids !== null && task.createdAt > block.createdAt) this.joins.add(task.name.key);
      const got = [
        block.get(col.STATE, offset),
        block.get(col.ATTEMPTS, offset),
        maxAttemptsAt(block, offset),
        engine.state.wall.queueTimeOfDue(block.get(col.DUE, offset)),
        block.get(col.TOKEN, offset),
        block.workerOf(offset),
        block.get(col.LEASE, offset),
        block.get(col.UPDATED, offset),
        block.get(col.ABANDONS, offset),
        engine.state.wall.queueTimeOfDue(block.getOptional(col.START_BY, offset)),
        block.getOptional(col.CRASHES, offset),
        block.priorityOf(offset),
        block.getOptional(col.FAILURE_REASON, offset),
      ];
      const { state, attempts, max, due, token, worker, updated, abandons } = task;
      const { leaseMs, startBy, crashes, priority } = task;
      const want = [state, attempts, max, due, token, worker, leaseMs, updated, abandons];
      want.push(startBy, crashes, priority, task.reason);
      assert.deepEqual(got, want, `task ${offset}`);
      if (task.spec.size === undefined) {
        const cursor = new RecordCursor(storedRecords(engine.state, block));
        for (let i = 0; i <= offset; i++) cursor.next();
        const record = cursor.records.subarray(cursor.at - cursor.size, cursor.at);
        assert.ok(record.equals(recordsOf([task.spec])), `the record of task ${offset}`);
      }
      assert.deepEqual(
        engine.trace(block, offset),
        task.trace,
        "the result or error of the last settle",
      );
      const { queue } = task.block;
      const row = counts.get(queue) ?? [0, 0, 0, 0, 0, 0, 0, 0, 0];
      row[state] = (row[state] as number) + 1;
      counts.set(queue, row);
    }
    for (const queue of model.queues) {
      const row = counts.get(queue) ?? [];
      const [, delayed = 0, , ready = 0, leased = 0, completed = 0, failed = 0] = row;
      const [canceled = 0, expired = 0] = row.slice(taskState.canceled);
      const ended = completed + canceled + expired;
      const got = engine.counts(queue.tenant, queue.name);
      assert.deepEqual(got, { ready, delayed, leased, failed, ended }, queue.name);
    }
    for (const [tenant, cursors] of model.cursors)
      assert.deepEqual(engine.state.tenants.get(tenant)?.cursors, cursors, "the cursors");
    for (const { tenant, name, turns = null } of model.queues)
      assert.deepEqual(engine.state.findQueue(tenant, name)?.turns ?? null, turns, "the turns");
  }
}

function property(name: string, options: EngineOptions, runs: number): void {
  it(name, async () => {
    const any = fc.property(steps(50), (all) => new Pair(options).runScenario(all));
    const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(runs));
    await fc.assert(any, { numRuns });
  });
}

property("agrees with the model when nothing stays in memory", tiny, 1000);
property("agrees with the model when some blocks stay in memory", some, 700);
property("agrees with the model when all stays in memory", plenty, 500);

it("agrees with the model when most tasks are keyed and share open blocks", async () => {
  let joins = 0;
  const any = fc.property(steps(60), fc.constantFrom(tiny, some, plenty), async (all, options) => {
    const pair = new Pair(options);
    await pair.runScenario(all.map(withOpenBlocks));
    joins += pair.joins.size;
  });
  const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(700));
  await fc.assert(any, { numRuns });
  assert.ok(joins > numRuns / 2, `${joins} tasks joined a block`);
});

/**
 * Removes what blocks single keys. A key on disk is found to be blocked only when a claim reaches
 * it, so it keeps a place that it loses in the model. See parked-keys.test.ts for those rules.
 */
function withoutKeyRules(op: Op): Op {
  const isKeyRule = op.kind === "setLimitKey" || (op.kind === "setLimit" && op.settings?.perKey);
  if (isKeyRule) return { kind: "openLimits" };
  if (op.kind !== "setQueue" || op.settings === null) return op;
  const { keyBreakerFailures: _, keyWeights, ...settings } = op.settings;
  const weights = keyWeights?.filter((text) => !text.endsWith("=0"));
  return { ...op, settings: { ...settings, ...(weights && { keyWeights: weights }) } };
}

it("agrees with the model when keys are parked on disk", async (t) => {
  const { residentKeys } = constants;
  t.after(() => void Object.assign(constants, { residentKeys }));
  const any = fc.property(
    steps(50),
    fc.nat(2),
    fc.constantFrom(tiny, plenty),
    (all, max, options) => {
      Object.assign(constants, { residentKeys: max });
      return new Pair(options, withoutKeyRules).runScenario(all);
    },
  );
  const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(500));
  await fc.assert(any, { numRuns });
});

it("agrees with the model when workers prefetch tasks and return them", async (t) => {
  const { residentKeys } = constants;
  t.after(() => void Object.assign(constants, { residentKeys }));
  let returns = 0;
  const any = fc.property(
    steps(60),
    fc.constantFrom(tiny, some, plenty),
    fc.constantFrom(residentKeys, residentKeys, 0, 1),
    fc.boolean(),
    async (all, options, max, sharesBlocks) => {
      Object.assign(constants, { residentKeys: max });
      const adapt = (op: Op) => withPrefetch(max < residentKeys ? withoutKeyRules(op) : op);
      const pair = new Pair(options, adapt);
      const changed = all.map(withMoreLeases);
      await pair.runScenario(sharesBlocks ? changed.map(withOpenBlocks) : changed);
      returns += pair.model.returns;
    },
  );
  const numRuns = Number(process.env["QUEUE_RUNS"] ?? iterations(700));
  await fc.assert(any, { numRuns });
  assert.ok(returns > numRuns / 2, `${returns} tasks regained their places`);
});

it("counts a schedule's task as running again after a retry", async () => {
  const step = { a: 0, b: 0, c: 0, d: 0, dt: 0, event: "none", joined: false } as const;
  await new Pair(plenty).runScenario([
    { ...step, action: 36, b: 5, c: 183 },
    { ...step, action: 38, c: 126 },
    { ...step, action: 0 },
    { ...step, action: 32, a: 33, b: 138, joined: true },
    { ...step, action: 38, c: 29 },
    { ...step, action: 0 },
  ]);
});

it("counts a retried task that its schedule has already seen finish", async () => {
  const step = { a: 0, b: 0, c: 0, d: 0, dt: 0, event: "none", joined: false } as const;
  const setWithOverlapCancel = { ...step, action: 36, b: 5, c: 183 };
  const runTwice = { ...step, action: 38, c: 126 };
  const runOnce = { ...step, action: 38, c: 29 };
  const retryFirst = { ...step, action: 32, a: 33, b: 138 };
  await new Pair(plenty).runScenario([
    setWithOverlapCancel,
    runTwice,
    runOnce,
    retryFirst,
    runOnce,
  ]);
});

it("groups the tasks of an open block that were nacked in reverse order", async () => {
  const step = { a: 0, b: 0, c: 0, d: 0, dt: 0, event: "none", joined: false } as const;
  const all = [
    { ...step, action: 0, a: 156, b: 1, d: 102 },
    { ...step, action: 9, c: 1 },
    { ...step, action: 18, b: 9, c: 99, d: 1 },
    { ...step, action: 0, b: 41, c: 5 },
  ];
  await new Pair(plenty).runScenario(all.map(withOpenBlocks));
});
