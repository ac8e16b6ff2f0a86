/** What the state machine charges to the memory pools, and how it shares its slots. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { errorCodes } from "../../../../src/common/base/errors.ts";
import { EntryWriter } from "../../../../src/engine/queue/command-codec.ts";
import { sharedSlotsModule } from "../../../../src/engine/queue/commands/shared-slots.ts";
import { slotBytes } from "../../../../src/engine/queue/pools.ts";
import type { Command } from "../../../../src/engine/queue/registry.ts";
import { tenantBytes } from "../../../../src/engine/queue/state/queue.ts";
import { moduleRegistry } from "../../../../src/server/node/features.ts";
import { Driver } from "./driver.ts";
import { chargesOf } from "./engine.ts";
import { heartbeatOf, type PoolObject, poolObjects } from "./pool-objects.ts";

async function apply({ engine, now }: Driver, ...commands: readonly Command[]) {
  const writer = new EntryWriter(moduleRegistry, now, 256);
  for (const command of commands) writer.add(command);
  return (await engine.append(writer.finish())).at(-1) as { readonly code?: number };
}

for (const [name, kind] of Object.entries<PoolObject>(poolObjects)) {
  test(`${name} are charged as declared, also after a restart, and released`, async () => {
    const driver = new Driver();
    const { engine } = driver;
    if (kind.prepare) await apply(driver, kind.prepare("acme"));
    const before = chargesOf(engine.state);
    for (let i = 0; i < 3; i++) {
      const command = kind.add("acme", i);
      const growth = moduleRegistry.commandType(command.kind)?.growth?.(engine.state, command);
      const { bytes } = engine.state.memory.total;
      await apply(driver, command);
      const added = engine.state.memory.total.bytes - bytes;
      assert.equal(growth?.pool.name, kind.pool);
      assert.ok(added > 0 && added <= growth.bytes + (i === 0 ? tenantBytes : 0), `${added}`);
    }
    await driver.restart();
    if (!kind.remove) return;
    for (let i = 0; i < 3; i++) await apply(driver, kind.remove("acme", i));
    driver.now += 2 * 3_600_000;
    const ids = [...engine.state.queues.keys()];
    await apply(driver, { kind: "endTerms" }, { kind: "dropQueues", ids });
    assert.deepEqual(chargesOf(engine.state), before);
    await driver.restart();
  });
}

test("the number of limits is bounded for each tenant, and not for the shard", async () => {
  const driver = new Driver();
  const { add } = poolObjects.limits;
  for (let from = 0; from < constants.namedLimits; from += 2_000) {
    await apply(driver, ...Array.from({ length: 2_000 }, (_, i) => add("acme", from + i)));
  }
  assert.equal((await apply(driver, add("other", 0))).code, 0);
  const beyond = await apply(driver, add("acme", constants.namedLimits));
  assert.equal(beyond.code, errorCodes.overloaded.number);
});

test("a member of a large group can renew with the resources that the group has", async () => {
  const driver = new Driver();
  const resources = Array.from({ length: constants.groupResources / 2 + 1 }, (_, i) => `r${i}`);
  const heartbeats = [heartbeatOf("g", "m", resources)];
  await apply(driver, { kind: "renewOwners", tenant: "acme", heartbeats });
  const result = await apply(driver, { kind: "renewOwners", tenant: "acme", heartbeats });
  assert.equal((result as { holdings: { code: number }[] }).holdings[0]?.code, 0);
});

describe("shared slots", () => {
  /** Creates and claims a task for each of `count` keys. */
  async function claimKeys(driver: Driver, tenant: string, count: number) {
    const settings = { keyBreakerFailures: 1 };
    await driver.run({ kind: "setQueue", tenant, queue: "q", settings });
    const tasks = [{ payload: "1", max: 3, delayMs: 0, runAtMs: 0 }];
    for (let i = 0; i < count; i++) {
      const block = {
        key: `${tenant}${i}`.padEnd(14),
        rules: { fairnessKey: `key-${i}` },
      };
      await driver.run({ kind: "create", tenant, queue: "q", priority: 0, tasks, ...block });
    }
    const how = { count, bytesMax: 1e6, leaseMs: 10_000, worker: "w" };
    const outcome = await driver.run({ kind: "claim", tenant, queues: ["q"], ...how });
    assert.ok(outcome.kind === "claimed");
    return outcome.grants;
  }

  test("leave another tenant its breakers, also after a restart with a lower bound", async () => {
    const driver = new Driver();
    await apply(driver, { kind: "setSlots", max: 8 });
    for (const tenant of ["acme", "other"]) {
      const grants = await claimKeys(driver, tenant, 10);
      const items = grants.map((one) => ({
        ...one,
        op: "nack" as const,
        ms: 0,
        result: null,
        error: "",
      }));
      await driver.run({ kind: "settle", tenant, worker: "w", items });
    }
    await apply(driver, { kind: "setSlots", max: 1 });
    await driver.restart();
    const charges = chargesOf(driver.engine.state);
    assert.deepEqual(
      [charges["acme breakers"], charges["other breakers"]],
      [6 * slotBytes, slotBytes],
    );
    assert.equal(driver.engine.state.slotsMax, 1);
  });

  test("leave another tenant its revoked leases", async () => {
    const driver = new Driver();
    await apply(driver, { kind: "setSlots", max: 8 });
    for (const tenant of ["acme", "other"]) {
      for (const { key, offset } of await claimKeys(driver, tenant, 10)) {
        await driver.run({ kind: "cancel", tenant, key, offset });
      }
    }
    const revokedOf = (tenant: string) => driver.engine.state.findQueue(tenant, "q")?.revoked;
    assert.deepEqual([revokedOf("acme"), revokedOf("other")], [6, 1]);
  });

  test("are fewer under a leader with little memory", async () => {
    const driver = new Driver();
    const { leaderJob } = sharedSlotsModule;
    const now = { queueMs: 0, wallMs: 0, poolBytes: 24_000_000 };
    assert.equal(leaderJob.wait(driver.engine.state, now), 0);
    await apply(driver, leaderJob.command(driver.engine.state, now));
    assert.equal(driver.engine.state.slotsMax, 10_000);
    assert.equal(leaderJob.wait(driver.engine.state, now), Number.POSITIVE_INFINITY);
  });
});
