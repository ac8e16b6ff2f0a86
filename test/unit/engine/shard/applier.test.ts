import assert from "node:assert/strict";
import { test } from "node:test";
import { toLogIndex, toTerm } from "../../../../src/common/base/brand.ts";
import { EntryWriter } from "../../../../src/engine/queue/command-codec.ts";
import type { Command } from "../../../../src/engine/queue/registry.ts";
import type { EntryType } from "../../../../src/engine/raft/types.ts";
import { EntryApplier } from "../../../../src/engine/shard/applier.ts";
import type { Kv } from "../../../../src/engine/storage/kv.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../sim/clock.ts";

function entry(index: number, type: EntryType) {
  return { index: toLogIndex(index), term: toTerm(1), type, data: Buffer.alloc(0) };
}

test("a membership takes effect at its entry's index, and both are saved together", async () => {
  const time = new VirtualTime();
  const life = new ProcessTime(new MachineClock(time, 0, 1));
  const seen: number[] = [];
  const applier: EntryApplier = new EntryApplier(
    {
      registry: moduleRegistry,
      state: moduleRegistry.createState(true),
      kv: {} as Kv,
      clock: life,
      timers: life,
      readAhead: { dueRows: 1, readyRows: 1 },
      takeCallbacks: () => null,
      confChange: () => {
        // The applied index that a checkpoint would store now.
        seen.push(applier.isBetweenEntries ? applier.applied.index : -1);
      },
      levelRaised: () => undefined,
      checkpoints: () => ({ isOverfull: false, isDue: false, usedIteration: false }),
      isShared: () => false,
      charge: () => undefined,
      announce: () => undefined,
      onSliceEnd: () => undefined,
      fatal: assert.ifError,
    },
    { index: 1, term: 1 },
  );
  await new Promise<void>((resolve) => {
    applier.add([entry(2, "normal"), entry(3, "confChangeV2"), entry(4, "normal")], resolve);
  });
  assert.deepEqual(seen, [3]);
  assert.equal(applier.applied.index, 4);
});

test("a checkpoint and a long apply slice never share an event-loop iteration", async () => {
  let nowMs = 0;
  let isDue = false;
  let usedIteration = true;
  let announced = 0;
  const turns: (() => void)[] = [];
  const log: string[] = [];
  const applier = new EntryApplier(
    {
      registry: moduleRegistry,
      state: moduleRegistry.createState(true),
      kv: {} as Kv,
      clock: { monotonicMs: () => nowMs, wallMs: () => 0 },
      timers: {
        soon: (callback) => turns.push(callback),
        after: () => assert.fail("no timer is needed"),
      },
      readAhead: { dueRows: 1, readyRows: 1 },
      takeCallbacks: () => null,
      confChange: () => {
        log.push("applied");
        nowMs += 100;
        isDue = true;
      },
      levelRaised: () => undefined,
      checkpoints: () => ({ isOverfull: false, isDue, usedIteration }),
      isShared: () => false,
      charge: () => undefined,
      announce: () => announced++,
      onSliceEnd: () => log.push("checkpoint"),
      fatal: assert.ifError,
    },
    { index: 1, term: 1 },
  );
  applier.add([entry(2, "confChangeV2")], () => undefined);
  await Promise.resolve();
  assert.deepEqual(log, [], "a checkpoint has filled this turn");
  usedIteration = false;
  turns.shift()?.();
  assert.deepEqual(log, [], "an immediate belongs to the turn that asks for it");
  turns.shift()?.();
  assert.deepEqual(log, ["applied"]);
  assert.equal(announced, 1, "a claim finds the slice's tasks before the checkpoint");
  turns.shift()?.();
  assert.deepEqual(log, ["applied", "checkpoint"]);
  assert.equal(turns.length, 1, "applying goes on in the turn after it");

  isDue = false;
  while (turns.length > 0) turns.shift()?.();
  log.length = 0;
  applier.add([entry(3, "confChangeV2")], () => undefined);
  await Promise.resolve();
  turns.shift()?.();
  assert.deepEqual(log, ["applied"], "the same holds for a slice that began after a write");
  turns.shift()?.();
  assert.deepEqual(log, ["applied", "checkpoint"]);
});

const pauseAndExpire: readonly Command[] = [
  { kind: "pause", tenant: "t", queue: "q", paused: true },
  { kind: "expire", limit: 1 },
  { kind: "expire", limit: 1 },
];

/** Returns an applier that has run its first slice of an entry. */
async function withinEntry(commands = pauseAndExpire, commandMs = 0) {
  const turns: (() => void)[] = [];
  const log: string[] = [];
  const sink = (name: string) => ({
    done: () => log.push(name),
    failed: ({ code }: { readonly code: string }) => log.push(code),
  });
  const applier = new EntryApplier(
    {
      registry: moduleRegistry,
      state: moduleRegistry.createState(true),
      kv: { getSync: () => undefined } as unknown as Kv,
      clock: { monotonicMs: () => commandMs * log.length, wallMs: () => 0 },
      timers: { soon: (callback) => turns.push(callback), after: () => assert.fail("no timer") },
      readAhead: { dueRows: 1, readyRows: 1 },
      takeCallbacks: () => commands.map((command) => sink("tenant" in command ? "client" : "own")),
      confChange: () => undefined,
      levelRaised: () => undefined,
      checkpoints: () => ({ isOverfull: false, isDue: false, usedIteration: false }),
      isShared: () => false,
      charge: () => undefined,
      announce: () => undefined,
      onSliceEnd: () => undefined,
      fatal: assert.ifError,
    },
    { index: 1, term: 1 },
  );
  const writer = new EntryWriter(moduleRegistry, 1000, 100);
  for (const command of commands) writer.add(command);
  applier.add([{ ...entry(2, "normal"), data: writer.finish() }], () => undefined);
  await Promise.resolve();
  return { applier, log, turns };
}

test("client responses are sent before the entry's internal commands are applied", async () => {
  const { log, turns } = await withinEntry();
  assert.deepEqual(log, ["client"]);
  turns.shift()?.();
  assert.deepEqual(log, ["client", "own", "own"]);
});

test("a replica that stops inside an entry completes each of its commands exactly once", async () => {
  const { applier, log, turns } = await withinEntry();
  applier.stop();
  applier.failAll("the replica is restarting");
  turns.shift()?.();
  assert.deepEqual(log, ["client", "unknown_outcome", "unknown_outcome"]);
});

test("a claim of many blocks gets its response before the settle after it is applied", async () => {
  const createOf = (i: number): Command => {
    const key = Buffer.from([0, 0, 0, 0, 0, 1, 0x70, i, 0x80, 0, 0, 0, 0, 0]);
    const tasks = { count: 1, records: Buffer.from([0, 0, 1, 0]), isRepeatable: false };
    const groups = [{ tenant: "t", queue: "q", priority: 0, key, ...tasks }];
    return { kind: "create", tenant: "t", count: 1, groups };
  };
  const worker = { tenant: "t", workerId: "w" };
  const request = {
    queues: null,
    count: 50,
    bytesMax: 1e6,
    leaseMs: 1000,
    usesDefaultLease: false,
  };
  for (const [blocks, waiting] of [
    [2, 0],
    [20, 1],
  ] as const) {
    const commands: Command[] = [
      ...Array.from({ length: blocks }, (_, i) => createOf(i)),
      { kind: "claim", ...worker, ...request },
      { kind: "settle", ...worker, count: 0, groups: Buffer.alloc(0) },
    ];
    const { log, turns } = await withinEntry(commands);
    assert.equal(log.length, commands.length - waiting);
    turns.shift()?.();
    assert.equal(log.length, commands.length);
  }
});

test("a slice ends after a create of many tasks that has used up its time", async () => {
  const count = 100;
  const createOf = (i: number): Command => {
    const key = Buffer.from([0, 0, 0, 0, 0, 1, 0x70, i, 0x80, 0, 0, 0, 0, 0]);
    const records = Buffer.alloc(4 * count, Buffer.from([0, 0, 1, 0]));
    const group = { tenant: "t", queue: "q", priority: 0, key, count, records };
    return { kind: "create", tenant: "t", count, groups: [{ ...group, isRepeatable: false }] };
  };
  const { log } = await withinEntry([0, 1, 2].map(createOf), 10);
  assert.deepEqual(log, ["client"]);
});
