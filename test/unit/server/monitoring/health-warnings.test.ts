/** Health warnings: problems that do not stop a node from serving. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../../../src/common/base/constants/index.ts";
import { QueueActivity } from "../../../../src/engine/queue/state/activity.ts";
import type { Queue } from "../../../../src/engine/queue/state/queue.ts";
import { PingDelay } from "../../../../src/engine/transport/connection.ts";
import {
  ExpiredLeaseCounter,
  findExpiringCertificate,
  findHungWorker,
  findLostLeases,
  findLowSpace,
  findSlowDisk,
  findSlowNodes,
  findUnreachableNodes,
  findWrongClocks,
  WarningDebouncer,
} from "../../../../src/server/monitoring/health-warnings.ts";

const slowNodes = (delays: Readonly<Record<string, number>>) =>
  findSlowNodes(new Map(Object.entries(delays))).map(({ about }) => about);

test("a node is slow only in comparison with the others", () => {
  assert.deepEqual(slowNodes({ n2: 1, n3: 45 }), ["n3"]);
  // The observing node is slow itself, or the whole machine is.
  assert.deepEqual(slowNodes({ n2: 45, n3: 50 }), []);
  assert.deepEqual(slowNodes({ n2: 0.1, n3: 5 }), []);
  assert.deepEqual(slowNodes({ n2: 45 }), []);
  assert.deepEqual(slowNodes({ n2: 1, n3: 45, n4: 90 }), ["n3", "n4"]);
});

test("a clock is wrong if it deviates from the majority", () => {
  const wrong = (ahead: Readonly<Record<string, number>>) =>
    findWrongClocks("n1", new Map(Object.entries(ahead)));
  assert.deepEqual(wrong({}), []);
  assert.deepEqual(wrong({ n2: 900, n3: -800 }), []);
  assert.equal(
    wrong({ n2: 45_000, n3: 200 })
      .map(({ about }) => about)
      .join(),
    "n2",
  );
  const [own, ...others] = wrong({ n2: 3_600_000, n3: 3_600_100 });
  assert.match(own?.text ?? "", /^node n1: its clock is 60 m behind the other nodes'/u);
  assert.deepEqual(others, []);
  // With two nodes, both blame the same one.
  assert.equal(wrong({ n2: 45_000 })[0]?.about, "n2");
  assert.equal(findWrongClocks("n2", new Map([["n1", -45_000]]))[0]?.about, "n2");
});

test("constant network latency is not a delay, but intermittently late responses are", () => {
  const delayOf = (answers: readonly number[]) => {
    const delay = new PingDelay();
    answers.forEach((ms, i) => {
      delay.onPing(i * 500);
      delay.onPong(i * 500 + ms);
    });
    return delay.meanMs ?? -1;
  };
  assert.equal(delayOf([]), -1);
  const far = delayOf(Array.from({ length: 60 }, (_, i) => 80 + (i % 3)));
  assert.ok(far < 3, `${far}`);
  // 8 ms of each 100 ms
  const throttled = delayOf(Array.from({ length: 60 }, (_, i) => (i * 37) % 100));
  assert.ok(throttled > 30, `${throttled}`);
});

test("a disk is slow if its synced writes take over 50 ms on average", () => {
  assert.deepEqual(findSlowDisk("n1", { count: 0, meanMs: Number.NaN }), []);
  assert.deepEqual(findSlowDisk("n1", { count: 9, meanMs: 20 }), []);
  assert.match(findSlowDisk("n1", { count: 9, meanMs: 120 })[0]?.text ?? "", /120 ms/u);
});

test("low space is reported before tasks are rejected", () => {
  const space = (free: number) =>
    findLowSpace("n1", {
      level: "ok",
      freeBytes: free * MiB,
      reserveBytes: 256 * MiB,
      totalBytes: 4096 * MiB,
    });
  assert.deepEqual(findLowSpace("n1", null), []);
  assert.deepEqual(space(400), []);
  assert.match(space(318)[0]?.text ?? "", /318 MiB left, and below 256 MiB/u);
});

test("a worker hangs when it holds a task far longer than any has taken", () => {
  const queue = { tenant: "acme", queue: "a/b", results: 500, longestMs: 1_000 };
  const isHung = (more: object) => findHungWorker({ ...queue, ageMs: 0, ...more }).length === 1;
  assert.ok(!isHung({ ageMs: 59_000 }));
  assert.ok(isHung({ ageMs: 61_000 }));
  assert.ok(!isHung({ ageMs: 3_000_000, longestMs: 3_600_000 }));
  // A new queue, whose usual task duration is unknown.
  assert.ok(!isHung({ ageMs: 800_000, results: 3 }));
  assert.ok(isHung({ ageMs: 1_000_000, results: 3 }));
  assert.ok(!isHung({ ageMs: 1_000_000, results: 3, longestMs: 3_600_000 }));
  const [finding] = findHungWorker({ ...queue, ageMs: 300_000 });
  assert.equal(finding?.about, "acme/a/b");
  assert.match(finding?.text ?? "", /for 5 min.*--queue a\/b --state leased/u);
});

test("repeatedly expiring leases indicate crashing workers", () => {
  const activity = new QueueActivity({} as Queue);
  activity.add("lease_expired", 500);
  const lost = new ExpiredLeaseCounter(5_000);
  assert.equal(lost.sample(activity), 0, "what was before counts for nothing");
  activity.add("lease_expired", 4);
  assert.deepEqual(findLostLeases("acme", "mail", lost.sample(activity)), []);
  activity.add("lease_expired", 20);
  const [finding] = findLostLeases("acme", "mail", lost.sample(activity));
  assert.match(finding?.text ?? "", /^queue mail: 24 leases expired/u);
  for (let i = 0; i < 120; i++) lost.sample(activity);
  assert.deepEqual(findLostLeases("acme", "mail", lost.sample(activity)), []);
});

test("only a persistent warning is raised, once, and later cleared", () => {
  const lasting = new WarningDebouncer();
  const slow = findSlowDisk("n1", { count: 1, meanMs: 99 });
  for (let i = 0; i < 5; i++) assert.equal(lasting.update(slow).raised.length, 0);
  assert.equal(lasting.update(slow).raised.length, 1);
  assert.equal(lasting.update(slow).raised.length, 0);
  for (let i = 0; i < 5; i++) assert.equal(lasting.update([]).cleared.length, 0);
  assert.equal(lasting.current.length, 1);
  assert.equal(lasting.update([]).cleared.length, 1);
  assert.deepEqual(lasting.current, []);
});

test("a certificate is reported in its last week, or a short-lived one in its last fifth", () => {
  const dayMs = 86_400_000;
  const warning = (days: number, leftDays: number) =>
    findExpiringCertificate("n1", { fromMs: 0, untilMs: days * dayMs }, (days - leftDays) * dayMs);
  assert.deepEqual([...warning(365, 8), ...warning(1, 0.3)], []);
  assert.match(warning(365, 6)[0]?.text ?? "", /expires in/u);
  assert.match(warning(1, 0.1)[0]?.text ?? "", /expires in/u);
  assert.match(warning(1, -1)[0]?.text ?? "", /has expired/u);
});

test("a peer is reported with its addresses once it has been unreachable for ten seconds", () => {
  const peer = { nodeId: "n2", addresses: ["a:1", "b:2"], reason: "refused", rejectsUs: false };
  assert.deepEqual(findUnreachableNodes("n1", [{ ...peer, forMs: 9_000 }]), []);
  const [warning] = findUnreachableNodes("n1", [{ ...peer, forMs: 10_000 }]);
  assert.match(warning?.text ?? "", /^node n1: cannot reach n2 at a:1 or b:2 \(refused\)/u);
  const [unlisted] = findUnreachableNodes("n1", [{ ...peer, forMs: 10_000, rejectsUs: true }]);
  assert.match(unlisted?.text ?? "", /quorumq member add n1/u);
});

test("the warning about an issuer clears with the first poll after its keys were fetched", () => {
  const debouncer = new WarningDebouncer();
  const warning = { kind: "unreachable_issuer", about: "https://issuer", text: "" } as const;
  for (let i = 0; i < 6; i++) debouncer.update([warning]);
  assert.deepEqual(debouncer.update([]).cleared, [warning]);
});
