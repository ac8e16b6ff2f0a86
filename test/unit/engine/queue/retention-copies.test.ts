/** Retention rows that hold a copy of their block. `Engine.check` compares each with its original. */
import { deepEqual, equal, ifError, ok } from "node:assert/strict";
import { it } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { taskState } from "../../../../src/engine/queue/state/block.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { defaultSettings } from "../../../../src/engine/queue/state/state.ts";
import { BacklogReader } from "../../../../src/engine/shard/backlog-reader.ts";
import { RecordReader } from "../../../../src/engine/shard/record-reader.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op } from "./ops.ts";

const start = 1_700_000_000_000;
const afterRetention = start + defaultSettings.failedRetentionMs + 120_000;
const mail = { tenant: "acme", queue: "mail" } as const;
const count = 200;
const taskOf = (n: number) => ({ key: blockKeyOf(n, true), offset: 0 });
const expire: Op = { kind: "expire", limit: 1000 };

/** Returns an engine whose store has failed tasks with random ids, and whose memory has none. */
async function withFailed(): Promise<Engine> {
  const engine = new Engine({ readAhead: { readyRows: 64, dueRows: 64 }, evictBytes: 1e9 });
  const tasks = [{ payload: "{}", max: 1, delayMs: 0, runAtMs: 0 }];
  const create = (n: number): Op => {
    return { kind: "create", ...mail, priority: 0, key: taskOf(n).key, tasks };
  };
  const claim = { queues: ["mail"], count, bytesMax: 1e8, leaseMs: 1000, worker: "w" };
  await engine.run(start, [
    ...Array.from({ length: count }, (_, n) => create(n)),
    { kind: "claim", tenant: "acme", ...claim },
  ]);
  await engine.run(start + 1000, [expire]);
  engine.checkpoint();
  await engine.crash(false);
  return engine;
}

function copiesIn({ kv: { rows } }: Engine): number {
  const keys = Array.from({ length: rows.size }, (_, i) => rows.keyAt(i));
  return keys.filter((key) => key[0] === prefixes.retention && rows.get(key)?.length).length;
}

it("expiry reads no block row of a task with a random id", async () => {
  const engine = await withFailed();
  const before = engine.kv.reads;
  deepEqual(await engine.run(afterRetention, [expire]), [{ kind: "expired", count, more: false }]);
  ok(engine.kv.reads - before < 10, `${engine.kv.reads - before} reads`);
  engine.checkpoint();
  engine.check();
  equal(copiesIn(engine), 0);
});

for (const checkpoint of ["none", "in flight", "completing during the read"] as const) {
  it(`a copy does not undo a purge or a retry (checkpoint: ${checkpoint})`, async () => {
    const engine = await withFailed();
    await engine.run(start + 2000, [
      { kind: "purge", ...mail, ids: [taskOf(0)], states: 1 << taskState.failed },
      { kind: "retry", ...mail, ids: [taskOf(1)] },
    ]);
    if (checkpoint !== "none") engine.beginCheckpoint();
    engine.landDuringRead = checkpoint === "completing during the read";
    const outcomes = await engine.run(afterRetention, [expire]);
    deepEqual(outcomes, [{ kind: "expired", count: count - 2, more: false }]);
    deepEqual([...engine.state.blocks.keys()], [taskOf(1).key]);
    engine.checkpoint();
    engine.check();
  });
}

for (const isPurged of [false, true]) {
  it(`a background read loads copies unless they are stale (purged: ${isPurged})`, async () => {
    const engine = await withFailed();
    await engine.run(afterRetention, [{ kind: "expire", limit: 1 }]);
    const { state, kv } = engine;
    const host = { state, kv, records: new RecordReader(state, kv, 0), leads: false };
    const limits = { readyRows: count, dueRows: count };
    const before = kv.reads;
    let arrive = (): void => undefined;
    const range = kv.range.bind(kv);
    kv.range = async (bounds) => {
      const rows = await range(bounds);
      await new Promise<void>((resolve) => {
        arrive = resolve;
      });
      return rows;
    };
    new BacklogReader({ ...host, fail: ifError }, limits).readExpiring();
    const ids = Array.from({ length: isPurged ? count : 0 }, (_, n) => taskOf(n));
    if (isPurged) {
      const states = 1 << taskState.failed;
      await engine.run(afterRetention, [{ kind: "purge", ...mail, ids, states }]);
      engine.checkpoint();
    }
    await nextIteration();
    arrive();
    await nextIteration();
    equal(state.blocks.size, isPurged ? 0 : count - 1);
    if (!isPurged) equal(kv.reads - before, 1);
    engine.check();
  });
}
