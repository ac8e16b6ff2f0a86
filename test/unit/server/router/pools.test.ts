/** The memory pools, through the admission step of real shards. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { defaultBudget } from "../../../../src/common/base/constants/budget.ts";
import { KiB, MiB } from "../../../../src/common/base/constants/index.ts";
import { defaultTenantQuotas } from "../../../../src/common/base/constants/tenancy.ts";
import { errorCodes, QueueError } from "../../../../src/common/base/errors.ts";
import { isWarningVisible } from "../../../../src/common/base/health-warning.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import type { CreateResult } from "../../../../src/engine/queue/command.ts";
import { remoteKeyPool } from "../../../../src/engine/queue/pools.ts";
import type { NonCreateCommand } from "../../../../src/engine/queue/registry.ts";
import { encodeTaskRecord } from "../../../../src/engine/queue/state/task-record.ts";
import { findElection } from "../../../../src/server/features/elections/state.ts";
import { schedulePool } from "../../../../src/server/features/schedules/state.ts";
import { findFullPools } from "../../../../src/server/monitoring/pool-monitor.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { CreateSubmission, RefusedKeys } from "../../../../src/server/router/create-submission.ts";
import { PoolGuard } from "../../../../src/server/router/pool-guard.ts";
import {
  changeAllShards,
  type SettingsCommand,
} from "../../../../src/server/router/settings-delivery.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { blockKeyOf } from "../../engine/queue/ops.ts";
import {
  bidOf,
  heartbeatOf,
  type PoolObject,
  poolObjects,
  setSchedule,
} from "../../engine/queue/pool-objects.ts";
import { Shards, skipTime } from "./shards.ts";

const budget = 128 * KiB;

async function openNode(
  t: TestContext,
  shardCount: number,
  { poolBytes = budget, quota = 0 } = {},
) {
  const tenants = { ...defaultTenantQuotas, poolBytes: quota };
  const node = new Shards({ nodeBudget: { ...defaultBudget, poolBytes }, tenants });
  await node.open(shardCount);
  t.after(() => node.close());
  skipTime(bidOf("", "").leaseMs);
  const client = new ShardClient(node.router);
  const run = (kind: PoolObject, command: NonCreateCommand, i = 0) =>
    kind.isShared
      ? changeAllShards(client, command as SettingsCommand, { errors: {} })
      : client.submit(i % shardCount, command, { errors: {} });
  /** Adds objects until one is rejected. */
  const fill = async (kind: PoolObject, tenant: string) => {
    if (kind.prepare) await run(kind, kind.prepare(tenant));
    for (let count = 0; ; count++) {
      assert.ok(count < 2_000, "the pool is bounded");
      const error = await run(kind, kind.add(tenant, count), count).catch((one: unknown) => one);
      if (error instanceof Error) return { count, error };
    }
  };
  return { node, client, run, fill, guard: node.router.admission.pools };
}

describe("a tenant that fills a pool", () => {
  for (const [name, kind] of Object.entries<PoolObject>(poolObjects)) {
    test(`with ${name} is the only one that is rejected, and can still update and delete`, async (t) => {
      const { run, fill, guard } = await openNode(t, 4);
      const { count, error } = await fill(kind, "acme");
      assert.ok(error instanceof QueueError && error.code === "overloaded", error);
      assert.match(error.message, new RegExp(`"${kind.pool}".*tenants\\.poolBytes.*\\): \\w+`));
      const used = guard.usedBy("acme");
      assert.ok(used > 0.35 * budget && used < 0.66 * budget, `${used} bytes`);

      await run(kind, kind.add("acme", 0));
      if (kind.prepare) await run(kind, kind.prepare("other"));
      await run(kind, kind.add("other", 0));
      if (!kind.remove) return;
      for (let i = 0; i < count; i++) await run(kind, kind.remove("acme", i), i);
      // Candidates and queues stay until they have been idle for a while.
      if (kind.pool !== "elections") assert.ok(guard.usedBy("acme") < 0.75 * used);
    });
  }

  test("with keys outside their home shard can still create other tasks", async (t) => {
    const { node, client, guard } = await openNode(t, 4);
    for (const tenant of ["acme", "other"]) {
      const limit = { tenant, name: "api", settings: { perKey: { concurrency: 1 } } };
      await changeAllShards(client, { kind: "setLimit", ...limit }, { errors: {} });
      await node.admin.setQueue(tenant, "q", { limits: ["api"] });
    }
    const keys = Array.from({ length: 200 }, (_, i) => `key-${i}`);
    const [first = "", ...others] = keys.filter((key) => homeShardOfKey(key, 4) !== 0);
    const header = { maxAttempts: 1, delayMs: 0, runAtMs: 0 };
    const task = { queue: "q", priority: 0, count: 1, isRepeatable: false };
    let created = 0;
    const createInFirstShard = (tenant: string, taskKey: string) => {
      const key = Buffer.from(blockKeyOf(++created, false), "latin1");
      const metadata = encodeMetadata({ fairnessKey: taskKey });
      const out = new ByteWriter(64);
      encodeTaskRecord(out, { ...header, metadata }, Buffer.from("1"), 0, 1);
      return new Promise((resolve, failed) => {
        const done = ({ errors }: CreateResult) => (errors ? failed(errors.get(0)) : resolve(null));
        const { admission, routes } = node.router;
        const submission = new CreateSubmission(
          admission,
          routes.target(0, false),
          new RefusedKeys(() => null),
          { done, failed },
        );
        submission.add({ tenant, key, records: out.finish(), ...task });
        submission.submit();
      });
    };
    await assert.rejects(async () => {
      for (const key of [first, ...others]) await createInFirstShard("acme", key);
    }, /"remote_keys"/);
    const used = guard.usedBy("acme", remoteKeyPool);
    assert.ok(used > 0.25 * budget && used < 0.5 * budget, `${used} bytes`);

    for (const key of ["", first]) await createInFirstShard("acme", key);
    await createInFirstShard("other", first);
    await node.create(
      "acme",
      keys.map((key) => ({ metadata: encodeMetadata({ fairnessKey: key }) })),
    );
    assert.equal(guard.usedBy("acme", remoteKeyPool), used);
    await node.admin.setQueue("acme", "q", { maxAttempts: 2 });
    assert.equal(guard.usedBy("acme", remoteKeyPool), 0);
  });

  test("stays within its share with concurrent requests to 16 shards", async (t) => {
    const { client, guard } = await openNode(t, 16);
    const submit = (i: number) => client.submit(i % 16, setSchedule("acme", `s${i}`, 1_000));
    const results = await Promise.allSettled(Array.from({ length: 200 }, (_, i) => submit(i)));
    assert.ok(results.some(({ status }) => status === "fulfilled"));
    assert.ok(guard.used() < budget / 2, `${guard.used()} bytes`);
  });

  test("cannot enlarge a schedule, but can shrink one and use the space", async (t) => {
    const { client, fill } = await openNode(t, 1);
    await client.submit(0, setSchedule("acme", "large", 10_000));
    await fill(poolObjects.schedules, "acme");
    await assert.rejects(client.submit(0, setSchedule("acme", "large", 20_000)), /"schedules"/);
    await client.submit(0, setSchedule("acme", "large", 10));
    await client.submit(0, setSchedule("acme", "new", 5_000));
  });

  test("renews its leases in a batch whose new items are rejected", async (t) => {
    const { client, fill } = await openNode(t, 1);
    const overloaded = errorCodes.overloaded.number;
    const tenant = "acme";
    await fill(poolObjects.groups, tenant);
    await fill(poolObjects.elections, tenant);
    const bids = [bidOf("new", "c"), bidOf("election-0", "candidate-0")];
    const { outcomes } = await client.submit(0, { kind: "campaign", tenant, bids });
    assert.deepEqual(
      outcomes.map(({ code, holder }) => [code, holder]),
      [
        [overloaded, ""],
        [0, "candidate-0"],
      ],
    );
    const heartbeats = [
      heartbeatOf("group-0", "member-0"),
      heartbeatOf("new", "m", ["a", "b", "c"]),
    ];
    const { holdings } = await client.submit(0, { kind: "renewOwners", tenant, heartbeats });
    assert.deepEqual(
      holdings.map(({ code }) => code),
      [0, overloaded],
    );
  });

  test("cannot grow it by resigning unknown candidates or by failing notifications", async (t) => {
    const { node, client, fill, guard } = await openNode(t, 1);
    const [tenant, election] = ["acme", "election-0"];
    const { outcomes } = await client.submit(0, {
      kind: "campaign",
      tenant,
      bids: [bidOf(election, "c")],
    });
    const { count } = await fill(poolObjects.notifications, tenant);
    const used = guard.used();
    const candidacies = Array.from({ length: 900 }, (_, i) => ({ election, candidate: `c${i}` }));
    await client.submit(0, { kind: "resign", tenant, candidacies });
    const items = Array.from({ length: count }, (_, i) => ({
      number: i + 1,
      error: "€".repeat(1_000),
    }));
    const token = outcomes[0]?.token ?? 0;
    const settled = await client.submit(0, {
      kind: "settleNotifications",
      tenant,
      election,
      token,
      items,
    });
    assert.equal(settled.count, count);
    assert.equal(guard.used(), used);
    const state = node.shards[0]?.state;
    assert.equal(
      state && findElection(state, tenant, election)?.notifications.get(1)?.error,
      "€".repeat(32),
    );
  });

  test("gets no new queue, while an existing one still reaches all shards and can be paused", async (t) => {
    const { node, guard } = await openNode(t, 4);
    let count = 0;
    await assert.rejects(async () => {
      for (; count < 1_000; count++) await node.create("acme", [{ queue: `q${count}` }]);
    }, /"queues"/);
    for (let i = 0; i < 8; i++) await node.create("acme", [{ queue: "q0" }]);
    await node.admin.pause("acme", "q1", true);
    await assert.rejects(node.admin.pause("acme", "new", true), /"queues"/);
    await assert.rejects(async () => {
      for (let i = 0; i < 4 * count; i++) await node.create("acme", [{ queue: `q${i >> 2}` }]);
    }, /"queues"/);
    assert.ok(guard.used() < 0.66 * budget, `${guard.used()} bytes`);
    await node.create("other", [{ queue: "q0" }]);
  });

  test("gets a health warning that other tenants do not see", async (t) => {
    const { run, fill, guard } = await openNode(t, 1);
    await run(poolObjects.schedules, poolObjects.schedules.add("other", 0));
    assert.deepEqual(findFullPools(guard, moduleRegistry.pools), []);
    await fill(poolObjects.schedules, "acme");
    const [warning, ...others] = findFullPools(guard, moduleRegistry.pools);
    assert.deepEqual([warning?.about, others], ["acme/(schedules)", []]);
    assert.ok(warning && isWarningVisible(warning, "acme", null));
    assert.ok(!isWarningVisible(warning, "other", null));
  });
});

test("tenants.poolBytes bounds all pools of a tenant together", async (t) => {
  const { fill, guard } = await openNode(t, 1, { poolBytes: 64 * MiB, quota: 20 * KiB });
  assert.ok((await fill(poolObjects.schedules, "acme")).count > 0);
  const { error } = await fill(poolObjects.subscriptions, "acme");
  assert.match(error.message, /"subscriptions".*largest pool is "schedules": \w+/);
  assert.ok(guard.usedBy("acme") <= 20 * KiB);
  assert.ok((await fill(poolObjects.schedules, "other")).count > 0);
});

describe("the shares of 64 MiB", () => {
  function createGuard() {
    const state = moduleRegistry.createState(true);
    const guard = new PoolGuard({
      shards: [{ state, leads: true }],
      totalBytes: 64 * MiB,
      quotaBytes: 0,
    });
    return { memory: state.memory, guard };
  }

  test("leave capacity in every pool after five tenants have filled all of them", () => {
    const { memory, guard } = createGuard();
    for (const tenant of ["a", "b", "c", "d", "e"]) {
      for (const pool of moduleRegistry.pools)
        memory.charge(pool, tenant, guard.freeBytesOf(tenant)(pool));
    }
    assert.ok(guard.usedBy("a") > 40 * MiB && guard.used() < 64 * MiB);
    for (const pool of moduleRegistry.pools) assert.ok(guard.freeBytesOf("f")(pool) >= 128 * KiB);
  });

  test("never exceed the budget, however many tenants there are", () => {
    const { memory, guard } = createGuard();
    for (let i = 0; i < 200; i++)
      memory.charge(schedulePool, `t${i}`, guard.freeBytesOf(`t${i}`)(schedulePool));
    assert.equal(guard.used(), 64 * MiB);
  });

  test("do not hold the excess of a store from a larger machine against other tenants", () => {
    const { memory, guard } = createGuard();
    memory.charge(schedulePool, "acme", 200 * MiB);
    assert.ok(guard.check("acme", { pool: schedulePool, bytes: 1 }));
    assert.equal(guard.check("acme", { pool: schedulePool, bytes: 0 }), null);
    assert.equal(guard.check("other", { pool: schedulePool, bytes: 8 * MiB }), null);
  });
});
