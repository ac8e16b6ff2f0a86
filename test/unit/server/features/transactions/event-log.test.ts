/** The event log of a single-shard queue: what it records, how it is trimmed, and how it is read. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { QueueEventRecord } from "../../../../../src/common/api/generated/types.ts";
import type { Queue } from "../../../../../src/engine/queue/state/queue.ts";
import { resumeShards } from "../../../../../src/engine/shard/rebuild/resume.ts";
import { transactionConstants } from "../../../../../src/server/features/transactions/constants.ts";
import {
  eventLogsOf,
  logEvent,
  trimEvents,
} from "../../../../../src/server/features/transactions/event-log.ts";
import {
  type EventLogArgs,
  readEventLog,
} from "../../../../../src/server/features/transactions/event-queries.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { Driver, tenant } from "../../../engine/queue/driver.ts";
import type { Grant, SettleItem } from "../../../engine/queue/ops.ts";

const chunk = transactionConstants.eventChunkEvents;

async function start(eventLogSize = 10_000): Promise<Driver> {
  const driver = new Driver();
  await driver.setQueue("q", { singleShard: true, eventLogSize, doneRetentionSeconds: 1 });
  return driver;
}

const queueOf = ({ engine }: Driver) => engine.state.findQueue(tenant, "q") as Queue;

async function create(driver: Driver, count: number, delayMs = 0): Promise<void> {
  const key = `block-\x70-\x80${String(driver.engine.index).padStart(5, "0")}`;
  const tasks = Array.from({ length: count }, () => ({
    payload: "1",
    max: 2,
    delayMs,
    runAtMs: 0,
  }));
  await driver.run({ kind: "create", tenant, queue: "q", priority: 0, key, tasks });
}

async function settle(driver: Driver, grants: readonly Grant[], how: Partial<SettleItem>) {
  const items = grants.map((grant): SettleItem => {
    return { ...grant, op: "complete", ms: 0, result: null, error: "", ...how };
  });
  await driver.run({ kind: "settle", tenant, worker: "w", items });
}

/** Publishes events whose data has their number, from `first` on. */
function publish(driver: Driver, first: number, count: number, padding = 0): void {
  for (let n = first; n < first + count; n++) {
    const data = Buffer.from(JSON.stringify({ n, padding: "x".repeat(padding) }));
    logEvent(driver.engine.state, queueOf(driver), { operation: "publish", data });
  }
}

function read({ engine }: Driver, after: EventLogArgs["after"], more?: Partial<EventLogArgs>) {
  const page = readEventLog(engine.state, { tenant, queue: "q", after, limit: 1_000, ...more });
  const events = JSON.parse(`[${page.json}]`) as QueueEventRecord[];
  return { ...page, events, numbers: events.map(({ data }) => data?.["n"]) };
}

const logRows = ({ engine }: Driver) =>
  [...engine.exported()].filter(([key]) => /^[$%]/u.test(key));

/** Runs the leader job to its end, and returns the number of its commands. */
async function sweep(driver: Driver): Promise<number> {
  for (let commands = 0; ; commands++) {
    const [log] = eventLogsOf(driver.engine.state).excessive;
    if (!log) return commands;
    await driver.run({ kind: "sweepEvents", queueId: log.queueId });
  }
}

describe("moves", () => {
  test("each move of a task is logged, except the end of its retention", async () => {
    const driver = await start();
    await create(driver, 1, 500);
    const runAtMs = driver.now + 500;
    await driver.advance(500);
    await settle(driver, await driver.claim("q"), { op: "nack", error: "again" });
    await settle(driver, await driver.claim("q"), { result: '{"sum":3}' });
    await driver.advance(5_000);
    assert.equal(queueOf(driver).ended, 0);
    const { events } = read(driver, "start");
    assert.equal(new Set(events.map(({ taskId }) => taskId)).size, 1);
    assert.deepEqual(
      events.map(({ cursor: _cursor, atMs: _atMs, taskId: _id, ...rest }) => rest),
      [
        { operation: "create", to: "delayed", runAtMs },
        { operation: "delayEnd", from: "delayed", to: "ready" },
        { operation: "claim", from: "ready", to: "leased" },
        { operation: "nack", from: "leased", to: "ready" },
        { operation: "claim", from: "ready", to: "leased" },
        { operation: "complete", from: "leased", to: "completed", result: { sum: 3 } },
      ],
    );
  });

  test("the tasks of a block have an event each, with their own id and error", async () => {
    const driver = await start();
    await create(driver, 200);
    const grants = await driver.claim("q", 200);
    const items = grants.map((grant, i): SettleItem => {
      return { ...grant, op: "fail", ms: 0, result: null, error: `"${i}"` };
    });
    await driver.run({ kind: "settle", tenant, worker: "w", items });
    const { events } = read(driver, "start", { operation: "fail" });
    assert.equal(new Set(events.map(({ taskId }) => taskId)).size, 200);
    assert.deepEqual(
      events.map(({ error }) => error),
      items.map(({ error }) => error),
    );
    assert.equal(read(driver, "end").number, 600);
  });

  test("a queue without eventLogSize has no log", async () => {
    const driver = new Driver();
    await driver.setQueue("q", { singleShard: true });
    await create(driver, 1);
    assert.equal(logEvent(driver.engine.state, queueOf(driver), { operation: "publish" }), null);
    assert.deepEqual(logRows(driver), []);
    assert.throws(() => read(driver, "start"), { field: "eventLogSize" });
  });

  test("checkpoints and crashes do not change the rows", async () => {
    const [plain, shaken] = [await start(300), await start(300)];
    for (let round = 0; round < 24; round++) {
      for (const driver of [plain, shaken]) {
        await create(driver, 1 + ((round * 7) % 40));
        const result = JSON.stringify("r".repeat(round * 40));
        await settle(driver, await driver.claim("q", 25), { result });
        await driver.advance(300);
      }
      const { engine } = shaken;
      if (round % 2 === 0) engine.beginCheckpoint();
      if (round % 3 === 0) engine.landCheckpoint();
      if (round % 5 === 0) await engine.crash(round % 10 === 0);
    }
    assert.ok(read(plain, { epoch: 0, number: 0 }).isTruncated);
    assert.deepEqual(new Map(logRows(shaken)), new Map(logRows(plain)));
  });
});

describe("reading", () => {
  test("every cursor continues with the next event, in chunks of any length", async () => {
    const driver = await start();
    publish(driver, 1, 2 * chunk);
    publish(driver, 2 * chunk + 1, 30, 5_000);
    await driver.restart();
    publish(driver, 2 * chunk + 31, chunk + 5);
    const { epoch, number: end } = read(driver, "end");
    for (let number = 0; number < end; number++) {
      const { numbers, events, isTruncated } = read(driver, { epoch, number }, { limit: 1 });
      const expected = [[number + 1], `${epoch}-${number + 1}`, false];
      assert.deepEqual([numbers, events[0]?.cursor, isTruncated], expected);
    }
    assert.equal(read(driver, "start").events.length, end);
  });

  test("a cursor from before the first event sees it", async () => {
    const driver = await start();
    const before = read(driver, "end");
    publish(driver, 1, 2);
    const { numbers, isTruncated } = read(driver, before);
    assert.deepEqual([numbers, isTruncated], [[1, 2], false]);
  });

  test("a filter examines a bounded number of events, and advances the cursor", async () => {
    const driver = await start(100_000);
    publish(driver, 1, transactionConstants.eventScanEvents + 1);
    const { events, number, isAtEnd } = read(driver, "start", { operation: "claim" });
    assert.deepEqual([events, number, isAtEnd], [[], transactionConstants.eventScanEvents, false]);
  });

  test("a page is bounded in bytes", async () => {
    const driver = await start();
    publish(driver, 1, 5, transactionConstants.eventScanBytes / 2);
    assert.deepEqual(read(driver, "start").numbers, [1, 2]);
  });

  test("after a restore, a reader is warned, and gets the events that replace the lost", async () => {
    const driver = await start();
    publish(driver, 1, 3);
    const { epoch } = read(driver, "end");
    const shard = { state: driver.engine.state, applied: { index: 9, term: 1 }, isRebuilt: false };
    resumeShards(moduleRegistry, [shard], { nowMs: driver.now, minToken: 0 });
    await driver.restart();
    publish(driver, 4, 3);
    const page = read(driver, { epoch, number: 5 });
    assert.deepEqual([page.numbers, page.isTruncated], [[4, 5, 6], true]);
    assert.ok(page.epoch > epoch);
    assert.equal(read(driver, page).isTruncated, false);
  });
});

describe("trimming", () => {
  test("a log keeps its size and less than two chunks more, and none of the rest is stored", async () => {
    const driver = await start(200);
    const before = read(driver, "end");
    for (let n = 1; n < 2_000; n += 50) {
      publish(driver, n, 50);
      const { length } = read(driver, "start").events;
      assert.ok(length >= Math.min(200, n + 49) && length < 200 + 2 * chunk, `${length} events`);
    }
    driver.engine.check();
    assert.ok(driver.engine.state.overlay.ops < 10);
    assert.equal(read(driver, before).isTruncated, true);
    assert.equal(read(driver, "start").isTruncated, false);
  });

  test("a chunk that was saved while it was open is deleted from the store", async () => {
    const driver = await start(1);
    publish(driver, 1, 1);
    driver.engine.checkpoint();
    publish(driver, 2, 2 * chunk);
    driver.engine.checkpoint();
    driver.engine.check();
  });

  test("a log is bounded in bytes", async () => {
    const driver = await start();
    const data = Buffer.alloc(transactionConstants.eventLogBytes / 32);
    const { state } = driver.engine;
    for (let i = 0; i < 34; i++) logEvent(state, queueOf(driver), { operation: "publish", data });
    const { dropped, bytes } = eventLogsOf(state).byQueue.get(queueOf(driver).id)?.header ?? {};
    assert.equal(dropped, 3);
    assert.ok((bytes ?? 0) <= transactionConstants.eventLogBytes);
  });

  test("a trim takes effect at once, and its rows go in bounded steps", async () => {
    const total = (transactionConstants.sweepRows + 50) * chunk;
    const driver = await start(total);
    publish(driver, 1, total);
    const { epoch } = read(driver, "end");
    assert.equal(trimEvents(driver.engine.state, queueOf(driver), 2), total - 2);
    assert.equal(
      eventLogsOf(driver.engine.state).byQueue.get(queueOf(driver).id)?.header.firstChunk,
      0,
    );
    assert.deepEqual(read(driver, "start").numbers, [total - 1, total]);
    assert.equal(read(driver, { epoch, number: total - 2 }).isTruncated, false);
    assert.equal(read(driver, { epoch, number: total - 3 }).isTruncated, true);
    await driver.restart();
    assert.equal(await sweep(driver), 2);
    assert.equal(logRows(driver).length, 2);
    assert.equal(trimEvents(driver.engine.state, queueOf(driver), 0), 2);
    publish(driver, 1, 1);
    assert.equal(read(driver, "start").events[0]?.cursor, `${epoch}-${total + 1}`);
  });

  test("a lower eventLogSize shortens an idle log", async () => {
    const driver = await start();
    publish(driver, 1, 20 * chunk);
    await driver.setQueue("q", { singleShard: true, eventLogSize: chunk });
    await sweep(driver);
    assert.equal(read(driver, "start").events.length, chunk);
  });

  test("a log that is turned off is deleted, even after its queue, and cursors still rise", async () => {
    const driver = await start();
    publish(driver, 1, 20 * chunk + 1);
    const last = read(driver, "end");
    await driver.setQueue("q", null);
    await driver.run({ kind: "dropQueues", ids: [queueOf(driver).id] });
    await driver.restart();
    await sweep(driver);
    assert.deepEqual(logRows(driver), []);
    await driver.setQueue("q", { singleShard: true, eventLogSize: 10 });
    publish(driver, 1, 1);
    const { numbers, isTruncated, epoch } = read(driver, last);
    assert.deepEqual([numbers, isTruncated, epoch > last.epoch], [[1], true, true]);
  });
});
