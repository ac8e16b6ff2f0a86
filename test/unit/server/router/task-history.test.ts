/** A task's history: attempts, progress and log. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { ProgressReport } from "../../../../src/common/base/task/progress.ts";
import {
  TaskHistoryRouter,
  type TaskHistoryView,
} from "../../../../src/server/router/admin/task-history.ts";
import type { Grant } from "../../../../src/server/router/router.ts";
import { Shards } from "./shards.ts";

const node = new Shards();
let histories: TaskHistoryRouter;
before(async () => {
  await node.open(1);
  histories = new TaskHistoryRouter(node.router.routes);
});
after(() => node.close());

async function claim(queue: string): Promise<Grant> {
  const [grant] = await node.claim("t", queue, 1);
  assert.ok(grant);
  return grant;
}

async function told(id: Uint8Array, part: "rest" | "log" = "rest"): Promise<TaskHistoryView> {
  const story = await histories.read("t", id, part);
  assert.ok(story);
  return story;
}

function sendProgress(
  { ids, leaseToken }: Grant,
  note: ProgressReport,
  token = leaseToken,
): Promise<void> {
  return node.settle("t", (batch) => {
    batch.nextProgress(note);
    batch.heartbeat(ids, 0, token, 0);
  });
}

test("the last 20 attempts are kept once one has failed to complete", async () => {
  const [first, second] = await node.create("t", [
    { queue: "a", maxAttempts: 100 },
    { queue: "b" },
  ]);
  assert.ok(first && second);
  for (let i = 1; i <= constants.attemptsKept + 2; i++) {
    const { ids, leaseToken } = await claim("a");
    await node.settle("t", (batch) =>
      batch.nack(ids, 0, leaseToken, 0, `broken ${i} ${"é".repeat(999)}`),
    );
  }
  const last = await claim("a");
  await node.settle("t", (batch) => batch.complete(last.ids, 0, last.leaseToken, null));
  const { attempts } = await told(first);
  assert.equal(attempts.length, constants.attemptsKept);
  assert.deepEqual(
    attempts.map(({ number }) => number),
    attempts.map((_, i) => i + 4),
  );
  assert.match(attempts[0]?.error ?? "", /^broken 4 é+$/u);
  const { outcome, worker, startedMs, finishedMs } = attempts.at(-1) ?? {};
  assert.deepEqual([outcome, worker], ["completed", "w"]);
  assert.ok(startedMs && finishedMs && finishedMs >= startedMs);
  const { ids, leaseToken } = await claim("b");
  await node.settle("t", (batch) => batch.complete(ids, 0, leaseToken, null));
  assert.equal(await histories.read("t", second, "rest"), null, "an ordinary task costs nothing");
  assert.equal(await histories.read("other", first, "rest"), null);
});

test("progress belongs to the current claim, and only its worker can report it", async () => {
  await node.create("t", [{ queue: "c" }]);
  const grant = await claim("c");
  await sendProgress(grant, { progress: 0.25, progressText: "a" });
  await sendProgress(grant, { progress: 7, progressText: "b" });
  const { progress } = await told(grant.ids);
  assert.deepEqual([progress?.share, progress?.text], [1, "b"]);
  await assert.rejects(sendProgress(grant, { progress: 0 }, grant.leaseToken - 1), /lease/u);
  assert.equal((await told(grant.ids)).progress?.share, 1);
  await node.settle("t", (batch) => batch.nack(grant.ids, 0, grant.leaseToken, 0, ""));
  await claim("c");
  assert.equal((await told(grant.ids)).progress, null);
});

test("the log keeps its last lines, counts the dropped ones, and is removed with the task", async () => {
  await node.create("t", [{ queue: "d" }]);
  const grant = await claim("d");
  const most = constants.taskLogLines;
  for (const from of [0, 600]) {
    await sendProgress(grant, { log: Array.from({ length: 600 }, (_, i) => `line ${from + i}`) });
  }
  const { log } = await told(grant.ids, "log");
  assert.deepEqual([log?.lines.length, log?.dropped], [most, 1200 - most]);
  assert.deepEqual([log?.lines[0]?.text, log?.lines.at(-1)?.text], ["line 200", "line 1199"]);
  await sendProgress(grant, {
    log: Array.from({ length: 999 }, () => "x".repeat(500)),
    logDropped: 5,
  });
  const long = (await told(grant.ids, "log")).log;
  const bytes = long?.lines.reduce((sum, { text }) => sum + text.length, 0) ?? 0;
  assert.ok(bytes <= constants.taskLogBytes && bytes > constants.taskLogBytes - 1000, `${bytes}`);
  assert.equal((long?.dropped ?? 0) + (long?.lines.length ?? 0), 1200 + 999 + 5);
  const choice = { ids: [Buffer.from(grant.ids)], states: null, limit: 1 };
  const signal = new AbortController().signal;
  assert.equal(await node.admin.purge("t", "d", { ...choice, signal }), 1);
  assert.equal(await histories.read("t", grant.ids, "log"), null);
});
