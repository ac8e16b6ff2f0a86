import assert from "node:assert/strict";
import { test } from "node:test";
import { PoolLedger, slotBytes } from "../../../../src/engine/queue/pools.ts";
import { Activities, durationBoundsMs } from "../../../../src/engine/queue/state/activity.ts";
import { LeaseAges } from "../../../../src/engine/queue/state/lease-ages.ts";
import { Queue, Tenant } from "../../../../src/engine/queue/state/queue.ts";

const tenant = new Tenant("");
const queueOf = (id: number) => new Queue(id, tenant, `q${id}`);

test("the oldest lease is the one that began first and is still held", () => {
  const leases = new LeaseAges();
  leases.begun(2, 10_000);
  leases.begun(1, 20_000);
  leases.begun(5, 40_000);
  assert.equal(leases.oldestMs(8, 1), 10_000);
  leases.ended(1, 20_000);
  leases.ended(2, 10_000);
  assert.equal(leases.oldestMs(5, 1), 40_000);
  leases.ended(5, 40_000);
  assert.equal(leases.oldestMs(0, 1), 0);
});

test("a hung task stays the oldest while others finish, in bounded memory", () => {
  const leases = new LeaseAges();
  let now = 1_000_000;
  leases.begun(1, now);
  const hungSince = now;
  const held: number[] = [];
  for (let i = 0; i < 40_000; i++) {
    now += 1000;
    leases.begun(1, now);
    held.push(now);
    // Each task takes an hour.
    if (held.length > 3600) leases.ended(1, held.shift() as number);
  }
  assert.equal(leases.count, 3601);
  assert.equal(leases.oldestMs(3601, 1), hungSince);
  leases.ended(1, hungSince);
  const oldest = leases.oldestMs(3600, 1);
  const age = now - (held[0] as number);
  assert.ok(now - oldest >= age && now - oldest <= age * 1.07, `${now - oldest} for ${age}`);
  for (const since of held) leases.ended(1, since);
  assert.equal(leases.count, 0);
});

test("leases that predate the process count from its start, and from their claim once renewed", () => {
  const activities = new Activities(10, new PoolLedger());
  const queue = queueOf(1);
  queue.leased = 2;
  assert.equal(activities.oldestLeaseMs(queue, 50_000), 50_000);
  activities.of(queue, 60_000).leases.renewed(7_000);
  assert.equal(activities.oldestLeaseMs(queue, 60_000), 7_000);
  activities.of(queue, 61_000).leases.ended(1, 7_000);
  queue.leased = 1;
  assert.equal(activities.oldestLeaseMs(queue, 61_000), 50_000);
  queue.leased = 0;
  assert.equal(activities.oldestLeaseMs(queue, 61_000), 0);
});

test("durations are counted under the first bound that they do not exceed", () => {
  const activity = new Activities(10, new PoolLedger()).of(queueOf(1), 1);
  activity.addWaiting(3, durationBoundsMs[0] as number);
  activity.addWaiting(2, 1e9);
  activity.addWorking(1, 0);
  const { counts, sumMs } = activity.waiting;
  assert.deepEqual([counts[0], counts.at(-1), counts.length], [3, 2, durationBoundsMs.length + 1]);
  assert.equal(sumMs, 2e9 + 30);
  assert.equal(activity.working.counts[0], 1);
});

test("the least recently used queues without leases are evicted", () => {
  const activities = new Activities(10, new PoolLedger());
  const hung = queueOf(0);
  activities.of(hung, 1).leases.begun(1, 1);
  for (let i = 1; i <= 1000; i++) activities.of(queueOf(i), i).add("created", 1);
  const left = [...activities.all()];
  assert.ok(left.length <= 20, `${left.length}`);
  assert.ok(activities.find(hung));
  assert.equal(left.at(-1)?.queue.id, 1000);
});

test("a tenant with many queues does not evict the activity of another tenant's queue", () => {
  const activities = new Activities(10, new PoolLedger());
  const quiet = new Queue(0, new Tenant("other"), "quiet");
  activities.of(quiet, 1).add("created", 1);
  for (let i = 1; i <= 1000; i++) activities.of(queueOf(i), 1 + i).add("created", 1);
  assert.equal(activities.find(quiet)?.count("created"), 1);
});

test("progress reports are shared among tenants, and released with their queue", () => {
  const ledger = new PoolLedger();
  const activities = new Activities(10, ledger);
  const [busy, quiet] = [queueOf(1), new Queue(2, new Tenant("other"), "quiet")];
  const reportOf = (offset: number) => ({ blockKey: "b", offset, token: 1, sinceMs: 1, atMs: 2 });
  for (let i = 0; i < 200; i++) activities.reported(busy, reportOf(i), 100);
  activities.reported(quiet, reportOf(0), 100);
  assert.equal(ledger.total.bytes, 76 * slotBytes);
  activities.forget(busy);
  assert.deepEqual([...ledger.tenants.keys()], ["other"]);
});

test("a lease that predates the process is not confused with one that began at the same time", () => {
  const leases = new LeaseAges();
  leases.begun(1, 5_000);
  leases.ended(2, 5_000);
  assert.equal(leases.count, 0);
});
