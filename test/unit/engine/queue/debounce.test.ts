/** Debounced unique tasks: the newest payload runs last, and in time. */

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { UniqueRule } from "../../../../src/common/base/task/unique.ts";
import { taskState } from "../../../../src/engine/queue/state/block.ts";
import { Driver, tenant } from "./driver.ts";

const queue = "index";
const debounce = {
  scope: "waiting",
  windowMs: 0,
  onDuplicate: "replace",
  maxDelayMs: 2_000,
} as const;
const hourly = {
  scope: "unfinished",
  windowMs: 3_600_000,
  onDuplicate: "keep",
  maxDelayMs: 0,
} as const;

interface Request {
  readonly rule?: Omit<UniqueRule, "key">;
  readonly unique?: string;
  readonly key?: string;
  readonly priority?: number;
  readonly delayMs?: number;
  readonly max?: number;
  /** The expected error code number. */
  readonly code?: number;
}

/** @returns the id of the task that holds the unique key */
async function create(shard: Driver, request: Request = {}): Promise<string> {
  const { rule = debounce, unique = "doc", key, priority = 0, delayMs = 0, max = 3 } = request;
  const task = { payload: "1", max, delayMs, runAtMs: 0, fairnessKey: key };
  const outcome = await shard.run({
    kind: "createUnique",
    key: null,
    tenant,
    queue,
    priority,
    task,
    rules: null,
    rule: { ...rule, key: unique },
  });
  ok(outcome.kind === "unique" && outcome.code === (request.code ?? 0));
  return outcome.key;
}

const blockKeyOf = (shard: Driver, key: string) =>
  shard.engine.find({ key, offset: 0 })?.block.key ?? "";
const claimAll = async (shard: Driver) => (await shard.claim(queue, 9)).map(({ key }) => key);

for (const [name, own, others] of [
  ["in a plain queue", {}, [{}, {}]],
  ["among the tasks of its key", { key: "a" }, [{ key: "a" }, { key: "a" }]],
  ["in the round robin of keys", { key: "a" }, [{ key: "b" }, { key: "c" }]],
] as const) {
  for (const restarts of [false, true]) {
    test(`an overdue replacement keeps its place ${name}${restarts ? ", across restarts" : ""}`, async () => {
      const shard = new Driver();
      const before = await create(shard, { ...others[0], unique: "before" });
      await create(shard, { ...own, delayMs: 1_000 });
      await shard.advance(2_000);
      const after = await create(shard, { ...others[1], unique: "after" });
      if (restarts) await shard.restart();
      await create(shard, { ...own, delayMs: 1_000 });
      const newest = await create(shard, { ...own, delayMs: 1_000 });
      if (restarts) await shard.restart();
      deepEqual(await claimAll(shard), [before, newest, after]);
    });
  }
}

test("a replacement takes the place of a task in the middle of a block", async () => {
  const shard = new Driver();
  const rule = { ...hourly, windowMs: 0 };
  const ids = [];
  for (const unique of ["a", "doc", "c"])
    ids.push(await create(shard, { unique, rule, delayMs: 1_000 }));
  const blocks = ids.map((key) => blockKeyOf(shard, key));
  equal(new Set(blocks).size, 1);
  await shard.advance(1_000);
  await shard.restart();
  const newest = await create(shard);
  deepEqual(await claimAll(shard), [ids[0], newest, ids[2]]);
});

test("a replacement with another priority goes before the later tasks of that priority", async () => {
  const shard = new Driver();
  const before = await create(shard, { unique: "before", priority: 5 });
  await create(shard);
  const after = await create(shard, { unique: "after", priority: 5 });
  const newest = await create(shard, { priority: 5 });
  deepEqual(await claimAll(shard), [before, newest, after]);
});

for (const end of ["nack", "abandon", "postpone", "release", "expiry"] as const) {
  test(`a superseded task is canceled instead of running again after ${end}`, async () => {
    const shard = new Driver();
    const old = await create(shard);
    const [grant] = await shard.claim(queue);
    const newest = await create(shard);
    await shard.restart();
    if (end === "expiry") await shard.advance(10_000);
    else await shard.settle(grant, end);
    equal(shard.stateOf(old), "canceled");
    await shard.advance(3_600_000);
    deepEqual(await claimAll(shard), [newest]);
  });
}

for (const end of ["nack", "expiry", "nack before the request"] as const) {
  test(`a superseded task that has failed after ${end} gets no dead-letter copy`, async () => {
    const shard = new Driver();
    await shard.run({ kind: "setQueue", tenant, queue, settings: { deadLetterQueue: "letters" } });
    const old = await create(shard, { max: 1 });
    const [grant] = await shard.claim(queue);
    if (end === "nack before the request") await shard.settle(grant, "nack");
    const newest = await create(shard, { max: 1 });
    await shard.restart();
    if (end === "expiry") await shard.advance(10_000);
    else if (end === "nack") await shard.settle(grant, "nack");
    equal(shard.stateOf(old), "failed");
    await shard.run({ kind: "copyDeadLetters", keys: [blockKeyOf(shard, old)] });
    deepEqual(await shard.claim("letters"), []);
    await shard.settle((await shard.claim(queue))[0], "nack");
    await shard.run({ kind: "copyDeadLetters", keys: [blockKeyOf(shard, newest)] });
    equal((await shard.claim("letters", 9)).length, 1);
  });
}

test("a replacement that its queue does not accept leaves the waiting task", async () => {
  for (const [change, { number }] of [
    [{ kind: "closeQueue", tenant, queue, closed: true }, errorCodes.queue_closed],
    [
      { kind: "setQueue", tenant, queue, settings: { priorities: [0] } },
      errorCodes.invalid_argument,
    ],
  ] as const) {
    const shard = new Driver();
    const old = await create(shard);
    await shard.run(change);
    await create(shard, { priority: 5, code: number });
    deepEqual(await claimAll(shard), [old]);
  }
});

test("a new request cancels the task that awaits its retry", async () => {
  const shard = new Driver();
  await create(shard);
  await shard.settle((await shard.claim(queue))[0], "nack");
  const newest = await create(shard, { rule: { ...debounce, onDuplicate: "postpone" } });
  deepEqual(await claimAll(shard), [newest]);
});

test("a retry reruns the newest task of a key, but no superseded one", async () => {
  const shard = new Driver();
  const ids = [];
  for (const end of ["complete", "nack", "nack"] as const) {
    ids.push({ key: await create(shard, { max: 1 }), offset: 0 });
    await shard.settle((await shard.claim(queue))[0], end);
  }
  const retried = await shard.run({ kind: "retry", tenant, queue, ids });
  const completed = { index: 0, state: taskState.completed, isRejected: false };
  const superseded = { index: 1, state: taskState.failed, isRejected: true };
  deepEqual(retried, { kind: "retried", count: 1, skipped: [completed, superseded] });
  const again = await shard.run({ kind: "retry", tenant, queue, ids, states: 0x1ff });
  const ready = { index: 2, state: taskState.ready, isRejected: false };
  const skipped = [{ ...completed, isRejected: true }, superseded, ready];
  deepEqual(again, { kind: "retried", count: 0, skipped });
  deepEqual(await claimAll(shard), [ids[2]?.key]);
});

test("only a task that is unfinished or completed holds its key for the window", async () => {
  for (const end of ["complete", "fail", "nack", "cancel"] as const) {
    const shard = new Driver();
    const first = await create(shard, { rule: hourly, max: 1 });
    if (end === "cancel") await shard.run({ kind: "cancel", tenant, key: first, offset: 0 });
    else await shard.settle((await shard.claim(queue))[0], end);
    equal((await create(shard, { rule: hourly })) === first, end === "complete", end);
  }
});

test("a retry finds its task after a restart, although the task's retention is short", async () => {
  const shard = new Driver();
  const command = {
    kind: "createUnique",
    tenant,
    queue,
    priority: 0,
    task: { payload: "1", max: 1, delayMs: 0, runAtMs: 0 },
    rules: encodeMetadata({ doneRetentionSeconds: 1, failedRetentionSeconds: 1 }),
    rule: { ...debounce, key: "doc" },
    key: Buffer.from("01890a5dac96874bbcceb30209980000", "hex").toString("latin1"),
  } as const;
  await shard.run(command);
  const newest = await create(shard);
  await shard.advance(30_000);
  await shard.restart();
  const retry = await shard.run(command);
  ok(retry.kind === "unique");
  deepEqual([retry.outcome, retry.key], ["created", command.key]);
  deepEqual(await claimAll(shard), [newest]);
});
