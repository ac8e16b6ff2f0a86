/** Started work goes first, is charged once, and can finish. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { assertHas, type Body, type Lease, StepNode } from "./harness.ts";

async function awaitSignal(node: StepNode, lease: Lease): Promise<void> {
  await node.op(lease, "wait", "go");
  await node.suspend(lease, "go");
}

/** Claims and completes all ready tasks, and returns their ids in order. */
async function drain(node: StepNode): Promise<string[]> {
  const ids: string[] = [];
  for (let lease = await node.claim(); lease.id; lease = await node.claim()) {
    ids.push(lease.id);
    await node.finish(lease);
  }
  return ids;
}

const idsOf = (...tasks: Body[]) => tasks.map(({ id }) => id);

interface Setup {
  readonly shards?: number;
  readonly settings?: object;
  readonly fields?: (n: number) => object;
  /** Whether no key stays in memory while it waits. */
  readonly parksKeys?: boolean;
}

const setups: Readonly<Record<string, Setup>> = {
  "a plain queue": {},
  "blocks that tasks join": { fields: (n) => ({ idempotencyKey: `${n}` }) },
  "a fairness key": { fields: () => ({ fairnessKey: "k" }) },
  "a parked key": { fields: () => ({ fairnessKey: "k" }), parksKeys: true },
  "a limited queue": { settings: { limits: ["few"] } },
  "a single-shard queue": { shards: 4, settings: { singleShard: true } },
};

describe("resumed tasks go first, in the order of their resumption", () => {
  for (const [name, { shards, settings, fields, parksKeys }] of Object.entries(setups)) {
    for (const restarts of [false, true]) {
      test(`in ${name}${restarts ? ", after a restart" : ""}`, async (t) => {
        const { residentKeys } = constants;
        t.after(() => Object.assign(constants, { residentKeys }));
        if (parksKeys) Object.assign(constants, { residentKeys: 0 });
        const node = await StepNode.start(shards);
        await node.must("PUT /limits/:name", "few", { concurrency: 2 });
        if (settings) await node.must("PUT /queues/:queue", "q", settings);
        let created = 0;
        const create = () => node.create(fields?.(created++));
        const lease = () => create().then(() => node.claim());
        const sleeper = await lease();
        await node.sleep(sleeper, 5);
        const signaled = await lease();
        await awaitSignal(node, signaled);
        const parent = await lease();
        await node.invoke(parent);
        await node.suspend(parent, "kid");
        const first = await create();
        await node.signal(signaled, "go");
        const second = await create();
        await node.finish(await node.claim("kids"));
        await node.wait(6_000);
        if (restarts) await node.restart();
        await node.check();
        assert.deepEqual(await drain(node), idsOf(signaled, parent, sleeper, first, second));
        await node.check();
      });
    }
  }
});

describe("a resumed task", () => {
  async function resumeBehind(node: StepNode, fields: object = {}) {
    const lease = await node.lease({ ...fields });
    await awaitSignal(node, lease);
    const other = await node.create();
    await node.wait(5_000);
    await node.signal(lease, "go");
    return { lease, other };
  }

  test("goes first only within its priority, also after a change of it", async () => {
    const node = await StepNode.start();
    const { lease, other } = await resumeBehind(node);
    const [high, middle] = [await node.create({ priority: 9 }), await node.create({ priority: 5 })];
    await node.change("priority", lease.id, { priority: 5 });
    await node.check();
    assert.deepEqual(await drain(node), idsOf(high, lease, middle, other));
  });

  test("goes before all ranks, and keeps its own", async () => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "q", { singleShard: true });
    const operations = [{ op: "create", externalId: "a", payload: 1, rank: 7 }];
    await node.must("POST /queues/:queue/transactions", "q", { transactions: [{ operations }] });
    const lease = await node.claim();
    await awaitSignal(node, lease);
    const other = await node.create();
    await node.signal(lease, "go");
    assertHas(await node.task(lease.id), { state: "ready", rank: 7 });
    await node.check();
    assert.deepEqual(await drain(node), idsOf(lease, other));
  });

  test("queues like any other once its attempt has failed", async () => {
    const node = await StepNode.start();
    const { other } = await resumeBehind(node);
    const lease = await node.claim();
    const { id, leaseToken } = lease;
    await node.must("POST /tasks/:id/nack", id, { leaseToken, delaySeconds: 0 });
    assert.deepEqual(await drain(node), idsOf(other, lease));
  });

  test("does not hide how long the tasks behind it have waited", async () => {
    const node = await StepNode.start();
    await resumeBehind(node);
    for (const restarts of [false, true]) {
      if (restarts) await node.restart();
      const stats = await node.must("GET /queues/:queue/stats", "q");
      assert.ok(Number(stats["oldestReadyAgeMs"]) >= 5_000, JSON.stringify(stats));
    }
  });
});

describe("a resumption under a limit", () => {
  async function start(rule: object, fields: object) {
    const node = await StepNode.start();
    await node.must("PUT /limits/:name", "api", rule);
    await node.must("PUT /queues/:queue", "q", { limits: ["api"] });
    const lease = await node.lease({ ...fields });
    await awaitSignal(node, lease);
    return { node, lease };
  }

  const rates = {
    overall: [{ rate: 10, periodSeconds: 3600 }, {}],
    "per key": [{ keyRate: 10, keyPeriodSeconds: 3600 }, { fairnessKey: "k" }],
  } as const;

  for (const [name, [rule, key]] of Object.entries(rates)) {
    test(`is not charged to a rate ${name}, and overtakes a task that it saves up for`, async () => {
      const { node, lease } = await start(rule, { ...key, cost: 6 });
      const costly = await node.create({ ...key, cost: 6 });
      assert.equal((await node.claim()).id, undefined);
      await node.signal(lease, "go");
      assert.deepEqual(await drain(node), [lease.id]);
      await node.must("POST /tasks/:id/cancel", costly.id);
      const cheap = await node.create({ ...key, cost: 4 });
      await node.create(key);
      assert.deepEqual(await drain(node), [cheap.id]);
      await node.check();
    });
  }

  test("is charged what its reported cost adds to the first charge", async () => {
    const { node, lease } = await start({ rate: 10, periodSeconds: 3600 }, { cost: 6 });
    await node.signal(lease, "go");
    await node.finish(await node.claim(), { state: "completed", cost: 9 });
    const [last] = [await node.create(), await node.create()];
    assert.deepEqual(await drain(node), [last.id]);
  });

  test("needs a concurrency permit", async () => {
    const { node, lease } = await start({ concurrency: 1 }, {});
    const other = await node.lease();
    await node.signal(lease, "go");
    assert.equal((await node.claim()).id, undefined);
    await node.finish(other);
    assert.equal((await node.claim()).id, lease.id);
  });
});

test("a closed queue takes the children of started tasks, and nothing else", async () => {
  const node = await StepNode.start(4);
  const lease = await node.lease();
  for (const queue of ["q", "kids"]) await node.must("POST /queues/:queue/close", queue);
  await node.invoke(lease);
  await node.suspend(lease, "kid");
  const created = await node.send("POST /tasks", "", { queue: "kids", payload: 1 });
  assert.equal(created.code, "queue_closed");
  await node.finish(await node.claim("kids"));
  assert.deepEqual(await drain(node), [lease.id]);
});
