/**
 * Webhooks under random results, cancels, lease expiry, retries, checkpoints and crashes. Each
 * time a task with a webhook finishes there is one call with its outcome, and there are no other
 * calls.
 */

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import { decodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { taskStates } from "../../../../src/common/base/task/state.ts";
import { type FinalState, systemTenant } from "../../../../src/common/base/webhooks.ts";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { RecordCursor } from "../../../../src/engine/queue/state/task-record.ts";
import { blockKeyOf, type Outcome, type SettleItem, type TaskName, taskIdOf } from "./ops.ts";
import { RandomScenario } from "./random-scenario.ts";

const tenant = "acme";
const url = "https://hooks.example:8443/done";
const queueUrl = "http://other.example/";
/**
 * own: the tasks have a webhook. shared: the queue has one for some outcomes. quiet: no webhook.
 */
const queues = ["own", "shared", "quiet"] as const;
const reportedStates: readonly FinalState[] = ["failed"];

interface Sent {
  readonly url: string;
  readonly body: Readonly<Record<string, unknown>>;
}

class Scenario extends RandomScenario {
  private readonly tasks: (TaskName & { readonly queue: string })[] = [];
  calls = 0;

  async runScenario(): Promise<void> {
    await this.run({
      kind: "setQueue",
      tenant,
      queue: "shared",
      settings: { webhook: queueUrl, webhookStates: reportedStates },
    });
    for (let i = 0; i < 40; i++) {
      const before = this.tasks.map((task) => this.stateOf(task));
      await this.step(i);
      const expected = this.tasks.flatMap((task, n) => this.callFor(task, before[n] ?? 0));
      const sent = await this.takeCalls();
      deepEqual(
        sent.map(({ url, body }) => `${url} ${body["taskId"]} ${body["type"]}`).sort(),
        expected.sort(),
      );
      for (const { body } of sent) checkBody(body);
      this.calls += sent.length;
      const event = this.below(10);
      if (event === 0) this.engine.checkpoint();
      if (event === 1) this.engine.beginCheckpoint();
      if (event === 2 || event === 3) await this.engine.crash(event === 3);
    }
    this.engine.check();
  }

  private stateOf({ key, offset }: TaskName): number {
    return this.engine.peek(key)?.get(col.STATE, offset) ?? 0;
  }

  private callFor(task: TaskName & { readonly queue: string }, before: number): readonly string[] {
    const now = this.stateOf(task);
    if (now < taskState.completed || before >= taskState.completed || task.queue === "quiet")
      return [];
    const end = taskStates[now - 1] as FinalState;
    if (task.queue === "shared" && !reportedStates.includes(end)) return [];
    const to = task.queue === "shared" ? queueUrl : url;
    return [`${to} ${formatTaskId(taskIdOf(task))} task.${end}`];
  }

  private async step(i: number): Promise<void> {
    const chance = this.below(6);
    if (chance < 2 || i === 0) return this.create(i);
    if (chance === 2) {
      this.now += 30_000;
      await this.run({ kind: "expire", limit: 100 });
    } else if (chance === 3) {
      const ids = this.tasks.filter((task) => this.stateOf(task) === taskState.failed);
      await this.run({ kind: "retry", tenant, queue: "own", ids: ids.slice(0, 3) });
    } else if (chance === 4 && this.tasks.length > 0) {
      const cancels = [1, 2].map(() => this.tasks[this.below(this.tasks.length)] as TaskName);
      await this.run(
        ...cancels.map(({ key, offset }) => ({ kind: "cancel", tenant, key, offset }) as const),
      );
    } else await this.work();
  }

  private async create(i: number): Promise<void> {
    const queue = queues[this.below(3)] ?? "own";
    const key = blockKeyOf(i, false);
    const count = 1 + this.below(4);
    const spec = { payload: "{}", max: 1 + this.below(2), delayMs: 0, runAtMs: 0 };
    const rules = queue === "own" ? { rules: { webhook: url } } : {};
    const tasks = Array.from({ length: count }, () => spec);
    await this.run({
      kind: "create",
      tenant,
      queue,
      priority: 0,
      key,
      tasks,
      ...rules,
    });
    for (let offset = 0; offset < count; offset++) this.tasks.push({ key, offset, queue });
  }

  private async work(): Promise<void> {
    const [claimed] = await this.claim(tenant, 4);
    ok(claimed?.kind === "claimed");
    const items = claimed.grants.flatMap(({ key, offset, token }, i): SettleItem[] => {
      const op = (["complete", "fail", "nack", "none"] as const)[this.below(4)];
      if (op === "none" || op === undefined) return [];
      const result = [null, '{"a":[1,2]}', "no JSON"][i % 3] ?? null;
      const what = op === "nack" ? { result: null, error: "why" } : { result, error: "why" };
      return [{ key, offset, token, op, ms: 0, ...what }];
    });
    if (items.length > 0) await this.run({ kind: "settle", tenant, worker: "w", items });
  }

  private claim(of: string, count: number): Promise<readonly Outcome[]> {
    return this.run({
      kind: "claim",
      tenant: of,
      queues: null,
      count,
      bytesMax: 1_000_000,
      leaseMs: 20_000,
      worker: "w",
    });
  }

  /** Claims and completes all calls. */
  private async takeCalls(): Promise<readonly Sent[]> {
    const [claimed] = await this.claim(systemTenant, 1_000);
    ok(claimed?.kind === "claimed");
    const rows = this.engine.exported();
    const sent = claimed.grants.map(({ key, offset }) => {
      const block = this.engine.peek(key);
      equal(block?.queue.name, tenant);
      equal(block?.get(col.MAX_ATTEMPTS, offset), 20);
      const records = rows.get(block?.payloadKey ?? "");
      ok(records);
      const cursor = new RecordCursor(Buffer.from(records));
      for (let i = 0; i <= offset; i++) cursor.next();
      const body = cursor.records.toString("utf8", cursor.payloadFrom, cursor.payloadTo);
      const { webhook = "" } = decodeMetadata(cursor.metadata() ?? Buffer.alloc(6));
      return { url: webhook, body: JSON.parse(body) as Sent["body"] };
    });
    const items = claimed.grants.map(({ key, offset, token }): SettleItem => {
      return { key, offset, token, op: "complete", ms: 0, result: null, error: "" };
    });
    if (items.length > 0)
      await this.run({ kind: "settle", tenant: systemTenant, worker: "w", items });
    return sent;
  }
}

function checkBody(body: Sent["body"]): void {
  const { type, status, result, resultBase64, error, failureReason, ...rest } = body;
  equal(failureReason !== undefined, type === "task.failed");
  equal(status, type === "task.completed" ? "COMPLETED" : "FAILED");
  deepEqual(Object.keys(rest), [
    "timestamp",
    "taskId",
    "queue",
    "state",
    "finishedAt",
    "eventType",
    "completedAt",
  ]);
  if (resultBase64 !== undefined)
    equal(Buffer.from(String(resultBase64), "base64").toString(), "no JSON");
  else if (result !== null) deepEqual(result, { a: [1, 2] });
  const errors: Readonly<Record<string, readonly unknown[]>> = {
    "task.completed": [undefined],
    "task.failed": ["why", "LEASE_EXPIRED"],
    "task.canceled": ["CANCELED"],
  };
  ok(errors[String(type)]?.includes(error), `${type} with ${error}`);
}

test("a task with a webhook causes one call each time it finishes", async () => {
  let calls = 0;
  for (let seed = 0; seed < 15; seed++) {
    const scenario = new Scenario(seed);
    await scenario.runScenario();
    calls += scenario.calls;
  }
  ok(calls > 100, `${calls} calls`);
});
