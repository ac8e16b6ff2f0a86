/** Tests which subscribers are notified of ready tasks, and how often. */
import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import type { Logger } from "../../../../../src/common/base/effects.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import type { Shard } from "../../../../../src/engine/shard/shard-port.ts";
import { Notifier } from "../../../../../src/server/features/webhooks/delivery/notifier.ts";
import type {
  DeliveryFailure,
  WebhookMessage,
} from "../../../../../src/server/features/webhooks/delivery/sender.ts";
import type { Subscription } from "../../../../../src/server/features/webhooks/subscription-commands.ts";
import type { QueueView } from "../../../../../src/server/router/admin/admin.ts";

const none = () => undefined;
const logger: Logger = { debug: none, info: none, warn: none, error: none, child: () => logger };
const nextIteration = () => new Promise<void>((resolve) => setImmediate(resolve));

let now: number;
let subscriptions: Subscription[];
let ready: Record<string, number>;
let suspension: QueueView["suspension"];
let reads: string[];
let sent: WebhookMessage[];
let responses: (DeliveryFailure | null)[];
let leads: boolean;
/** Reads of the queue "slow" wait for this, as they do behind their tenant's requests. */
let slowRead: Promise<void>;
let poll: () => void;

beforeEach(() => {
  [now, subscriptions, ready, reads, sent, responses, leads] = [600_000, [], {}, [], [], [], true];
  suspension = undefined;
  const notifier = new Notifier(
    {
      replicas: () => {
        const shard = { leads, reads: { query: async () => subscriptions } };
        return [shard as unknown as Shard];
      },
      admin: {
        queue: async (tenant, queue) => {
          reads.push(queue);
          if (queue === "slow") await slowRead;
          if (queue === "unreadable") throw new QueueError("no_leader", "away");
          return {
            ready: ready[`${tenant} ${queue}`] ?? 0,
            paused: false,
            suspension,
          } as QueueView;
        },
      },
      sender: {
        send: async (message) => {
          sent.push(message);
          if (message.url.hostname.startsWith("silent")) return new Promise(none);
          return responses.shift() ?? null;
        },
      },
      clock: { monotonicMs: () => now, wallMs: () => now },
      timers: {
        after: (_, run) => {
          poll = run;
          return { cancel: none };
        },
        soon: (run) => void setImmediate(run),
      },
      logger,
    },
    64,
  );
  notifier.start();
});

function subscribe(name: string, more: Partial<Subscription> = {}): void {
  const url = `http://${name}/`;
  const terms = { url, queues: ["mail"], mode: "fanout", group: "", intervalMs: 5_000 } as const;
  subscriptions.push({ key: `t\0${name}`, tenant: "t", name, endsMs: 1e12, ...terms, ...more });
}

/** Advances the clock and runs one poll. @returns the hosts that were notified */
async function advance(ms: number): Promise<string> {
  now += ms;
  const before = sent.length;
  poll();
  for (let i = 0; i < 5; i++) await nextIteration();
  return sent
    .slice(before)
    .map(({ url }) => url.hostname)
    .sort()
    .join(" ");
}

describe("subscribers", () => {
  test("are notified once per interval while tasks are ready", async () => {
    subscribe("a");
    subscribe("b", { intervalMs: 1_000 });
    subscribe("c", { queues: ["other"] });
    assert.equal(await advance(0), "");
    ready["t mail"] = 7;
    assert.equal(await advance(0), "a b");
    const body = JSON.parse(String(sent[0]?.body));
    assert.deepEqual(
      [body.queue, body.eventType, body.queueDepth, body.available],
      ["mail", "mail", 7, true],
    );
    assert.equal(await advance(999), "");
    assert.equal(await advance(1), "b");
    assert.equal(await advance(4_000), "a b");
    ready["t mail"] = 0;
    assert.equal(await advance(9_000), "");
    reads = [];
    await advance(9_000);
    assert.deepEqual(reads, ["mail", "other"], "each queue is read once per poll");
  });

  test("are notified of the tasks that no open breaker holds back", async () => {
    subscribe("a");
    ready["t mail"] = 7;
    suspension = {
      pausedUntilMs: 0,
      breakerOpenUntilMs: 0,
      openKeyBreakers: ["k"],
      heldByBreakers: 7,
    };
    assert.equal(await advance(0), "");
    ready["t mail"] = 9;
    assert.equal(await advance(0), "a");
    assert.equal(JSON.parse(String(sent[0]?.body)).queueDepth, 2);
    // A half-open breaker needs a worker to claim its probe.
    suspension = {
      pausedUntilMs: 0,
      breakerOpenUntilMs: now,
      openKeyBreakers: [],
      heldByBreakers: 0,
    };
    assert.equal(await advance(5_000), "a");
  });

  test("to several queues are notified of each non-empty queue in turn", async () => {
    subscribe("a", { queues: ["x", "y", "z"] });
    ready = { "t x": 1, "t z": 1, "other y": 1 };
    const notified: unknown[] = [];
    for (let i = 0; i < 4; i++) {
      await advance(5_000);
      notified.push(JSON.parse(String(sent.at(-1)?.body)).eventType);
    }
    assert.deepEqual(new Set(notified), new Set(["x", "z"]));
  });

  test("in a group are notified round robin, and hash mode picks one per minute", async () => {
    for (const name of ["a", "b"]) subscribe(name, { mode: "group", group: "g" });
    subscribe("c", { mode: "group", group: "other" });
    for (const name of ["x", "y"]) subscribe(name, { mode: "hash" });
    ready["t mail"] = 1;
    const notified = [
      await advance(0),
      await advance(5_000),
      await advance(5_000),
      await advance(50_000),
    ];
    assert.deepEqual(notified, ["a c x", "b c x", "a c x", "b c y"]);
  });

  test("are notified despite an unreadable queue or another tenant's unresponsive URLs", async () => {
    subscribe("lost", { queues: ["unreadable"] });
    const silent = { tenant: "busy", url: "http://silent/" };
    for (let i = 0; i < 99; i++) subscribe(`s${i}`, { ...silent, key: `busy ${i}` });
    subscribe("a");
    ready = { "t mail": 1, "busy mail": 1 };
    const notified = (await advance(0)).split(" ");
    assert.equal(notified.filter((host) => host === "silent").length, 16);
    assert.ok(notified.includes("a"));
    assert.equal(await advance(4_999), "");
    assert.equal(await advance(1), "a");
  });

  test("are notified while another tenant's reads wait, and that tenant afterwards", async () => {
    let finishRead: () => void = none;
    slowRead = new Promise((resolve) => {
      finishRead = resolve;
    });
    subscribe("b", { tenant: "busy", queues: ["slow"] });
    subscribe("a");
    ready = { "t mail": 1, "busy slow": 1 };
    assert.equal(await advance(0), "a");
    assert.equal(await advance(5_000), "a");
    assert.equal(reads.filter((queue) => queue === "slow").length, 1);
    finishRead();
    assert.equal(await advance(250), "b");
  });

  test("are notified while eight tenants wait for thousands of hosts", async () => {
    for (let i = 0; i < 4_000; i++) {
      subscribe(`silent${i}`, { tenant: `busy${i % 8}` });
      ready[`busy${i % 8} mail`] = 1;
    }
    await advance(0);
    await advance(250);
    assert.ok(sent.length < 64);
    subscribe("a");
    ready["t mail"] = 1;
    assert.equal(await advance(250), "a");
  });

  test("are notified although another host of their tenant does not respond", async () => {
    for (let i = 0; i < 500; i++) subscribe(`a${i}`, { url: `http://silent/${i}` });
    subscribe("b");
    ready["t mail"] = 1;
    assert.match(await advance(0), /^b silent/u);
    assert.equal(await advance(5_000), "b");
  });

  test("all get their turn if their host has too few slots", async () => {
    for (let i = 0; i < 100; i++) subscribe(`a${i}`, { url: `http://a/${i}`, intervalMs: 1_000 });
    ready["t mail"] = 1;
    for (let i = 0; i < 7; i++) await advance(1_000);
    assert.equal(new Set(sent.map(({ url }) => url.href)).size, 100);
  });

  test("to very many queues are polled in parts, and keep their intervals", async () => {
    for (let i = 10; i < 30; i++) {
      const queues = Array.from({ length: 100 }, (_, j) => `q${i}.${j}`);
      subscribe(`s${i}`, { queues, mode: "group", group: "g" });
    }
    subscribe("a", { tenant: "other" });
    ready = { "t q29.99": 1, "other mail": 1 };
    assert.equal(await advance(0), "a");
    assert.ok(reads.length <= constants.notifierReads + 1);
    for (let i = 0; i < 40; i++) await advance(100);
    assert.equal(sent.filter(({ url }) => url.hostname === "s29").length, 1);
  });

  test("are retried within the maximum backoff, whatever delay they request", async () => {
    subscribe("a");
    ready["t mail"] = 1;
    responses = [{ why: "busy", delayMs: 1e12, isSilent: false }];
    assert.equal(await advance(0), "a");
    assert.equal(await advance(5_000 * 2 ** constants.notifierDoublings), "a");
  });

  test("that fail are retried with backoff, and only the leader notifies", async () => {
    subscribe("a");
    ready["t mail"] = 1;
    const failure = { why: "silence", delayMs: -1, isSilent: true };
    responses = [failure, failure, null];
    assert.equal(await advance(0), "a");
    assert.equal(await advance(5_000), "");
    assert.equal(await advance(5_000), "a");
    assert.equal(await advance(19_000), "");
    assert.equal(await advance(1_000), "a");
    assert.equal(await advance(5_000), "a");
    leads = false;
    assert.equal(await advance(60_000), "");
    assert.ok(constants.notifierDoublings < 10);
  });
});
