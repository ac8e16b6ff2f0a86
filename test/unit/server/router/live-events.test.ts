/** Live events of tasks and queues, and resuming a stream. */
import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import {
  type LiveEvent,
  LiveEventPoller,
  type LiveListener,
} from "../../../../src/server/router/admin/live-events.ts";
import { TaskHistoryRouter } from "../../../../src/server/router/admin/task-history.ts";
import { Shards } from "./shards.ts";

let node: Shards;
let live: LiveEventPoller;
const stops: (() => void)[] = [];

beforeEach(async () => {
  node = new Shards();
  await node.open(2);
  live = newsOf(node);
});
afterEach(async () => {
  for (const stop of stops.splice(0)) stop();
  await node.close();
});

function newsOf({ router, admin }: Shards, clock = createClock()): LiveEventPoller {
  const histories = new TaskHistoryRouter(router.routes);
  const effects = { clock, timers: createTimers(), random: createRandom() };
  return new LiveEventPoller({
    router,
    admin,
    routes: router.routes,
    histories,
    ...effects,
  });
}

class Reader {
  readonly told: { news: LiveEvent; position: string }[] = [];
  isReady = true;
  private wake: () => void = () => undefined;

  constructor(about: Partial<LiveListener>, from = live) {
    const all = { tenant: "t", task: null, queue: null, allowed: null, after: null };
    const { first, stop } = from.listen({
      ...all,
      ...about,
      isReady: () => this.isReady,
      send: (news, position) => {
        this.told.push({ news, position });
        this.wake();
      },
    });
    first.catch(() => undefined);
    stops.push(stop);
  }

  get texts(): string[] {
    return this.told.map(({ news }) => {
      if (news.kind === "task") return `${news.task.state} ${news.history?.progress?.share ?? ""}`;
      return news.kind === "queue" ? `${news.queue.queue} ${news.queue.ready}` : news.kind;
    });
  }

  async until(holds: (texts: readonly string[]) => boolean): Promise<string> {
    while (!holds(this.texts)) {
      await new Promise<void>((resolve) => {
        this.wake = resolve;
      });
    }
    return this.told.at(-1)?.position ?? "";
  }
}

test("a listener receives a task's state and each change, and can resume on another node", async () => {
  const [id] = await node.create("t", [{ queue: "a" }]);
  assert.ok(id);
  const reader = new Reader({ task: id });
  await reader.until((texts) => texts[0] === "ready ");
  const [grant] = await node.claim("t", "a", 1);
  assert.ok(grant);
  await reader.until((texts) => texts.includes("leased "));
  await node.settle("t", (batch) => {
    batch.nextProgress({ progress: 0.5 });
    batch.heartbeat(grant.ids, 0, grant.leaseToken, 0);
  });
  const position = await reader.until((texts) => texts.includes("leased 0.5"));
  // As another node would serve it.
  const other = new Reader({ task: id, after: position }, newsOf(node));
  await node.settle("t", (batch) => batch.complete(grant.ids, 0, grant.leaseToken, null));
  await other.until((texts) => texts.length > 0);
  assert.deepEqual(other.texts, ["completed 0.5"]);
  const signal = new AbortController().signal;
  await node.admin.purge("t", "a", { ids: [id], states: null, limit: 1, signal });
  await reader.until((texts) => texts.at(-1) === "gone");
});

test("queue changes are sent, and a resumed listener either misses none or is told so", async () => {
  await node.create("t", [{ queue: "a" }, { queue: "b" }]);
  const all = new Reader({});
  const one = new Reader({ queue: "b" });
  const guest = new Reader({ allowed: new Set(["b"]) });
  const start = await all.until((texts) => texts[0] === "here");
  await one.until((texts) => texts[0] === "b 1");
  await node.create("t", [{ queue: "a" }]);
  await node.create("other", [{ queue: "b" }]);
  await all.until((texts) => texts.includes("a 2"));
  await node.create("t", [{ queue: "b" }, { queue: "b" }]);
  await guest.until((texts) => texts.includes("b 3"));
  assert.deepEqual(guest.texts, ["here", "b 3"]);
  assert.deepEqual(one.texts, ["b 1", "b 3"]);
  const back = new Reader({ after: start });
  await back.until((texts) => texts.length === 3);
  assert.deepEqual(back.texts, ["here", "a 2", "b 3"]);
  const elsewhere = new Reader({ after: start }, newsOf(node));
  await elsewhere.until((texts) => texts[0] === "lost");
});

test("a reader that is not ready gets a task's state later, without a further commit", async () => {
  const [id] = await node.create("t", [{ queue: "a" }]);
  let polls = 0;
  const { stop } = await new Promise<{ stop(): void }>((resolve) => {
    const listening = live.listen({
      tenant: "t",
      task: id as Uint8Array,
      queue: null,
      allowed: null,
      after: null,
      isReady: () => ++polls > 9,
      send: () => resolve(listening),
    });
  });
  stop();
});

test("a slow reader skips updates and then receives the current state", async () => {
  const reader = new Reader({ queue: "a" });
  await reader.until((texts) => texts.length === 1);
  const quick = new Reader({ queue: "a" });
  reader.isReady = false;
  for (const ready of [1, 2]) {
    await node.create("t", [{ queue: "a" }]);
    await quick.until((texts) => texts.includes(`a ${ready}`));
  }
  assert.equal(reader.told.length, 1);
  reader.isReady = true;
  await node.create("t", [{ queue: "a" }]);
  await reader.until((texts) => texts.length > 1);
  assert.deepEqual(reader.texts, ["a 0", "a 3"]);
});

test("a tenant whose reads wait does not delay the events of another", async (t) => {
  const [[slow], [id]] = [
    await node.create("busy", [{ queue: "a" }]),
    await node.create("t", [{ queue: "a" }]),
  ];
  assert.ok(slow && id);
  const { versionTag } = TaskHistoryRouter.prototype;
  t.mock.method(
    TaskHistoryRouter.prototype,
    "versionTag",
    function (this: TaskHistoryRouter, tenant: string, task: Uint8Array) {
      return tenant === "busy" ? new Promise(() => undefined) : versionTag.call(this, tenant, task);
    },
  );
  const busy = new Reader({ tenant: "busy", task: slow });
  const reader = new Reader({ task: id });
  await reader.until((texts) => texts[0] === "ready ");
  await node.claim("t", "a", 1);
  await reader.until((texts) => texts.includes("leased "));
  assert.deepEqual(busy.texts, []);
});

const bounded = { timeout: 20_000 };

test("a change during the long pause after a slow scan is sent", bounded, async (t) => {
  const real = createClock();
  let skippedMs = 0;
  const clock = { wallMs: () => real.wallMs(), monotonicMs: () => real.monotonicMs() + skippedMs };
  const read = node.admin.queue.bind(node.admin);
  t.mock.method(node.admin, "queue", (tenant: string, name: string) => {
    skippedMs += 40;
    return read(tenant, name);
  });
  const reader = new Reader({ queue: "a" }, newsOf(node, clock));
  await reader.until((texts) => texts.length === 1);
  for (const ready of [1, 2]) {
    await node.create("t", [{ queue: "a" }]);
    await reader.until((texts) => texts.includes(`a ${ready}`));
  }
});
