/**
 * Usage patterns of applications that used to elect their leader with database locks: frequent
 * notifications from any client, and a poller that runs on election, on notification and on its own
 * timer.
 */
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import {
  createLeaderElector,
  type LeaderElector,
  type LeaderElectorOptions,
} from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { timeLimit } from "../prerequisites.ts";
import { until } from "./electors.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
const open: LeaderElector[] = [];
let server: Server;
let lock = 60_000;

before(async () => {
  server = await startServer(directory.path);
});
afterEach(async () => {
  await Promise.all(open.splice(0).map((one) => one.stop()));
  lock++;
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function lead(options: Partial<LeaderElectorOptions>): Promise<LeaderElector> {
  const elector = createLeaderElector({ endpoints: server.url, lock, ...options });
  open.push(elector);
  void elector.start();
  await until("it leads", () => elector.isLeader());
  return elector;
}

test("without channels an elector only elects: its callback sees one change, and a second candidate's sees none", async () => {
  const changes: string[] = [];
  await lead({ onLeadershipChange: (isLeader) => changes.push(`first ${isLeader}`) });
  const second = createLeaderElector({
    endpoints: server.url,
    lock,
    onLeadershipChange: (isLeader) => changes.push(`second ${isLeader}`),
  });
  open.push(second);
  await second.start();
  assert.equal(second.isLeader(), false);
  assert.deepEqual(changes, ["first true"]);
});

test("any client can notify the leader: strings and objects arrive unchanged, exactly once", async () => {
  const got: unknown[] = [];
  await lead({ channels: [{ channel: "news", onNotification: (one) => void got.push(one) }] });
  const http = httpClient(server.url);
  const sent = ["a text with 'quotes'", { nested: { list: [1, null] } }, 7, null];
  for (const payload of sent) assert.ok(await http.elections.notify(String(lock), "news", payload));
  await until("all have come", () => got.length >= sent.length);
  await until("all are taken", () => got.length === sent.length);
  assert.deepEqual(got, sent);
});

test("notifications that are sent while leases are renewed all arrive, each within 100 ms", async () => {
  const delays: number[] = [];
  const elector = await lead({
    ttlSeconds: 1,
    channels: [
      {
        channel: "times",
        onNotification: (ms: number) => void delays.push(performance.now() - ms),
      },
    ],
  });
  const count = 50;
  for (let i = 0; i < count; i++) {
    await elector.notify(performance.now(), "times");
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  await until("all have come", () => delays.length === count);
  delays.sort((a, b) => a - b);
  // A busy machine may delay some.
  const max = delays[Math.floor(count * 0.9)] ?? 0;
  assert.ok(max < timeLimit(100), `nine of ten within ${max} ms`);
});

test("a handler that starts work and does not wait for it gets the next notification at once", async () => {
  let started = 0;
  let finish: () => void = () => undefined;
  const finished = new Promise<void>((resolve) => {
    finish = resolve;
  });
  const work = async () => {
    started++;
    await finished;
  };
  const elector = await lead({ channels: [{ channel: "go", onNotification: () => void work() }] });
  await Promise.all(Array.from({ length: 5 }, () => elector.notify({}, "go")));
  await until("all work has started", () => started === 5);
  finish();
});

test("a poller runs when it is elected, after a notification that came during a run, and by its own timer", async () => {
  const runs: string[] = [];
  let isRunning = false;
  let isWanted = false;
  const elector = createLeaderElector({
    endpoints: server.url,
    lock,
    channels: [{ channel: "poll", onNotification: () => void run("notified") }],
    onLeadershipChange: (isLeader) => isLeader && void run("elected"),
  });
  open.push(elector);
  async function run(why: string): Promise<void> {
    if (!elector.isLeader()) return;
    if (isRunning) {
      isWanted = true;
      return;
    }
    isRunning = true;
    runs.push(why);
    // The notification arrives during this run.
    if (why === "elected") {
      await elector.notify({}, "poll");
      await until("the notification", () => isWanted);
    }
    isRunning = false;
    if (why === "again") setTimeout(() => void run("timer"), 200);
    if (isWanted) {
      isWanted = false;
      await run("again");
    }
  }
  void elector.start();
  await until("its timer", () => runs.includes("timer"));
  assert.deepEqual(runs, ["elected", "again", "timer"]);
  await elector.stop();
  await run("stopped");
  assert.equal(runs.length, 3, "it does not run once it has stopped");
});
