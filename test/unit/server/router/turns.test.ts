/** Queues that have their own workers share the permits of a limit. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { finishSlices } from "../../../../src/common/base/fair-scheduler.ts";
import type { LimitSettings } from "../../../../src/common/base/limit-rules.ts";
import type { WorkQueue } from "../../../../src/server/router/claims/work-source.ts";
import type { PeerRequest } from "../../../../src/server/router/remote/rpc-client.ts";
import { toCommand } from "../../engine/queue/ops.ts";
import { WaitersHarness } from "./waiters-harness.ts";

const tenant = "t";

/** The queues "a" and "b" have backlogs under a limit that is closed until `open` is called. */
function begin(priorityOfB = 0, key = "") {
  const h = new WaitersHarness();
  const [shard] = h.shards;
  const set = (settings: LimitSettings) =>
    shard.apply({ kind: "setLimit", tenant, name: "api", settings });
  set({ concurrency: 0 });
  const queues = ["a", "b"].map((queue) => {
    shard.apply({ kind: "setQueue", tenant, queue, settings: { limits: ["api"] } });
    return shard.create(queue, 50, queue === "b" ? priorityOfB : 0, key);
  });
  const answer = () => {
    while (shard.onTheWay.length > 0) shard.answer();
    return queues.map(({ leased }) => leased);
  };
  /** Raises the limit, wakes "a" first, and returns the running tasks of both queues. */
  const open = (concurrency: number) => {
    set(key === "" ? { concurrency } : { perKey: { concurrency } });
    for (const queue of queues) h.waiters.wake(shard.asShard, queue);
    return answer();
  };
  const wait = (queue: string, claims: number, count = 1) =>
    Array.from({ length: claims }, () => h.claim({ queues: [queue], count }));
  return { h, open, wait, answer };
}

for (const [what, key] of [
  ["a limit", ""],
  ["a key", "ann"],
]) {
  test(`the permits of ${what} go to the higher priority first`, () => {
    const { open, wait } = begin(9, key);
    wait("a", 5);
    wait("b", 3);
    deepEqual([1, 2, 3, 4].map(open), [
      [0, 1],
      [0, 2],
      [0, 3],
      [1, 3],
    ]);
  });

  test(`the permits of ${what} go to equal queues in turn`, () => {
    const { open, wait } = begin(0, key);
    wait("a", 5);
    wait("b", 5);
    deepEqual([1, 2, 3, 4].map(open), [
      [1, 0],
      [1, 1],
      [2, 1],
      [2, 2],
    ]);
  });
}

test("a large claim leaves the other queue its part", () => {
  const { open, wait } = begin();
  wait("a", 1, 50);
  wait("b", 1, 50);
  deepEqual(open(10), [5, 5]);
});

test("a queue of higher priority without a worker delays nothing", () => {
  const { open, wait } = begin(9);
  wait("a", 1, 50);
  deepEqual(open(10), [10, 0]);
});

test("a claim is not shortened for a higher priority that has enough permits", () => {
  for (const key of ["ann", "bob"]) {
    const { h, open, wait } = begin(9, "ann");
    h.shards[0].create("a", 10, 0, key);
    wait("a", 1, 50);
    wait("b", 1, 5);
    deepEqual(open(1000), [50, 5]);
  }
});

test("a claim stops before a key whose permits a higher priority needs", () => {
  const { h, open, wait } = begin(9, "ann");
  const [shard] = h.shards;
  shard.apply({ kind: "setQueue", tenant, queue: "c", settings: { limits: ["api"] } });
  const [queue] = ["bob", "eve", "ann"].map((key) => shard.create("c", 1, 0, key));
  wait("c", 1, 50);
  wait("b", 1, 5);
  shard.apply({ kind: "setLimit", tenant, name: "api", settings: { perKey: { concurrency: 5 } } });
  h.waiters.wake(shard.asShard, queue as WorkQueue);
  deepEqual([...open(5), queue?.leased], [0, 5, 2]);
});

test("a claim does not pass a short key to one whose only permit a higher priority needs", () => {
  const { h, open, wait } = begin(9, "ann");
  const [shard] = h.shards;
  shard.apply({ kind: "setQueue", tenant, queue: "c", settings: { limits: ["api"] } });
  shard.create("b", 1, 9, "bob");
  const [queue] = ["bob", "ann"].map((key) => shard.create("c", 10, 0, key));
  wait("c", 1, 50);
  wait("b", 1, 50);
  shard.apply({ kind: "setLimit", tenant, name: "api", settings: { perKey: { concurrency: 5 } } });
  h.waiters.wake(shard.asShard, queue as WorkQueue);
  deepEqual([...open(5), queue?.leased], [0, 6, 1]);
});

for (const priority of [0, 5]) {
  test(`a limited queue does not shorten the claims of a backlog with priority ${priority}`, () => {
    const { h, wait } = begin();
    const [shard] = h.shards;
    shard.apply({ kind: "setQueue", tenant, queue: "c", settings: { limits: ["api"] } });
    shard.create("c", priority === 0 ? 1 : 50, 0);
    wait("b", 1, 50);
    shard.apply({ kind: "setLimit", tenant, name: "api", settings: { concurrency: 4 } });
    const free = shard.create("free", 100, priority);
    h.claim({ queues: ["free", "c"], count: 50 });
    shard.answer();
    equal(free.leased, priority === 0 ? 49 : 50);
  });
}

function waitOnOtherNode(h: WaitersHarness, queue: string): void {
  const other = begin();
  other.wait(queue, 2);
  const queues = new Map([[tenant, new Set(["a", "b"])]]);
  finishSlices(
    other.h.waiters.demand.publish(
      "n2",
      queues,
      () => [toStoreId(1)],
      (_, body) => h.waiters.demand.serve({ body, reply: () => true } as unknown as PeerRequest),
    ),
  );
}

test("a claim yields to a worker on another node, but not for long", () => {
  const { h, open, wait, answer } = begin(9);
  waitOnOtherNode(h, "b");
  wait("a", 3);
  deepEqual(open(3), [1, 0]);
  for (let i = 0; i < 20; i++) {
    h.effects.advance(20);
    answer();
  }
  deepEqual(answer(), [3, 0]);
});

/** Returns the starts of "a" and "c" while the worker of "b", which is first, takes none. */
function startsBesideIdleQueue(priorityOfC: number, claimsOfC: number): [number, number] {
  const { h, wait, answer } = begin(9);
  const [shard] = h.shards;
  shard.apply({ kind: "setQueue", tenant, queue: "c", settings: { limits: ["api"] } });
  const [a, c] = [shard.create("a", 1, 0, ""), shard.create("c", 50, priorityOfC, "")];
  waitOnOtherNode(h, "b");
  wait("a", 50);
  wait("c", claimsOfC);
  for (let ms = 0; ms < 460; ms += 20) {
    if (ms === 320) wait("c", 1);
    const concurrency = (answer()[0] ?? 0) + c.leased + 1;
    shard.apply({ kind: "setLimit", tenant, name: "api", settings: { concurrency } });
    for (const queue of [a, c]) h.waiters.wake(shard.asShard, queue);
    h.effects.advance(20);
  }
  return [answer()[0] ?? 0, c.leased];
}

test("equal queues take turns with the permits that a third leaves unused", () => {
  const [ofA, ofC] = startsBesideIdleQueue(0, 50);
  ok(ofA > 2 && Math.abs(ofA - ofC) <= 1, `${ofA} and ${ofC}`);
});

test("the permits that a queue leaves unused go to the next priority", () => {
  const [ofA, ofC] = startsBesideIdleQueue(5, 50);
  ok(ofA <= 1 && ofC > 8, `${ofA} and ${ofC}`);
});

test("a queue that has let another go first does not yield anew", () => {
  const [ofA, ofC] = startsBesideIdleQueue(0, 1);
  ok(ofA > 5 && ofC === 2, `${ofA} and ${ofC}`);
});

test("a higher priority that comes back gets the permits again", () => {
  const { h, open, wait, answer } = begin(9);
  waitOnOtherNode(h, "b");
  wait("a", 50);
  let permits = 0;
  const raise = (times: number) => {
    for (let i = 0; i < times; i++) {
      open(++permits);
      h.effects.advance(20);
    }
    return answer();
  };
  deepEqual(raise(15), [15, 0]);
  wait("b", 50);
  const [ofA = 0] = raise(15);
  deepEqual(raise(10), [ofA, permits - ofA]);
});

test("nodes give an idle queue its chances at the same time, whenever they have started", () => {
  const [first, second] = [0, 125].map((uptimeMs) => {
    const { h, open, wait } = begin(9);
    h.uptimeMs = uptimeMs;
    waitOnOtherNode(h, "b");
    wait("a", 50);
    return Array.from({ length: 40 }, (_, i) => {
      h.effects.advance(20);
      return open(i + 1)[0];
    });
  });
  deepEqual(first, second);
});

test("a key's permit is not left for long to a queue that is busy with other keys", () => {
  const { h, open, wait, answer } = begin(0, "ann");
  waitOnOtherNode(h, "a");
  h.shards[0].create("a", 50, 9);
  wait("b", 1);
  deepEqual(open(1), [0, 0]);
  for (let i = 0; i < 14; i++) {
    h.claim({ queues: ["a"], count: 1, waitMs: 0 });
    answer();
    h.effects.advance(20);
  }
  deepEqual(answer(), [14, 1]);
});

for (const [what, priorities, keys, isPerKey] of [
  ["three queues share a limit", [0, 5, 9], 1, false],
  ["three queues share a key", [0, 5, 9], 1, true],
  ["two queues share many keys with long tasks", [0, 9], 20, true],
] as const) {
  test(`only the highest priority starts while ${what}`, () => {
    const h = new WaitersHarness();
    const [shard] = h.shards;
    const set = (concurrency: number) => {
      const settings = isPerKey ? { perKey: { concurrency } } : { concurrency };
      shard.apply({ kind: "setLimit", tenant, name: "api", settings });
    };
    set(0);
    const queues = priorities.map((priority) => {
      const queue = `p${priority}`;
      shard.apply({ kind: "setQueue", tenant, queue, settings: { limits: ["api"] } });
      const all = Array.from({ length: keys }, (_, k) =>
        shard.create(queue, 70, priority, `k${k}`),
      );
      for (let i = 0; i < 100; i++) h.claim({ queues: [queue], count: 1, waitMs: 60_000 });
      return all[0] as WorkQueue;
    });
    const running: { key: string; offset: number; token: number }[] = [];
    const started = new Set<string>();
    const apply = shard.apply.bind(shard);
    shard.apply = (command) => {
      const result = apply(command);
      for (const { block, offsets, leaseToken } of result.kind === "claimed" ? result.grants : []) {
        const { blockKey: key, offset } = block.addressOf(offsets[0] as number);
        running.push({ key, offset, token: leaseToken });
        started.add(block.queue.name);
      }
      return result;
    };
    set(1);
    for (let i = 0; i < 60; i++) {
      for (const queue of queues) h.waiters.wake(shard.asShard, queue);
      while (shard.onTheWay.length > 0) shard.answer();
      h.effects.advance(20);
      const items = running
        .splice(0, 1)
        .map((lease) => ({ ...lease, op: "complete", ms: 0, result: null, error: "" }) as const);
      equal(apply(toCommand({ kind: "settle", tenant, worker: "w", items })).kind, "settled");
    }
    deepEqual([...started], ["p9"]);
  });
}

interface Load {
  readonly workers: number;
  readonly taskMs: number;
  readonly commitMs?: number;
  readonly fromMs?: number;
  /** By queue, when its demand begins, and when its workers begin to claim. */
  readonly late?: Readonly<Record<string, readonly [demandMs: number, claimsMs: number]>>;
}

/**
 * Returns the starts of each queue from `fromMs` to 2 s. A worker claims again 2 ms after its task has settled.
 * @param backlogs - by queue, the priorities and keys of its tasks, such as "5x 0y"
 */
function countStarts(
  settings: LimitSettings,
  backlogs: Record<string, string>,
  { workers, taskMs, commitMs = 1, fromMs = 0, late }: Load,
): number[] {
  const h = new WaitersHarness();
  const [shard] = h.shards;
  const apply = shard.apply.bind(shard);
  const claim = (queue: string) => h.claim({ queues: [queue], count: 1, waitMs: 60_000 });
  apply({ kind: "setLimit", tenant, name: "api", settings: { concurrency: 0 } });
  const queues = Object.entries(backlogs).map(([queue, tasks]) => {
    apply({ kind: "setQueue", tenant, queue, settings: { limits: ["api"] } });
    const all = tasks
      .split(" ")
      .flatMap((one) =>
        Array.from({ length: 20 }, () => shard.create(queue, 100, Number(one[0]), one[1])),
      );
    const start = () => Array.from({ length: workers }, () => claim(queue));
    const [demandMs, claimsMs = 0] = late?.[queue] ?? [];
    const beginDemand = () => {
      const endDemand = h.waiters.demand.addWaiting(tenant, queue, workers);
      h.effects.timers.after(claimsMs - (demandMs ?? 0), () => [endDemand(true), start()]);
    };
    if (demandMs === undefined) start();
    else if (demandMs === 0) beginDemand();
    else h.effects.timers.after(demandMs, beginDemand);
    return all[0] as WorkQueue;
  });
  const wake = () => queues.map((queue) => h.waiters.wake(shard.asShard, queue));
  const started: string[] = [];
  let [ms, hasSettled] = [0, true];
  shard.apply = (command) => {
    const result = apply(command);
    for (const { block, offsets, leaseToken } of result.kind === "claimed" ? result.grants : []) {
      const { blockKey: key, offset } = block.addressOf(offsets[0] as number);
      const lease = { key, offset, token: leaseToken };
      const items = [{ ...lease, op: "complete", ms: 0, result: null, error: "" } as const];
      if (ms >= fromMs) started.push(block.queue.name);
      h.effects.timers.after(taskMs + 2, () => claim(block.queue.name));
      h.effects.timers.after(taskMs, () => {
        apply(toCommand({ kind: "settle", tenant, worker: "w", items }));
        hasSettled = true;
      });
    }
    return result;
  };
  apply({ kind: "setLimit", tenant, name: "api", settings });
  for (; ms < 2000; ms++) {
    if (hasSettled) wake();
    hasSettled = false;
    for (let n = ms % commitMs === 0 ? shard.onTheWay.length : 0; n > 0; n--) shard.answer();
    h.effects.advance(1);
  }
  return queues.map(({ name }) => started.filter((queue) => queue === name).length);
}

test("two queues of the highest priority that alternate leave nothing to the lowest", () => {
  const backlogs = { a: "0", b: "5", c: "9", d: "9" };
  const starts = countStarts({ concurrency: 1 }, backlogs, { workers: 1, taskMs: 5 });
  deepEqual(starts.slice(0, 2), [0, 0]);
});

test("tasks of a lower priority do not keep equal queues from sharing their keys", () => {
  const settings = { concurrency: 1, perKey: { concurrency: 1 } };
  const backlogs = { a: "5w 0w", b: "5x 5y 5z 0w", c: "5x 5y 5z 0w" };
  deepEqual(countStarts(settings, backlogs, { workers: 5, taskMs: 50 }), [14, 13, 13]);
});

for (const commitMs of [1, 3, 8]) {
  test(`a higher priority whose workers return gets all permits, with commits of ${commitMs} ms`, () => {
    const load = {
      workers: 25,
      taskMs: 21,
      commitMs,
      fromMs: 1000,
      late: { b: [0, 600] },
    } as const;
    const [ofA, ofB = 0] = countStarts({ concurrency: 10 }, { a: "0", b: "9" }, load);
    ok(ofA === 0 && ofB > 300, `${ofA} and ${ofB}`);
  });

  test(`all permits of an idle queue go to the next priority, with commits of ${commitMs} ms`, () => {
    const load = { workers: 25, taskMs: 21, commitMs, late: { b: [0, 3000] } } as const;
    const [ofA, , ofC = 0] = countStarts({ concurrency: 10 }, { a: "0", b: "9", c: "5" }, load);
    ok(ofA === 0 && ofC > 300, `${ofA} and ${ofC}`);
  });
}

test("eight idle queues cost a busy one no more permits than one does", () => {
  const startsBeside = (count: number) => {
    const names = Array.from({ length: count }, (_, i) => `idle${i}`);
    const backlogs = Object.fromEntries(names.map((name) => [name, "5"]));
    const late = Object.fromEntries(names.map((name, i) => [name, [57 * i, 3000] as const]));
    const load = { workers: 8, taskMs: 7, fromMs: 1000, late };
    return countStarts({ concurrency: 4 }, { a: "0", ...backlogs }, load)[0] ?? 0;
  };
  const [one, eight] = [startsBeside(1), startsBeside(8)];
  ok(one > 400 && eight > 0.95 * one, `${one} and ${eight}`);
});

for (const concurrency of [2, 3, 4, 5, 10]) {
  for (const settings of [{ concurrency }, { perKey: { concurrency } }]) {
    test(`equal queues share ${JSON.stringify(settings)} if their tasks end together`, () => {
      const load = { workers: 20, taskMs: 100 };
      const starts = countStarts(settings, { a: "0x", b: "0x", c: "0x" }, load);
      const rounds = 20;
      equal(
        starts.reduce((a, b) => a + b),
        rounds * concurrency,
      );
      // The remainder of each round may go to the same queue, but none is left out.
      const least = Math.floor(concurrency / 3) * rounds || rounds / 2;
      ok(Math.min(...starts) >= least, starts.join());
    });
  }
}

test("a claim that does not wait never yields", async () => {
  const { h, open, answer } = begin(9);
  h.claim({ queues: ["b"], waitMs: 0 });
  await h.soon();
  open(1);
  h.claim({ queues: ["a"], waitMs: 0 });
  equal(answer()[0], 1);
});
