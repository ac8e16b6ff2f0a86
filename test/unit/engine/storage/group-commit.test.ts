/**
 * Checks the writer's guarantees on a disk whose writes end when the test says so. Acknowledged
 * writes are durable and in order, and nothing is acknowledged after a failure.
 */

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { InvariantError } from "../../../../src/common/base/assert.ts";
import type { Histogram } from "../../../../src/common/base/effects.ts";
import { GroupCommit } from "../../../../src/engine/storage/group-commit.ts";
import { JournaledKv } from "../../../../src/engine/storage/journaled-kv.ts";
import type { Kv, KvBatch } from "../../../../src/engine/storage/kv.ts";
import { code } from "../../../contract/kv-suite.ts";
import { createMemoryFiles } from "../../../sim/memory-files.ts";
import { createMemoryKv } from "../../../sim/memory-kv.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { VirtualDisk } from "../../../sim/virtual-disk.ts";

interface Fixture {
  readonly disk: VirtualDisk;
  readonly kv: Kv;
  readonly writer: GroupCommit;
  readonly fatal: unknown[];
  readonly observed: { readonly ops: number[]; readonly bytes: number[]; readonly secs: number[] };
  /** Ends the write in flight, then lets the writer continue. */
  completeWrite(): Promise<void>;
  readonly pending: (() => void)[];
}

async function createFixture(hasJournal = false): Promise<Fixture> {
  const pending: (() => void)[] = [];
  const disk = new VirtualDisk({ unit: () => 0.1, schedule: (callback) => pending.push(callback) });
  const store = await createMemoryKv(disk, "/db", { createIfMissing: true });
  const journal = { bytes: 256, random: createSeededRandom(1), inline: null };
  const kv = hasJournal ? new JournaledKv(createMemoryFiles(disk), "/db", store, journal) : store;
  const fatal: unknown[] = [];
  const observed = { ops: [], bytes: [], secs: [] } as Fixture["observed"];
  let nowMs = 0;
  const into = (list: number[]): Histogram => ({ observe: (value) => list.push(value) });
  const writer = new GroupCommit({
    kv,
    clock: { monotonicMs: () => (nowMs += 5), wallMs: () => 0 },
    metrics: {
      batchOps: into(observed.ops),
      batchBytes: into(observed.bytes),
      syncSeconds: into(observed.secs),
    },
    onFatal: (error) => fatal.push(error),
  });
  const completeWrite = async (): Promise<void> => {
    await runPending();
    const write = pending.shift();
    assert.ok(write !== undefined, "a write is in flight");
    write();
    await runPending();
  };
  return { disk, kv, writer, fatal, observed, completeWrite, pending };
}

/** Runs everything that does not wait for the disk. */
function runPending(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

function putter(key: string, value = "v"): (batch: KvBatch) => void {
  return (batch) => batch.put(Buffer.from(key), Buffer.from(value));
}

const nothing = (): void => undefined;

describe("group commit", () => {
  it("puts all callers of one event-loop iteration into one synced batch", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    for (const key of ["a", "b", "c"]) fixture.writer.add(putter(key), () => told.push(key));
    await runPending();
    assert.deepEqual([fixture.pending.length, told], [1, []]);
    await fixture.completeWrite();
    assert.deepEqual(told, ["a", "b", "c"]);
    assert.deepEqual(fixture.observed.ops, [3]);
    assert.deepEqual(fixture.observed.secs, [0.005]);
  });

  it("acknowledges nothing before its batch is durable", async () => {
    const fixture = await createFixture();
    fixture.writer.add(putter("a"), () => {
      assert.ok(fixture.kv.getSync(Buffer.from("a")) !== undefined);
    });
    await runPending();
    assert.equal(fixture.kv.getSync(Buffer.from("a")), undefined);
    await fixture.completeWrite();
    assert.deepEqual(fixture.fatal, []);
  });

  it("has one batch in flight and collects the next meanwhile", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => told.push("a"));
    await runPending();
    fixture.writer.add(putter("b"), () => told.push("b"));
    fixture.writer.add(putter("c"), () => told.push("c"));
    await runPending();
    assert.equal(fixture.pending.length, 1);
    await fixture.completeWrite();
    assert.deepEqual([told, fixture.pending.length], [["a"], 1]);
    await fixture.completeWrite();
    assert.deepEqual(told, ["a", "b", "c"]);
    assert.deepEqual(fixture.observed.ops, [1, 2]);
  });

  it("stays failed if the fill of a callback's write throws", async () => {
    const { writer, completeWrite, pending } = await createFixture();
    const told: string[] = [];
    writer.add(putter("a"), () => writer.add(() => assert.fail("broken"), nothing));
    writer.add(putter("b"), () => told.push("b"));
    await completeWrite();
    writer.add(putter("c"), () => told.push("c"));
    await runPending();
    assert.deepEqual([told, pending.length], [[], 0]);
  });

  it("accepts writes that a callback adds", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => fixture.writer.add(putter("b"), () => told.push("b")));
    await fixture.completeWrite();
    await fixture.completeWrite();
    assert.deepEqual(told, ["b"]);
  });

  it("callers that add no rows keep their place in the order", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => told.push("a"));
    fixture.writer.add(nothing, () => told.push("empty"));
    await runPending();
    fixture.writer.add(nothing, () => told.push("empty too"));
    await runPending();
    assert.deepEqual(told, []);
    await fixture.completeWrite();
    assert.deepEqual(told, ["a", "empty", "empty too"]);
  });

  it("drains: resolves when everything added before is durable", async () => {
    const fixture = await createFixture();
    await fixture.writer.drain();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => told.push("a"));
    await runPending();
    fixture.writer.add(putter("b"), () => told.push("b"));
    const draining = fixture.writer.drain().then(() => told.push("drained"));
    await fixture.completeWrite();
    assert.deepEqual(told, ["a"]);
    await fixture.completeWrite();
    await draining;
    assert.deepEqual(told, ["a", "b", "drained"]);
  });

  for (const fault of ["fsync", "full"] as const) {
    it(`reports a failed write once (${fault}), and never acknowledges again`, async () => {
      const fixture = await createFixture();
      const told: string[] = [];
      fixture.writer.add(putter("a"), () => told.push("a"));
      await runPending();
      fixture.writer.add(putter("b"), () => told.push("b"));
      const draining = assert.rejects(fixture.writer.drain(), code("io"));
      if (fault === "full") fixture.disk.full = true;
      else fixture.disk.failingSyncs = 1;
      await fixture.completeWrite();
      fixture.disk.full = false;
      fixture.writer.add(putter("c"), () => told.push("c"));
      await runPending();
      await draining;
      await assert.rejects(fixture.writer.drain(), code("io"));
      assert.deepEqual([told, fixture.fatal.length, fixture.pending.length], [[], 1, 0]);
      assert.ok(code("io")(fixture.fatal[0]));
    });
  }

  it("treats a fill that throws as fatal, and writes nothing of it", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => told.push("a"));
    await runPending();
    fixture.writer.add(
      (batch) => {
        batch.put(Buffer.from("half"), Buffer.from("v"));
        throw new InvariantError("half a fill");
      },
      () => told.push("half"),
    );
    await fixture.completeWrite();
    assert.deepEqual([told, fixture.pending.length, fixture.fatal.length], [[], 0, 1]);
    assert.equal(fixture.kv.getSync(Buffer.from("half")), undefined);
  });

  it("treats a callback that throws as fatal: later ones are not called", async () => {
    const fixture = await createFixture();
    const told: string[] = [];
    fixture.writer.add(putter("a"), () => {
      throw new InvariantError("a bug");
    });
    fixture.writer.add(putter("b"), () => told.push("b"));
    await fixture.completeWrite();
    fixture.writer.add(putter("c"), () => told.push("c"));
    await runPending();
    assert.deepEqual([told, fixture.pending.length], [[], 0]);
    assert.ok(fixture.fatal[0] instanceof InvariantError);
  });
});

describe("a background batch", () => {
  const entry = (key: string) => (batch: KvBatch) =>
    batch.putTransient?.(Buffer.from(key), [Buffer.from("v")]);

  /** Returns a journaled store whose background batch is in flight. */
  async function started() {
    const fixture = await createFixture(true);
    const told: string[] = [];
    fixture.writer.add(entry("L1"), nothing);
    await fixture.completeWrite();
    fixture.writer.addInBackground(putter("R1"), () => told.push("checkpoint"));
    await runPending();
    const finish = fixture.pending.shift();
    assert.ok(finish);
    return { ...fixture, told, finish };
  }

  it("does not delay later log entries, but delays a copy of the store and a drain", async () => {
    const { writer, told, finish, pending, completeWrite } = await started();
    writer.add(entry("L2"), () => told.push("entry"));
    writer.betweenWrites(() => told.push("copy"));
    const drained = writer.drain().then(() => told.push("drained"));
    do await completeWrite();
    while (pending.length > 0);
    assert.deepEqual(told, ["entry"]);
    finish();
    await drained;
    assert.deepEqual(told, ["entry", "checkpoint", "copy", "drained"]);
  });

  it("stops all acknowledgements if it fails", async () => {
    const { writer, disk, fatal, told, finish } = await started();
    disk.failingSyncs = 1;
    finish();
    await runPending();
    writer.add(entry("L2"), () => told.push("entry"));
    await assert.rejects(writer.drain(), code("io"));
    assert.deepEqual([told, fatal.length], [[], 1]);
  });
});

for (const state of ["idle", "writing"]) {
  it(`writes and drains wait for asynchronous work between writes (${state})`, async () => {
    const { writer, pending, completeWrite } = await createFixture();
    const told: string[] = [];
    let finish = (_: unknown): void => assert.fail("the work has not begun");
    if (state === "writing") writer.add(putter("a"), () => undefined);
    writer.betweenWrites(
      () =>
        new Promise((resolve) => {
          finish = resolve;
        }),
    );
    const drained = writer.drain().then(() => told.push("drained"));
    if (state === "writing") await completeWrite();
    writer.add(putter("b"), () => told.push("written"));
    await runPending();
    assert.deepEqual([told, pending.length], [[], 0]);
    finish(null);
    await completeWrite();
    await drained;
    assert.deepEqual(told.sort(), ["drained", "written"]);
  });
}
