/**
 * A command's result never depends on what is in memory. Replicas apply the same log with a
 * read-ahead of 1 row, 7 rows and all rows. They checkpoint, evict and restart at different times.
 * After every entry they must all have the same results and the same state.
 */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { it } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import * as fc from "fast-check";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { EntryWriter } from "../../../../src/engine/queue/command-codec.ts";
import { BacklogReader } from "../../../../src/engine/shard/backlog-reader.ts";
import { RecordReader } from "../../../../src/engine/shard/record-reader.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { isNightly } from "../../../prerequisites.ts";
import { Engine, type EngineOptions } from "./engine.ts";
import { Model } from "./model/model.ts";
import { type Op, type Outcome, toCommand } from "./ops.ts";
import { steps, toOp } from "./sequences.ts";

const entries = 250;
const startMs = 1_700_000_000_000;

/** Random entries of 1 to 4 commands; the model turns random numbers into valid commands. */
async function recordLog(seed: number): Promise<Buffer[]> {
  const random = (await fc.sample(steps(entries), { seed, numRuns: 60 })).flat();
  const model = new Model();
  const tokens = new Map<string, number>();
  const log: Buffer[] = [];
  let now = startMs;
  for (let i = 0; i + 4 < random.length && log.length < entries; i += 4) {
    const some = random.slice(i, i + 1 + (i % 4));
    now += some[0]?.dt ?? 0;
    const ops: Op[] = some.map((step, offset) => toOp(step, model, tokens, offset));
    const writer = new EntryWriter(moduleRegistry, now, 256);
    ops.forEach((op, offset) => {
      writer.add(toCommand(op));
      const outcome = model.apply(op, now, log.length + 1, offset);
      if (outcome.kind !== "claimed") return;
      for (const { key, offset: at, token } of outcome.grants) tokens.set(`${key} ${at}`, token);
    });
    log.push(writer.finish());
  }
  assert.equal(log.length, entries);
  return log;
}

/** Hashes everything that is replicated: rows, queues, round-robin cursors, open blocks and counters. */
function stateHash(engine: Engine): string {
  const { state } = engine;
  const hash = createHash("sha256");
  for (const [key, value] of engine.exported()) {
    hash.update(`${key.length} ${value.length} `).update(Buffer.from(key, "latin1")).update(value);
  }
  for (const id of [...state.queues.keys()].sort((a, b) => a - b)) {
    const queue = state.queues.get(id);
    const { name, paused, ready, delayed, leased, failed, ended } = queue ?? {};
    const tenant = queue?.tenant;
    const row = { id, name, paused, ready, delayed, leased, failed, ended };
    hash.update(
      JSON.stringify({ ...row, tenant: tenant?.name, turns: [queue?.turns, tenant?.cursors] }),
    );
  }
  const open = new ByteWriter(64);
  state.openBlocks.encode(open);
  hash.update(open.finish());
  return hash.update(JSON.stringify([state.counters, state.settings])).digest("hex");
}

interface Replica {
  readonly name: string;
  readonly options: EngineOptions;
  /** Runs before entry i. */
  between(engine: Engine, i: number): void | Promise<void>;
}

/** Reads ahead before every entry. The rows arrive up to `delay` entries after they were read. */
function readingAhead(delay: number, saveEvery: number): Replica["between"] {
  const held: (() => void)[] = [];
  const late = async <T>(read: Promise<T>): Promise<T> => {
    const rows = await read;
    await new Promise<void>((resolve) => held.push(resolve));
    return rows;
  };
  let reader: BacklogReader | undefined;
  return async (engine, i) => {
    const { state } = engine;
    const kv = {
      getMany: (keys) => late(engine.kv.getMany(keys)),
      range: (range) => late(engine.kv.range(range)),
    } as Kv;
    const records = new RecordReader(state, kv, 0);
    const host = { state, kv, records, leads: false, fail: assert.ifError };
    reader ??= new BacklogReader(host, { readyRows: 3, dueRows: 3 });
    if (i % saveEvery === 0) engine.checkpoint();
    if (i % delay === 0) for (const arrive of held.splice(0)) arrive();
    await nextIteration();
    const lists = [...state.queues.values()].flatMap((queue) =>
      queue.ready.flatMap((count, priority) => (count > 0 ? [state.list(queue, priority)] : [])),
    );
    reader.readAhead(new Map(lists.map((list) => [list, 1])));
    reader.readExpiring();
    await nextIteration();
  };
}

const replicas: readonly Replica[] = [
  {
    name: "everything in memory, never saved",
    options: { readAhead: { readyRows: 512, dueRows: 512 }, evictBytes: 1e9 },
    between: () => undefined,
  },
  {
    name: "reads 1 row, saves and forgets at every entry",
    options: { readAhead: { readyRows: 1, dueRows: 1 }, evictBytes: 0 },
    between: (engine) => engine.checkpoint(),
  },
  {
    name: "reads 1 row, restarts at every fifth entry",
    options: { readAhead: { readyRows: 1, dueRows: 1 }, evictBytes: 0 },
    between: (engine, i) => (i % 5 === 0 ? engine.crash(i % 2 === 0) : engine.beginCheckpoint()),
  },
  {
    name: "reads 7 rows, saves now and then, keeps little",
    options: { readAhead: { readyRows: 7, dueRows: 7 }, evictBytes: 3000 },
    between: (engine, i) => {
      engine.landDuringRead = i % 3 === 0;
      if (i % 4 === 0) engine.beginCheckpoint();
      if (i % 6 === 0) engine.landCheckpoint();
    },
  },
  {
    name: "reads in the background, overtaken by commands",
    options: { readAhead: { readyRows: 1, dueRows: 1 }, evictBytes: 30 },
    get between() {
      return readingAhead(3, 7);
    },
  },
  {
    name: "reads in the background, overtaken by checkpoints",
    options: { readAhead: { readyRows: 2, dueRows: 2 }, evictBytes: 30 },
    get between() {
      return readingAhead(9, 2);
    },
  },
  {
    name: "reads everything, restarts now and then",
    options: { readAhead: { readyRows: 512, dueRows: 512 }, evictBytes: 1e9 },
    between: async (engine, i) => {
      if (i % 17 === 0) engine.checkpoint();
      if (i % 13 === 0) await engine.crash(true);
    },
  },
];

async function replay(log: readonly Buffer[], { options, between }: Replica) {
  const engine = new Engine(options);
  const trail: { readonly outcomes: Outcome[]; readonly hash: string }[] = [];
  for (const [i, entry] of log.entries()) {
    await between(engine, i);
    const outcomes = await engine.append(entry);
    trail.push({ outcomes, hash: stateHash(engine) });
  }
  engine.check();
  return { trail, reads: engine.kv.reads };
}

for (const seed of isNightly ? [1, 2, 3] : [1]) {
  it(`gives the same state after every entry, whatever the read-ahead (log ${seed})`, async () => {
    const log = await recordLog(seed);
    const [first, ...others] = replicas;
    const { trail: wanted } = await replay(log, first as Replica);
    assert.ok(new Set(wanted.map(({ hash }) => hash)).size > entries / 2, "the log has effects");
    for (const replica of others) {
      const { trail, reads } = await replay(log, replica);
      assert.ok(reads > 0, `${replica.name} asks the store`);
      trail.forEach((step, i) => {
        assert.deepEqual(step, wanted[i], `${replica.name}, entry ${i + 1} of log ${seed}`);
      });
    }
  });
}
