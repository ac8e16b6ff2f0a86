/** The workers that a node knows, whether or not they hold tasks. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  ConnectedWorkers,
  type WorkerSession,
} from "../../../../../../src/server/router/admin/connected-workers.ts";
import { EventLoop } from "../../../../../spec/product/event-loop.ts";

const origin = { address: "10.0.0.1", client: "curl" };

function setUp(streams: readonly WorkerSession[] = []) {
  const time = { nowMs: 0 };
  const clock = { wallMs: () => 1e12 + time.nowMs, monotonicMs: () => time.nowMs };
  const routes = { callNode: () => undefined };
  const deps = { nodeId: "n1", clock, routes, peers: () => [], timers: new EventLoop() };
  const workers = new ConnectedWorkers({
    ...deps,
    streams: (tenant) => (tenant === "t" ? streams : []),
  });
  return {
    time,
    isAll: async (tenant: string) => (await workers.list(tenant, null)).isAll,
    claim: (workerId: string, queues: string[] | null, tenant = "t") =>
      workers.claimStarted({ tenant, workerId, queues }, () => origin),
    async list(allowed?: string[]) {
      const found = await workers.list("t", allowed ? new Set(allowed) : null);
      return [...found.workers.values()].map(({ workerId, queues }) => `${workerId}:${queues}`);
    },
  };
}

test("an HTTP worker is listed while it waits and between claims, but not after it has left", async () => {
  const { time, claim, list } = setUp();
  const [waiting, polling, leaving] = [claim("a", ["q"]), claim("b", null), claim("c", ["q"])];
  claim("d", null, "other");
  polling(false);
  leaving(true);
  assert.deepEqual(await list(), ["a:q", "b:null"]);
  time.nowMs += 31_000;
  assert.deepEqual(await list(), ["a:q"]);
  waiting(true);
  assert.deepEqual(await list(), []);
});

test("a restricted caller sees only the workers of its queues, without their other queues", async () => {
  const { claim, list } = setUp([{ workerId: "a", queues: ["mail", "pay"], seenMs: 0, origin }]);
  claim("a", ["sms"]);
  claim("b", ["pay"]);
  claim("c", null);
  assert.deepEqual(await list(), ["a:mail,pay,sms", "b:pay", "c:null"]);
  assert.deepEqual(await list(["mail"]), ["a:mail", "c:null"]);
});

test("a flood of worker names is bounded", async () => {
  const { claim, list } = setUp();
  for (let i = 0; i < 6_000; i++) claim(`w${i}`, null);
  const listed = await list();
  assert.deepEqual([listed.length, listed.includes("w0:null")], [1_000, false]);
});

test("a tenant's flood evicts only its own workers", async () => {
  const { claim, list, isAll } = setUp();
  claim("a", null);
  for (let i = 0; i < 6_000; i++) claim(`w${i}`, null, "other");
  assert.deepEqual([await list(), await isAll("t")], [["a:null"], true]);
});

test("a list is incomplete for a minute after one of the tenant's workers was evicted", async () => {
  const { time, claim, isAll } = setUp();
  for (let i = 0; i < 600; i++) claim(`w${i}`, null);
  for (let i = 0; i < 4_401; i++) claim("w", null, `t${i}`);
  assert.deepEqual([await isAll("t"), await isAll("t0")], [false, true]);
  time.nowMs += 61_000;
  assert.equal(await isAll("t"), true);
});
