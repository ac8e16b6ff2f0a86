/**
 * Unique tasks under random rules, results, cancels, purges, lease and retention expiry,
 * checkpoints and crashes. Each create has the outcome that a naive model predicts, and at most one
 * task per key waits.
 */
import { deepEqual, ok } from "node:assert/strict";
import { test } from "node:test";
import type { UniqueRule } from "../../../../src/common/base/task/unique.ts";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { iterations } from "../../../prerequisites.ts";
import { createSeededRandom } from "../../../sim/seeded-random.ts";
import { Engine } from "./engine.ts";
import type { Op, Outcome } from "./ops.ts";

const tenant = "acme";
const queue = "index";
const rules: readonly Omit<UniqueRule, "key">[] = [
  { scope: "waiting", windowMs: 0, onDuplicate: "keep", maxDelayMs: 0 },
  { scope: "waiting", windowMs: 0, onDuplicate: "replace", maxDelayMs: 2_500 },
  { scope: "waiting", windowMs: 0, onDuplicate: "postpone", maxDelayMs: 2_500 },
  { scope: "unfinished", windowMs: 0, onDuplicate: "keep", maxDelayMs: 0 },
  { scope: "unfinished", windowMs: 0, onDuplicate: "reject", maxDelayMs: 0 },
  { scope: "unfinished", windowMs: 20_000, onDuplicate: "keep", maxDelayMs: 0 },
];

interface Task {
  readonly id: string;
  readonly key: string;
  state: "waiting" | "leased" | "retry" | "ended" | "gone";
  /** When the first of the creates that it stands for happened. */
  readonly firstMs: number;
  readonly heldUntilMs: number;
  dueMs: number;
  token: number;
  /** Whether a newer task of its key keeps it from running again. */
  isSuperseded?: boolean;
  isCompleted?: boolean;
}

class Scenario {
  private readonly engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  private readonly random: { unit(): number };
  private readonly tasks: Task[] = [];
  private now = 1_000_000;

  constructor(seed: number) {
    this.random = createSeededRandom(seed);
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

  async runScenario(): Promise<void> {
    const { settings } = this.engine.state;
    const kept = { ...settings, doneRetentionMs: 3_000, failedRetentionMs: 3_000 };
    await this.run({ kind: "configure", settings: kept });
    for (let i = 0; i < 50; i++) {
      await this.step();
      const event = this.below(12);
      if (event === 0) this.engine.checkpoint();
      if (event === 1) this.engine.beginCheckpoint();
      if (event === 2 || event === 3) await this.engine.crash(event === 3);
      this.look();
    }
    for (const { id } of this.tasks) {
      await this.run({ kind: "cancel", tenant, key: id, offset: 0 });
    }
    this.now += 10_000_000;
    await this.run({ kind: "expire", limit: 1_000 });
    deepEqual([...this.engine.exported().keys()], [], "rows are left");
  }

  private async step(): Promise<void> {
    const leased = this.pick(this.tasks.filter(({ state }) => state === "leased"));
    const any = this.pick(this.tasks);
    const action = this.below(16);
    if (action < 7) await this.create();
    else if (action < 10) await this.claim();
    else if (action < 12 && leased) await this.settle(leased);
    else if (action === 12 && any) {
      await this.run({ kind: "cancel", tenant, key: any.id, offset: 0 });
      if (any.state !== "gone") any.state = "ended";
    } else if (action === 13 && any) {
      const ids = [{ key: any.id, offset: 0 }];
      await this.run({ kind: "purge", tenant, queue, ids, states: 0x1ff });
      any.state = "gone";
    } else if (action === 14) {
      this.now += 1 + this.below(4_000);
      await this.run({ kind: "expire", limit: 1_000 });
      this.takeRemoved();
    }
  }

  private async create(): Promise<void> {
    const rule = this.pick(rules);
    if (!rule) return;
    const key = this.pick(["a", "b"]) ?? "a";
    const delayMs = this.pick([0, 1_000, 2_000]) ?? 0;
    const task = { payload: "{}", max: 3, delayMs, runAtMs: 0 };
    const outcome = await this.run({
      kind: "createUnique",
      key: null,
      tenant,
      queue,
      priority: 0,
      task,
      rules: null,
      rule: { key, ...rule },
    });
    ok(outcome.kind === "unique");
    const last = this.tasks.findLast((one) => one.key === key);
    const holder = last && this.holds(last, rule) ? last : undefined;
    const due = (firstMs: number) =>
      Math.min(this.now + delayMs, rule.maxDelayMs ? firstMs + rule.maxDelayMs : Infinity);
    const moves = holder?.state === "waiting";
    const isNew = holder === undefined || (rule.onDuplicate === "replace" && moves);
    if (isNew) {
      ok(outcome.outcome === (holder ? "replaced" : "created"), `made, not ${outcome.outcome}`);
      if (holder) holder.state = "ended";
      if (last && (rule.onDuplicate === "replace" || rule.onDuplicate === "postpone")) {
        last.isSuperseded = true;
        if (last.state === "retry") last.state = "ended";
      }
      const firstMs = holder?.firstMs ?? this.now;
      const heldUntilMs = this.now + rule.windowMs;
      const dueMs = Math.max(this.now, due(firstMs));
      const id = outcome.key;
      this.tasks.push({ id, key, state: "waiting", firstMs, heldUntilMs, dueMs, token: 0 });
    } else if (rule.onDuplicate === "reject") {
      ok(outcome.code !== 0, "another task holds the key");
    } else {
      deepEqual(outcome.key, holder.id, "the task that holds the key");
      const isPutOff = rule.onDuplicate === "postpone" && moves;
      ok(outcome.outcome === (isPutOff ? "postponed" : "kept"), outcome.outcome);
      if (isPutOff && due(holder.firstMs) > this.now) holder.dueMs = due(holder.firstMs);
    }
  }

  private holds(task: Task, { scope }: Omit<UniqueRule, "key">): boolean {
    if (task.state === "gone") return false;
    if (task.state === "ended" && !task.isCompleted) return false;
    if (this.now < task.heldUntilMs || task.state === "waiting") return true;
    return scope === "unfinished" && task.state !== "ended";
  }

  private async claim(): Promise<void> {
    const claim = { count: 2, bytesMax: 1e6, leaseMs: 1_000_000, worker: "w" };
    const outcome = await this.run({ kind: "claim", tenant, queues: null, ...claim });
    if (outcome.kind !== "claimed") return;
    for (const grant of outcome.grants) {
      const task = this.tasks.find(({ id }) => id === grant.key);
      ok(task && task.dueMs <= this.now, "a task before its time");
      ok(!task.isSuperseded, "an old payload runs after a newer one");
      task.state = "leased";
      task.token = grant.token;
    }
  }

  private async settle(task: Task): Promise<void> {
    const op = this.pick(["complete", "fail", "nack"] as const) ?? "complete";
    const item = { key: task.id, offset: 0, op, token: task.token, ms: 0 };
    const items = [{ ...item, result: null, error: op === "complete" ? "" : "no" }];
    const outcome = await this.run({ kind: "settle", tenant, worker: "w", items });
    const isExhausted = outcome.kind === "settled" && outcome.items[0]?.ending === 1;
    task.state = op === "nack" && !isExhausted && !task.isSuperseded ? "retry" : "ended";
    task.isCompleted = op === "complete";
  }

  /** Removes the tasks whose retention has ended. */
  private takeRemoved(): void {
    for (const task of this.tasks) {
      if (task.state !== "ended" || this.engine.find({ key: task.id, offset: 0 })) continue;
      ok(this.now >= task.heldUntilMs, "a record went while it held its key");
      task.state = "gone";
    }
  }

  private look(): void {
    this.engine.check();
    const waiting = new Set<string>();
    for (const { key, id, state, dueMs } of this.tasks) {
      const { block, offset = 0 } = this.engine.find({ key: id, offset: 0 }) ?? {};
      const now = block?.get(col.STATE, offset) ?? taskState.removed;
      ok((state === "gone") === (now === taskState.removed), `${key} is there`);
      const isUnstarted = now === taskState.ready || now === taskState.delayed;
      if (!isUnstarted || block?.get(col.TOKEN, offset) !== 0) continue;
      const due = block?.get(col.DUE, offset) ?? 0;
      ok(due === 0 || due === dueMs, `${key} waits until ${due}, not ${dueMs}`);
      ok(!waiting.has(key), `two tasks of ${key} wait`);
      waiting.add(key);
    }
  }
}

test("unique tasks agree with the model", async () => {
  const first = Number(process.env["SEED"] ?? 1);
  const count = Number(process.env["QUEUE_RUNS"] ?? iterations(150));
  for (let seed = first; seed < first + count; seed++) {
    await new Scenario(seed).runScenario().catch((error: unknown) => {
      throw new Error(`unique, seed ${seed}: ${String(error)}`, { cause: error });
    });
  }
});

test("a holder's row that leads to another key's task, as after recover, holds nothing", async () => {
  const engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  const create = async (key: string) => {
    const task = { payload: "{}", max: 3, delayMs: 0, runAtMs: 0 };
    const rule = { key, ...(rules[0] as Omit<UniqueRule, "key">) };
    const [outcome] = await engine.run(1_000, [
      { kind: "createUnique", key: null, tenant, queue, priority: 0, task, rules: null, rule },
    ]);
    return outcome?.kind === "unique" && outcome.outcome;
  };
  await create("a");
  const rowKey = (key: string) => `u${tenant}\0${queue}\0${key}`;
  engine.state.overlay.replace(rowKey("b"), engine.state.requireRow(rowKey("a")));
  deepEqual([await create("b"), await create("a")], ["created", "kept"]);
});
