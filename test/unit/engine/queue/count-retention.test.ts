/** Retention by count, requeued leases and ranks, where they meet other features or a bound. */

import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import type { UniqueRule } from "../../../../src/common/base/task/unique.ts";
import { systemTenant } from "../../../../src/common/base/webhooks.ts";
import { type CreateMoveOptions, create } from "../../../../src/engine/queue/commands/create.ts";
import { storedRecords } from "../../../../src/engine/queue/commands/update.ts";
import { col, never, taskState } from "../../../../src/engine/queue/state/block.ts";
import type { Queue } from "../../../../src/engine/queue/state/queue.ts";
import {
  backNumberMax,
  frontNumberMax,
  numberInRank,
  rankMax,
  rankOfSeq,
  seqInRank,
} from "../../../../src/server/features/transactions/ranks.ts";
import { sectionCounts } from "../../../../src/server/features/transactions/section-index.ts";
import { setRank } from "../../../../src/server/features/transactions/section-module.ts";
import { trimFinishedModule } from "../../../../src/server/features/transactions/trim-commands.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf, recordsOf, type SettleOp, toGroup } from "./ops.ts";

const queue = "q";
const singleShard = true;
const task = { payload: "1", max: 1, delayMs: 0, runAtMs: 0 };

class Shard extends Driver {
  private blocks = 0;

  static async open(settings: QueueSettings): Promise<Shard> {
    const shard = new Shard();
    await shard.setQueue(queue, settings);
    return shard;
  }

  get queue(): Queue {
    return this.engine.state.findQueue(tenant, queue) as Queue;
  }

  /** Creates a block, and returns its key. */
  async add({
    count = 1,
    rules,
    ...options
  }: CreateMoveOptions & { count?: number; rules?: TaskFields } = {}) {
    const key = blockKeyOf(++this.blocks, false);
    const tasks = Array.from({ length: count }, () => task);
    const group = toGroup(tenant, { queue, priority: 0, key, tasks, ...(rules && { rules }) });
    create(this.engine.state, group, key, options);
    await this.advance(0);
    return key;
  }

  /** Returns the id of the task that holds the unique key. It has the fairness key `k`. */
  async addUnique(how: Pick<UniqueRule, "scope" | "windowMs" | "onDuplicate">): Promise<string> {
    const rule = { key: "u", maxDelayMs: 0, ...how };
    const unique = {
      tenant,
      queue,
      priority: 0,
      task: { ...task, fairnessKey: "k" },
      rules: null,
      rule,
    };
    const outcome = await this.run({ kind: "createUnique", key: null, ...unique });
    ok(outcome.kind === "unique");
    return outcome.key;
  }

  async work(op: SettleOp = "complete"): Promise<void> {
    await this.settle((await this.claim(queue))[0], op);
  }

  statesOf(...keys: string[]): (string | undefined)[] {
    return keys.map((key) => this.stateOf(key));
  }

  async claimKeys(): Promise<string[]> {
    return (await this.claim(queue, 99)).map(({ key }) => key);
  }
}

describe("retention by count", () => {
  test("maxCompleted 0 frees an idempotency key once retries have ended, and keeps failed tasks", async () => {
    const shard = await Shard.open({ maxCompleted: 0 });
    const key = blockKeyOf(1, true);
    const op = { kind: "create", tenant, queue, priority: 0, key, tasks: [task] } as const;
    await shard.run(op);
    await shard.work();
    await shard.advance(constants.repeatedCreateMs - 1000);
    await shard.restart();
    await shard.run(op);
    equal(shard.stateOf(key), "completed");
    await shard.advance(2000);
    equal(shard.stateOf(key), "removed");
    await shard.run(op);
    await shard.work("fail");
    equal(shard.stateOf(key), "failed");
  });

  test("a repeated block is recognized although some of its tasks exceed the count", async () => {
    const shard = await Shard.open({ singleShard, maxCompleted: 1 });
    const [key, isRepeatable, tasks] = [blockKeyOf(1, false), true, [task, task, task]];
    const op = { kind: "create", tenant, queue, priority: 0, key, isRepeatable, tasks } as const;
    await shard.run(op);
    await shard.work();
    await shard.work();
    equal(shard.engine.peek(key)?.live, 3);
    await shard.advance(constants.repeatedCreateMs + 1000);
    equal(sectionCounts(shard.queue).completed, 1);
    await shard.work();
    equal(sectionCounts(shard.queue).completed, 1);
  });

  test("a webhook gets the outcome of a task that is removed at once", async () => {
    const shard = await Shard.open({ maxFailed: 0, webhook: "http://hooks.example/" });
    const key = await shard.add();
    await shard.work("fail");
    equal(shard.stateOf(key), "removed");
    const blocks = [...shard.engine.state.blocks.values()];
    const [delivery] = blocks.filter((block) => block.queue.tenant.name === systemTenant);
    ok(delivery);
    ok(storedRecords(shard.engine.state, delivery).includes('"error":"no"'));
  });

  for (const maxFailed of [0, 1]) {
    test(`with maxFailed ${maxFailed}, a failed task stays until it is copied`, async () => {
      const shard = await Shard.open({ singleShard, maxFailed, deadLetterQueue: "letters" });
      const keys = [await shard.add(), await shard.add()];
      await shard.work("nack");
      await shard.work("nack");
      await shard.restart();
      deepEqual(shard.statesOf(...keys), ["failed", "failed"]);
      await shard.run({ kind: "copyDeadLetters", keys });
      deepEqual(shard.statesOf(...keys), ["removed", maxFailed === 0 ? "removed" : "failed"]);
      equal((await shard.claim("letters", 9)).length, 2);
    });
  }

  test("a task that blocks an ordered key stays until it is skipped", async () => {
    const shard = await Shard.open({ singleShard, ordered: true, maxFailed: 0, maxCompleted: 0 });
    const rules = { fairnessKey: "k" };
    const keys = [
      await shard.add({ rules }),
      await shard.add({ rules }),
      await shard.add({ rules }),
    ];
    await shard.work();
    await shard.work("fail");
    deepEqual(shard.statesOf(...keys), ["removed", "failed", "delayed"]);
    await shard.run({ kind: "skipHead", tenant, queue, key: "k" });
    deepEqual(shard.statesOf(...keys), ["removed", "removed", "ready"]);
  });

  test("the tasks of a workflow are exempt", async () => {
    const shard = await Shard.open({ singleShard, maxCompleted: 0 });
    const record = recordsOf([{ ...task, runAtMs: never }]);
    const step = { queue, priority: 0, delayMs: 0, record };
    const after = [{ name: "a", onFailure: "cancel" }] as const;
    const tasks = [
      { ...step, name: "a", after: [] },
      { ...step, name: "b", after },
    ];
    const options = { withinMs: 0, keepMs: 60_000 };
    await shard.run({ kind: "createWorkflow", tenant, key: "flow", options, tasks });
    await shard.work();
    await shard.work();
    equal(sectionCounts(shard.queue).completed, 2);
    await shard.advance(200_000);
    equal(sectionCounts(shard.queue).completed, 0);
  });

  test("a unique task holds its key for its window", async () => {
    const shard = await Shard.open({ maxCompleted: 0 });
    const first = await shard.addUnique({
      scope: "unfinished",
      windowMs: 60_000,
      onDuplicate: "keep",
    });
    await shard.work();
    equal(
      await shard.addUnique({ scope: "unfinished", windowMs: 60_000, onDuplicate: "keep" }),
      first,
    );
  });

  test("a leader job removes what exceeds the budget of a command, also after a restart", async () => {
    const shard = await Shard.open({ singleShard });
    const blocks = Math.ceil(constants.sliceTasks / 256) + 1;
    for (let i = 0; i < blocks; i++)
      await shard.add({ count: 256, finishedAs: taskState.completed });
    const newest = await shard.add({ finishedAs: taskState.completed });
    await shard.setQueue(queue, { singleShard, maxCompleted: 1 });
    equal(sectionCounts(shard.queue).completed, 256 * blocks + 1 - constants.sliceTasks);
    await shard.restart();
    const { leaderJob } = trimFinishedModule;
    const now = { queueMs: shard.now, wallMs: shard.now };
    equal(leaderJob.wait(shard.engine.state, now), 0);
    await shard.run(leaderJob.command(shard.engine.state, now));
    equal(leaderJob.wait(shard.engine.state, now), Number.POSITIVE_INFINITY);
    deepEqual([sectionCounts(shard.queue).completed, shard.stateOf(newest)], [1, "completed"]);
  });

  test("a task that is created as finished calls no webhook, and can have its own retention", async () => {
    const shard = await Shard.open({
      singleShard,
      ordered: true,
      webhook: "http://hooks.example/",
    });
    const rules = { fairnessKey: "k" };
    const key = await shard.add({ finishedAs: taskState.failed, retentionMs: 2_000, rules });
    equal(shard.stateOf(key), "failed");
    equal(shard.engine.state.tenants.has(systemTenant), false);
    await shard.advance(2_000);
    equal(shard.stateOf(key), "removed");
  });
});

describe("requeueExpiredLeases", () => {
  test("expired leases use no attempt and make no suspects", async () => {
    const shard = await Shard.open({ requeueExpiredLeases: true });
    await shard.add({ count: 3 });
    for (let i = 0; i < 3; i++) {
      deepEqual(
        (await shard.claim(queue, 9)).map(({ attempt }) => attempt),
        [1, 1, 1],
      );
      await shard.advance(10_000);
    }
  });

  test("maxCrashes still fails a task", async () => {
    const shard = await Shard.open({ singleShard, requeueExpiredLeases: true, maxCrashes: 2 });
    const key = await shard.add();
    for (const state of ["ready", "failed"]) {
      await shard.claim(queue);
      await shard.advance(10_000);
      equal(shard.stateOf(key), state);
    }
    equal(shard.engine.peek(key)?.get(col.EXPIRED_LEASES, 0), 2);
  });
});

describe("ranks", () => {
  test("the sequence numbers of different ranks never overlap", () => {
    for (const rank of [1, 2, rankMax - 1, rankMax]) {
      for (const number of [-frontNumberMax, 1, backNumberMax]) {
        const seq = seqInRank(rank, number);
        ok(Number.isSafeInteger(seq));
        deepEqual([rankOfSeq(seq), numberInRank(seq)], [rank, number]);
      }
    }
  });

  test("a counter that wraps around skips the numbers in use", async () => {
    const shard = await Shard.open({ singleShard });
    const first = await shard.add({ rank: 7 });
    Object.assign(shard.queue.index ?? {}, { back: backNumberMax - 1 });
    const [second, third] = [await shard.add({ rank: 7 }), await shard.add({ rank: 7 })];
    deepEqual(await shard.claimKeys(), [first, third, second]);
  });

  test("a ready window does not grow with tasks that go to the front", async () => {
    const shard = await Shard.open({ singleShard });
    shard.engine.state.windows.rowsMax = 0;
    const keys: string[] = [];
    const { state } = shard.engine;
    state.windows.evict = () => undefined;
    for (let i = 0; i < 40; i++) keys.unshift(await shard.add({ front: true }));
    equal(shard.queue.listOf(0)?.rows, 16);
    deepEqual(await shard.claimKeys(), keys);
  });

  test("a limit stops saving up for a costly task that another one overtakes", async () => {
    const shard = await Shard.open({ singleShard });
    const settings = { rate: 10, periodSeconds: 60 };
    await shard.run({ kind: "setLimit", tenant, name: "api", settings });
    await shard.setQueue(queue, { singleShard, limits: ["api"] });
    const first = await shard.add({ rules: { cost: 5 } });
    await shard.add({ rules: { cost: 10 } });
    deepEqual(await shard.claimKeys(), [first]);
    const urgent = await shard.add({ front: true });
    deepEqual(await shard.claimKeys(), [urgent]);
  });

  test("a unique task that replaces a ranked one takes its place", async () => {
    const shard = await Shard.open({ singleShard });
    const replace = () =>
      shard.addUnique({ scope: "waiting", windowMs: 0, onDuplicate: "replace" });
    const { engine } = shard;
    const old = engine.find({ key: await replace(), offset: 0 });
    ok(old);
    setRank(engine.state, old.block, old.offset, 2, false);
    const own = { fairnessKey: "k" };
    const [before, after] = [
      await shard.add({ rank: 1, rules: own }),
      await shard.add({ rank: 2, rules: own }),
    ];
    const replacement = await replace();
    deepEqual(await shard.claimKeys(), [before, replacement, after]);
  });
});
