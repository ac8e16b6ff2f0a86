/**
 * What the shared code provides to every queue module: state, rows, leader jobs, tasks and
 * recovery.
 */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { toLogIndex } from "../../../../src/common/base/brand.ts";
import { ByteReader, ByteWriter } from "../../../../src/common/base/bytes.ts";
import { createBlockKeySource, isDerivedBlock } from "../../../../src/common/base/task/id.ts";
import { Applier, beginEntry } from "../../../../src/engine/queue/apply.ts";
import { checkInvariants, exportRows } from "../../../../src/engine/queue/invariants.ts";
import type { RowType } from "../../../../src/engine/queue/module.ts";
import { type Command, ModuleRegistry } from "../../../../src/engine/queue/registry.ts";
import { putCheckpoint, readState } from "../../../../src/engine/shard/checkpoint.ts";
import { LeaderJobScheduler } from "../../../../src/engine/shard/job-scheduler.ts";
import { LeaderClock } from "../../../../src/engine/shard/leader-clock.ts";
import type { CommandCallback } from "../../../../src/engine/shard/proposer.ts";
import { rebuildOtherRows } from "../../../../src/engine/shard/rebuild/rows.ts";
import { limitModule } from "../../../../src/server/features/limits/commands.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../sim/clock.ts";
import { remindersModule, remindersOf } from "./reminders.ts";
import { TestKv } from "./test-kv.ts";

const registry = new ModuleRegistry([limitModule, remindersModule]);
const first = { compactedIndex: 0, compactedTerm: 0 };
const remind = (name: string, atMs: number) =>
  ({ kind: "remind", name, atMs, queue: "calls" }) as unknown as Command;

class Replica {
  readonly kv = new TestKv();
  state = registry.createState(true);
  index = 0;

  apply(command: Command, timeMs = 1_000): void {
    const applier = new Applier(this.state, registry);
    beginEntry(this.state, timeMs);
    assert.equal(applier.prefetch(command), null);
    applier.apply(command, toLogIndex(++this.index), 7);
  }

  checkpoint(): void {
    const batch = this.kv.batch();
    putCheckpoint(this.state, batch, { index: this.index, term: 1 }, 1, new ByteWriter(64));
    batch.land();
    this.state.overlay.thaw();
  }

  private *stored(): Iterable<[string, Uint8Array]> {
    const { rows } = this.kv;
    for (let i = 0; i < rows.size; i++) {
      const key = rows.keyAt(i);
      yield [key, rows.get(key) as Buffer];
    }
  }

  check(): void {
    checkInvariants(this.state, exportRows(this.state, this.stored(), registry), registry);
  }
}

describe("a queue module", () => {
  test("cannot load rows without declaring their memory", () => {
    // @ts-expect-error `memory` is required with `load`
    const row: RowType = { prefix: "}", load: () => undefined };
    const modules = [limitModule, { commands: [], rows: [row] }];
    assert.throws(() => new ModuleRegistry(modules), /declare their memory/);
  });

  test("cannot have a pool without a command that declares its growth", () => {
    const memory = { name: "notes", remedy: "delete notes" };
    const modules = [
      limitModule,
      { commands: [], rows: [{ prefix: "}", memory, load: () => undefined }] },
    ];
    assert.throws(() => new ModuleRegistry(modules), /declares its growth/);
  });

  test("stores its state in rows, which are loaded at startup", async () => {
    const replica = new Replica();
    replica.apply(remind("a", 5_000));
    replica.apply(remind("b", 6_000));
    replica.check();
    replica.checkpoint();
    const { state, applied } = await readState(replica.kv, first, registry);
    assert.equal(applied.index, 2);
    assert.deepEqual([...remindersOf(state)], [...remindersOf(replica.state)]);
    replica.check();
  });

  test("creates tasks with ids that no client can use", () => {
    const replica = new Replica();
    for (const name of ["a", "b", "c"]) replica.apply(remind(name, 5_000));
    replica.apply({ kind: "fireReminders", wallMs: 5_000 } as unknown as Command);
    replica.check();
    assert.equal(replica.state.findQueue("t", "calls")?.readyTotal, 3);
    for (const key of replica.state.blocks.keys()) {
      assert.ok(isDerivedBlock(Buffer.from(key, "latin1")));
    }
    const chosen = Buffer.alloc(14);
    createBlockKeySource(Buffer.alloc(6, 0xff)).next(1_000, chosen, 0);
    assert.equal(isDerivedBlock(chosen), false, "the random bits do not matter");
  });

  test("has the leader log due items once, even if the wall clock jumps", async () => {
    const replica = new Replica();
    replica.apply(remind("a", 3_600_000));
    const time = new VirtualTime();
    const machine = new MachineClock(time, 1_000, 1);
    const life = new ProcessTime(machine);
    const sent: { readonly command: Command; readonly sink: CommandCallback }[] = [];
    const scheduler = new LeaderJobScheduler({
      state: replica.state,
      timers: life,
      registry,
      wall: life,
      clock: new LeaderClock(life, 0),
      isServing: () => true,
      submit: (command, sink) => sent.push({ command, sink }),
    });
    scheduler.poll();
    assert.equal(sent.length, 0);
    machine.jump(3_600_000);
    await time.run(() => sent.length > 0);
    assert.ok(time.nowUs <= 10_000_000, "long before the hour is over");
    assert.deepEqual(sent[0]?.command, { kind: "fireReminders", wallMs: machine.wallMs() });
    scheduler.poll();
    assert.equal(sent.length, 1, "the first command is in flight");
    replica.apply(sent[0]?.command as Command);
    sent[0]?.sink.done({ kind: "done" });
    scheduler.poll();
    assert.equal(sent.length, 1, "nothing more is due");
  });

  test("is recovered row by row; unreadable rows and rows of a later version are set aside", async () => {
    const replica = new Replica();
    replica.apply(remind("a", 5_000));
    replica.checkpoint();
    const batch = replica.kv.batch();
    batch.put(Buffer.from("}broken"), Buffer.from([1]));
    batch.put(Buffer.from("Zlater"), Buffer.from("?"));
    batch.put(Buffer.from("Mlater"), Buffer.from("?"));
    batch.land();
    const kept: string[] = [];
    const aside: string[] = [];
    const put = (key: Uint8Array) => void kept.push(String(key));
    const report = await rebuildOtherRows(
      replica.kv,
      { put, maybeFlush: async () => undefined },
      (_, key) => aside.push(String(key)),
      registry,
    );
    assert.deepEqual(kept, ["}a"]);
    assert.deepEqual(aside, ["}broken", "Zlater", "Mlater"]);
    assert.deepEqual(report, { brokenRows: 1, unknownRows: 2 });
  });

  test("decodes its commands and results to what was encoded", () => {
    const type = registry.commandType("remind");
    assert.ok(type);
    const command = remind("a", 5_000);
    const out = new ByteWriter(64);
    type.encode(out, command);
    assert.deepEqual(type.decode(new ByteReader(out.finish())), command);
    assert.equal(registry.levelOf(command), 2);
  });

  test("cannot share a command kind or a row prefix with another module", () => {
    assert.throws(
      () => new ModuleRegistry([remindersModule, remindersModule]),
      /command kinds are unique/,
    );
    const rows = [{ prefix: "R", storage: { boundedBy: "nothing" } }];
    assert.throws(() => new ModuleRegistry([{ commands: [], rows }]), /row prefixes are unique/);
  });
});
