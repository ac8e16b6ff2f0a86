/** Reads of a large state run in time slices, and their pages are bounded in bytes. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import {
  FairScheduler,
  finishSlices,
  firstByName,
  type Slices,
} from "../../../../src/common/base/fair-scheduler.ts";
import { createClock } from "../../../../src/common/platform/system.ts";
import { serializeBody } from "../../../../src/server/edge/http/handler-tools.ts";
import { JsonText } from "../../../../src/server/edge/http/route.ts";
import { ElectionService } from "../../../../src/server/features/elections/service.ts";
import { LimitService } from "../../../../src/server/features/limits/service.ts";
import { OwnershipService } from "../../../../src/server/features/ownership/service.ts";
import { runSliced } from "../../../../src/server/router/scheduled-work.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { Shards, skipTime } from "./shards.ts";

const tenant = "acme";
const times = <T>(count: number, make: (i: number) => T) =>
  Array.from({ length: count }, (_, i) => make(i));
const node = new Shards();
let shards: ShardClient;
let stepCount = 0;

before(async () => {
  await node.open(2);
  shards = new ShardClient(node.router);
  node.router.inSlices = async <Result>(_: string, steps: Slices<Result>) => {
    for (;;) {
      const { done, value } = steps.next();
      stepCount++;
      if (done) return value;
    }
  };
});
after(() => node.close());

async function countSteps(read: () => Promise<unknown>): Promise<number> {
  const before = stepCount;
  await read();
  return stepCount - before;
}

test("concurrent generators share one time slice per iteration", async () => {
  let nowMs = 0;
  const soon: (() => void)[] = [];
  const scheduler = new FairScheduler({
    clock: { monotonicMs: () => nowMs, wallMs: () => nowMs },
    timers: { soon: (callback) => soon.push(callback), after: () => assert.fail() },
  });
  function* work(result: number): Slices<number> {
    for (let i = 0; i < 20; i++, nowMs++) yield;
    if (result === 0) throw new Error("failed");
    return result;
  }
  const all = Promise.allSettled(times(10, (i) => runSliced(scheduler, tenant, work(i))));
  for (let fromMs = 0; soon.length > 0; soon.shift()?.()) {
    assert.ok(nowMs - fromMs <= constants.singleTenantQuantumMs + 1);
    fromMs = nowMs;
  }
  const results = (await all).map((one) => (one.status === "fulfilled" ? one.value : "failed"));
  assert.deepEqual(results, ["failed", 1, 2, 3, 4, 5, 6, 7, 8, 9]);
});

test("the first names are found in any order of the input", () => {
  const names = times(2_000, (i) => String(10_000 + i));
  const shuffled = names.map((_, i) => names[(i * 7919) % names.length] as string);
  for (const input of [names, names.toReversed(), [...shuffled, ...shuffled]]) {
    const found = finishSlices(firstByName(input, String, { after: "10004", limit: 100 }));
    assert.deepEqual(found, names.slice(5, 105));
  }
});

test("a body is serialized item by item, to the same text as at once", () => {
  const body = { a: undefined, items: times(3_000, (i) => ({ i, text: "ü".repeat(50) })), b: [] };
  assert.ok([...serializeBody(body)].length >= 3_000);
  assert.equal(String(finishSlices(serializeBody(body)).text), JSON.stringify(body));
  const raw = { items: [new JsonText("1.0"), null], cursor: "c" };
  assert.equal(finishSlices(serializeBody(raw)).text, '{"items":[1.0,null],"cursor":"c"}');
});

test("a search takes a step per task, and a list of queues one per few hundred names", async () => {
  await node.create(
    tenant,
    times(1_000, (i) => ({ queue: `q${i}` })),
  );
  const query = { state: null, queue: null, tag: null, limit: 10, after: null };
  const search = () => node.admin.list(tenant, { ...query, more: { text: "absent" } });
  assert.ok((await countSteps(search)) >= 1_000);
  const list = () => node.admin.queues(tenant, { after: "z", limit: 1 });
  assert.ok((await countSteps(list)) >= 1_000 / constants.scanSliceItems);
});

test("a page of limits ends at its size, and the next one continues there", async (t) => {
  const limits = new LimitService(shards);
  const all = times(6, (i) => `limit-${i}`);
  for (const name of all) {
    await limits.set(tenant, name, { perKey: { concurrency: 1 } });
    for (const key of ["a", "b"]) await limits.setKey(tenant, name, key, { concurrency: 2 }, 0);
  }
  const { listBytes } = constants;
  Object.assign(constants, { listBytes: 1_000 });
  t.after(() => Object.assign(constants, { listBytes }));
  const pages: string[][] = [];
  for (let after: string | null = ""; after !== null;) {
    const page: Awaited<ReturnType<typeof limits.list>> = await limits.list(tenant, {
      after,
      limit: 100,
    });
    pages.push(page.limits.map(({ name }) => name));
    after = page.next;
  }
  assert.deepEqual(pages, [all.slice(0, 2), all.slice(2, 4), all.slice(4)]);
});

test("a watch that names a large election many times returns one page of changes", async () => {
  const elections = new ElectionService({ shards, clock: createClock() });
  const bid = { election: "e", leaseMs: 3_600_000, value: "v".repeat(1_000) };
  skipTime(bid.leaseMs);
  await elections.campaign(
    tenant,
    times(500, (i) => ({ ...bid, candidate: `c${i}` })),
  );
  const known = times(1_000, () => ({ election: "e", version: 0, notificationsAfter: null }));
  const { length } = await elections.watch(tenant, known, { waitMs: 0 });
  assert.ok(length > 0 && length <= 1 + constants.listBytes / 500_000, `${length} elections`);
});

test("a renewal that adds too many resources for one command succeeds in several", async () => {
  const terms = {
    member: "m",
    leaseMs: 3_600_000,
    weight: 1,
    cap: 0,
    isStandby: false,
    version: 0,
  };
  const beats = times(3, (part) => {
    return { ...terms, group: "g", resources: times(1_000, (i) => `r${part}-${i}`) };
  });
  const ownership = new OwnershipService(shards);
  const outcomes = await ownership.renew(tenant, beats);
  assert.deepEqual(
    outcomes.map(({ code }) => code),
    [0, 0, 0],
  );
  assert.equal((await ownership.read(tenant, "g")).resources, 3_000);
});
