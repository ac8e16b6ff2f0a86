/** Admin operations on the tasks of a workflow, and the start conditions of tasks that resume. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { col, never, waitsForOwner } from "../../../../src/engine/queue/state/block.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import type { WorkflowAccess } from "../../../../src/server/features/workflows/access.ts";
import type { NewWorkflowTask } from "../../../../src/server/features/workflows/new-tasks.ts";
import {
  decodeWorkflowRows,
  type FailureRule,
} from "../../../../src/server/features/workflows/state.ts";
import { Engine, stateNames } from "./engine.ts";
import type { Op, SettleOp, TaskName } from "./ops.ts";

const tenant = "acme";
const key = "order";

interface StepOptions {
  readonly delayMs?: number;
  readonly startWithinSeconds?: number;
}

/** Returns a task with one attempt, in a queue of its own name. */
function step(name: string, after: string[] = [], options: StepOptions = {}): NewWorkflowTask {
  const { delayMs = 0, ...fields } = options;
  const out = new ByteWriter(64);
  const metadata = encodeMetadata({ workflowId: key, workflowTask: name, ...fields });
  const record = { maxAttempts: 1, delayMs: 0, runAtMs: never, metadata };
  encodeTaskRecord(out, record, Buffer.from("{}"), 0, 2);
  const edges = after.map((text) => {
    const [before = "", rule = "cancel"] = text.split("=");
    return { name: before, onFailure: rule as FailureRule };
  });
  return { name, queue: name, priority: 0, delayMs, after: edges, record: out.finish() };
}

/** Drives one workflow. Every command is followed by a restart, so that nothing is cached. */
class Driver {
  now = 1_000_000;
  private readonly engine = new Engine({ readAhead: { dueRows: 4, readyRows: 4 }, evictBytes: 0 });
  private readonly tokens = new Map<string, number>();

  async run(op: Op) {
    const [outcome] = await this.engine.run(this.now, [op]);
    this.engine.check();
    this.engine.checkpoint();
    await this.engine.crash(true);
    ok(outcome);
    return outcome;
  }

  get flow() {
    const rows = this.engine.exported();
    const [definition, progress] = ["W", "w"].map((prefix) =>
      rows.get(`${prefix}${tenant}\0${key}`),
    );
    ok(definition && progress);
    return decodeWorkflowRows(definition, progress);
  }

  task(name: string): TaskName {
    const { members, blocks } = this.flow;
    const member = members.find((one) => one.name === name);
    ok(member);
    return { key: blocks[member.blockIndex]?.key ?? "", offset: member.offset };
  }

  /** The workflow's state, then those of its tasks. */
  get states(): string {
    const { state, members } = this.flow;
    const tasks = members.map(({ name }) => {
      const { key: blockKey, offset } = this.task(name);
      const block = this.engine.peek(blockKey);
      if (block && waitsForOwner(block, offset)) return "waiting";
      return stateNames[block?.get(col.STATE, offset) ?? 0];
    });
    return `${state}: ${tasks.join(" ")}`;
  }

  async claim(name: string, leaseMs = 3_600_000): Promise<void> {
    const claim = { count: 1, bytesMax: 1e6, leaseMs, worker: "w" };
    const outcome = await this.run({ kind: "claim", tenant, queues: [name], ...claim });
    ok(outcome.kind === "claimed" && outcome.grants[0], `${name} is ready`);
    this.tokens.set(name, outcome.grants[0].token);
  }

  async settle(name: string, op: SettleOp): Promise<void> {
    const token = this.tokens.get(name) ?? 0;
    const items = [{ ...this.task(name), op, token, ms: 0, result: null, error: "" }];
    await this.run({ kind: "settle", tenant, worker: "w", items });
  }

  async work(name: string, op: SettleOp = "complete"): Promise<void> {
    await this.claim(name);
    await this.settle(name, op);
  }

  /** @returns the error code number, or 0 */
  async add(access: WorkflowAccess, tasks: NewWorkflowTask[]): Promise<number> {
    const outcome = await this.run({ kind: "extendWorkflow", tenant, key, tasks, access });
    ok(outcome.kind === "workflow");
    return outcome.code;
  }

  async pass(ms: number): Promise<void> {
    this.now += ms;
    await this.run({ kind: "expire", limit: 1_000 });
  }

  refs(name: string) {
    return { tenant, queue: name, ids: [this.task(name)], states: 0x1ff };
  }

  /** Returns, for the task unless it runs again, whether it was refused. */
  async retry(name: string) {
    const outcome = await this.run({ kind: "retry", ...this.refs(name) });
    return outcome.kind === "retried" ? outcome.skipped.map(({ isRejected }) => isRejected) : null;
  }

  cancel(name: string) {
    return this.run({ kind: "cancel", tenant, ...this.task(name) });
  }

  change(action: "cancel" | "retry" | "expire") {
    return this.run({ kind: "changeWorkflow", tenant, key, action });
  }
}

async function start(tasks: NewWorkflowTask[]) {
  const driver = new Driver();
  const options = { withinMs: 86_400_000, keepMs: 0 };
  await driver.run({ kind: "createWorkflow", tenant, key, options, tasks });
  return driver;
}

const order = () => [step("charge"), step("ship", ["charge"])];
const refused = [true];

describe("retry", () => {
  test("a step is refused while its predecessor has failed", async () => {
    const flow = await start(order());
    await flow.work("charge", "nack");
    deepEqual(await flow.retry("ship"), refused);
    equal(flow.states, "failed: failed canceled");
    await flow.retry("charge");
    equal(flow.states, "active: ready waiting");
  });

  test("a ready successor waits again, and a running one when it is handed back", async () => {
    const after = ["charge=run"];
    const flow = await start([step("charge"), step("ship", after), step("mail", after)]);
    await flow.work("charge", "nack");
    await flow.claim("mail");
    await flow.retry("charge");
    equal(flow.states, "active: ready waiting leased");
    await flow.settle("mail", "abandon");
    await flow.run({ kind: "reschedule", ...flow.refs("ship"), atMs: 0 });
    equal(flow.states, "active: ready waiting waiting");
    await flow.work("charge");
    equal(flow.states, "active: completed ready ready");
  });

  test("a workflow has failed if a retried predecessor of a completed step fails", async () => {
    const flow = await start(order());
    await flow.work("charge");
    await flow.work("ship");
    await flow.retry("charge");
    await flow.work("charge", "nack");
    equal(flow.states, "failed: failed completed");
  });

  for (const action of ["cancel", "expire"] as const) {
    test(`after ${action}, only a retry of the workflow revives it`, async () => {
      const flow = await start([step("charge"), step("mail")]);
      await flow.work("charge", "nack");
      flow.now += 86_400_000;
      await flow.change(action);
      const { states } = flow;
      deepEqual(await flow.retry("charge"), refused);
      deepEqual(await flow.retry("mail"), refused);
      equal(flow.states, states);
      await flow.change("retry");
      equal(flow.states, "active: ready ready");
    });
  }

  test("a retry after the cancel of a failed workflow changes nothing", async () => {
    const flow = await start(order());
    await flow.work("charge", "nack");
    const { finishedMs } = flow.flow;
    flow.now += 1000;
    await flow.change("cancel");
    equal(flow.flow.finishedMs, finishedMs);
    await flow.retry("charge");
    equal(flow.states, "canceled: failed canceled");
  });

  test("nothing runs again while a failure that fails the workflow remains", async () => {
    const flow = await start([step("charge"), step("ship", ["charge=fail"]), step("mail")]);
    await flow.work("charge", "nack");
    deepEqual(await flow.retry("mail"), refused);
    await flow.retry("charge");
    equal(flow.states, "active: ready waiting ready");
  });

  test("a step that a client canceled stays canceled when its predecessor is retried", async () => {
    const flow = await start(order());
    await flow.work("charge", "nack");
    await flow.cancel("ship");
    await flow.retry("charge");
    equal(flow.states, "active: ready canceled");
  });
});

describe("start conditions", () => {
  test("a task that has started has no delay and no start deadline after it has waited again", async () => {
    const options = { delayMs: 5_000, startWithinSeconds: 1 };
    const flow = await start([step("charge"), step("ship", ["charge"], options)]);
    await flow.work("charge");
    await flow.pass(5_000);
    await flow.work("ship", "abandon");
    await flow.retry("charge");
    await flow.work("charge");
    equal(flow.states, "active: completed ready");
    await flow.pass(60_000);
    equal(flow.states, "active: completed ready");
  });

  for (const how of ["abandon", "postpone", "lost grant", "release"] as const) {
    const expected = how === "release" ? "failed: expired" : "active: ready";
    test(`a task that is rescheduled after ${how} is ${expected.split(" ")[1]}`, async () => {
      const flow = await start([step("a", [], { startWithinSeconds: 1 })]);
      if (how === "lost grant") {
        await flow.claim("a", 5_001);
        await flow.pass(5_001);
      } else await flow.work("a", how);
      await flow.run({ kind: "reschedule", ...flow.refs("a"), atMs: flow.now + 1_000 });
      await flow.pass(60_000);
      equal(flow.states, expected);
    });
  }

  test("a retry restarts the deadline, but repeats the delay only after a wait", async () => {
    const options = { delayMs: 5_000, startWithinSeconds: 1 };
    const flow = await start([step("charge"), step("ship", ["charge"], options)]);
    await flow.work("charge");
    await flow.pass(5_000);
    await flow.work("ship", "abandon");
    await flow.work("ship", "nack");
    await flow.retry("ship");
    equal(flow.states, "active: completed ready");
    await flow.pass(1_000);
    equal(flow.states, "failed: completed expired");
    await flow.retry("charge");
    await flow.retry("ship");
    await flow.work("charge");
    equal(flow.states, "active: completed delayed");
  });
});

describe("a restricted caller that adds tasks", () => {
  const own = { queues: ["mine", "new"], cancelQueues: ["mine", "new"] };

  async function running() {
    const flow = await start([step("pay"), step("mine")]);
    await flow.claim("pay");
    await flow.claim("mine");
    return flow;
  }

  for (const [what, tasks] of [
    ["depend on another queue's task", [step("new", ["pay=run"])]],
    ["fail the workflow", [step("new", ["mine=fail"])]],
    ["name another queue's task", [{ ...step("mine"), name: "pay" }]],
  ] as const) {
    test(`cannot ${what}`, async () => {
      const flow = await running();
      equal(await flow.add(own, [...tasks]), errorCodes.permission_denied.number);
      equal(flow.states, "active: leased leased");
    });
  }

  test("does not find a workflow without any of its queues", async () => {
    const flow = await start([step("pay")]);
    equal(await flow.add(own, [step("new")]), errorCodes.not_found.number);
  });

  test("adds tasks to its own queues, and can repeat the request", async () => {
    const flow = await running();
    for (let i = 0; i < 2; i++) equal(await flow.add(own, [step("new")]), 0);
    equal(flow.states, "active: leased leased ready");
  });

  test("can use =fail if it may cancel the workflow", async () => {
    const flow = await start([step("mine")]);
    equal(await flow.add(own, [step("new", ["mine=fail"])]), 0);
  });
});
