/**
 * Dead-letter queues under random results, expired leases, retries, purges, checkpoints and
 * crashes: each task that dies gets exactly one copy with its payload. Also tests queue settings.
 */

import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import { decodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import type { TopicSettings } from "../../../../src/common/base/topics.ts";
import type { WebhookQueueSettings } from "../../../../src/common/base/webhook-secrets.ts";
import { deadLetterModule } from "../../../../src/engine/queue/commands/dead-letters.ts";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { pendingDeadLetters } from "../../../../src/engine/queue/state/on-finish.ts";
import { RecordCursor } from "../../../../src/engine/queue/state/task-record.ts";
import { iterations } from "../../../prerequisites.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Outcome, type SettleItem, type TaskName, taskIdOf } from "./ops.ts";
import { RandomScenario } from "./random-scenario.ts";

const tenant = "acme";

class Scenario extends RandomScenario {
  private readonly tasks: (TaskName & { readonly payload: string })[] = [];
  /** Tasks that have failures since the copies were last claimed. */
  private readonly failures = new Set<TaskName & { readonly payload: string }>();
  copies = 0;

  async runScenario(): Promise<void> {
    const settings = { deadLetterQueue: "letters", webhook: "http://hooks.example/" };
    const set = { kind: "setQueue", tenant, queue: "mail", settings } as const;
    await this.run(set);
    for (let i = 0; i < 40; i++) {
      const before = this.tasks.map((task) => this.stateOf(task));
      await this.step(i);
      const { failed } = taskState;
      const failures = this.tasks.filter(
        (task, n) => this.stateOf(task) === failed && before[n] !== failed,
      );
      const event = this.below(10);
      if (event === 0) this.engine.checkpoint();
      if (event === 1) this.engine.beginCheckpoint();
      if (event === 2 || event === 3) await this.engine.crash(event === 3);
      for (const task of failures) this.failures.add(task);
      ok(pendingDeadLetters(this.engine.state).window.size <= constants.deadLetterWindow);
      if (this.below(3) === 0) continue;
      // A task that was retried meanwhile gets no copy.
      const left = [...this.failures].filter((task) => this.stateOf(task) === failed);
      this.failures.clear();
      const expected = left.map((task) => `${formatTaskId(taskIdOf(task))} ${task.payload}`);
      deepEqual((await this.takeCopies()).sort(), expected.sort());
      this.copies += left.length;
    }
    this.engine.check();
  }

  private stateOf({ key, offset }: TaskName): number {
    return this.engine.peek(key)?.get(col.STATE, offset) ?? 0;
  }

  private async step(i: number): Promise<void> {
    const chance = this.below(6);
    if (chance < 2 || i === 0) return this.create(i);
    if (chance === 2) {
      this.now += 30_000;
      await this.run({ kind: "expire", limit: 100 });
    } else if (chance === 3) {
      const ids = this.tasks.filter((task) => this.stateOf(task) === taskState.failed).slice(0, 3);
      const states = 0xff;
      if (this.below(3) === 0)
        await this.run({ kind: "purge", tenant, queue: "mail", ids, states });
      else await this.run({ kind: "retry", tenant, queue: "mail", ids });
    } else await this.work();
  }

  private async create(i: number): Promise<void> {
    const key = blockKeyOf(i, false);
    const count = 1 + this.below(4);
    const payloads = Array.from(
      { length: count },
      (_, n) => `"${i}.${n}${"x".repeat(this.below(900))}"`,
    );
    const tasks = payloads.map((payload) => ({
      payload,
      max: 1 + this.below(2),
      delayMs: 10 * this.below(2),
      runAtMs: 0,
    }));
    const rules = { startWithinSeconds: 1_000, doneRetentionSeconds: 100 };
    const what = { priority: 0, key, tasks, rules };
    await this.run({ kind: "create", tenant, queue: "mail", ...what });
    for (const [offset, payload] of payloads.entries()) this.tasks.push({ key, offset, payload });
  }

  private async work(): Promise<void> {
    const [claimed] = await this.claim("mail", 4);
    ok(claimed?.kind === "claimed");
    const items = claimed.grants.flatMap(({ key, offset, token }): SettleItem[] => {
      const op = (["complete", "fail", "nack", "nack", "none"] as const)[this.below(5)];
      if (op === "none" || op === undefined) return [];
      return [{ key, offset, token, op, ms: 0, result: null, error: "why" }];
    });
    if (items.length > 0) await this.run({ kind: "settle", tenant, worker: "w", items });
  }

  private claim(queue: string, count: number): Promise<readonly Outcome[]> {
    const how = { count, bytesMax: 1_000_000, leaseMs: 20_000, worker: "w" };
    return this.run({ kind: "claim", tenant, queues: [queue], ...how });
  }

  /**
   * Applies the commands that a leader would log, then claims and completes all copies.
   * @returns the failed task's id and the payload of each copy
   */
  private async takeCopies(): Promise<string[]> {
    const { wait, command } = deadLetterModule.leaderJob;
    const time = { queueMs: this.now, wallMs: this.now };
    for (let commands = 0; wait(this.engine.state, time) <= 0; commands++) {
      ok(commands < 1_000, "the job never finishes");
      await this.run(command(this.engine.state, time));
    }
    const [claimed] = await this.claim("letters", 1_000);
    ok(claimed?.kind === "claimed");
    const rows = this.engine.exported();
    const copies = claimed.grants.map(({ key, offset }) => {
      const block = this.engine.peek(key);
      const records = rows.get(block?.payloadKey ?? "");
      ok(block && records);
      deepEqual(block.rules?.fields, { doneRetentionSeconds: 100 });
      const cursor = new RecordCursor(Buffer.from(records));
      for (let i = 0; i <= offset; i++) cursor.next();
      const payload = cursor.records.toString("utf8", cursor.payloadFrom, cursor.payloadTo);
      return `${decodeMetadata(cursor.metadata() ?? Buffer.alloc(6)).tags} ${payload}`;
    });
    const items = claimed.grants.map(({ key, offset, token }): SettleItem => {
      return { key, offset, token, op: "complete", ms: 0, result: null, error: "" };
    });
    if (items.length > 0) await this.run({ kind: "settle", tenant, worker: "w", items });
    return copies;
  }
}

async function runScenarios(): Promise<void> {
  let copies = 0;
  for (let seed = 0; seed < iterations(15); seed++) {
    const scenario = new Scenario(seed);
    await scenario.runScenario().catch((error: unknown) => {
      throw new Error(`dead letters, seed ${seed}: ${String(error)}`, { cause: error });
    });
    copies += scenario.copies;
  }
  ok(copies > 6 * iterations(15), `${copies} copies`);
}

test("a task is copied once each time it dies", runScenarios);

test("pending copies beyond the window stay on disk, and are made once too", async (t) => {
  const { deadLetterWindow } = constants;
  t.after(() => void Object.assign(constants, { deadLetterWindow }));
  Object.assign(constants, { deadLetterWindow: 1 });
  await runScenarios();
});

describe("queue settings", () => {
  const now = 1_000_000;

  async function started(): Promise<Engine> {
    const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
    return engine;
  }

  async function set(engine: Engine, queue: string, settings: QueueSettings): Promise<number> {
    const [outcome] = await engine.run(now, [{ kind: "setQueue", tenant, queue, settings }]);
    ok(outcome?.kind === "queueSet");
    return outcome.code;
  }

  test("are rejected if dead-letter queues would form a cycle", async () => {
    const engine = await started();
    equal(await set(engine, "a", { deadLetterQueue: "b" }), 0);
    equal(await set(engine, "b", { deadLetterQueue: "c" }), 0);
    const { number } = errorCodes.invalid_argument;
    equal(await set(engine, "c", { deadLetterQueue: "a" }), number);
    equal(await set(engine, "c", { deadLetterQueue: "c" }), number);
    equal(await set(engine, "c", { deadLetterQueue: "d" }), 0);
  });

  test("restrict the priorities of clients' tasks", async () => {
    const engine = await started();
    await set(engine, "a", { priorities: [1, 9] });
    const codes: number[] = [];
    for (const priority of [0, 1, 9]) {
      const key = blockKeyOf(priority, false);
      const tasks = [{ payload: "1", max: 1, delayMs: 0, runAtMs: 0 }];
      const what = { tenant, queue: "a", priority, key, tasks };
      const [created] = await engine.run(now, [{ kind: "create", ...what }]);
      ok(created?.kind === "created");
      codes.push(...created.codes);
    }
    deepEqual(codes, [errorCodes.invalid_argument.number, 0, 0]);
  });

  test("count changes to a topic, and keep the generation of the webhook secret", async () => {
    const engine = await started();
    const settingsOf = () => engine.state.findQueue(tenant, "a")?.settings;
    const created: TopicSettings = { maxAttempts: 3, topic: [1, 7, 7, [10]] };
    await set(engine, "a", created);
    await set(engine, "a", { maxAttempts: 4 });
    engine.checkpoint();
    await engine.crash(true);
    deepEqual(settingsOf(), { maxAttempts: 4, topic: [2, 7, now, [10]] });
    const turned: WebhookQueueSettings = { secretGeneration: [3, 5] };
    await set(engine, "calls", turned);
    await set(engine, "calls", { maxAttempts: 2 });
    const calls = engine.state.findQueue(tenant, "calls")?.settings;
    deepEqual(calls, { maxAttempts: 2, secretGeneration: [3, 5] });
    const ended: TopicSettings = { topic: [0, 0, 0, []] };
    await set(engine, "a", ended);
    equal(settingsOf(), null);
  });
});
