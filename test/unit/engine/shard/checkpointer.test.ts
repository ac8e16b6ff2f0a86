import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { defaultBudget } from "../../../../src/common/base/constants/budget.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { TaskBlock, taskState } from "../../../../src/engine/queue/state/block.ts";
import { Tenant } from "../../../../src/engine/queue/state/queue.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { evictFinished } from "../../../../src/engine/shard/checkpoint.ts";
import { Checkpointer } from "../../../../src/engine/shard/checkpointer.ts";
import { PayloadCache } from "../../../../src/engine/shard/record-reader.ts";
import type { KvBatch } from "../../../../src/engine/storage/kv.ts";

import { moduleRegistry } from "../../../../src/server/node/features.ts";

let nowMs: number;
/** The time to write one row, ms. */
let rowMs: number;
let turns: (() => void)[];
let timers: (() => void)[];
let retainedLog: "none" | "needed" | "unneeded";
let written: number;
let state: State;
let checkpointer: Checkpointer;

beforeEach(() => {
  nowMs = 0;
  rowMs = 0;
  turns = [];
  timers = [];
  retainedLog = "none";
  written = 0;
  state = moduleRegistry.createState(true);
  for (const name of ["a", "b"]) state.tenants.set(name, new Tenant(name));
  const takeTime = () => {
    nowMs += rowMs;
  };
  const batch = { put: takeTime, del: takeTime } as unknown as KvBatch;
  checkpointer = new Checkpointer({
    state,
    clock: { monotonicMs: () => nowMs, wallMs: () => 0 },
    timers: {
      soon: (callback) => turns.push(callback),
      after: (_ms, callback) => {
        timers.push(callback);
        return { cancel: () => undefined };
      },
    },
    budget: defaultBudget.shard,
    payloads: new PayloadCache(1),
    boundary: () => ({ index: 1, term: 1 }),
    compactLog: () => undefined,
    retainedLog: () => retainedLog,
    saved: () => undefined,
    resume: () => undefined,
    write: (fill, done) => {
      written++;
      fill(batch);
      done();
    },
  });
});

function change(rows: number): void {
  for (let i = 0; i < rows; i++) state.overlay.put(`x${i}`, Buffer.alloc(1));
  checkpointer.poll();
}

test("checkpoints are larger with a single tenant", () => {
  state.tenants.delete("b");
  change(constants.checkpointOpsSingleTenant - 1);
  assert.equal(written, 0);
  change(constants.checkpointOpsSingleTenant);
  assert.equal(written, 1);
});

test("a checkpoint is due after 2,000 rows, or fewer if rows are slow to write", () => {
  change(constants.checkpointOps - 1);
  assert.equal(written, 0);
  rowMs = 0.02;
  change(constants.checkpointOps);
  assert.equal(written, 1);
  change(constants.checkpointOpsMin);
  assert.equal(written, 2);
});

test("long-lived rows are saved in small batches", () => {
  state.lastingRows = constants.checkpointLongLivedRows - 1;
  change(1);
  assert.equal(written, 0);
  state.lastingRows++;
  change(1);
  assert.deepEqual([written, state.lastingRows], [1, 0]);
});

test("a checkpoint follows when the open blocks were closed for their size", () => {
  state.openBlocks.awaitsCheckpoint = true;
  change(1);
  change(1);
  assert.equal(written, 1);
});

test("a slow checkpoint uses up its event-loop iteration", () => {
  change(constants.checkpointOps);
  assert.equal(checkpointer.usedIteration, false);
  rowMs = 0.02;
  change(constants.checkpointOps);
  assert.equal(checkpointer.usedIteration, true);
  for (const turn of turns) turn();
  assert.equal(checkpointer.usedIteration, false);
});

test("saved blocks are evicted when they exceed the memory limit", () => {
  const run = { dirty: false, saved: true, generation: 0, memoryBytes: constants.windowBytes + 1 };
  state.blocks.set("k", run as TaskBlock);
  state.blockBytes = run.memoryBytes;
  checkpointer.poll();
  assert.deepEqual([state.blocks.size, state.blockBytes], [0, 0]);
});

function addBlock(key: string, taskStates: readonly number[]): TaskBlock {
  const count = taskStates.length;
  const block = new TaskBlock({
    key,
    count,
    queue: state.findQueue("a", "q") ?? state.addQueue("a", "q"),
    priority: 0,
    createdAt: 0,
    capacity: count,
    isRepeatable: false,
    columns: state.columns.allocate(count),
    ids: null,
    recordBytes: 0,
  });
  block.columns.set(taskStates);
  state.addBlock(block);
  state.touch(block);
  return block;
}

function saveAll(): void {
  state.lastingRows = constants.checkpointLongLivedRows;
  change(1);
}

test("a block whose tasks have all finished is evicted as soon as it is saved", () => {
  addBlock("finished", [taskState.completed, taskState.removed, taskState.failed]);
  const { memoryBytes } = addBlock("leased", [taskState.leased, taskState.completed]);
  checkpointer.poll();
  assert.equal(state.blocks.size, 2);
  saveAll();
  assert.deepEqual([[...state.blocks.keys()], state.blockBytes], [["leased"], memoryBytes]);
});

test("a finished block stays if it has changed or been replaced since its checkpoint", () => {
  const saved = ["changed", "saving", "replaced"].map((key) => addBlock(key, [taskState.failed]));
  const [, saving, replaced] = saved as [TaskBlock, TaskBlock, TaskBlock];
  Object.assign(saving, { dirty: false, generation: 2 });
  replaced.dirty = false;
  state.dropBlock(replaced);
  addBlock("replaced", [taskState.ready]);
  evictFinished(state, saved, constants.windowBytes, 1);
  assert.equal(state.blocks.size, 3);
});

test("a waiting block does not keep its slab alive long after its neighbors were evicted", () => {
  addBlock("waiting", [taskState.delayed]);
  const finished = new Array<number>(256).fill(taskState.completed);
  let evictedBytes = 0;
  for (let i = 0; state.blocks.has("waiting"); i++) {
    assert.ok(evictedBytes < 2 * constants.windowBytes);
    evictedBytes += addBlock(`${i}`, finished).memoryBytes;
    saveAll();
  }
  assert.ok(evictedBytes > constants.windowBytes);
});

test("a quiet shard writes checkpoints for as long as its log has entries that nobody needs", () => {
  const waitAndCount = () => {
    const before = written;
    for (let i = 0; i < 4; i++) {
      nowMs += constants.logTrimMs;
      for (const callback of timers.splice(0)) callback();
    }
    return written - before;
  };
  retainedLog = "needed";
  checkpointer.poll();
  assert.equal(waitAndCount(), 0);
  retainedLog = "unneeded";
  assert.ok(waitAndCount() >= 2);
  retainedLog = "none";
  waitAndCount();
  assert.equal(waitAndCount(), 0);
});
