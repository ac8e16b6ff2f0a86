/** Tests the dispatcher against a queue that serves each tenant's hosts round robin. */
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { beforeEach, describe, test } from "node:test";
import { constants, KiB, MiB } from "../../../../../src/common/base/constants/index.ts";
import type { Logger, Metrics } from "../../../../../src/common/base/effects.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import type { Grant } from "../../../../../src/common/base/task/grant.ts";
import { encodeMetadata } from "../../../../../src/common/base/task/metadata.ts";
import type {
  OutboundClient,
  OutboundRequest,
} from "../../../../../src/common/platform/outbound.ts";
import type { QueueState } from "../../../../../src/engine/shard/queries/queue-counts.ts";
import type { Shard } from "../../../../../src/engine/shard/shard-port.ts";
import { WebhookDispatcher } from "../../../../../src/server/features/webhooks/delivery/dispatcher.ts";
import { WebhookSender } from "../../../../../src/server/features/webhooks/delivery/sender.ts";
import type {
  ClaimOutcome,
  ClaimRequest,
  SettleBatch,
} from "../../../../../src/server/router/router.ts";

const none = () => undefined;
const logger: Logger = { debug: none, info: none, warn: none, error: none, child: () => logger };
const metrics = { counter: () => ({ add: none }) } as unknown as Metrics;
/** The bounds of a node with 1,024 descriptors and 512 MiB. */
const bounds = { calls: 87, bytes: 8 * MiB };
const smallBody = Buffer.from('{"a":1}');

/** A tenant's ready calls, as a count per URL. */
class FakeQueue {
  readonly name: string;
  readonly paused = false;
  readonly urls = new Map<string, { count: number; readonly body: Buffer }>();
  openTotal = 0;

  constructor(name: string) {
    this.name = name;
  }

  get keyCount(): number {
    return this.urls.size;
  }

  take(): Grant {
    const [url, calls] = this.urls.entries().next().value ?? assert.fail("no call is ready");
    this.openTotal--;
    this.urls.delete(url);
    if (--calls.count > 0) this.urls.set(url, calls);
    const ids = Buffer.alloc(16);
    ids.writeUInt32BE(++granted);
    const body = { payloads: calls.body, payloadFrom: [0], payloadTo: [calls.body.length] };
    const metadata = [encodeMetadata({ webhook: url })];
    return {
      queue: this.name,
      leaseToken: 7,
      count: 1,
      ids,
      metadata,
      ...body,
    } as unknown as Grant;
  }
}

interface Running {
  readonly request: OutboundRequest;
  respond(status: number, headers?: Readonly<Record<string, string>>): void;
  fail(): void;
}

let queues: Map<string, FakeQueue>;
let running: Running[];
let settled: string[];
let granted: number;
let nowMs: number;
let timers: Set<{ readonly atMs: number; readonly run: () => void }>;
let soon: (() => void)[];
let leads: boolean;
let claimError: QueueError | null;
let onReady: (shard: Shard, queue: QueueState) => void;
let onLeadership: () => void;
let dispatcher: WebhookDispatcher;

const shard = {
  id: 0,
  get leads() {
    return leads;
  },
  tenant: () => ({ queues, claimable: [[...queues.values()]] }),
} as unknown as Shard;

function claim(request: ClaimRequest, done: (outcome: ClaimOutcome) => void) {
  soon.push(() => {
    if (claimError) return done({ kind: "failed", error: claimError });
    const queue = queues.get(request.queues?.[0] ?? "") as FakeQueue;
    const grants = Array.from({ length: request.count }, () => queue.take());
    done({ kind: "granted", grants, count: grants.length });
  });
  return { cancel: none };
}

function settleBatch(): SettleBatch {
  const record =
    (what: string) =>
    (id: Buffer, _at: number, _token: number, ...more: readonly unknown[]) =>
      void settled.push([what, id.readUInt32BE(), ...more.filter((one) => one !== null)].join(" "));
  const ops = ["complete", "fail", "nack", "postpone"].map((op) => [op, record(op)]);
  return { ...Object.fromEntries(ops), send: none } as unknown as SettleBatch;
}

/** Holds each request until the test responds to it. */
const outbound: OutboundClient = (request) =>
  new Promise((resolve, reject) => {
    const end = () => running.splice(running.indexOf(call), 1);
    const call: Running = {
      request,
      respond(status, headers = {}) {
        end();
        resolve({ status, headers, body: Buffer.alloc(0), isComplete: true });
      },
      fail() {
        end();
        reject(new Error("silence"));
      },
    };
    running.push(call);
  });

beforeEach(() => {
  [queues, running, settled, timers, soon] = [new Map(), [], [], new Set(), []];
  [granted, nowMs, leads, claimError] = [0, 0, true, null];
  const clock = { wallMs: () => 1_790_000_000_000, monotonicMs: () => nowMs };
  const secretsOf = (tenant: string) => ({ own: tenant === "acme" ? ["s-acme"] : [], shared: [] });
  dispatcher = new WebhookDispatcher(
    {
      router: {
        claim,
        settleBatch,
        onReady(_, listener) {
          onReady = listener;
          return none;
        },
        onLeadership(listener) {
          onLeadership = listener;
          return none;
        },
      },
      replicas: () => [shard],
      sender: new WebhookSender(
        { outbound, clock, metrics },
        { version: "1", secretsOf, mayReach: () => true },
      ),
      timers: {
        after(ms, run) {
          const timer = { atMs: nowMs + ms, run };
          timers.add(timer);
          return { cancel: () => void timers.delete(timer) };
        },
        soon: (run) => void soon.push(run),
      },
      clock,
      logger,
    },
    { nodeId: "n1", ...bounds },
  );
  dispatcher.start();
});

/** Advances the clock, and runs everything that follows without a further delay. */
async function advance(ms = 0): Promise<void> {
  nowMs += ms;
  for (const timer of [...timers]) if (timer.atMs <= nowMs && timers.delete(timer)) timer.run();
  await new Promise(setImmediate);
  while (soon.length > 0) soon.shift()?.();
}

/** Makes `count` calls to each URL ready. */
function add(tenant: string, urls: readonly string[], count = 1, body = smallBody) {
  const queue = queues.get(tenant) ?? new FakeQueue(tenant);
  queues.set(tenant, queue);
  for (const url of urls) queue.urls.set(url, { count, body });
  queue.openTotal += count * urls.length;
  onReady(shard, queue as unknown as QueueState);
  return advance();
}

const callsTo = (host: string) => running.filter(({ request }) => request.url.host === host);
const ports = (count: number) => Array.from({ length: count }, (_, i) => `http://slow:${1000 + i}`);

describe("webhook deliveries", () => {
  test("are signed, and settled according to the receiver's response", async () => {
    await add("acme", ["http://a/x?y", "http://b", "http://c", "http://d", "http://["]);
    const [a, b, c, d] = running;
    assert.equal(a?.request.url.href, "http://a/x?y");
    assert.equal(a.request.owner, "acme");
    const { headers } = a.request;
    assert.equal(headers["x-codeq-timestamp"], "1790000000");
    const ofTenant = createHmac("sha256", "s-acme").update('1790000000.{"a":1}').digest("hex");
    assert.equal(headers["x-codeq-signature"], ofTenant);
    a.respond(204);
    b?.respond(500);
    c?.respond(503, { "retry-after": "20" });
    d?.fail();
    await advance();
    assert.deepEqual(settled, [
      "fail 5 the webhook is not a valid URL",
      "complete 1",
      "nack 2 -1 answered 500",
      "nack 3 20000 answered 503",
      "nack 4 -1 silence",
    ]);
  });

  test("wait until the date in Retry-After, by the receiver's clock and for an hour at most", async () => {
    const at = (seconds: number) => new Date(1_790_000_000_000 + seconds * 1000).toUTCString();
    await add("t", ["http://a", "http://b", "http://c", "http://d"]);
    running[0]?.respond(429, { "retry-after": at(90) });
    running[0]?.respond(503, { "retry-after": at(-470), date: at(-500) });
    running[0]?.respond(503, { "retry-after": at(86_400) });
    running[0]?.respond(503, { "retry-after": at(-1) });
    await advance();
    assert.deepEqual(settled, [
      "nack 1 90000 answered 429",
      "nack 2 30000 answered 503",
      "nack 3 3600000 answered 503",
      "nack 4 -1 answered 503",
    ]);
  });

  test("are claimed as fast as their receiver responds", async () => {
    await add("t", ["http://a"], 1_000);
    const postponed = settled.splice(0).length;
    while (running.length > 0) {
      for (const call of running.slice(0, 7)) call.respond(200);
      await advance();
    }
    assert.equal(settled.filter((text) => text.startsWith("complete")).length, 1_000 - postponed);
    assert.equal(timers.size, 0);
  });

  test("start when the node becomes the leader, and after a claim has failed", async () => {
    leads = false;
    await add("t", ["http://a"]);
    [leads, claimError] = [true, new QueueError("no_leader", "not yet")];
    onLeadership();
    await advance();
    assert.equal(running.length, 0);
    claimError = null;
    await advance(constants.webhookProbeMs);
    assert.equal(running.length, 1);
  });

  test("finish on shutdown if they are running, and no more start", async () => {
    await add("t", ["http://a"], 100);
    settled = [];
    const stopped = dispatcher.stop();
    const { length } = running;
    for (const call of [...running]) call.respond(200);
    await advance();
    await stopped;
    assert.deepEqual([settled.length, running.length], [length, 0]);
  });
});

describe("a webhook starts at once", () => {
  async function assertStarts(tenant: string, body = smallBody): Promise<void> {
    await add(tenant, ["http://quick"], 1, body);
    assert.equal(callsTo("quick").length, 1);
    assert.ok(running.length <= bounds.calls);
    callsTo("quick")[0]?.respond(200);
    await advance();
  }

  test("beside another tenant's million calls to thousands of hanging receivers", async () => {
    await add("busy", ports(5_000), 200);
    for (let i = 0; i < 20; i++) await advance(constants.webhookProbeMs);
    assert.deepEqual([running.length, granted], [43, 43], "the backlog stays in its queue");
    await assertStarts("other");
  });

  test("beside twelve such tenants, also after their calls have timed out", async () => {
    for (let i = 0; i < 12; i++) await add(`busy${i}`, ports(100), 100);
    await assertStarts("other");
    for (const call of [...running]) call.fail();
    await advance();
    assert.equal(new Set(running.map(({ request }) => request.owner)).size, 12);
    await assertStarts("other");
  });

  test("beside another tenant's hanging calls to the same receiver", async () => {
    await add("busy", ["http://quick/hangs"], 1_000);
    await add("other", ["http://quick/"]);
    assert.equal(running.at(-1)?.request.owner, "other");
  });

  for (const size of [100 * KiB, MiB, 11 * MiB]) {
    test(`beside hanging calls with bodies of ${size} bytes`, async () => {
      await add("busy", ports(50), 10, Buffer.alloc(size));
      for (let i = 0; i < 5; i++) await advance(constants.webhookProbeMs);
      assert.ok(running.length > 0 && (running.length - 2) * size <= bounds.bytes / 2);
      await assertStarts("other", Buffer.alloc(MiB));
    });
  }

  test("beside its own tenant's backlog for a hanging receiver", async () => {
    await add("t", ["http://slow"], 1_000_000, Buffer.alloc(20 * KiB));
    await advance(60_000);
    assert.match(settled.at(-1) ?? "", new RegExp(`^postpone \\d+ ${constants.webhookDeferMs} `));
    assert.ok(granted <= constants.webhookReceiverCalls + constants.webhookProbe);
    await assertStarts("t", Buffer.alloc(MiB));
  });
});

test("a receiver that has stopped responding gets one call at a time until it recovers", async () => {
  await add("t", ["http://a"], 1_000);
  for (const call of [...running]) call.fail();
  await advance();
  assert.equal(running.length, 1);
  for (let i = 0; i < 5; i++) {
    for (const call of [...running]) call.respond(200);
    await advance();
  }
  assert.ok(running.length > 16);
});
