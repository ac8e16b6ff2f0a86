/**
 * Workflows under random results, cancels, purges, retries, added tasks, lease expiry, checkpoints
 * and crashes. After each step every task's state matches the naive model, and at the end no rows
 * are left.
 */

import { equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { col, never, taskState } from "../../../../src/engine/queue/state/block.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import { maskOf } from "../../../../src/engine/shard/queries/task-reads.ts";
import type { NewWorkflowTask } from "../../../../src/server/features/workflows/new-tasks.ts";
import {
  decodeWorkflowRows,
  definitionPrefix,
  failureRules,
  progressPrefix,
} from "../../../../src/server/features/workflows/state.ts";
import { iterations } from "../../../prerequisites.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Engine } from "./engine.ts";
import { type ModelMember, type ModelState, ModelWorkflow } from "./model/workflow.ts";
import type { Op, Outcome, TaskName } from "./ops.ts";

const tenant = "acme";
const key = "w1";
const queues = ["cut", "glue"];
const names = "abcdefghijklmnopqrstuvwxyz";

function newTask(name: string, queue: string, after: NewWorkflowTask["after"]): NewWorkflowTask {
  const out = new ByteWriter(64);
  const metadata = encodeMetadata({ workflowId: key, workflowTask: name });
  const task = { maxAttempts: 1, delayMs: 0, runAtMs: never, metadata };
  encodeTaskRecord(out, task, Buffer.from("{}"), 0, 2);
  return { name, queue, priority: 0, delayMs: 0, after, record: out.finish() };
}

class Scenario {
  private readonly engine: Engine;
  private readonly random: { unit(): number };
  private flow = new ModelWorkflow();
  private offsets = new Map<string, TaskName>();
  private now = 1_000_000;
  private withinMs = 0;
  private deadlineMs = 0;

  constructor(seed: number) {
    this.random = createSeededRandom(seed);
    const evictBytes = this.below(2) * 1_000_000;
    this.engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes });
  }

  private below(max: number): number {
    return Math.floor(this.random.unit() * max);
  }

  private pick<T>(items: readonly T[]): T | undefined {
    return items[this.below(items.length)];
  }

  private async run(op: Op): Promise<Outcome> {
    const [outcome] = await this.engine.run(this.now, [op]);
    return outcome as Outcome;
  }

  /** Returns new tasks that depend on existing ones, or on earlier ones in the list. */
  private tasks(count: number): NewWorkflowTask[] {
    const first = this.flow.tasks.length;
    return Array.from({ length: count }, (_, i) => {
      const before = [...names.slice(0, first + i)].filter(() => this.below(first + i) < 2);
      const after = before.map((name) => {
        return { name, onFailure: this.pick(failureRules) ?? "cancel" };
      });
      return newTask(names.charAt(first + i), this.pick(queues) ?? "cut", after);
    });
  }

  async runScenario(): Promise<void> {
    const tasks = this.tasks(1 + this.below(10));
    this.add(tasks);
    this.withinMs = this.below(3) === 0 ? 4_000 : 0;
    this.deadlineMs = this.now + this.withinMs;
    const options = { withinMs: this.withinMs, keepMs: 1_000_000 };
    // The order of the list does not matter.
    const list = this.below(2) === 0 ? tasks : tasks.toReversed();
    await this.run({ kind: "createWorkflow", tenant, key, options, tasks: list });
    this.flow.settle();
    await this.compare();
    for (let i = 0; i < 40; i++) {
      const { state } = this.flow;
      await this.step();
      this.flow.settle();
      const isReopened = state !== "active" && this.flow.state === "active";
      if (isReopened) this.deadlineMs = this.now + this.withinMs;
      await this.event();
      await this.compare();
    }
    await this.end();
  }

  private add(tasks: readonly NewWorkflowTask[]): void {
    for (const { name, queue, after } of tasks) this.flow.add(name, queue, [...after]);
  }

  private async step(): Promise<void> {
    const { flow } = this;
    const action = this.below(23);
    const leased = this.pick(flow.tasks.filter(({ state }) => state === "leased"));
    const any = flow.tasks[this.below(flow.tasks.length)] as ModelMember;
    if (action < 6) await this.claim();
    else if (action < 12 && leased) await this.settle(leased);
    else if (action === 12) await this.cancel(any);
    else if (action === 13) await this.purge(any);
    else if (action === 14) await this.retryQueue(this.pick(queues) ?? "cut");
    else if (action === 15) await this.extend();
    else if (action === 16) await this.change();
    else if (action === 17) await this.endLeases();
    else if (action > 19) await this.rerun(this.pick(queues) ?? "cut", action > 20);
  }

  private async claim(): Promise<void> {
    const claim = { count: 1 + this.below(3), bytesMax: 1e6, leaseMs: 2_000, worker: "w" };
    const outcome = await this.run({ kind: "claim", tenant, queues: null, ...claim });
    if (outcome.kind !== "claimed") return;
    for (const grant of outcome.grants) {
      const task = this.flow.tasks.find(({ name }) => {
        const offset = this.offsets.get(name);
        return offset?.key === grant.key && offset.offset === grant.offset;
      });
      ok(task?.state === "ready", `${task?.name} was given out early: ${task?.state}`);
      task.state = "leased";
      task.token = grant.token;
    }
  }

  private async settle(task: ModelMember): Promise<void> {
    const op = this.pick(["complete", "complete", "complete", "fail", "nack", "release"] as const);
    if (!op) return;
    const result = op === "complete" ? '"done"' : null;
    const error = op === "fail" || op === "nack" ? "broken" : "";
    const item = { ...this.offsetOf(task), op, token: task.token, ms: 0, result, error };
    await this.run({ kind: "settle", tenant, worker: "w", items: [item] });
    const ends = {
      complete: "completed",
      fail: "failed",
      nack: "failed",
      release: "ready",
    } as const;
    this.flow.set([task], ends[op]);
  }

  private offsetOf({ name }: ModelMember): TaskName {
    return this.offsets.get(name) ?? { key: "", offset: 0 };
  }

  private async cancel(task: ModelMember): Promise<void> {
    await this.run({ kind: "cancel", tenant, ...this.offsetOf(task) });
    if (this.flow.isOpen(task)) this.flow.set([task], "canceled");
    task.isCut = false;
  }

  private async purge(task: ModelMember): Promise<void> {
    const what = { queue: task.queue, ids: [this.offsetOf(task)], states: 0x1ff };
    await this.run({ kind: "purge", tenant, ...what });
    if (task.state !== "removed") this.flow.set([task], "removed");
  }

  private async retryQueue(queue: string): Promise<void> {
    const failed = this.flow.tasks.filter(
      (task) => task.queue === queue && task.state === "failed",
    );
    const ids = failed.map((task) => this.offsetOf(task));
    const outcome = await this.run({ kind: "retry", tenant, queue, ids });
    equal("count" in outcome && outcome.count, this.flow.retryTasks(failed));
  }

  /** Retries about half of a queue's tasks. */
  private async rerun(queue: string, withCompleted: boolean): Promise<void> {
    const { flow } = this;
    const named = flow.tasks.filter((task) => task.queue === queue && this.below(2) === 0);
    const what = { tenant, queue, ids: named.map((task) => this.offsetOf(task)) };
    const states = maskOf(withCompleted ? null : ["failed", "canceled"]);
    const outcome = await this.run({ kind: "retry", ...what, states });
    const selected = named.filter(
      (task) =>
        !flow.isOpen(task) &&
        task.state !== "removed" &&
        (withCompleted || task.state !== "completed"),
    );
    equal("count" in outcome && outcome.count, flow.retryTasks(selected));
  }

  private async change(): Promise<void> {
    const { flow } = this;
    const action = this.pick(["cancel", "retry", "expire"] as const) ?? "cancel";
    await this.run({ kind: "changeWorkflow", tenant, key, action });
    const isOver = this.withinMs > 0 && this.deadlineMs <= this.now;
    if (action === "retry") flow.retry();
    else if (action === "cancel" && flow.state === "failed") flow.end("canceled");
    else if (flow.state !== "active") return;
    else if (action === "cancel") flow.end("canceled");
    else if (isOver) flow.end("expired");
  }

  private async extend(): Promise<void> {
    const { flow } = this;
    if (flow.tasks.length > 20 || flow.state !== "active") return;
    const tasks = this.tasks(1 + this.below(3));
    const outcome = await this.run({ kind: "extendWorkflow", tenant, key, tasks });
    ok(outcome.kind === "workflow" && outcome.code === 0, `rejected: ${JSON.stringify(outcome)}`);
    this.add(tasks);
  }

  /** Lets the 2 s leases expire. Each was its task's only attempt. */
  private async endLeases(): Promise<void> {
    this.now += 2_000;
    await this.expire();
    const leased = this.flow.tasks.filter(({ state }) => state === "leased");
    this.flow.set(leased, "failed");
  }

  private async expire(): Promise<void> {
    for (let more = true; more;) {
      const outcome = await this.run({ kind: "expire", limit: 1_000 });
      more = outcome.kind === "expired" && outcome.more;
    }
  }

  private async event(): Promise<void> {
    const event = this.below(12);
    if (event === 0) this.engine.checkpoint();
    if (event === 1) this.engine.beginCheckpoint();
    if (event === 2 || event === 3) await this.engine.crash(event === 3);
    this.engine.landDuringRead = event === 4;
  }

  /** Compares every task with the model. */
  private async compare(): Promise<void> {
    const { engine, flow } = this;
    const rows = engine.exported();
    engine.check();
    const row = rows.get(`${definitionPrefix}${tenant}\0${key}`);
    if (!row) {
      ok(
        flow.tasks.every(({ state }) => state === "removed"),
        "the workflow is gone",
      );
      return;
    }
    const progress = rows.get(`${progressPrefix}${tenant}\0${key}`);
    const stored = decodeWorkflowRows(row, progress ?? Buffer.alloc(0));
    equal(stored.state, flow.state);
    for (const { name, blockIndex, offset } of stored.members) {
      this.offsets.set(name, { key: stored.blocks[blockIndex]?.key ?? "", offset });
    }
    for (const task of flow.tasks) {
      const got = this.stateOf(this.offsetOf(task));
      ok(got === task.state, `${task.name} is ${got}, not ${task.state}`);
    }
  }

  private stateOf(name: TaskName): ModelState {
    const block = this.engine.peek(name.key);
    const state = block?.get(col.STATE, name.offset) ?? taskState.removed;
    if (state === taskState.delayed) {
      ok(block?.get(col.DUE, name.offset) === never, "a task waits for others alone");
      return "waiting";
    }
    const found = Object.entries(taskState).find(([, value]) => value === state);
    return found?.[0] as ModelState;
  }

  /** Cancels everything, and lets its retention end. */
  private async end(): Promise<void> {
    await this.run({ kind: "changeWorkflow", tenant, key, action: "cancel" });
    this.now += 10_000_000;
    await this.expire();
    const left = [...this.engine.exported().keys()].map((row) => row.charAt(0));
    ok(left.length === 0, `rows are left: ${left.join("")}`);
  }
}

test("every dependency of a workflow is respected", async () => {
  const first = Number(process.env["SEED"] ?? 1);
  const count = Number(process.env["QUEUE_RUNS"] ?? iterations(120));
  for (let seed = first; seed < first + count; seed++) {
    await new Scenario(seed).runScenario().catch((error: unknown) => {
      throw new Error(`workflow, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});
