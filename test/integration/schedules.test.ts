/** The schedule routes on a real node: time specifications, backfill, manual runs and spread. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { makeDirectory, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(directory.path, { QUORUMQ_STORAGE_NUM_SHARDS: "4" });
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function call<T>(method: string, path: string, body?: object): Promise<T> {
  const sent = body && {
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  };
  const response = await fetch(`${server.url}/v1${path}`, { method, ...sent });
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${text}`);
  return JSON.parse(text);
}

/** A time of 2027 in UTC, from month to minute or second. */
const at = (time: string) => new Date(`2027-${time}Z`).toISOString();
const berlin = { cron: "30 2 * * *", timeZone: "Europe/Berlin" };
const spring = { ...berlin, from: at("03-28T00:00") };
const autumn = { ...berlin, from: at("10-31T00:00") };

const previews: readonly (readonly [object, readonly string[]])[] = [
  [{ cron: "@daily" }, ["01-02T00:00", "01-03T00:00"]],
  [{ cron: "15 0 6 * FEB MON" }, ["02-01T06:00:15", "02-08T06:00:15"]],
  [{ cron: "0 0 L * *" }, ["01-31T00:00", "02-28T00:00"]],
  [{ cron: "0 0 * * FRI#2" }, ["01-08T00:00", "02-12T00:00"]],
  [
    { rrule: "FREQ=MONTHLY;BYDAY=-1FR", startAt: at("01-29T09:00") },
    ["01-29T09:00", "02-26T09:00"],
  ],
  [
    { rrule: "FREQ=DAILY", startAt: at("03-27T08:00"), timeZone: "Europe/Berlin" },
    ["03-27T08:00", "03-28T07:00"],
  ],
  [{ rrule: "FREQ=HOURLY;INTERVAL=5", startAt: at("01-01T00:00") }, ["01-01T15:00", "01-01T20:00"]],
  [{ rrule: "FREQ=WEEKLY;COUNT=2", startAt: at("01-01T00:00") }, ["01-08T00:00"]],
  [{ everySeconds: 90, startAt: at("05-01T00:00") }, ["05-01T00:00", "05-01T00:01:30"]],
  [{ times: [at("06-01T00:00"), at("05-01T00:00")] }, ["05-01T00:00", "06-01T00:00"]],
  [{ cron: "@daily", endAt: at("01-02T12:00") }, ["01-02T00:00"]],
  [{ ...spring, skippedTime: "run" }, ["03-28T01:00", "03-29T00:30"]],
  [{ ...spring, skippedTime: "skip" }, ["03-29T00:30", "03-30T00:30"]],
  [{ ...autumn, repeatedTime: "once" }, ["10-31T00:30", "11-01T01:30"]],
  [{ ...autumn, repeatedTime: "twice" }, ["10-31T00:30", "10-31T01:30"]],
];

for (const [when, expected] of previews) {
  test(`the preview shows the times of ${JSON.stringify(when)}`, async () => {
    const body = { from: at("01-01T12:00"), count: 2, ...when };
    const { times } = await call<{ times: string[] }>("POST", "/schedules/preview", body);
    assert.deepEqual(times, expected.map(at));
  });
}

interface Backfilled {
  readonly runs: readonly { readonly outcome: string; readonly taskId?: string }[];
}

async function timesOfTasks(queue: string): Promise<string[]> {
  const path = `/tasks?queue=${queue}`;
  const { tasks } = await call<{ tasks: { scheduledAt: string }[] }>("GET", path);
  return tasks.map(({ scheduledAt }) => scheduledAt).sort();
}

test("a backfill creates one task for each past time, even if it is repeated", async () => {
  await call("PUT", "/schedules/past", { queue: "past", payload: 1, cron: "0 0 1 1 *" });
  const range = { from: "2020-06-01T00:00:00Z", to: "2022-06-01T00:00:00Z" };
  for (let i = 0; i < 2; i++) await call("POST", "/schedules/past/backfill", range);
  assert.deepEqual(await timesOfTasks("past"), [
    "2021-01-01T00:00:00.000Z",
    "2022-01-01T00:00:00.000Z",
  ]);
});

test("a manual run creates one task immediately", async () => {
  await call("PUT", "/schedules/now", { queue: "now", payload: 1, cron: "0 0 1 1 *" });
  const { scheduledAt } = await call<{ scheduledAt: string }>("POST", "/schedules/now/run", {});
  assert.deepEqual(await timesOfTasks("now"), [scheduledAt]);
});

test("a backfill with overlap wait runs its times one after another", async () => {
  const body = { queue: "serial", payload: 1, cron: "0 0 1 1 *", overlap: "skip" };
  await call("PUT", "/schedules/serial", body);
  const range = { from: "2020-06-01T00:00:00Z", to: "2022-06-01T00:00:00Z", overlap: "wait" };
  const backfill = () => call<Backfilled>("POST", "/schedules/serial/backfill", range);
  const { runs } = await backfill();
  assert.deepEqual(
    runs.map(({ outcome }) => outcome),
    ["created", "waiting"],
  );
  const manual = await call<{ outcome: string }>("POST", "/schedules/serial/run", {});
  assert.equal(manual.outcome, "skipped");
  await call("POST", `/tasks/${runs[0]?.taskId}/cancel`, {});
  const claim = { queues: ["serial"], waitSeconds: 20 };
  const second = await call<{ id: string }>("POST", "/tasks/claim", claim);
  assert.deepEqual(
    (await backfill()).runs.map(({ taskId }) => taskId),
    [runs[0]?.taskId, second.id],
  );
});

test("a backfill of the maximum size is idempotent across an edit", async () => {
  const body = { queue: "many", payload: 1, everySeconds: 86_400 };
  const range = { from: "2020-01-01T00:00:00Z", to: "2025-01-01T00:00:00Z" };
  await call("PUT", "/schedules/many", body);
  const first = await call<Backfilled>("POST", "/schedules/many/backfill", range);
  assert.equal(new Set(first.runs.map(({ taskId }) => taskId)).size, 1000);
  await call("PUT", "/schedules/many", { ...body, payload: 2, overlap: "wait" });
  assert.deepEqual(await call("POST", "/schedules/many/backfill", range), first);
});

test("each schedule has a stable offset within its spread", async () => {
  const time = "2035-01-01T00:00:00Z";
  const body = { queue: "spread", payload: 1, times: [time], spreadSeconds: 60 };
  async function shiftOf(name: string): Promise<number> {
    const { nextAt } = await call<{ nextAt: string }>("PUT", `/schedules/${name}`, body);
    await call("DELETE", `/schedules/${name}`);
    return Date.parse(nextAt) - Date.parse(time);
  }
  const names = Array.from({ length: 20 }, (_, i) => `spread-${i}`);
  const shifts = await Promise.all(names.map(shiftOf));
  assert.ok(
    shifts.every((ms) => ms >= 0 && ms < 60_000),
    shifts.join(),
  );
  assert.ok(new Set(shifts.map((ms) => Math.floor(ms / 1000))).size >= 10, shifts.join());
  assert.deepEqual(await Promise.all(names.map(shiftOf)), shifts);
});

test("a backfill rejects a range that is reversed or ends in the future", async () => {
  await call("PUT", "/schedules/range", { queue: "range", payload: 1, cron: "0 0 1 1 *" });
  const from = "2020-06-01T00:00:00Z";
  const backfill = (to: string) => call("POST", "/schedules/range/backfill", { from, to });
  await assert.rejects(backfill("2019-06-01T00:00:00Z"), /to: must not be before from/);
  await assert.rejects(backfill("2999-06-01T00:00:00Z"), /to: must not be in the future/);
  assert.deepEqual(await timesOfTasks("range"), []);
});
