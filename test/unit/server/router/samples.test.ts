/** Load samples for the dashboard's charts, per tenant and for busy queues. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { createTimers } from "../../../../src/common/platform/system.ts";
import { LoadSampler } from "../../../../src/server/router/admin/samples.ts";
import { Shards } from "./shards.ts";

const node = new Shards();
let nowMs = 1_000_000;
const clock = { wallMs: () => nowMs, monotonicMs: () => nowMs };
let history: LoadSampler;
/** Tenants without tasks. */
const quiet = new Set<string>();
const nothing = {
  queues: 0,
  paused: 0,
  ready: 0,
  delayed: 0,
  waiting: 0,
  leased: 0,
  deadLetters: 0,
  completed: 0,
  failed: 0,
  canceled: 0,
  completedPerSecond: 0,
  failedPerSecond: 0,
  mostlyFailing: [],
  oldest: null,
  failing: [],
  unserved: [],
  createdPerSecond: 0,
  settledPerSecond: 0,
};

before(async () => {
  await node.open(2);
  const { routes } = node.router;
  const totals = (tenant: string) => {
    if (tenant === "lost") return Promise.reject(new Error("no leader"));
    if (quiet.has(tenant)) return Promise.resolve(nothing);
    const sums = { queues: 1, paused: 0, ready: 5, delayed: 0, waiting: 0, leased: 0, failed: 1 };
    const none = { oldest: null, failing: [], unserved: [] };
    const outcomes = { completed: 0, canceled: 0, completedPerSecond: 0, failedPerSecond: 0 };
    const rates = { createdPerSecond: 1, settledPerSecond: 2 };
    return Promise.resolve({ ...sums, ...none, ...outcomes, ...rates, mostlyFailing: [] });
  };
  history = new LoadSampler({ routes, totals, clock, timers: createTimers() });
});
after(() => node.close());

async function look(): Promise<void> {
  nowMs += 10_000;
  await history.sample();
}

test("a queue's rates cover the time since the previous sample", async () => {
  await look();
  assert.deepEqual(history.read("t", "mail"), []);
  await node.create("t", Array(50).fill({ queue: "mail" }));
  await look();
  await look();
  const [first, second] = history.read("t", "mail");
  assert.deepEqual(first, { atMs: nowMs - 10_000, values: [5, 0, 50, 0, 0, 0, 0, 0] });
  assert.deepEqual(second?.values, [0, 0, 50, 0, 0, 0, 0, 0]);
  assert.deepEqual(history.read("t", null)[0]?.values, [1, 2, 5, 0, 1, 0, 0, 0]);
  assert.deepEqual(history.read("other", null), []);
});

test("samples go on within half a minute after one that has stalled", async () => {
  const timer = Promise.withResolvers<number>();
  const callbacks: (() => void)[] = [];
  const after = (delayMs: number, callback: () => void) => {
    if (callbacks.push(callback) > 1) timer.resolve(delayMs);
    return { cancel: () => undefined };
  };
  const timers = { ...createTimers(), after };
  const totals = () => Promise.resolve(nothing);
  new LoadSampler({ routes: node.router.routes, totals, clock, timers }).start();
  callbacks[0]?.();
  nowMs += 40_000;
  assert.equal(await timer.promise, 30_000);
});

test("a tenant whose totals cannot be read only leaves a gap", async () => {
  await node.create("lost", [{ queue: "mail" }]);
  await look();
  assert.deepEqual(history.read("lost", null), []);
  assert.equal(history.read("lost", "mail").length, 1);
});

test("a busy tenant replaces an idle one", async () => {
  for (let i = 0; i < 20; i++) await node.create(`tenant${i}`, [{ queue: "mail" }]);
  await look();
  const kept = () =>
    Array.from({ length: 20 }, (_, i) => `tenant${i}`).filter(
      (tenant) => history.read(tenant, null).length > 0,
    );
  assert.ok(kept().length < 10);
  const [idle] = kept();
  quiet.add(idle ?? "");
  for (let i = 0; i < 8; i++) await look();
  await node.create("late", [{ queue: "mail" }]);
  await look();
  assert.equal(history.read("late", null).length, 1);
  assert.ok(!kept().includes(idle ?? ""));
});

test("keeps one hour of samples for the 40 busiest queues", async () => {
  const queues = Array.from({ length: 60 }, (_, i) => ({ queue: `q${i}` }));
  await node.create("t", queues);
  await look();
  const kept = () => queues.filter(({ queue }) => history.read("t", queue).length > 0).length;
  assert.ok(kept() >= 38 && kept() <= 40, `${kept()} queues`);
  for (let i = 0; i < 400; i++) await look();
  const all = history.read("t", null);
  assert.deepEqual([all.length, all.at(-1)?.atMs], [360, nowMs]);
  await node.create("t", [{ queue: "new" }]);
  await look();
  assert.equal(history.read("t", "new").length, 1, "an idle queue makes room");
});
