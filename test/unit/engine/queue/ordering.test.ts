/** Ordered queues in one shard: each operation on its own, and all of them in random sequences. */

import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import { col, isFinished, taskState } from "../../../../src/engine/queue/state/block.ts";
import { keyBytes, prefixes, u32String } from "../../../../src/engine/queue/state/keys.ts";
import { isSuspect } from "../../../../src/engine/queue/suspects.ts";
import { scanInKeyOrder } from "../../../../src/engine/shard/queries/key-order.ts";
import type { Scan } from "../../../../src/engine/shard/queries/listing.ts";
import type { ShardData } from "../../../../src/engine/shard/queries/query.ts";
import { maskOf } from "../../../../src/engine/shard/queries/task-reads.ts";
import { rebuildRows } from "../../../../src/engine/shard/rebuild/rebuild.ts";
import { resumeShards } from "../../../../src/engine/shard/rebuild/resume.ts";
import {
  copySettings,
  type SettingsCopy,
} from "../../../../src/engine/shard/rebuild/settings-copy.ts";
import { adoptionModule } from "../../../../src/server/features/ordering/adoption.ts";
import { orderingModule } from "../../../../src/server/features/ordering/commands.ts";
import { keyOrderOf } from "../../../../src/server/features/ordering/state.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { iterations } from "../../../prerequisites.ts";
import { blockKeyOf, type Grant, type Op, type SettleOp, type TaskName } from "./ops.ts";
import { RandomScenario } from "./random-scenario.ts";

const at = { tenant: "acme", queue: "ledger" };
const { tenant } = at;
const leaseMs = 30_000;
const anyState = maskOf(null);

interface NewTasks {
  readonly priority?: number;
  readonly delayMs?: number;
  readonly max?: number;
}

/** Tasks have names such as `a1`: the key `a`, or no key for `_`, and a number. */
class Ledger extends RandomScenario {
  protected readonly tasks = new Map<string, TaskName>();
  protected readonly leases = new Map<string, Grant>();

  /** The modules whose leader jobs run. */
  modules = [adoptionModule, orderingModule];

  static async open(settings: QueueSettings = { ordered: true }): Promise<Ledger> {
    const ledger = new Ledger(1);
    await ledger.set(settings);
    return ledger;
  }

  get state() {
    return this.engine.state;
  }

  /** Applies a command, and then those of the leader jobs. */
  async apply(op: Op) {
    const [outcome] = await this.run(op);
    const now = { queueMs: this.now, wallMs: this.now };
    for (const { leaderJob: job } of this.modules)
      while (job.wait(this.state, now) <= 0) await this.run(job.command(this.state, now));
    this.engine.check();
    return outcome;
  }

  async set(settings: QueueSettings | null): Promise<void> {
    await this.apply({ kind: "setQueue", ...at, settings });
  }

  /** Creates one block. */
  create(names: string, { priority = 0, delayMs = 0, max = 3 }: NewTasks = {}) {
    const key = blockKeyOf(this.tasks.size + 1, false);
    const all = names.split(" ");
    for (const [offset, name] of all.entries()) this.tasks.set(name, { key, offset });
    const tasks = all.map((payload) => {
      const fairnessKey = payload.startsWith("_") ? "" : payload.charAt(0);
      return { payload, max, delayMs, runAtMs: 0, fairnessKey };
    });
    return this.apply({ kind: "create", ...at, priority, key, tasks });
  }

  async claim(count = 100): Promise<string> {
    const how = { count, bytesMax: 1 << 20, leaseMs, worker: "w" };
    const outcome = await this.apply({ kind: "claim", tenant, queues: [at.queue], ...how });
    ok(outcome?.kind === "claimed");
    const names = outcome.grants.map((grant) => {
      const [name = ""] =
        [...this.tasks].find(
          ([, { key, offset }]) => key === grant.key && offset === grant.offset,
        ) ?? [];
      this.leases.set(name, grant);
      return name;
    });
    return names.sort().join(" ");
  }

  async settle(name: string, op: SettleOp, ms = 0): Promise<void> {
    const items = [{ ...(this.leases.get(name) as Grant), op, ms, result: null, error: "" }];
    this.leases.delete(name);
    await this.apply({ kind: "settle", tenant, worker: "w", items });
  }

  /** Completes tasks until none can be claimed, and returns them in order. */
  async drain(): Promise<string> {
    const done: string[] = [];
    for (let names = await this.claim(); names !== ""; names = await this.claim()) {
      for (const name of names.split(" ")) await this.settle(name, "complete");
      done.push(names);
    }
    return done.join(", ");
  }

  async wait(ms: number): Promise<void> {
    this.now += ms;
    await this.apply({ kind: "expire", limit: 10_000 });
  }

  ref(names: string) {
    return { ...at, ids: names.split(" ").map((name) => this.tasks.get(name) as TaskName) };
  }

  cancel(name: string) {
    return this.apply({ kind: "cancel", tenant, ...(this.tasks.get(name) as TaskName) });
  }

  purge(names: string) {
    return this.apply({ kind: "purge", ...this.ref(names), states: anyState });
  }

  retry(name: string) {
    return this.apply({ kind: "retry", ...this.ref(name), states: anyState });
  }

  skip(key: string) {
    return this.apply({ kind: "skipHead", ...at, key });
  }

  stateOf(name: string): number {
    const { key, offset } = this.tasks.get(name) as TaskName;
    return this.engine.peek(key)?.get(col.STATE, offset) ?? taskState.removed;
  }

  get blocked(): string {
    const queue = this.state.findQueue(tenant, at.queue);
    return queue ? keyOrderOf(this.state).blockedKeys(queue).toSorted().join(" ") : "";
  }

  restart(): Promise<void> {
    this.engine.checkpoint();
    return this.engine.crash(true);
  }

  /** Turns `ordered` on, and runs the job for this many commands of one block each. */
  async beginAdoption(commands: number): Promise<void> {
    this.modules = [orderingModule];
    await this.set({ ordered: true });
    const queueId = this.state.findQueue(tenant, at.queue)?.id ?? 0;
    for (let i = 0; i < commands; i++) await this.apply({ kind: "adoptTasks", queueId, limit: 1 });
  }

  async finishAdoption(): Promise<void> {
    this.modules = [adoptionModule, orderingModule];
    await this.wait(1);
  }

  /** Returns the next task that a purge of the queue finds. */
  scanForRemoval(after: string): Promise<Scan> {
    const shard: Partial<ShardData> = { state: this.state, kv: this.engine.kv };
    const filter = { ...at, states: anyState, tag: null, action: "remove" } as const;
    return scanInKeyOrder(shard as ShardData, filter, { after, limit: 1, rows: 100 });
  }

  /** Resumes the shard as a restore does. A recovery also takes the settings of the cluster. */
  async resume(cluster?: { readonly settings: SettingsCopy }): Promise<void> {
    await this.restart();
    const { state, index } = this.engine;
    const shard = { state, applied: { index, term: 1 }, isRebuilt: false };
    resumeShards(moduleRegistry, [shard], { nowMs: this.now, minToken: 0 }, cluster);
    await this.restart();
  }

  /** Loses a task's block or a row, and all rows of ordered keys, and runs `recover`. */
  async recoverWithout(name: string): Promise<void> {
    const { engine } = this;
    engine.checkpoint();
    const { rows } = engine.kv;
    const lost = this.tasks.get(name);
    rows.del(lost ? prefixes.block + lost.key : name);
    const rebuilt = new Map<string, Buffer>();
    const put = (key: Uint8Array, row: Uint8Array) =>
      void rebuilt.set(Buffer.from(key).toString("latin1"), Buffer.from(row));
    const writer = { put, maybeFlush: () => Promise.resolve() };
    await rebuildRows(engine.kv, writer, () => undefined, moduleRegistry);
    const batch = engine.kv.batch();
    for (let i = 0; i < rows.size; i++) {
      if (!rows.keyAt(i).startsWith(prefixes.meta)) batch.del(keyBytes(rows.keyAt(i)));
    }
    for (const [key, row] of rebuilt) batch.put(keyBytes(key), row);
    batch.land();
    await engine.crash(false);
    await this.wait(0);
  }
}

/** Returns a queue in which `a1` is failed, and `a2` and `a3` follow it. */
async function withFailedHead(settings: QueueSettings = {}): Promise<Ledger> {
  const ledger = await Ledger.open({ ordered: true, failedRetentionSeconds: 60, ...settings });
  await ledger.create("a1 a2", { max: 1 });
  await ledger.create("a3");
  await ledger.claim();
  await ledger.settle("a1", "nack");
  return ledger;
}

describe("an ordered queue", () => {
  test("runs one task per key at a time, and tasks without a key all at once", async () => {
    const ledger = await Ledger.open();
    for (const names of ["a1 a2", "b1", "_1 _2", "a3", "b2"]) await ledger.create(names);
    equal(await ledger.drain(), "_1 _2 a1 b1, a2 b2, a3");
    equal(keyOrderOf(ledger.state).keyCount, 0);
  });

  for (const op of ["nack", "postpone", "abandon", "release", "expiry"] as const) {
    test(`keeps the head first after a ${op}`, async () => {
      const ledger = await Ledger.open({ ordered: true, backoffPolicy: "fixed" });
      await ledger.create("a1 a2");
      await ledger.claim();
      if (op === "expiry") await ledger.wait(leaseMs);
      else await ledger.settle("a1", op, 5000);
      if (op !== "abandon" && op !== "release") equal(await ledger.claim(), "");
      await ledger.wait(5000);
      equal(await ledger.drain(), "a1, a2");
    });
  }

  for (const [queue, key] of [
    [at.queue, "b"],
    ["other", "a"],
  ] as const) {
    test(`passes a purged task whose id was reused for the key ${key} of ${queue}`, async () => {
      const ledger = await Ledger.open();
      await ledger.apply({ kind: "setQueue", tenant, queue, settings: { ordered: true } });
      const tasks = [{ payload: "", max: 3, delayMs: 0, runAtMs: 0 }];
      const create = { kind: "create", ...at, priority: 0, tasks } as const;
      const reused = { key: blockKeyOf(100, true), offset: 0 };
      await ledger.create("a1");
      await ledger.apply({ ...create, key: reused.key, rules: { fairnessKey: "a" } });
      await ledger.create("a3");
      await ledger.apply({ kind: "purge", ...at, ids: [reused], states: anyState });
      // The id takes the second position again, behind a head that is not due.
      const other = { ...create, queue, rules: { fairnessKey: key } };
      const delayed = tasks.map((task) => ({ ...task, delayMs: 1000 }));
      await ledger.apply({ ...other, key: blockKeyOf(101, true), tasks: delayed });
      await ledger.apply({ ...other, key: reused.key });
      equal(await ledger.drain(), "a1, a3");
    });
  }

  test("lets neither priorities nor delays reorder a key", async () => {
    const ledger = await Ledger.open();
    await ledger.create("a1", { delayMs: 2000 });
    await ledger.create("a2", { priority: 9 });
    await ledger.create("a3", { delayMs: 1000 });
    await ledger.create("a4", { delayMs: 9000 });
    await ledger.apply({ kind: "setPriority", ...ledger.ref("a3"), priority: 9 });
    await ledger.apply({ kind: "reschedule", ...ledger.ref("a2"), atMs: 0 });
    await ledger.wait(1000);
    equal(await ledger.claim(), "");
    await ledger.wait(1000);
    equal(await ledger.drain(), "a1, a2, a3");
    await ledger.wait(7000);
    equal(await ledger.drain(), "a4");
  });

  test("counts a start deadline from a task's turn, and passes an expired head", async () => {
    const ledger = await Ledger.open({ ordered: true, startWithinSeconds: 10 });
    await ledger.create("a1");
    await ledger.create("a2", { delayMs: 1000 });
    await ledger.wait(10_000);
    await ledger.wait(9000);
    equal(ledger.stateOf("a1"), taskState.expired);
    equal(await ledger.drain(), "a2");
  });

  test("starts nothing of a key while the handler of its canceled task may run", async () => {
    const ledger = await Ledger.open();
    await ledger.create("a1");
    await ledger.create("a2", { priority: 5 });
    await ledger.claim();
    await ledger.cancel("a1");
    equal(await ledger.claim(), "");
    await ledger.settle("a1", "complete");
    equal(await ledger.claim(), "a2");
  });

  test("passes more canceled tasks than one command may", async () => {
    const ledger = await Ledger.open();
    const names = Array.from({ length: constants.orderedKeySteps + 4 }, (_, i) => `a${i}`);
    for (const name of names) await ledger.create(name);
    await ledger.purge(names.slice(0, -1).join(" "));
    equal(await ledger.drain(), names.at(-1));
  });

  test("puts a retried older task last", async () => {
    const ledger = await Ledger.open();
    await ledger.create("a1 a2 a3");
    await ledger.claim();
    await ledger.settle("a1", "complete");
    await ledger.retry("a1");
    equal(await ledger.drain(), "a2, a3, a1");
  });

  test("continues in order after recover has lost the head", async () => {
    const ledger = await Ledger.open();
    for (const names of ["a1", "a2 a3", "b1 b2", "a4"]) await ledger.create(names);
    await ledger.recoverWithout("a1");
    equal(await ledger.drain(), "a2 b1, a3 b2, a4");
  });

  test("rejects tasks outside their key's home shard with a retryable error", async () => {
    const ledger = await Ledger.open();
    ledger.state.home = { shard: (homeShardOfKey("a", 4) + 1) % 4, shards: 4 };
    const outcome = await ledger.create("a1");
    deepEqual(outcome?.kind === "created" && outcome.codes, [errorCodes.no_leader.number]);
  });
});

describe("a failed head", () => {
  test("blocks its key beyond its retention, and runs first when it is retried", async () => {
    const ledger = await withFailedHead();
    await ledger.wait(3_600_000);
    deepEqual([ledger.blocked, await ledger.claim()], ["a", ""]);
    await ledger.retry("a1");
    deepEqual([ledger.blocked, await ledger.drain()], ["", "a1, a2, a3"]);
  });

  test("stays failed when it is skipped, until its retention ends", async () => {
    const ledger = await withFailedHead();
    await ledger.skip("a");
    deepEqual([await ledger.drain(), ledger.stateOf("a1")], ["a2, a3", taskState.failed]);
    await ledger.wait(61_000);
    equal(ledger.stateOf("a1"), taskState.removed);
    const again = await ledger.skip("a");
    equal(again?.kind === "headSkipped" && again.code, errorCodes.not_found.number);
  });

  test("does not block with onFailure skip", async () => {
    equal(await (await withFailedHead({ onFailure: "skip" })).drain(), "a2, a3");
  });

  const unblockings = {
    "a purge": [(ledger: Ledger) => ledger.purge("a1"), "a2, a3"],
    "a change to skip": [
      (ledger: Ledger) => ledger.set({ ordered: true, onFailure: "skip" }),
      "a2, a3",
    ],
    "turning order off": [(ledger: Ledger) => ledger.set(null), "a2 a3"],
  } as const;
  for (const [name, [unblock, order]] of Object.entries(unblockings)) {
    test(`stops blocking after ${name}`, async () => {
      const ledger = await withFailedHead();
      await unblock(ledger);
      deepEqual([ledger.blocked, await ledger.drain()], ["", order]);
    });
  }
});

test("tasks from before a queue was ordered run one at a time, before the new ones", async () => {
  const ledger = await Ledger.open({});
  await ledger.create("a1 a2 a3");
  await ledger.claim(1);
  await ledger.set({ ordered: true });
  await ledger.create("a4");
  equal(await ledger.claim(), "");
  await ledger.settle("a1", "complete");
  equal(await ledger.drain(), "a2, a3, a4");
});

describe("the tasks from before a queue was ordered", () => {
  test("keep their order despite delays, priorities and retries", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1 b1", { delayMs: 5_000 });
    await ledger.create("a2 _1 a3");
    await ledger.create("a4 b2", { priority: 9 });
    await ledger.set({ ordered: true });
    await ledger.create("a5", { priority: 9 });
    equal(await ledger.drain(), "_1");
    await ledger.wait(5_000);
    equal(await ledger.claim(), "a1 b1");
    await ledger.settle("b1", "complete");
    await ledger.settle("a1", "nack", 1_000);
    equal(await ledger.drain(), "b2");
    await ledger.wait(60_000);
    equal(await ledger.drain(), "a1, a2, a3, a4, a5");
  });

  test("block their key in turn, even if they have failed out of turn", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1", { delayMs: 1_000 });
    await ledger.create("a2 a3", { max: 1 });
    equal(await ledger.claim(1), "a2");
    await ledger.set({ ordered: true });
    await ledger.settle("a2", "nack");
    await ledger.wait(1_000);
    deepEqual([await ledger.drain(), ledger.blocked], ["a1", "a"]);
    await ledger.retry("a2");
    equal(await ledger.drain(), "a2, a3");
  });

  test("wait until all have positions, across restarts and new tasks", async () => {
    const ledger = await Ledger.open({});
    for (const names of ["a1", "a2 a3", "a4"]) await ledger.create(names);
    ledger.modules = [orderingModule];
    await ledger.set({ ordered: true });
    const queueId = ledger.state.findQueue(tenant, at.queue)?.id ?? 0;
    for (const name of ["a5", "a6", "a7", "a8"]) {
      await ledger.create(name, { priority: 9 });
      await ledger.apply({ kind: "adoptTasks", queueId, limit: 2 });
      await ledger.restart();
      equal(await ledger.claim(), "");
    }
    ledger.modules.push(adoptionModule);
    await ledger.wait(1);
    equal(await ledger.drain(), "a1, a2, a3, a4, a5, a6, a7, a8");
  });

  test("block their key if they fail before the job has reached them", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1 a2", { max: 1 });
    equal(await ledger.claim(1), "a1");
    ledger.modules = [orderingModule];
    await ledger.set({ ordered: true });
    await ledger.wait(1);
    await ledger.settle("a1", "nack");
    ledger.modules.push(adoptionModule);
    await ledger.wait(1);
    deepEqual([await ledger.drain(), ledger.blocked], ["", "a"]);
    await ledger.retry("a1");
    equal(await ledger.drain(), "a1, a2");
  });

  for (const commands of [1, 3, 5]) {
    test(`keep their order if the setting is toggled after ${commands} commands of the job`, async () => {
      const ledger = await Ledger.open({});
      for (const [priority, name] of ["a1", "a2", "a3"].entries()) {
        await ledger.create(name, { priority });
        if (name === "a2") await ledger.restart();
      }
      await ledger.beginAdoption(commands);
      await ledger.set({});
      await ledger.create("a4", { priority: 9 });
      ledger.modules.push(adoptionModule);
      await ledger.set({ ordered: true });
      equal(await ledger.drain(), "a1, a2, a3, a4");
    });
  }

  /** Returns a queue in which the priorities of `a1` to `a3` reverse their order. */
  async function withBacklog(): Promise<Ledger> {
    const ledger = await Ledger.open({});
    for (const [priority, name] of ["a1", "a2", "a3"].entries())
      await ledger.create(name, { priority });
    return ledger;
  }

  const losses: Record<string, (ledger: Ledger) => Promise<unknown>> = {
    "a restore": (ledger) => ledger.resume(),
    "a recovery": (ledger) =>
      ledger.resume({ settings: copySettings(moduleRegistry, ledger.state) }),
    "a rebuild": (ledger) => ledger.recoverWithout("no row"),
    "a rebuild without the job's row": (ledger) =>
      ledger.recoverWithout(`<${u32String(ledger.state.findQueue(tenant, at.queue)?.id ?? 0)}`),
  };
  for (const [name, lose] of Object.entries(losses)) {
    test(`keep their order through ${name}, at any point of the job`, async () => {
      for (let commands = 0; commands <= 8; commands++) {
        const ledger = await withBacklog();
        await ledger.beginAdoption(commands);
        await ledger.create("a4", { priority: 9 });
        await lose(ledger);
        await ledger.create("a5", { priority: 9 });
        await ledger.finishAdoption();
        equal(await ledger.drain(), "a1, a2, a3, a4, a5", `after ${commands} commands`);
      }
    });
  }

  test("get their order in a shard that is recovered from before the change", async () => {
    const [ledger, cluster] = [await withBacklog(), await Ledger.open()];
    await ledger.resume({
      settings: { ...copySettings(moduleRegistry, cluster.state), version: 1 },
    });
    await ledger.finishAdoption();
    equal(await ledger.drain(), "a1, a2, a3");
  });

  test("take the last positions if they are retried, at any point of the job", async () => {
    for (let commands = 0; commands <= 8; commands++) {
      const ledger = await withBacklog();
      for (const name of ["a1", "a2"]) await ledger.cancel(name);
      await ledger.beginAdoption(commands);
      await ledger.retry("a1 a2");
      await ledger.finishAdoption();
      equal(await ledger.drain(), "a3, a1, a2", `after ${commands} commands`);
    }
  });

  for (const isReleased of [true, false]) {
    test(`keep the place of a retry through a ${isReleased ? "long" : "brief"} toggle`, async () => {
      const ledger = await Ledger.open();
      await ledger.create("a1 a2 a3");
      await ledger.create("a4");
      for (const name of ["a1", "a2"]) await ledger.cancel(name);
      for (const name of ["a2", "a1"]) await ledger.retry(name);
      await ledger.create("a5");
      if (!isReleased) ledger.modules = [];
      await ledger.set({});
      await ledger.restart();
      await ledger.set({ ordered: true });
      await ledger.finishAdoption();
      equal(await ledger.drain(), "a3, a4, a2, a1, a5");
    });
  }

  test("stay first if they fail and are retried before the job has reached them", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1 a2", { max: 1 });
    equal(await ledger.claim(1), "a1");
    await ledger.beginAdoption(0);
    await ledger.wait(1);
    await ledger.settle("a1", "nack");
    await ledger.retry("a1");
    await ledger.finishAdoption();
    equal(await ledger.drain(), "a1, a2");
  });

  test("are all found by a purge if the whole job runs between two of its pages", async () => {
    const ledger = await withBacklog();
    const found: string[] = [];
    for (let after: string | null = ""; after !== null;) {
      const scan = await ledger.scanForRemoval(after);
      for (const { blockKey: key, offset } of scan.refs) {
        found.push(key);
        await ledger.apply({ kind: "purge", ...at, ids: [{ key, offset }], states: anyState });
      }
      after = scan.end;
      await ledger.set({ ordered: true });
      await ledger.restart();
    }
    deepEqual(
      found,
      ledger.ref("a1 a3 a2").ids.map(({ key }) => key),
    );
  });

  test("are all found by a purge, newest first, at any point of the job", async () => {
    for (let commands = 0; commands <= 8; commands++) {
      const ledger = await withBacklog();
      await ledger.beginAdoption(commands);
      const found: string[] = [];
      for (let after: string | null = ""; after !== null;) {
        const scan = await ledger.scanForRemoval(after);
        for (const { blockKey: key, offset } of scan.refs) {
          found.push(key);
          await ledger.apply({ kind: "purge", ...at, ids: [{ key, offset }], states: anyState });
        }
        after = scan.end;
        await ledger.finishAdoption();
      }
      deepEqual(
        found,
        ledger.ref("a3 a2 a1").ids.map(({ key }) => key),
        `after ${commands} commands`,
      );
    }
  });

  test("stay behind a blocking task that a brief toggle has not released", async () => {
    const ledger = await withFailedHead();
    await ledger.wait(1);
    ledger.modules = [];
    await ledger.set({});
    await ledger.set({ ordered: true });
    await ledger.finishAdoption();
    deepEqual([await ledger.drain(), ledger.blocked], ["", "a"]);
  });

  test("do not keep the job from those of another queue", async () => {
    const ledger = await withBacklog();
    const tasks = [{ payload: "", max: 3, delayMs: 0, runAtMs: 0, fairnessKey: "a" }];
    const other = { tenant, queue: "other" };
    await ledger.apply({ kind: "create", ...other, priority: 0, key: blockKeyOf(9, false), tasks });
    await ledger.beginAdoption(0);
    await ledger.apply({ kind: "setQueue", ...other, settings: { ordered: true } });
    for (let i = 0; i < 4; i++) {
      const now = { queueMs: 0, wallMs: 0 };
      await ledger.apply(adoptionModule.leaderJob.command(ledger.state, now));
      for (const settings of [{}, { ordered: true }]) await ledger.set(settings);
    }
    equal(ledger.state.findQueue(tenant, other.queue)?.awaitsPositions, false);
  });

  test("cost no index row until then", async () => {
    const ledger = await Ledger.open({});
    const rowsOf = (prefix: string) => {
      let rows = 0;
      ledger.state.overlay.forRange(prefix, `${prefix}\xff`, (_, row) => (rows += row ? 1 : 0));
      return rows;
    };
    await ledger.create("a1 b1");
    equal(rowsOf(prefixes.creation), 0);
    await ledger.set({ ordered: true });
    deepEqual([rowsOf(prefixes.creation), rowsOf("<"), rowsOf(">")], [1, 0, 0]);
  });

  test("run in any order if the setting is taken back meanwhile", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1 a2");
    ledger.modules = [orderingModule];
    await ledger.set({ ordered: true });
    await ledger.set(null);
    equal(await ledger.claim(), "a1 a2");
  });
});

describe("a task outside its key's home shard", () => {
  const home = homeShardOfKey("a", 4);

  async function openShard(shard: number): Promise<Ledger> {
    const ledger = await Ledger.open({});
    ledger.state.home = { shard: shard % 4, shards: 4 };
    return ledger;
  }

  test("is refused by a retry, but only there and while the queue is ordered", async () => {
    for (const shard of [home, home + 1]) {
      const ledger = await openShard(shard);
      await ledger.create("a1", { max: 1 });
      await ledger.claim();
      await ledger.settle("a1", "nack");
      await ledger.set({ ordered: true });
      if (shard !== home) {
        const skipped = [{ index: 0, state: taskState.failed, isRejected: true }];
        deepEqual(await ledger.retry("a1"), { kind: "retried", count: 0, skipped });
        await ledger.set(null);
      }
      deepEqual(await ledger.retry("a1"), { kind: "retried", count: 1, skipped: [] });
    }
  });
});

/** Compares every claim with a list per key. */
class RandomLedger extends Ledger {
  private readonly lines = new Map<string, string[]>(["a", "b", "c"].map((key) => [key, []]));
  private blocks = true;

  async runScenario(): Promise<void> {
    await this.set({ ordered: true });
    for (let i = 0; i < 60; i++) {
      await this.step();
      this.dropFinished();
      const event = this.below(12);
      if (event === 0) this.engine.checkpoint();
      if (event === 1) this.engine.beginCheckpoint();
      if (event === 2 || event === 3) await this.engine.crash(event === 3);
    }
    await this.set({ ordered: true, onFailure: "skip" });
    for (let i = 0; i < 3; i++) await this.wait(1_000_000);
    await this.drain();
    equal(keyOrderOf(this.state).keyCount, 0, "every task has run");
  }

  private pick<T>(from: Iterable<T>): T | undefined {
    const all = [...from];
    return all[this.below(all.length)];
  }

  private dropFinished(): void {
    for (const [key, line] of this.lines) {
      const keeps = (name: string) => {
        const state = this.stateOf(name);
        if (state === taskState.failed) return this.blocks;
        return state !== taskState.removed && !isFinished(state);
      };
      this.lines.set(key, line.filter(keeps));
    }
  }

  private async step(): Promise<void> {
    const [key, line] = this.pick(this.lines) as [string, string[]];
    const [name, leased] = [this.pick(this.tasks.keys()), this.pick(this.leases.keys())];
    const choice = this.below(20);
    if (choice < 4 || name === undefined) {
      const names = [0, 1].slice(0, 1 + this.below(2)).map((i) => `${key}${this.tasks.size + i}`);
      line.push(...names);
      const delayMs = this.below(4) === 0 ? 3000 : 0;
      await this.create(names.join(" "), { priority: this.below(2), delayMs, max: 2 });
    } else if (choice < 9) await this.checkClaim();
    else if (choice < 14 && leased !== undefined) {
      const ops = ["complete", "complete", "fail", "nack", "nack", "postpone", "abandon"] as const;
      await this.settle(leased, this.pick(ops) as SettleOp, this.below(2) * 2000);
    } else if (choice < 15) await this.wait(this.pick([2000, leaseMs]) as number);
    else if (choice < 19) await this.administer(name);
    else if (this.below(2) === 0) {
      if (isFinished(this.stateOf(line[0] ?? name))) line.shift();
      await this.skip(key);
    } else {
      this.blocks = !this.blocks;
      await this.set({ ordered: true, onFailure: this.blocks ? "block" : "skip" });
    }
  }

  private async administer(name: string): Promise<void> {
    const line = this.lines.get(name.charAt(0)) as string[];
    const choice = this.below(6);
    if (choice === 0) await this.cancel(name);
    else if (choice === 1) await this.purge(name);
    else if (choice === 2)
      await this.apply({ kind: "setPriority", ...this.ref(name), priority: 5 });
    else if (choice === 3) {
      const atMs = this.now + this.below(2) * 2000;
      await this.apply({ kind: "reschedule", ...this.ref(name), atMs });
    } else {
      if (isFinished(this.stateOf(name)) && !line.includes(name)) line.push(name);
      await this.retry(name);
    }
  }

  private async checkClaim(): Promise<void> {
    await this.wait(0);
    this.dropFinished();
    const revoked = new Set([...this.state.revoked.all()].map(({ key }) => key));
    const heads = [...this.lines].flatMap(([key, [head]]) =>
      revoked.has(key) ? [] : (head ?? []),
    );
    const ready = heads.filter((head) => this.stateOf(head) === taskState.ready);
    const suspects = ready.filter((head) => {
      const { key, offset } = this.tasks.get(head) as TaskName;
      const block = this.engine.peek(key);
      return block && isSuspect(block, offset);
    });
    // A claim ends before and after each suspect.
    const claims: string[] = [];
    for (let i = 0; i <= 2 * suspects.length; i++) claims.push(await this.claim());
    const claimed = claims.flatMap((names) => names.split(" ")).filter((name) => name !== "");
    deepEqual(claimed.sort(), ready.sort());
  }
}

test("only heads start, and all tasks run, under random operations and crashes", async () => {
  for (let seed = 1; seed <= iterations(50); seed++) {
    await new RandomLedger(seed).runScenario().catch((cause: unknown) => {
      throw new Error(`seed ${seed}`, { cause });
    });
  }
});

describe("several keys in one block", () => {
  test("each key keeps its own order, also across blocks", async () => {
    const ledger = await Ledger.open();
    await ledger.create("b1");
    await ledger.create("a1 b2 _1 a2 c1 b3");
    await ledger.create("c2 a3");
    equal(await ledger.drain(), "_1 a1 b1 c1, a2 b2 c2, a3 b3");
  });

  test("a failed or purged task affects only its own key", async () => {
    const ledger = await Ledger.open();
    await ledger.create("a1 b1 c1 a2 b2 c2");
    equal(await ledger.claim(), "a1 b1 c1");
    await ledger.settle("b1", "fail");
    await ledger.settle("a1", "complete");
    await ledger.settle("c1", "nack", 1000);
    await ledger.purge("c1");
    equal(await ledger.drain(), "a2 c2");
    await ledger.skip("b");
    equal(await ledger.drain(), "b2");
  });

  test("without order, the keys take turns", async () => {
    const ledger = await Ledger.open({});
    await ledger.create("a1 a2 a3 b1 c1 b2");
    equal(await ledger.claim(3), "a1 b1 c1");
    equal(await ledger.claim(2), "a2 b2");
  });
});
