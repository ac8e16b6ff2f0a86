import assert from "node:assert/strict";
import { test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  FairScheduler,
  TimeShares,
  type WorkSlice,
} from "../../../../src/common/base/fair-scheduler.ts";

/** A clock that only work advances, and an event loop that the test slices. */
function loop() {
  let nowMs = 0;
  let soon: (() => void)[] = [];
  const scheduler = new FairScheduler({
    clock: { monotonicMs: () => nowMs, wallMs: () => nowMs },
    timers: {
      soon: (callback) => soon.push(callback),
      after: (ms, callback) => {
        soon.push(() => {
          nowMs += ms;
          callback();
        });
        return { cancel: () => undefined };
      },
    },
  });
  /** Work of `slices` slices that take `ms` each. */
  const work = (slices: number, ms: number, done: () => void): WorkSlice => {
    let left = slices;
    return () => {
      nowMs += ms;
      if (--left > 0) return false;
      done();
      return true;
    };
  };
  /** @returns the ms of work done in that iteration */
  const iterate = (): number => {
    const from = nowMs;
    const all = soon;
    soon = [];
    for (const callback of all) callback();
    return nowMs - from;
  };
  return { turns: scheduler, work, turn: iterate, isQuiet: () => soon.length === 0 };
}

test("small work runs at once", () => {
  const { turns: scheduler, work, turn: iterate, isQuiet } = loop();
  const done: string[] = [];
  scheduler.run(
    "a",
    done,
    work(1, 0.1, () => done.push("a")),
  );
  assert.deepEqual(done, ["a"]);
  iterate();
  assert.ok(isQuiet());
});

test("no event-loop iteration exceeds its time slice by more than one slice", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  let done = 0;
  for (const tenant of ["a", "b", "c"]) {
    scheduler.run(
      tenant,
      {},
      work(1000, 0.1, () => done++),
    );
  }
  while (done < 3) assert.ok(iterate() <= constants.quantumMs + constants.shortQuantumMs + 0.1);
});

test("a small request waits for no more than one slice of each other tenant", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  for (let i = 0; i < 50; i++)
    scheduler.run(
      "flood",
      {},
      work(1000, 0.1, () => undefined),
    );
  for (let i = 0; i < 20; i++) iterate();
  let isDone = false;
  scheduler.run(
    "small",
    {},
    work(1, 0.1, () => (isDone = true)),
  );
  iterate();
  assert.ok(isDone);
});

test("the clients of one tenant are served round robin", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  scheduler.run(
    "a",
    {},
    work(10_000, 0.1, () => assert.fail("the flood has much work left")),
  );
  let isDone = false;
  scheduler.run(
    "a",
    {},
    work(1, 0.1, () => (isDone = true)),
  );
  iterate();
  assert.ok(isDone);
});

test("the work of one client keeps its order", () => {
  const { turns: scheduler, work, turn: iterate, isQuiet } = loop();
  const client = {};
  const done: number[] = [];
  for (const [i, slices] of [100, 1, 30, 1].entries()) {
    scheduler.run(
      "a",
      client,
      work(slices, 0.1, () => done.push(i)),
    );
  }
  assert.ok(scheduler.hasPending("a", client));
  while (!isQuiet()) iterate();
  assert.deepEqual(done, [0, 1, 2, 3]);
  assert.equal(scheduler.hasPending("a", client), false);
});

test("two floods get equal time, however long their slices are", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  let ofA = 0;
  let ofB = 0;
  const long = work(1e6, 0.4, () => undefined);
  const short = work(1e6, 0.01, () => undefined);
  const counted = (slice: WorkSlice, add: () => void) => () => {
    add();
    return slice();
  };
  scheduler.run(
    "a",
    {},
    counted(long, () => (ofA += 0.4)),
  );
  scheduler.run(
    "b",
    {},
    counted(short, () => (ofB += 0.01)),
  );
  for (let i = 0; i < 200; i++) iterate();
  assert.ok(Math.abs(ofA - ofB) < 0.1 * ofA, `${ofA} ${ofB}`);
});

test("a single tenant gets longer slices until another one becomes active", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  const client = {};
  const flood = work(1e6, 0.1, () => undefined);
  assert.ok(scheduler.canRunInline("a", client));
  scheduler.run("a", client, flood);
  assert.ok(!scheduler.canRunInline("a", client), "behind its own work");
  assert.ok(scheduler.canRunInline("a", {}));
  iterate();
  assert.ok(iterate() >= constants.singleTenantQuantumMs - 0.1);
  scheduler.recordActivity("b");
  assert.ok(!scheduler.canRunInline("a", {}));
  assert.ok(iterate() <= 2 * constants.shortQuantumMs + 0.1);
  for (let i = 0; i < constants.sharedIterations; i++) iterate();
  assert.ok(iterate() >= constants.singleTenantQuantumMs - 0.1);
});

/** Time shares on a clock that only work and waiting advance. */
function sharedTime() {
  let nowMs = 0;
  const shares = new TimeShares({ monotonicMs: () => nowMs });
  const wait = (ms: number) => {
    nowMs += ms;
  };
  const work = (tenant: string, ms: number) => {
    wait(ms);
    shares.charge(tenant, ms);
  };
  /** Runs commands of 10 ms for 10 s, beside light requests. @returns their share of the time */
  const heavyShare = (tenant: string, lightEveryMs: number): number => {
    let [usedMs, lightMs] = [0, nowMs];
    for (const endMs = nowMs + 10_000; nowMs < endMs;) {
      if (nowMs >= lightMs) {
        work("light", 0.1);
        lightMs = nowMs + lightEveryMs;
      }
      if (shares.isPaused(tenant)) wait(1);
      else {
        work(tenant, 10);
        usedMs += 10;
      }
    }
    return usedMs / 10_000;
  };
  return { shares, wait, work, heavyShare };
}

test("a heavy tenant, and the node's own work, get their share beside an active light tenant", () => {
  for (const tenant of ["heavy", ""]) {
    const share = sharedTime().heavyShare(tenant, 1);
    assert.ok(Math.abs(share - constants.heavyShare) < 0.01, `${share}`);
  }
});

test("occasional light requests cost a heavy tenant little", () => {
  assert.ok(sharedTime().heavyShare("heavy", 100) > 0.9);
});

test("heavy tenants do not pause each other, and the node's own work pauses nobody", () => {
  const { shares, work } = sharedTime();
  for (let i = 0; i < 100; i++) {
    for (const tenant of ["a", "b"]) work(tenant, 10);
    work("", 0.1);
    assert.ok(!shares.isPaused("a") && !shares.isPaused("b"));
  }
});

test("a pause is bounded, however long the work before it", () => {
  const { shares, wait, work } = sharedTime();
  work("light", 0.1);
  work("heavy", 60_000);
  assert.ok(shares.isPaused("heavy"));
  wait(constants.heavyDebtMsMax);
  work("light", 0.1);
  assert.ok(!shares.isPaused("heavy"));
});

test("paused slices continue when the light tenant stays away", () => {
  const { turns: scheduler, work, turn: iterate } = loop();
  let isDone = false;
  const slices = work(2, 30, () => {
    isDone = true;
  });
  scheduler.recordActivity("heavy");
  for (let i = 0; i < 2; i++) scheduler.recordActivity("light");
  scheduler.run("heavy", {}, slices);
  scheduler.recordActivity("light");
  assert.equal(iterate(), 0);
  for (let i = 0; i < 3 * constants.lightActiveMs; i++) iterate();
  assert.ok(isDone);
});

test("heavy tenants divide one share among them", () => {
  const { shares, wait, work } = sharedTime();
  let usedMs = 0;
  for (let idleMs = 0; idleMs + usedMs < 10_000; idleMs++) {
    for (const tenant of ["a", "b", "c"]) {
      work("light", 0);
      if (shares.isPaused(tenant)) continue;
      work(tenant, 10);
      usedMs += 10;
    }
    wait(1);
  }
  assert.ok(usedMs / 10_000 < constants.heavyShare + 0.05, `${usedMs}`);
});
