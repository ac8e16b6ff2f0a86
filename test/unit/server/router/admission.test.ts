/** Every way of creating tasks and queues obeys the quotas and the node's condition. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  defaultTenantQuotas,
  type TenantQuotas,
} from "../../../../src/common/base/constants/tenancy.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { formatTaskId, writeTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { UniqueRule } from "../../../../src/common/base/task/unique.ts";
import { createClock } from "../../../../src/common/platform/system.ts";
import type { QueueModule } from "../../../../src/engine/queue/module.ts";
import { ModuleRegistry } from "../../../../src/engine/queue/registry.ts";
import { ScheduleService } from "../../../../src/server/features/schedules/service.ts";
import type { Overlap } from "../../../../src/server/features/schedules/state.ts";
import type { StepChange } from "../../../../src/server/features/steps/change.ts";
import { WorkflowService } from "../../../../src/server/features/workflows/service.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { startedWorkQuota } from "../../../../src/server/router/overdrafts.ts";
import { RemoteShard } from "../../../../src/server/router/remote/remote-shard.ts";
import type { CreateResults, TaskToCreate } from "../../../../src/server/router/router.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { trackingRouter } from "../../../../src/server/router/shard-router.ts";
import { locateTask } from "../../../../src/server/router/task-reads.ts";
import { WriteTracker } from "../../../../src/server/router/write-tracker.ts";
import { recordsOf } from "../../engine/queue/ops.ts";
import { remindersModule } from "../../engine/queue/reminders.ts";
import { calendar } from "../features/schedules/harness.ts";
import { plain, Shards } from "./shards.ts";

const { signal } = new AbortController();
const payload = { bytes: Buffer.from("1"), from: 0, to: 1 };
const tooManyTasks = { code: "rate_limited", message: /tenants\.tasks/ };
const tooManyQueues = { code: "overloaded", message: /tenants\.queues/ };
const numbers = (count: number) => Array.from({ length: count }, (_, i) => i);

/** A node, with a short call for each way in which the tenant "t" can add something. */
class Node extends Shards {
  static async start(t: TestContext, shards: number, quotas: Partial<TenantQuotas> = {}) {
    const node = new Node({ tenants: { ...defaultTenantQuotas, ...quotas } });
    await node.open(shards);
    t.after(() => node.close());
    return node;
  }

  get client(): ShardClient {
    return new ShardClient(this.router);
  }

  get used(): number {
    return this.router.admission.usage.tasks("t");
  }

  get schedules(): ScheduleService {
    return new ScheduleService({ shards: this.client, calendar, clock: createClock() });
  }

  /** Returns whether each task was accepted. */
  async batch(tasks: readonly Partial<TaskToCreate>[]): Promise<boolean[]> {
    const batch = this.router.createBatch("t");
    for (const task of tasks) batch.add({ ...plain, ...task }, payload.bytes, 0, 1);
    const { codes } = await new Promise<CreateResults>((resolve) => batch.send(null, resolve));
    return Array.from(codes, (code) => code === 0);
  }

  async unique(queue: string, onDuplicate: UniqueRule["onDuplicate"] = "keep") {
    const rule = {
      key: "k",
      scope: "unfinished",
      windowMs: 0,
      onDuplicate,
      maxDelayMs: 0,
    } as const;
    const batch = this.router.createBatch("t");
    batch.add({ ...plain, queue, unique: rule }, payload.bytes, payload.from, payload.to);
    const results = await new Promise<CreateResults>((resolve) => batch.send(null, resolve));
    const error = results.error(0);
    if (error) throw error;
    return { outcome: results.outcomes?.[0], taskId: results.ids };
  }

  /** Creates or extends a chain of tasks, one per entry of `queues`. */
  workflow(key: string, queues: readonly string[], extending = false) {
    const tasks = queues.map((queue, i) => {
      const metadata = encodeMetadata({ workflowId: key, workflowTask: `s${i}` }) as Buffer;
      const after = i === 0 ? [] : [{ name: `s${i - 1}`, onFailure: "fail" as const }];
      return { ...plain, name: `s${i}`, queue, metadata, payload, after };
    });
    const service = new WorkflowService(this.client);
    if (!extending)
      return service.create("t", { key, options: { withinMs: 0, keepMs: 1e6 }, tasks });
    return service.extend("t", key, tasks, { queues: null, cancelQueues: null });
  }

  schedule(name: string, queue: string) {
    const record = recordsOf([{ payload: "p", max: 3, delayMs: 0, runAtMs: 0 }]);
    const policies = { overlap: "allow", missed: "all", missedMs: 0, maxRuns: 0 } as const;
    const when = { times: ["2200-01-01T00:00:00Z"] };
    const schedule = { name, queue, priority: 0, record, spreadMs: 0, when, ...policies };
    return this.schedules.set("t", schedule).then(() => this.schedules.get("t", name));
  }

  /** Claims the ready tasks of a queue and completes them, or nacks them. Returns their number. */
  async work(queue: string, op: "complete" | "nack" = "complete"): Promise<number> {
    let count = 0;
    for (const grant of await this.claim("t", queue, 100)) {
      await this.settle("t", (batch) => {
        for (const i of numbers(grant.count)) {
          if (op === "complete") batch.complete(grant.ids, 16 * i, grant.leaseToken, null);
          else batch.nack(grant.ids, 16 * i, grant.leaseToken, 0, "e");
        }
      });
      count += grant.count;
    }
    return count;
  }

  retryCompleted(limit = 1000) {
    const range = { fromMs: 0, toMs: 2 ** 47 };
    return this.admin.retry("t", "q", {
      ids: null,
      states: ["completed"],
      ...range,
      limit,
      signal,
    });
  }

  retry() {
    return this.admin.retry("t", "q", { ids: null, states: ["failed"], limit: 1000, signal });
  }
}

const accepted = (outcomes: readonly boolean[]) => outcomes.filter(Boolean).length;

for (const shards of [1, 4]) {
  test(`batches are accepted exactly up to the task quota (${shards} shards)`, async (t) => {
    const node = await Node.start(t, shards, { tasks: 300 });
    const batches = await Promise.all(numbers(3).map(() => node.batch(Array(1000).fill({}))));
    assert.deepEqual(
      batches.flat(),
      numbers(3000).map((i) => i < 300),
    );
    assert.equal(node.used, 300);
    await assert.rejects(node.create("t", [{}]), tooManyTasks);
    await node.create("other", [{}]);
    const freed = await node.work("q");
    const keyed = numbers(200).map((i) => ({ idempotencyKey: `k${i}` }));
    assert.equal(accepted(await node.batch(keyed)), freed);
  });

  test(`the queue quota counts each name once, however it is used (${shards} shards)`, async (t) => {
    const node = await Node.start(t, shards, { queues: 8 });
    await node.admin.setQueue("t", "a", { deadLetterQueue: "dead", copyTo: ["copy"] });
    await node.workflow("w", ["b", "c", "a"]);
    await assert.rejects(node.workflow("v", ["d", "e", "f", "g"]), tooManyQueues);
    assert.equal(accepted(await node.batch(numbers(50).map((i) => ({ queue: `q${i}` })))), 3);
    for (const add of [
      () => node.create("t", [{ queue: "new" }]),
      () => node.unique("new"),
      () => node.workflow("v", ["new"]),
      () => node.workflow("w", ["b", "c", "a", "new"], true),
      () => node.schedule("s", "new"),
      () => node.admin.setQueue("t", "new", { maxAttempts: 2 }),
      () => node.admin.setQueue("t", "b", { deadLetterQueue: "new" }),
      () => node.admin.setQueue("t", "b", { copyTo: ["new"] }),
      () => node.admin.pause("t", "new", true),
      () => node.admin.close("t", "new", true),
    ]) {
      await assert.rejects(add(), tooManyQueues, String(add));
    }
    // Names that are in use work in every shard.
    for (const _ of numbers(shards)) await node.create("t", [{ queue: "q0" }]);
    await node.create("t", [{ queue: "dead" }]);
    await node.create("other", [{ queue: "new" }]);
    // The target "copy" never got a task, so it is released with the setting.
    await node.admin.setQueue("t", "a", { deadLetterQueue: "dead" });
    await node.unique("new");
    await assert.rejects(node.unique("newer"), tooManyQueues);
  });
}

const PLAIN_CHILD = { hasPriority: false, unique: null, uniqueShard: 0 };

test("the children of started tasks may exceed the quota, up to a bound", async (t) => {
  const node = await Node.start(t, 1, { tasks: 1 });
  await node.batch([{ queue: "q" }]);
  const [grant] = await node.claim("t", "q", 1);
  assert.ok(grant);
  const { blockKey, offset } = locateTask(grant.ids, 1);
  const value = recordsOf([{ payload: "1", max: 1, delayMs: 0, runAtMs: 0 }]);
  const child = { blockKey, offset, token: grant.leaseToken, op: "invoke", value } as const;
  const invoke = (count: number) => {
    const changes = numbers(count).map((i) => ({
      ...child,
      name: `${i}`,
      flags: 0,
      leadMs: 0,
      amount: 0,
      number: 0,
      retry: null,
      subject: "q",
      child: PLAIN_CHILD,
    }));
    return node.client.submit(0, { kind: "changeSteps", tenant: "t", changes }, { bytes: 0 });
  };
  assert.deepEqual(
    (await invoke(3)).outcomes.map(({ error }) => error),
    [null, null, null],
  );
  assert.equal(node.used, 4);
  assert.deepEqual(await node.batch([{ queue: "q" }]), [false]);
  await assert.rejects(invoke(startedWorkQuota(1) - 3), tooManyTasks);
});

test("a repeated child needs admission if an earlier change could drop its step", async (t) => {
  const node = await Node.start(t, 1, { queues: 2 });
  await node.batch([{ queue: "q" }]);
  const [grant] = await node.claim("t", "q", 1);
  assert.ok(grant);
  const value = recordsOf([{ payload: "1", max: 1, delayMs: 0, runAtMs: 0 }]);
  const { blockKey, offset } = locateTask(grant.ids, 1);
  const rest = {
    blockKey,
    offset,
    token: grant.leaseToken,
    flags: 0,
    leadMs: 0,
    amount: 0,
    retry: null,
  };
  const invoke = {
    ...rest,
    op: "invoke",
    name: "l/0/x",
    number: 0,
    subject: "a",
    value,
    child: PLAIN_CHILD,
  } as const;
  const drop = {
    ...invoke,
    op: "checkpoint",
    name: "l",
    number: 1,
    value: Buffer.alloc(0),
  } as const;
  const submit = (...changes: StepChange[]) =>
    node.client.submit(0, { kind: "changeSteps", tenant: "t", changes }, { bytes: 0 });
  await submit(invoke);
  await assert.rejects(submit(drop, { ...invoke, subject: "b" }), { code: "overloaded" });
});

test("a request that adds no task is accepted at the quota", async (t) => {
  const node = await Node.start(t, 4, { tasks: 6 });
  const [id] = await node.create("t", [{ idempotencyKey: "k" }]);
  const first = await node.unique("u");
  await node.workflow("w", ["a", "b"]);
  const view = await node.schedule("s", "q");
  const backfill = (times: number[]) => node.schedules.backfill(view, times, "allow", 9000);
  const runs = await backfill([1000, 2000]);
  assert.equal(node.used, 6);

  assert.deepEqual(await node.create("t", [{ idempotencyKey: "k" }]), [id]);
  assert.deepEqual(await node.unique("u"), { outcome: "kept", taskId: first.taskId });
  assert.equal((await node.unique("u", "replace")).outcome, "replaced");
  assert.equal(await node.workflow("w", ["a", "b"]), true);
  await node.workflow("w", ["a", "b"], true);
  assert.deepEqual(await backfill([1000, 2000]), runs);
  await node.schedule("s", "q");
  for (const add of [
    () => node.create("t", [{ idempotencyKey: "other" }]),
    () => node.unique("v"),
    () => node.workflow("v", ["a"]),
    () => node.workflow("w", ["a", "b", "c"], true),
    () => node.schedules.run("t", "s", null),
    () => backfill([2000, 3000]),
  ]) {
    await assert.rejects(add(), tooManyTasks, String(add));
  }
  assert.equal(node.used, 6);
});

for (const shards of [1, 4]) {
  test(`an idempotency key that a batch repeats counts once (${shards} shards)`, async (t) => {
    const node = await Node.start(t, shards, { tasks: 2 });
    const tasks = [..."xxxyz"].map((idempotencyKey) => ({ idempotencyKey }));
    assert.deepEqual(await node.batch(tasks), [true, true, true, true, false]);
    assert.equal(node.used, 2);
  });

  test(`a frame with a run id may mix webhooks, and can be repeated (${shards} shards)`, async (t) => {
    const node = await Node.start(t, shards, { tasks: 256 });
    const runId = Buffer.alloc(16);
    writeTaskId(Buffer.from("0190000000007000800102030405", "hex"), 0, shards - 1, shards, runId);
    const send = (fields: readonly TaskFields[]) => {
      const batch = node.router.createBatch("t");
      for (const one of fields)
        batch.add({ ...plain, metadata: encodeMetadata(one) }, payload.bytes, 0, 1);
      return new Promise<CreateResults>((resolve) => batch.send(runId, resolve));
    };
    assert.equal((await send([{}, { cost: 2 }])).error(0)?.code, "invalid_argument");
    const fields = numbers(256).map((i) =>
      i % 50 === 0 ? {} : { webhook: `https://a.example/${i}` },
    );
    const [first, repeated] = [await send(fields), await send(fields)];
    assert.deepEqual([...first.codes, ...repeated.codes], Array(512).fill(0));
    assert.deepEqual(repeated.ids, first.ids);
    assert.deepEqual(Buffer.from(first.ids.subarray(0, 16)), runId);
    assert.equal(new Set(numbers(256).map((i) => formatTaskId(first.ids, 16 * i))).size, 256);
    assert.equal(node.used, 256);
  });
}

test("a frame with a run id exceeds the stored bytes by one task at most, and can be repeated", async (t) => {
  const node = await Node.start(t, 1, { storedBytes: 2500 });
  const runId = Buffer.alloc(16);
  writeTaskId(Buffer.from("0190000000007000800102030405", "hex"), 0, 0, 1, runId);
  const send = (count: number) => {
    const batch = node.router.createBatch("t");
    for (let i = 0; i < count; i++) batch.add(plain, Buffer.alloc(1000, "1"), 0, 1000);
    return new Promise<CreateResults>((resolve) => batch.send(runId, resolve));
  };
  assert.match(String((await send(4)).error(0)), /tenants\.storedBytes/u);
  assert.deepEqual([...(await send(3)).codes, ...(await send(3)).codes], Array(6).fill(0));
  assert.equal(node.used, 3);
});

test("a manual run that is skipped, or replaces its task, needs no capacity", async (t) => {
  const node = await Node.start(t, 1, { tasks: 1 });
  const view = await node.schedule("s", "q");
  const run = async (overlap: Overlap) => (await node.schedules.run("t", "s", overlap)).outcome;
  assert.deepEqual([await run("skip"), await run("skip")], ["created", "skipped"]);
  assert.equal(await run("cancel"), "created");
  assert.equal(
    (await node.schedules.backfill(view, [1000], "cancel", 1000))[0]?.outcome,
    "created",
  );
  await assert.rejects(run("allow"), tooManyTasks);
  await node.admin.setQueue("t", "q", { webhook: "https://example.com/" });
  await assert.rejects(run("cancel"), tooManyTasks, "the call would take the task's place");
  assert.equal(node.used, 1);
});

test("a schedule that keeps its queue can be edited at the queue quota", async (t) => {
  const node = await Node.start(t, 1, { queues: 1 });
  await node.schedule("s", "a");
  await node.create("t", [{}]);
  await node.schedule("s", "a");
  await assert.rejects(node.schedule("s", "b"), tooManyQueues);
});

test("a retry needs no capacity for the tasks that it refuses", async (t) => {
  const node = await Node.start(t, 1, { tasks: 6 });
  await node.workflow("w", Array(6).fill("q"));
  await new WorkflowService(node.client).change("t", "w", "cancel");
  await node.create("t", [{}]);
  await node.work("q");
  await node.create("t", Array(5).fill({ queue: "other" }));
  const range = { fromMs: 0, toMs: 2 ** 47, limit: 1000, signal };
  const result = await node.admin.retry("t", "q", {
    ids: null,
    states: ["completed", "canceled"],
    ...range,
  });
  assert.deepEqual([result.count, result.rejected], [1, 6]);
});

test("a workflow counts in full when it is accepted, and then finishes", async (t) => {
  const node = await Node.start(t, 1, { tasks: 4 });
  await assert.rejects(node.workflow("w", Array(5).fill("q")), { message: /needs 5 .* 4 of 4/ });
  await node.workflow("w", Array(4).fill("q"));
  await assert.rejects(node.create("t", [{}]), tooManyTasks);
  node.router.admission.setSpaceLevel("no_creates");
  node.router.admission.setMemoryPressure("memory is short");
  for (const _ of numbers(4)) assert.equal(await node.work("q"), 1);
  assert.equal(node.used, 0);
});

test("retries need capacity for the tasks that they make unfinished", async (t) => {
  const node = await Node.start(t, 1, { tasks: 10 });
  const workflows = new WorkflowService(node.client);
  await node.create("t", Array(8).fill({}));
  await node.work("q");
  await node.workflow("w", Array(5).fill("a"));
  await workflows.change("t", "w", "cancel");
  await node.create("t", Array(7).fill({ maxAttempts: 1 }));
  await node.work("q", "nack");
  await assert.rejects(node.retryCompleted(), tooManyTasks);
  await assert.rejects(workflows.change("t", "w", "retry"), tooManyTasks);
  assert.equal((await node.retryCompleted(3)).count, 3);
  assert.equal(node.used, 10);
  assert.equal((await node.retry()).count, 7, "failed tasks already count");
});

test("copies count with their original, and webhook calls until they are delivered", async (t) => {
  const node = await Node.start(t, 1, { tasks: 30 });
  await node.admin.setQueue("t", "q", { copyTo: ["b", "c"], webhook: "https://example.com/" });
  assert.equal(accepted(await node.batch(Array(100).fill({}))), 10);
  assert.equal(await node.work("q"), 10);
  await assert.rejects(node.create("t", [{ queue: "b" }]), tooManyTasks);
  await node.admin.purge("$", "t", { states: ["ready"], ids: null, limit: 100, signal });
  assert.equal(node.used, 20);
});

test("dead letters are copied beyond the quota once, and wait for disk space", async (t) => {
  const node = await Node.start(t, 1, { tasks: 2, queues: 2 });
  await node.admin.setQueue("t", "q", { deadLetterQueue: "dead" });
  await node.create("t", Array(2).fill({ maxAttempts: 1 }));
  node.router.admission.setSpaceLevel("no_creates");
  await node.work("q", "nack");
  // A job that was due would have been logged before this command.
  await node.admin.pause("t", "q", false);
  assert.equal(node.used, 2);
  node.router.admission.setSpaceLevel("ok");
  await node.admin.pause("t", "q", false);
  const [copies] = await node.claim("t", "dead", 2, 60_000);
  assert.equal(copies?.count, 2);
  await assert.rejects(node.retry(), tooManyTasks);
});

const conditions = {
  insufficient_storage: (node: Node) => node.router.admission.setSpaceLevel("no_creates"),
  overloaded: (node: Node) => node.router.admission.setMemoryPressure("memory is short"),
  draining: (node: Node) => void node.router.admission.drain(),
};

for (const [code, begin] of Object.entries(conditions)) {
  test(`nothing is added while the node reports ${code}, and removals continue`, async (t) => {
    const node = await Node.start(t, 1);
    await node.create("t", [{}]);
    await node.work("q");
    await node.create("t", [{ maxAttempts: 1 }]);
    await node.work("q", "nack");
    await node.workflow("w", ["a"]);
    const view = await node.schedule("s", "q");
    begin(node);
    for (const add of [
      () => node.create("t", [{}]),
      () => node.unique("q"),
      () => node.workflow("v", ["a"]),
      () => node.workflow("w", ["a", "a"], true),
      () => node.schedule("other", "q"),
      () => node.schedules.run("t", "s", null),
      () => node.schedules.backfill(view, [1000], "wait", 1000),
      () => node.retryCompleted(),
      () => node.retry(),
      () => node.admin.setQueue("t", "new", { maxAttempts: 2 }),
    ]) {
      await assert.rejects(add(), { code }, String(add));
    }
    await node.admin.pause("t", "q", true);
    await node.schedules.change("t", "s", "pause");
    await node.schedules.change("t", "s", "delete");
    await new WorkflowService(node.client).change("t", "w", "cancel");
    await node.admin.purge("t", "q", { states: ["failed"], ids: null, limit: 1, signal });
    assert.equal(node.used, 0);
  });
}

test("memory pressure exempts small tenants from a large one's rejection, unless it is critical", async (t) => {
  const node = await Node.start(t, 4);
  const rejected = { code: "overloaded" };
  await node.create("large", Array(constants.smallTenantTasks).fill({}));
  node.router.admission.setMemoryPressure("memory is short");
  await assert.rejects(node.create("large", [{}]), rejected);
  await node.create("t", [{}]);
  await node.schedule("s", "q");
  await node.workflow("w", ["a"]);
  node.router.admission.setMemoryPressure("memory is short", true);
  await assert.rejects(node.create("t", [{}]), rejected);
  node.router.admission.setMemoryPressure("memory is short");
  await node.create("t", Array(constants.smallTenantTasks).fill({}));
  await assert.rejects(node.create("t", [{}]), rejected, "the tenant has become large");
});

test("under memory pressure, a node still forwards the commands that add nothing", async (t) => {
  const node = await Node.start(t, 1);
  await node.batch([{ queue: "q" }]);
  const { admission } = node.router;
  const leader = Object.assign(Object.create(RemoteShard.prototype), { id: 0 });
  const pause = (queue: string) =>
    admission.admit(leader, { kind: "pause", tenant: "t", queue, paused: true }, 0);
  admission.setMemoryPressure("low on memory", true);
  pause("q");
  admission.admit(leader, { kind: "setQueue", tenant: "t", queue: "q", settings: null }, 0);
  assert.throws(() => pause("new"), { code: "overloaded" });
});

test("under memory pressure, a tenant with many leases cannot claim more", async (t) => {
  const node = await Node.start(t, 1);
  const batches = constants.pressureLeases / 1000;
  for (const _ of numbers(batches + 2)) await node.create("t", Array(1000).fill({}));
  await node.create("other", [{}]);
  node.router.admission.setMemoryPressure("memory is short");
  for (const _ of numbers(batches)) await node.claim("t", "q", 1000);
  await assert.rejects(node.claim("t", "q", 1), { code: "overloaded", message: /leased tasks/ });
  assert.equal((await node.claim("other", "q", 1)).length, 1);
  await node.admin.purge("t", "q", { states: ["leased"], ids: null, limit: 1, signal });
  assert.equal((await node.claim("t", "q", 1)).length, 1);
});

test("a command that was not admitted does not make its request's outcome unknown", async (t) => {
  const node = await Node.start(t, 1);
  node.router.admission.setMemoryPressure("memory is short");
  const writes = new WriteTracker();
  const client = new ShardClient(trackingRouter(node.router, writes));
  await assert.rejects(client.submit(0, { kind: "pause", tenant: "t", queue: "q", paused: true }));
  assert.equal(writes.errorFor(new QueueError("overloaded", "")).code, "overloaded");
});

test("a burst of large creates has the free space sampled ahead of time", async (t) => {
  const node = await Node.start(t, 1);
  const { admission } = node.router;
  admission.sampleSpace = () => admission.setSpaceLevel("no_creates");
  await node.admin.setQueue("t", "q", { copyTo: ["a", "b", "c"] });
  await node.create("t", [{}], "1".repeat(constants.admissionSampleBytes / 4));
  await assert.rejects(node.create("t", [{}]), { code: "insufficient_storage" });
});

test("a command or a leader job that does not declare its admission cannot be registered", () => {
  const limiters = moduleRegistry.modules.filter(({ createLimiters }) => createLimiters);
  const register = (changes: object) => () =>
    new ModuleRegistry([...limiters, { ...remindersModule, ...changes } as QueueModule]);
  register({})();
  const commands = [{ ...remindersModule.commands[0], admission: undefined }];
  assert.throws(register({ commands }), /a command declares its admission/);
  const leaderJob = { ...remindersModule.leaderJob, admission: undefined };
  assert.throws(register({ leaderJob }), /a job declares its admission/);
});
