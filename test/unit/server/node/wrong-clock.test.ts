/** A standalone node with four shards, whose wall clock goes wrong and is corrected. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { findClockSetBack } from "../../../../src/server/monitoring/health-warnings.ts";
import { Product } from "../../../spec/product/product.ts";

const [second, minute, hour, day] = [1_000, 60_000, 3_600_000, 86_400_000];

class Node {
  private readonly product = new Product(4, 1);
  private readonly loop = this.product.loop;

  /** Starts or restarts the node with a clock that is `errorMs` ahead. */
  async boot(errorMs = 0): Promise<this> {
    this.product.crash();
    this.setClock(errorMs);
    await this.product.start();
    return this;
  }

  setClock(errorMs: number): void {
    this.loop.wallErrorMs = errorMs;
  }

  /** Returns the time `ms` from now on the node's clock. */
  time(ms = 0): string {
    return new Date(this.loop.wallMs() + ms).toISOString();
  }

  async wait(ms: number): Promise<void> {
    const { loop } = this;
    const endMs = loop.now + ms;
    for (await loop.runInstant(); loop.now < endMs; await loop.runInstant()) {
      loop.now = Math.min(endMs, loop.nextAt);
    }
  }

  async send(route: string, params: object = {}, body?: object): Promise<Record<string, string>> {
    const exchange = this.product.send({ route, params, ...(body && { body }) } as never);
    await this.loop.runUntil(() => exchange.response !== null);
    assert.ok(exchange.statusCode < 300, JSON.stringify(exchange.response));
    return exchange.response?.body as Record<string, string>;
  }

  create(fields: object = {}) {
    return this.send("POST /tasks", {}, { queue: "q", payload: 1, ...fields });
  }

  read({ id }: Record<string, string>) {
    return this.send("GET /tasks/:id", { id });
  }

  async stateOf(task: Record<string, string>) {
    return (await this.read(task))["state"];
  }

  schedule(fields: object = {}) {
    const body = { queue: "tick", payload: 1, everySeconds: 5, missed: "skip", ...fields };
    return this.send("PUT /schedules/:name", { name: "s" }, body);
  }

  /** Returns the scheduled times of all tasks of the schedule. */
  async runs(): Promise<string[]> {
    const times: string[] = [];
    for (const { id, queue } of await this.product.listTasks()) {
      if (queue === "tick") times.push((await this.read({ id }))["scheduledAt"] ?? "");
    }
    return times;
  }

  async runsDuring(ms: number): Promise<number> {
    const before = (await this.product.listTasks()).length;
    await this.wait(ms);
    return (await this.product.listTasks()).length - before;
  }

  get warnings(): string[] {
    return findClockSetBack("n1", this.product.replicas).map(({ text }) => text);
  }
}

/** Two times are equal but for the millisecond that a step of the clock takes. */
function assertNear(actual: string | undefined, expected: string): void {
  assert.ok(
    Math.abs(Date.parse(actual ?? "") - Date.parse(expected)) <= 2,
    `${actual} ${expected}`,
  );
}

describe("after a start with the clock ahead", () => {
  test("times follow the corrected clock, through further restarts", async () => {
    const node = await new Node().boot(8 * hour);
    const early = await node.create();
    for (let i = 0; i < 2; i++) {
      await node.boot();
      await node.wait(second);
      const task = await node.create({ runAt: node.time(minute) });
      assertNear(task["createdAt"], node.time());
      assert.ok((task["id"] ?? "") > (early["id"] ?? ""), "ids still sort by creation");
      await node.wait(minute - 1);
      assert.equal(await node.stateOf(task), "delayed");
      await node.wait(1);
      assert.equal(await node.stateOf(task), "ready");
    }
    assert.equal((await node.read(early))["createdAt"], early["createdAt"]);
  });

  test("a task that was created before still waits for its runAt", async () => {
    const node = await new Node().boot();
    const runAt = node.time(10 * minute);
    const task = await node.create({ runAt });
    await node.boot(8 * minute);
    node.setClock(0);
    await node.wait(10 * minute - 1);
    assert.deepEqual(
      [await node.stateOf(task), (await node.read(task))["runAt"]],
      ["delayed", runAt],
    );
    await node.wait(1);
    assert.equal(await node.stateOf(task), "ready");
  });

  test("the node warns until the repair", async () => {
    const node = await new Node().boot(8 * hour);
    const runAt = node.time(minute);
    const task = await node.create({ runAt });
    const delayed = await node.create({ delaySeconds: 60 });
    await node.boot();
    assert.match(node.warnings.join(), /before an earlier write.*quorumq clock repair/);
    await node.send("POST /admin/clock/repair");
    await node.boot();
    assert.deepEqual(node.warnings, []);
    await node.wait(2 * minute);
    assert.equal((await node.read(task))["runAt"], runAt);
    assert.equal(await node.stateOf(delayed), "ready");
  });
});

describe("durations", () => {
  for (const byMs of [day, -day]) {
    test(`a step of ${byMs / day} day moves runAt, and no lease, delay or pause`, async () => {
      const node = await new Node().boot();
      const leased = await node.create({ queue: "held" });
      await node.send("POST /tasks/claim", {}, { queues: ["held"], leaseSeconds: 120 });
      const delayed = await node.create({ delaySeconds: 120 });
      const timed = await node.create({ runAt: node.time(90 * second) });
      await node.send("POST /queues/:queue/pause", { queue: "p" }, { seconds: 120 });
      node.setClock(byMs);
      await node.wait(minute);
      assertNear((await node.read(leased))["leaseUntil"], node.time(minute));
      assertNear((await node.read(delayed))["runAt"], node.time(minute));
      const queue = await node.send("GET /queues/:queue/stats", { queue: "p" });
      assertNear(queue["pausedUntil"], node.time(minute));
      const states = () => Promise.all([leased, delayed, timed].map((task) => node.read(task)));
      await node.wait(59 * second);
      const timedState = byMs > 0 ? "ready" : "delayed";
      const before = (await states()).map(({ state }) => state);
      assert.deepEqual(before, ["leased", "delayed", timedState]);
      await node.wait(second);
      assert.notEqual(await node.stateOf(leased), "leased");
      assert.equal(await node.stateOf(delayed), "ready");
    });
  }

  test("a start years behind, and a restart with the right time, end no delay", async () => {
    const node = await new Node().boot();
    const task = await node.create({ delaySeconds: 3_600 });
    await node.boot(-1_000 * day);
    assert.equal(node.warnings.length, 1);
    await node.boot();
    await node.wait(second);
    assert.equal(await node.stateOf(task), "delayed");
    assertNear((await node.create())["createdAt"], node.time());
    assert.deepEqual(node.warnings, []);
  });
});

describe("a schedule", () => {
  test("ignores a jump of a few seconds", async () => {
    const node = await new Node().boot();
    await node.schedule();
    await node.wait(8 * second);
    node.setClock(day);
    await node.wait(3 * second);
    node.setClock(0);
    await node.wait(49 * second);
    assert.equal((await node.runs()).length, 12);
    assert.deepEqual(node.warnings, []);
  });

  test("continues after the clock was ahead, and later skips the times that ran early", async () => {
    const node = await new Node().boot();
    await node.schedule();
    await node.wait(20 * second);
    node.setClock(6 * minute);
    await node.wait(minute);
    node.setClock(0);
    await node.wait(minute);
    assert.equal(await node.runsDuring(30 * second), 6);
    await node.boot();
    await node.wait(6 * minute);
    assert.equal(await node.runsDuring(30 * second), 6);
    const runs = await node.runs();
    assert.equal(new Set(runs).size, runs.length);
  });

  test("that was created while the clock was ahead continues", async () => {
    const node = await new Node().boot(day);
    await node.schedule();
    await node.wait(minute);
    await node.boot();
    assert.equal(await node.runsDuring(30 * second), 6);
  });

  test("runs nothing from before its creation or from a pause while the clock is behind", async () => {
    const node = await new Node().boot();
    await node.schedule({ missed: "all" });
    await node.send("POST /schedules/:name/pause", { name: "s" });
    await node.wait(minute);
    await node.send("POST /schedules/:name/resume", { name: "s" });
    const resumed = node.time();
    node.setClock(-100 * second);
    await node.wait(minute);
    node.setClock(0);
    await node.wait(minute);
    const runs = await node.runs();
    assert.deepEqual([runs.filter((time) => time <= resumed), runs.length], [[], 24]);
  });

  for (const restarts of [false, true]) {
    const how = restarts ? "at a restart" : "while the node runs";
    test(`does not catch up on the hours by which the clock is corrected ${how}`, async () => {
      const node = await new Node().boot();
      await node.wait(minute);
      const created = node.time();
      await node.schedule({ everySeconds: 600, missed: "all", maxRuns: 5 });
      node.setClock(-2 * hour);
      await node.wait(minute);
      if (restarts) await node.boot();
      else node.setClock(0);
      await node.wait(10 * minute);
      const runs = await node.runs();
      assert.deepEqual([runs.filter((time) => time <= created), runs.length], [[], 1]);
    });
  }

  test("drops the runs that began to wait while the clock was behind", async () => {
    const node = await new Node().boot();
    const created = node.time();
    await node.schedule({ overlap: "wait" });
    await node.wait(20 * second);
    for (const errorMs of [-hour, -2 * hour, 0]) {
      node.setClock(errorMs);
      await node.wait(minute);
    }
    const { id } = await node.send("POST /tasks/claim", {}, { queues: ["tick"] });
    await node.send("POST /tasks/:id/result", { id }, { state: "completed", result: {} });
    await node.wait(5 * second);
    const offsets = (await node.runs()).map((time) => Date.parse(time) - Date.parse(created));
    assert.deepEqual(offsets.map((ms) => Math.ceil(ms / (5 * second))).sort(), [1, 2]);
  });

  test("continues at once when a small step forward is taken back", async () => {
    const node = await new Node().boot();
    await node.wait(second);
    node.setClock(2 * minute);
    await node.wait(minute);
    await node.schedule();
    node.setClock(0);
    await node.wait(minute);
    assert.equal(await node.runsDuring(30 * second), 6);
  });

  test("repeats no time after a step back, until the repair", async () => {
    const node = await new Node().boot();
    await node.schedule();
    await node.wait(5 * minute);
    node.setClock(-4 * minute);
    await node.wait(minute);
    assert.equal(await node.runsDuring(30 * second), 0);
    assert.equal(node.warnings.length, 1);
    await node.send("POST /admin/clock/repair");
    assert.equal(await node.runsDuring(30 * second), 6);
  });
});
