import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { defaultBudget } from "../../../src/base/constants/budget.ts";
import { constants } from "../../../src/base/constants/index.ts";
import { schedulesOf } from "../../../src/features/schedules/state.ts";
import { moduleRegistry, shardHooks } from "../../../src/node/features.ts";
import type { TaskBlock } from "../../../src/queue/state/block.ts";
import { Tenant } from "../../../src/queue/state/queue.ts";
import type { State } from "../../../src/queue/state/state.ts";
import { Checkpointer } from "../../../src/shard/checkpointer.ts";
import { PayloadCache } from "../../../src/shard/record-reader.ts";
import type { KvBatch } from "../../../src/storage/kv.ts";

let nowMs: number;
/** The time to write one row, ms. */
let rowMs: number;
let turns: (() => void)[];
let written: number;
let suggested: number;
let state: State;
let checkpointer: Checkpointer;

beforeEach(() => {
  nowMs = 0;
  rowMs = 0;
  turns = [];
  written = 0;
  suggested = 0;
  state = moduleRegistry.createState(true);
  for (const name of ["a", "b"]) state.tenants.set(name, new Tenant(name));
  const takeTime = () => {
    nowMs += rowMs;
  };
  const batch = { put: takeTime, putUpgraded: takeTime, del: takeTime } as unknown as KvBatch;
  checkpointer = new Checkpointer({
    state,
    clock: { monotonicMs: () => nowMs, wallMs: () => 0 },
    timers: {
      soon: (callback) => turns.push(callback),
      after: () => ({ cancel: () => undefined }),
    },
    collector: { suggest: () => suggested++ },
    hooks: shardHooks,
    budget: defaultBudget.shard,
    payloads: new PayloadCache(1),
    boundary: () => ({ index: 1, term: 1 }),
    compactLog: () => undefined,
    saved: () => undefined,
    resume: () => undefined,
    isWriting: () => false,
    writeNow: () => {
      written++;
      checkpointer.maybePut(batch)?.();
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

test("only a small checkpoint with many schedules suggests a garbage collection", () => {
  state.lastingRows = constants.checkpointLongLivedRows;
  change(1);
  schedulesOf(state).size = 10_000;
  change(constants.checkpointOps);
  state.dirtyBytes = constants.checkpointBytes;
  change(1);
  assert.deepEqual([written, suggested], [3, 0]);
  state.lastingRows = constants.checkpointLongLivedRows;
  change(1);
  assert.deepEqual([written, suggested], [4, 1]);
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
