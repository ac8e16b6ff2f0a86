/**
 * Covers what short random sequences do not reach: deep backlogs, many changes between two
 * checkpoints, and rows that belong to no block.
 */
import assert from "node:assert/strict";
import { it } from "node:test";
import { InvariantError } from "../../../../src/common/base/assert.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op, type Outcome, type TaskName } from "./ops.ts";

const tiny = { readAhead: { readyRows: 64, dueRows: 64 }, evictBytes: 0 };
const start = 1_700_000_000_000;
const mail = { tenant: "acme", queue: "mail" } as const;

function createOp(n: number, count: number, delayMs = 0): Op {
  const task = { payload: "{}", max: 1, delayMs, runAtMs: 0 };
  const tasks = Array.from({ length: count }, () => task);
  return { kind: "create", ...mail, priority: 0, key: blockKeyOf(n, false), tasks };
}

/** Creates all blocks in one log entry. */
async function createBlocks(engine: Engine, blocks: number, count: number, delayMs: number) {
  await engine.run(
    start,
    Array.from({ length: blocks }, (_, n) => createOp(n, count, delayMs)),
  );
}

function claimOp(count: number, leaseMs = 1000): Op {
  const limitsOfClaim = { count, bytesMax: 1e8, leaseMs, worker: "w" };
  return { kind: "claim", tenant: "acme", queues: ["mail"], ...limitsOfClaim };
}

function grantsOf(outcomes: readonly Outcome[]): readonly TaskName[] {
  const [outcome] = outcomes;
  assert.ok(outcome?.kind === "claimed");
  return outcome.grants;
}

it("a backlog deeper than the window is claimed in order, across a restart", async () => {
  const engine = new Engine(tiny);
  const blocks = 3000;
  await createBlocks(engine, blocks, 1, 0);
  engine.checkpoint();
  const claimed: string[] = [];
  while (claimed.length < blocks) {
    const grants = grantsOf(await engine.run(start, [claimOp(700, 86_400_000)]));
    claimed.push(...grants.map(({ key }) => key));
    if (claimed.length === 1400) await engine.crash(false);
    engine.checkpoint();
  }
  assert.deepEqual(
    claimed,
    Array.from({ length: blocks }, (_, n) => blockKeyOf(n, false)),
  );
  engine.check();
});

it("one expire step touches at most its limit, however deep the backlog is", async () => {
  const engine = new Engine(tiny);
  const blocks = 300;
  await createBlocks(engine, blocks, 7, 5000);
  engine.checkpoint();
  await engine.crash(false);
  let woken = 0;
  for (let more = true; more;) {
    const ops: Op[] = [{ kind: "expire", limit: constants.sliceTasks }];
    const [outcome] = await engine.run(start + 5000, ops);
    assert.ok(outcome?.kind === "expired");
    assert.ok(outcome.count <= constants.sliceTasks, `${outcome.count}`);
    woken += outcome.count;
    more = outcome.more;
    engine.checkpoint();
  }
  assert.equal(woken, blocks * 7);
  assert.deepEqual(engine.counts("acme", "mail"), {
    ready: blocks * 7,
    delayed: 0,
    leased: 0,
    failed: 0,
    ended: 0,
  });
});

for (const [prefix, name, op] of [
  [prefixes.ready, "ready", claimOp(1)],
  [prefixes.due, "due", { kind: "expire", limit: 10 }],
] as const) {
  it(`fails instead of hanging when a ${name} row points to no block`, async () => {
    const engine = new Engine(tiny);
    await engine.run(start, [createOp(1, 2), createOp(2, 1, 1000)]);
    engine.checkpoint();
    const { rows } = engine.kv;
    const n = prefix === prefixes.ready ? 1 : 2;
    rows.del(prefixes.block + blockKeyOf(n, false));
    await engine.crash(false);
    await assert.rejects(engine.run(start + 1000, [op]), InvariantError);
  });
}

it("the checks find a missing row, an additional row and a wrong count", async () => {
  const make = async () => {
    const engine = new Engine(tiny);
    await engine.run(start, [createOp(1, 2), createOp(2, 1, 1000)]);
    engine.checkpoint();
    engine.check();
    return engine;
  };
  for (const prefix of [prefixes.ready, prefixes.due, prefixes.payload]) {
    const engine = await make();
    for (let i = engine.kv.rows.size - 1; i >= 0; i--) {
      const key = engine.kv.rows.keyAt(i);
      if (key.startsWith(prefix)) engine.kv.rows.del(key);
    }
    assert.throws(() => engine.check(), /a required row exists|a block has its records/, prefix);
  }
  for (const prefix of [
    prefixes.payload,
    prefixes.result,
    prefixes.retention,
    prefixes.failed,
    prefixes.id,
  ]) {
    const engine = await make();
    engine.kv.rows.put(`${prefix}${"z".repeat(20)}`, Buffer.alloc(0));
    assert.throws(() => engine.check(), /a row without a task/, prefix);
  }
  const engine = await make();
  const queue = engine.state.findQueue("acme", "mail");
  assert.ok(queue);
  queue.delayed++;
  assert.throws(() => engine.check(), /delayed: mail, 2, 1/);
});
