/**
 * Order, lists and retention of a single-shard queue under random operations, against a naive model.
 * One replica keeps everything in memory. Another has small windows, evicts, checkpoints and restarts.
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { formatTaskId } from "../../../../src/common/base/task/id.ts";
import type { QueueSettings } from "../../../../src/common/base/task/queue-settings.ts";
import { create } from "../../../../src/engine/queue/commands/create.ts";
import { col, type TaskBlock, taskState } from "../../../../src/engine/queue/state/block.ts";
import type { State } from "../../../../src/engine/queue/state/state.ts";
import { enqueueTasks, moveTask, operations } from "../../../../src/engine/queue/transition.ts";
import { rankMax } from "../../../../src/server/features/transactions/ranks.ts";
import { setRank } from "../../../../src/server/features/transactions/section-module.ts";
import type { SectionSelection } from "../../../../src/server/features/transactions/section-scan.ts";
import { keepAtMost } from "../../../../src/server/features/transactions/trim-commands.ts";
import { iterations } from "../../../prerequisites.ts";
import { tenant } from "./driver.ts";
import { Engine } from "./engine.ts";
import { blockKeyOf, type Op, type Outcome, type TaskName, taskIdOf, toGroup } from "./ops.ts";
import { RandomScenario } from "./random-scenario.ts";
import { countSection, listSection, recover } from "./sections.ts";

const queue = "q";
type Section = SectionSelection["section"];

interface Task extends TaskName {
  readonly id: string;
  readonly fairnessKey: string;
  section: Section | "removed";
  priority: number;
  rank: number;
  /** When it entered its section; negative at the front of the ready tasks. */
  order: number;
  dueMs: number;
  token: number;
  expiredLeases: number;
}

const byPlace = (a: Task, b: Task) =>
  (a.section === "ready" ? b.priority - a.priority || a.rank - b.rank : 0) ||
  (a.section === "delayed" ? a.dueMs - b.dueMs : 0) ||
  a.order - b.order;

class Scenario extends RandomScenario {
  private readonly cached = new Engine({
    readAhead: { dueRows: 99, readyRows: 99 },
    evictBytes: 1e9,
  });
  private readonly tasks: Task[] = [];
  private readonly hasKeys = this.below(2) === 0;
  private readonly usesWallTime = this.below(2) === 0;
  private settings: QueueSettings = {};
  private clock = 0;

  async runScenario(): Promise<void> {
    await this.configure();
    for (let i = 0; i < 80; i++) {
      this.engine.state.windows.rowsMax = 0;
      await this.step(i);
      const event = this.below(16);
      if (event === 0) this.engine.checkpoint();
      if (event === 1 || event === 2) this.engine.beginCheckpoint();
      if (event === 3) this.engine.landCheckpoint();
      if (event === 4) await this.restart();
      await this.compareList(
        this.pick(["ready", "ready", "delayed", "leased", "completed", "failed"]),
      );
      if (i % 8 === 7) this.compareReplicas();
    }
    await recover(this.engine);
    this.engine.check();
    for (const section of ["ready", "delayed", "leased", "completed", "failed"] as const)
      await this.compareList(section);
  }

  private pick<const T>(values: readonly T[]): T {
    return values[this.below(values.length)] as T;
  }

  private inSection(section: Section): Task[] {
    return this.tasks.filter((task) => task.section === section).sort(byPlace);
  }

  private enter(task: Task, section: Section, isFront = false): void {
    task.section = section;
    task.order = isFront ? -++this.clock : ++this.clock;
  }

  private async both(op: Op): Promise<Outcome> {
    const [outcome] = await this.run(op);
    deepEqual(await this.cached.run(this.now, [op]), [outcome]);
    return outcome as Outcome;
  }

  /** Changes both replicas as a command would, and runs the follow-ups. */
  private async change(key: string, apply: (state: State, block: TaskBlock) => void) {
    for (const engine of [this.engine, this.cached]) {
      await engine.run(this.now, []);
      engine.state.loadBlock(key);
      apply(engine.state, engine.state.block(key) as TaskBlock);
      await engine.run(this.now, []);
    }
  }

  /** The log lacks what `change` did, so the restart follows a checkpoint. */
  private async restart(): Promise<void> {
    this.engine.checkpoint();
    await this.engine.crash(true);
  }

  private async step(i: number): Promise<void> {
    const chance = this.below(20);
    const task = this.pick(this.tasks.filter(({ section }) => section !== "removed"));
    if (chance < 6 || !task) await this.create(i);
    else if (chance < 9) await this.claim();
    else if (chance < 13)
      for (const one of this.inSection("leased").slice(this.below(3))) await this.settle(one);
    else if (chance < 15) await this.expire();
    else if (chance < 19) await this.edit(task);
    else await this.configure();
  }

  private async configure(): Promise<void> {
    const counts = this.pick([{}, {}, { maxCompleted: 3 }, { maxCompleted: 0, maxFailed: 2 }]);
    this.settings = { singleShard: true, requeueExpiredLeases: true, ...counts };
    await this.both({ kind: "setQueue", tenant, queue, settings: this.settings });
    this.trim("completed", this.settings.maxCompleted);
    this.trim("failed", this.settings.maxFailed);
  }

  private trim(section: Section, keep = Number.POSITIVE_INFINITY): void {
    for (const task of this.inSection(section).reverse().slice(keep)) task.section = "removed";
  }

  private async create(i: number): Promise<void> {
    const key = blockKeyOf(i * 991, false);
    const fairnessKey = this.hasKeys ? this.pick(["", "a", "b"]) : "";
    const [priority, rank] = [this.pick([0, 0, 0, 4]), this.pick([0, 0, 1, 2, rankMax])];
    const front = this.below(4) === 0;
    const tasks = Array.from({ length: this.pick([1, 1, 3, 12]) }, (_, offset) => {
      const delayMs = this.pick([0, 0, 0, 1_000, 2_000]);
      const id = formatTaskId(taskIdOf({ key, offset }));
      const counters = { order: 0, dueMs: this.now + delayMs, token: 0, expiredLeases: 0 };
      const task: Task = {
        key,
        offset,
        id,
        fairnessKey,
        priority,
        rank,
        section: "ready",
        ...counters,
      };
      this.enter(task, delayMs > 0 ? "delayed" : "ready", front && delayMs === 0);
      this.tasks.push(task);
      const runAtMs = this.usesWallTime && delayMs > 0 ? task.dueMs : 0;
      return { payload: "1", max: 1, delayMs: runAtMs > 0 ? 0 : delayMs, runAtMs };
    });
    const rules = fairnessKey === "" ? {} : { rules: { fairnessKey } };
    const group = toGroup(tenant, { queue, priority, key, tasks, ...rules });
    await this.change(key, (state) => create(state, group, key, { rank, front }));
  }

  private async claim(): Promise<void> {
    const count = this.pick([1, 4, 25]);
    const how = { count, bytesMax: 1e6, leaseMs: this.pick([1, 5_500]), worker: "w" };
    const outcome = await this.both({
      kind: "claim",
      tenant,
      queues: this.pick([null, [queue]]),
      ...how,
    });
    ok(outcome.kind === "claimed");
    equal(outcome.grants.length, Math.min(count, this.inSection("ready").length));
    for (const { key, offset, token, until, attempt } of outcome.grants) {
      const task = this.tasks.find((one) => one.key === key && one.offset === offset) as Task;
      const ready = this.inSection("ready");
      equal(task.priority, ready[0]?.priority);
      equal(task.id, ready.find(({ fairnessKey }) => fairnessKey === task.fairnessKey)?.id);
      equal(attempt, 1, "expired leases use no attempt");
      this.enter(Object.assign(task, { token, dueMs: until }), "leased");
    }
  }

  private async settle(task: Task): Promise<void> {
    const { key, offset, token } = task;
    const op = this.pick(["complete", "complete", "fail", "release"]);
    if (op === "release") {
      const front = this.below(2) === 0;
      await this.change(key, (state, block) =>
        enqueueTasks(state, operations.handBack, block, [offset], 0, { front }),
      );
      this.enter(task, "ready", front);
      return;
    }
    const section = op === "fail" ? "failed" : "completed";
    const keep = this.pick([null, null, null, 0, 2]);
    if (keep === null) {
      const items = [
        { key, offset, token, op, ms: 0, result: "1", error: op === "fail" ? "no" : "" },
      ];
      await this.both({ kind: "settle", tenant, worker: "w", items });
    } else {
      await this.change(key, (state, block) => {
        moveTask(state, operations[op], block, offset, taskState[section]);
        keepAtMost(state, block, offset, keep);
      });
    }
    this.enter(task, section);
    if (keep === 0) task.section = "removed";
    else if (keep !== null) this.trim(section, keep);
    this.trim(section, op === "fail" ? this.settings.maxFailed : this.settings.maxCompleted);
  }

  private async expire(): Promise<void> {
    this.now += this.pick([1_000, 3_000]);
    const isDue = ({ dueMs }: Task) => dueMs <= this.now;
    const leases = this.inSection("leased").filter(isDue).reverse();
    // Only delays keep their order when several commands share a due time.
    const limit = leases.length > 0 ? 1_000 : this.pick([2, 1_000]);
    for (let more = true; more;) {
      const outcome = await this.both({ kind: "expire", limit });
      more = outcome.kind === "expired" && outcome.more;
    }
    for (const task of this.inSection("delayed").filter(isDue)) this.enter(task, "ready");
    for (const task of leases.sort((a, b) => a.dueMs - b.dueMs)) {
      this.enter(task, "ready", true);
      task.expiredLeases++;
    }
  }

  private async edit(task: Task): Promise<void> {
    const { key, offset, section } = task;
    const named = { tenant, queue, ids: [{ key, offset }] };
    const chance = this.below(5);
    if (chance === 0) {
      await this.both({ kind: "purge", ...named, states: 0x1ff });
      task.section = "removed";
    } else if (section === "completed" || section === "failed") {
      await this.both({
        kind: "retry",
        ...named,
        states: 0x1ff,
        fromMs: 0,
        toMs: 2 ** 40,
      });
      this.enter(Object.assign(task, { expiredLeases: 0 }), "ready");
    } else if (chance === 1) {
      task.priority = task.priority === 0 ? 4 : 0;
      await this.both({ kind: "setPriority", ...named, priority: task.priority });
      if (section === "ready") this.enter(task, "ready");
    } else {
      const isFront = this.below(2) === 0;
      task.rank = this.pick([0, 1, 2, rankMax]);
      await this.change(key, (state, block) => setRank(state, block, offset, task.rank, isFront));
      if (section === "ready") this.enter(task, "ready", isFront);
    }
  }

  private async compareList(section: Section): Promise<void> {
    const ranges = [
      [0, rankMax],
      [0, 0],
      [1, rankMax],
      [2, 2],
    ] as const;
    const [minRank, maxRank] = section === "ready" ? this.pick(ranges) : ranges[0];
    const beforeMs = section === "delayed" ? this.pick([null, this.now + 2_000]) : null;
    const selection = { section, minRank, maxRank, beforeMs };
    const expected = this.inSection(section).filter(
      ({ rank, dueMs }) =>
        rank >= minRank && rank <= maxRank && (beforeMs === null || dueMs < beforeMs),
    );
    equal(await countSection(this.engine, queue, selection), expected.length);
    const page = {
      isDescending: this.below(2) === 0,
      offset: this.pick([0, 3]),
      limit: this.pick([4, 100]),
    };
    if (page.isDescending) expected.reverse();
    const listed = await listSection(this.engine, queue, { ...selection, ...page });
    deepEqual(
      listed.map(({ id, rank = 0, expiredLeases = 0 }) => [id, rank, expiredLeases]),
      expected.slice(page.offset).map(({ id, rank, expiredLeases }) => [id, rank, expiredLeases]),
    );
  }

  private compareReplicas(): void {
    this.engine.check();
    this.cached.check();
    const [own, other] = [this.engine, this.cached].map((engine) =>
      [...engine.exported()].map(([key, row]) => key + Buffer.from(row).toString("hex")),
    );
    deepEqual(own, other);
    for (const task of this.tasks)
      equal(
        (this.engine.peek(task.key)?.get(col.STATE, task.offset) ?? 0) === 0,
        task.section === "removed",
      );
  }
}

test("a single-shard queue claims, lists and retains its tasks like the model", async () => {
  for (let seed = 1; seed <= iterations(60); seed++) {
    await new Scenario(seed).runScenario().catch((error: unknown) => {
      throw new Error(`seed ${seed}`, { cause: error });
    });
  }
});
