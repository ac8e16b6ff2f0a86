/** Which settings a new task gets, and how pauses combine. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { inheritsAttempts } from "../../../../src/common/base/task/queue-settings.ts";
import { col } from "../../../../src/engine/queue/state/block.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf } from "./ops.ts";

const unset = inheritsAttempts + 5;
const taskWith = (max: number) => ({ payload: "1", max, delayMs: 0, runAtMs: 0 });

async function create(shard: Driver, queue: string, max: number, rules?: TaskFields) {
  const key = blockKeyOf(shard.engine.index, false);
  const block = { tenant, queue, priority: 0, key, tasks: [taskWith(max)] };
  await shard.run({ kind: "create", ...block, ...(rules && { rules }) });
  return key;
}

/** Claims a task, and returns its attempts and the settings that it overrides. */
async function next(shard: Driver, queue: string) {
  const [grant] = await shard.claim(queue);
  const block = grant && shard.engine.peek(grant.key);
  ok(block, `${queue} has a task`);
  const fairnessKey = block.fairnessKeyOf(0);
  return {
    max: block.get(col.MAX_ATTEMPTS, 0),
    ...block.rules?.fields,
    ...(fairnessKey && { fairnessKey }),
  };
}

test("a task's attempts are its own, else its queue's, else the server's", async () => {
  const shard = new Driver();
  await create(shard, "mail", unset);
  await shard.setQueue("mail", { maxAttempts: 1 });
  await create(shard, "mail", unset);
  await create(shard, "mail", 5);
  for (const max of [1, 1, 5]) deepEqual(await next(shard, "mail"), { max });
});

test("a copy gets the settings of its own queue, never those of the original's", async () => {
  const shard = new Driver();
  await shard.setQueue("orders", { maxAttempts: 9, copyTo: ["charges", "audit"] });
  await shard.setQueue("charges", { maxAttempts: 1 });
  await create(shard, "orders", unset);
  deepEqual(await next(shard, "charges"), { max: 1 });
  deepEqual(await next(shard, "audit"), { max: 5 });
});

test("a copy drops the producer's webhook, and the values that its queue has itself", async () => {
  const shard = new Driver();
  await shard.setQueue("orders", { copyTo: ["charges"] });
  await shard.setQueue("charges", { maxAttempts: 1, leaseSeconds: 60 });
  const own = {
    webhook: "https://example.org/",
    leaseSeconds: 2,
    backoffSeconds: 3,
    fairnessKey: "a",
  };
  await create(shard, "orders", 7, own);
  deepEqual(await next(shard, "orders"), { max: 7, ...own });
  deepEqual(await next(shard, "charges"), { max: 1, backoffSeconds: 3, fairnessKey: "a" });
});

test("a dead-letter copy gets the settings of its own queue", async () => {
  const shard = new Driver();
  await shard.setQueue("mail", { maxAttempts: 1, deadLetterQueue: "failed" });
  await shard.setQueue("failed", { doneRetentionSeconds: 600 });
  const key = await create(shard, "mail", unset, { doneRetentionSeconds: 1 });
  await shard.settle((await shard.claim("mail"))[0], "nack");
  await shard.run({ kind: "copyDeadLetters", keys: [key] });
  deepEqual(await next(shard, "failed"), { max: 5 });
});

test("the copy of a dead-letter copy does not get the attempts of the queue in between", async () => {
  const shard = new Driver();
  await shard.setQueue("mail", { maxAttempts: 1, deadLetterQueue: "failed" });
  await shard.setQueue("failed", { maxAttempts: 1, deadLetterQueue: "lost" });
  await create(shard, "mail", unset);
  for (const queue of ["mail", "failed"]) {
    const [grant] = await shard.claim(queue);
    await shard.settle(grant, "nack");
    await shard.run({ kind: "copyDeadLetters", keys: [grant?.key ?? ""] });
  }
  deepEqual(await next(shard, "lost"), { max: 5 });
});

for (const [name, pausesMs, endMs] of [
  ["a timed pause does not end an indefinite one", [0, 1_000], null],
  ["an indefinite pause outlasts a timed one", [1_000, 0], null],
  ["a short pause does not shorten a longer one", [5_000, 1_000], 5_000],
  ["a longer pause extends a short one", [1_000, 5_000], 5_000],
] as const) {
  test(name, async () => {
    const shard = new Driver();
    const pause = { kind: "pause", tenant, queue: "mail" } as const;
    await create(shard, "mail", 1);
    for (const forMs of pausesMs) await shard.run({ ...pause, paused: true, forMs });
    await shard.restart();
    await shard.advance((endMs ?? 1e9) - 1);
    equal((await shard.claim("mail")).length, 0);
    if (endMs === null) await shard.run({ ...pause, paused: false });
    else await shard.advance(1);
    equal((await shard.claim("mail")).length, 1);
  });
}
