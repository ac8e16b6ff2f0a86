/** A retry selects tasks by the time at which they finished. */
import { deepEqual } from "node:assert/strict";
import { test } from "node:test";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op, type TaskName } from "./ops.ts";

const tenant = "acme";
const queue = "mail";
const count = 12;

async function runScenario(seed: number): Promise<void> {
  const random = createSeededRandom(seed);
  const below = (max: number) => Math.floor(random.unit() * max);
  const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  let now = 1_000_000;
  const run = async (op: Op) => (await engine.run(now, [op]))[0];
  const key = blockKeyOf(1, false);
  const task = { payload: "{}", max: 3, delayMs: 0, runAtMs: 0 };
  const tasks = Array.from({ length: count }, () => task);
  await run({ kind: "create", tenant, queue, priority: 0, key, tasks });
  const claim = { count: count - 2, bytesMax: 1e6, leaseMs: 1e6, worker: "w" };
  const claimed = await run({ kind: "claim", tenant, queues: null, ...claim });
  const token = claimed?.kind === "claimed" ? (claimed.grants[0]?.token ?? 0) : 0;
  const ended = new Map<number, number>();
  for (let offset = 0; offset < count - 4; offset++) {
    now += below(100);
    const item = { key, offset, op: "complete", token, ms: 0, result: null, error: "" } as const;
    await run({ kind: "settle", tenant, worker: "w", items: [item] });
    ended.set(offset, now);
  }
  const before = new Map(Array.from({ length: count }, (_, i) => [i, stateOf(engine, key, i)]));
  // Some ranges include the time of the claim too.
  const fromMs = 999_800 + below(600);
  const toMs = fromMs + below(600);
  now += 1_000;
  const ids: TaskName[] = Array.from({ length: count }, (_, offset) => ({ key, offset }));
  await run({ kind: "retry", tenant, queue, ids, states: 0x1ff, fromMs, toMs });
  engine.check();
  for (const [offset, state] of before) {
    const finishedMs = ended.get(offset) ?? 0;
    const isSelected = finishedMs >= fromMs && finishedMs <= toMs;
    deepEqual(stateOf(engine, key, offset), isSelected ? taskState.ready : state, `task ${offset}`);
  }
}

function stateOf(engine: Engine, key: string, offset: number): number | undefined {
  return engine.peek(key)?.get(col.STATE, offset);
}

test("exactly the tasks that finished within the time range are retried", async () => {
  for (let seed = 1; seed <= 60; seed++) {
    await runScenario(seed).catch((error: unknown) => {
      throw new Error(`retry, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});
