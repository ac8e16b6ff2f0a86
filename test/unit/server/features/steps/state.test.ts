/** The state machine of steps under conditions that a node does not produce on request. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ByteWriter } from "../../../../../src/common/base/bytes.ts";
import { stepStates } from "../../../../../src/common/base/task/steps.ts";
import { keyBytes, prefixes, u48String } from "../../../../../src/engine/queue/state/keys.ts";
import type { State } from "../../../../../src/engine/queue/state/state.ts";
import { encodeTaskRecord } from "../../../../../src/engine/queue/state/task-record.ts";
import { rebuildRows } from "../../../../../src/engine/shard/rebuild/rebuild.ts";
import { stepBacklogOf } from "../../../../../src/server/features/steps/backlog.ts";
import { changeFlags, type StepChange } from "../../../../../src/server/features/steps/change.ts";
import { stepDirectoryKey } from "../../../../../src/server/features/steps/column.ts";
import { isStepAt } from "../../../../../src/server/features/steps/entry.ts";
import { signalSuffixes } from "../../../../../src/server/features/steps/inbox.ts";
import { parseAddress, TaskSteps } from "../../../../../src/server/features/steps/state.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { Driver, tenant } from "../../../engine/queue/driver.ts";
import type { Grant } from "../../../engine/queue/ops.ts";
import { setConstants, times } from "./harness.ts";

const out = new ByteWriter();
encodeTaskRecord(
  out,
  { maxAttempts: 1, delayMs: 0, runAtMs: 0, metadata: null },
  Buffer.of(49),
  0,
  1,
);
const record = out.finish();

type Part = Pick<StepChange, "op"> & Partial<StepChange>;

const invoke = (name: string): Part => ({
  op: "invoke",
  name,
  subject: "kids",
  value: record,
  child: { hasPriority: true, unique: null, uniqueShard: 0 },
});
const suspend = (name: string): Part => ({ op: "suspend", value: Buffer.from(name) });
const wait = (name: string, amount = 0): Part => ({ op: "wait", name, subject: "s", amount });

async function change(driver: Driver, lease: Grant, parts: readonly Part[]) {
  const { key: blockKey, offset, token } = lease;
  const numbers = { flags: 0, leadMs: 0, amount: 0, number: 0 };
  const base = { blockKey, offset, token, name: "", subject: "", retry: null, ...numbers };
  let changes = parts.map((part) => ({ ...base, value: Buffer.alloc(0), ...part }));
  while (changes.length > 0) {
    const [result] = await driver.engine.run(driver.now, [
      { kind: "changeSteps", tenant, changes },
    ]);
    assert.ok(result?.kind === "stepsChanged" && result.outcomes.every(({ error }) => !error));
    changes = changes.slice(result.count);
  }
}

async function start(): Promise<{ driver: Driver; lease: Grant }> {
  const driver = new Driver();
  // A version 8 id, so that it can be a parent's.
  const key = "parent\x80a\x80bcdefgh";
  const tasks = [{ payload: "1", max: 5, delayMs: 0, runAtMs: 0 }];
  await driver.run({ kind: "create", tenant, queue: "q", priority: 0, key, tasks });
  return { driver, lease: (await driver.claim("q"))[0] as Grant };
}

function stepsOf({ engine }: Driver, lease: Grant): TaskSteps {
  const task = engine.find(lease);
  assert.ok(task);
  return new TaskSteps(engine.state, task.block, task.offset);
}

const statesOf = (driver: Driver, lease: Grant) =>
  stepsOf(driver, lease)
    .select(isStepAt)
    .map(({ name, state }) => `${name}:${stepStates[state]}`)
    .join(" ");

async function signal(
  driver: Driver,
  { key: blockKey, offset }: Grant,
  text: string,
  signalId = "",
) {
  const fields = { name: "s", signalId, payload: Buffer.from(text) };
  await driver.engine.run(driver.now, [
    { kind: "signalTask", tenant, blockKey, offset, ...fields },
  ]);
}

async function drain(driver: Driver): Promise<void> {
  while (stepBacklogOf(driver.engine.state).next > 0) await driver.run({ kind: "continueSteps" });
}

test("a cancel of a large tree is bounded per command, and continues after a restart", async () => {
  const { driver, lease } = await start();
  await change(driver, lease, ["a", "b", "c", "d"].map(invoke));
  const names = Array.from({ length: 350 }, (_, i) => `${i}`);
  for (const child of await driver.claim("kids", 4)) {
    await change(driver, child, names.map(invoke));
    await driver.settle(child, "abandon");
  }
  await driver.run({ kind: "cancel", tenant, key: lease.key, offset: 0 });
  const left = driver.engine.counts(tenant, "kids")["ready"] ?? 0;
  assert.ok(left > 0 && left < 1_400, `${left} are left`);
  await driver.restart();
  await drain(driver);
  assert.equal(driver.engine.counts(tenant, "kids")["ended"], 1_404);
});

test("a step of the wall clock moves a sleep until a time, but not one for a duration", async () => {
  const { driver, lease } = await start();
  await change(driver, lease, [
    { op: "sleep", name: "for", amount: 60_000 },
    { op: "sleep", flags: changeFlags.isTime, name: "till", amount: driver.now + 50_000 },
    suspend("for\ntill"),
  ]);
  await driver.run({ kind: "setWallClock", offsetMs: 3_600_000 });
  await driver.advance(0);
  assert.equal(driver.stateOf(lease.key), "ready");
  assert.equal(statesOf(driver, lease), "for:waiting till:completed");
});

test("a large inbox is deleted by several commands, also across a restart", async (t) => {
  const { driver, lease } = await start();
  for (let i = 0; i < 60; i++) await signal(driver, lease, "1", `${i}`);
  await change(driver, lease, [wait("w"), { op: "take", name: "w", number: 1 }]);
  await driver.settle(lease, "complete");
  setConstants(t, { stepWorkBytes: 16_000 });
  await driver.advance(2 * 86_400_000);
  assert.equal(driver.engine.find(lease), undefined);
  assert.ok(stepBacklogOf(driver.engine.state).next > 0);
  await driver.restart();
  // The last command's check of the invariants finds no row that is left.
  await drain(driver);
});

test("many waits for one signal read it once", async () => {
  const { driver, lease } = await start();
  await signal(driver, lease, "1".repeat(100_000));
  await change(
    driver,
    lease,
    times(50, (i) => wait(`${i}`, 1_000)),
  );
  await driver.advance(2_000);
  assert.ok(stepsOf(driver, lease).work < 200_000);
});

test("a read catches up with time without changing the stored row", async () => {
  const { driver, lease } = await start();
  await change(driver, lease, [{ op: "sleep", name: "nap", amount: 1_000 }]);
  const key = stepDirectoryKey(stepsOf(driver, lease).number);
  const before = Buffer.from(driver.engine.state.requireRow(key));
  await driver.advance(2_000);
  assert.equal(statesOf(driver, lease), "nap:completed");
  assert.deepEqual(driver.engine.state.requireRow(key), before);
});

describe("recover", () => {
  /** Suspends a parent with a large step and a child, loses a row, and rebuilds the store. */
  async function recoverWithout(rowOf: (steps: TaskSteps, state: State) => string) {
    const { driver, lease } = await start();
    const large: Part = { op: "save", name: "large", value: Buffer.alloc(5_000, 49) };
    await change(driver, lease, [large, invoke("kid"), suspend("kid")]);
    await recover(driver, rowOf(stepsOf(driver, lease), driver.engine.state));
    return `${driver.stateOf(lease.key)} ${statesOf(driver, lease)}`;
  }

  async function recover(driver: Driver, lostKey: string): Promise<void> {
    const { engine } = driver;
    engine.checkpoint();
    const { rows } = engine.kv;
    rows.del(lostKey);
    const batch = engine.kv.batch();
    for (let i = 0; i < rows.size; i++) {
      if (!rows.keyAt(i).startsWith(prefixes.meta)) batch.del(keyBytes(rows.keyAt(i)));
    }
    const put = (key: Uint8Array, row: Uint8Array) => batch.put(Buffer.from(key), Buffer.from(row));
    const writer = { put, maybeFlush: () => Promise.resolve() };
    await rebuildRows(engine.kv, writer, () => undefined, moduleRegistry);
    batch.land();
    await engine.crash(false);
    await drain(driver);
  }

  test("keeps intact steps", async () => {
    assert.equal(await recoverWithout(() => "?"), "waiting large:completed kid:waiting");
  });

  test("drops a step whose value is lost", async () => {
    const valueRow = ({ number }: TaskSteps) => stepDirectoryKey(number) + u48String(1);
    assert.equal(await recoverWithout(valueRow), "waiting kid:waiting");
  });

  test("resumes a parent whose child is lost, which invokes it anew", async () => {
    const childRow = (steps: TaskSteps, { ids }: State) =>
      prefixes.block + ids.locate(parseAddress(steps.step("kid")?.subject ?? "")).blockKey;
    assert.equal(await recoverWithout(childRow), "ready large:completed");
  });

  test("skips a signal that is lost", async () => {
    const { driver, lease } = await start();
    for (const payload of ["1", "2"]) await signal(driver, lease, payload);
    const steps = stepsOf(driver, lease);
    await recover(driver, stepDirectoryKey(steps.number) + signalSuffixes(steps)[0]);
    await change(driver, lease, [wait("w"), { op: "take", name: "w", number: 3 }]);
    assert.equal(stepsOf(driver, lease).step("w")?.value?.toString(), "2");
    driver.engine.check();
  });

  test("resumes a task whose steps are lost", async () => {
    assert.equal(await recoverWithout(({ number }) => stepDirectoryKey(number)), "ready ");
  });
});
