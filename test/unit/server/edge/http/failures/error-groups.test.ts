/** Groups of equal errors, and the errors and durations of workflows. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import type Type from "typebox";
import { summarizeError } from "../../../../../../src/engine/shard/queries/fingerprint.ts";
import type {
  workflowPageSchema,
  workflowSchema,
} from "../../../../../../src/server/features/workflows/schema.ts";
import { specIdentity, specTenant } from "../../../../../spec/product/http-api.ts";
import { Api, type ClaimedTask, thrownAt } from "./api.ts";

test("equal errors of all shards form a group, and its fingerprint retries exactly them", async () => {
  const api = await Api.start(4);
  await api.createMany("mail", 9, (i) => ({
    idempotencyKey: `k${i}`,
    maxAttempts: i < 4 ? 1 : 2,
    priority: 9 - i,
  }));
  await api.create("sms");
  const group: string[] = [];
  for (const user of [7, 123, 45, 6]) {
    group.push(await api[user % 2 === 0 ? "fail" : "nack"]("mail", thrownAt(7, `no user ${user}`)));
    await api.advance(10);
  }
  await api.fail("mail", thrownAt(8, "no user 1"));
  await api.advance(10);
  await api.fail("sms", thrownAt(7, "no user 1"));
  const canceled = await api.nack("mail", thrownAt(7, "no user 1"), 60);
  const [retrying] = (await api.errors({ state: "delayed" })).groups;
  await api.call("POST /tasks/:id/cancel", { params: { id: canceled } });
  await api.restart("clean");

  const { groups, isExact } = await api.errors();
  assert.deepEqual(
    groups.map(({ queue, location, count }) => `${queue} ${location} ${count}`),
    [
      "sms greet (/app/mail.js:7) 1",
      "mail greet (/app/mail.js:8) 1",
      "mail greet (/app/mail.js:7) 4",
    ],
  );
  const { fingerprint = "", firstAt = "", lastAt = "", taskId, message } = groups[2] ?? {};
  assert.deepEqual(
    [isExact, taskId, message, Date.parse(lastAt) - Date.parse(firstAt)],
    [true, group[3], "no user 6", 30],
  );
  assert.equal(retrying?.fingerprint, fingerprint);
  assert.equal((await api.errors({ limit: "2" })).isExact, false);
  assert.equal((await api.errors({}, { queues: ["sms"] })).groups.length, 1);

  const filter = { errorFingerprint: fingerprint };
  assert.deepEqual(
    (await api.list({ ...filter, order: "newest" })).map(({ id }) => id),
    group.toReversed(),
  );
  assert.deepEqual(await api.call("POST /tasks/count", { body: filter }), {
    count: 4,
    isExact: true,
  });
  assert.deepEqual(await api.call("POST /tasks/change", { body: { action: "retry", ...filter } }), {
    changed: 4,
    more: false,
  });
  for (const id of group) assert.equal((await api.get(id)).state, "ready");
  assert.equal((await api.errors()).groups.length, 2);
});

test("errors without an exception are grouped by their text", async () => {
  const api = await Api.start();
  await api.createMany("q", 3, () => ({ maxAttempts: 1 }));
  await api.fail("q", undefined, "order 17 is missing");
  await api.restart("clean");
  await api.fail("q", undefined, "order 18 is missing");
  await api.call<ClaimedTask>("POST /tasks/claim", { body: { leaseSeconds: 1 } });
  await api.advance(1_500);
  const { groups } = await api.errors();
  assert.deepEqual(
    groups.map(({ message, count }) => `${message.slice(0, 5)} ${count}`),
    ["LEASE 1", "order 2"],
  );
});

test("the location is the innermost frame of the application", () => {
  const stacks = {
    "Object.handler (/app/a.js:3)":
      "E: x\n    at JSON.parse (<anonymous>)\n    at p (/app/node_modules/zod/i.js:1:2)\n    at async Object.handler (file:///app/a.js:3:4)\n    at b (/app/b.js:5:6)",
    "C:\\app\\a.js:3": "E: x\r\n    at open (node:fs:1:2)\r\n    at C:\\app\\a.js:3:4",
    "send (/app/tasks.py:9)":
      'Traceback (most recent call last):\n  File "/app/main.py", line 2, in run\n    send()\n  File "/app/tasks.py", line 9, in send\n  File "/usr/lib/python3.11/json/decoder.py", line 3, in decode\nValueError: x',
    "com.acme.Mail.send (Mail.java:12)":
      "E\n\tat java.util.List.get(List.java:4)\n\tat com.acme.Mail.send(Mail.java:12)",
    "fetch (node:internal/undici:5)": "E\n    at fetch (node:internal/undici:5:1)",
    "": "no frames",
  };
  for (const [location, stack] of Object.entries(stacks))
    assert.equal(summarizeError("q", { stack }).location, location);
});

test("numbers, ids and addresses do not change a fingerprint, but other words do", () => {
  const of = (message: string, type = "Error") =>
    summarizeError("q", { type, message }).fingerprint;
  const one = of("order 01890a5d-ac96-774b-bcce-b30209900000 of ada@example.org: 1.5 s");
  assert.equal(of("order cus_9x of bob@example.com: -20 s"), one);
  assert.notEqual(of("invoice 7 of bob@example.com: 2 s"), one);
  assert.notEqual(of("x", "TypeError"), of("x"));
});

test("status codes change a fingerprint, but other numbers of three digits do not", () => {
  const groupsOf = (text: string) => {
    const messages = ["404", "429", "500"].map((code) => text.replace("%", code));
    return new Set(messages.map((message) => summarizeError("q", { message }).fingerprint)).size;
  };
  for (const text of [
    "HTTP %",
    "HTTP/1.1 %",
    "status code %.",
    '{"statusCode":%}',
    "SMTP error: %",
  ])
    assert.equal(groupsOf(text), 3, text);
  for (const text of ["no user %", "HTTP 404 for order %", "code %17", "http://%.example"])
    assert.equal(groupsOf(text), 1, text);
});

test("workflows can be filtered and ordered by time, and show durations and errors", async () => {
  const api = await Api.start(4);
  const tasks = [
    { name: "cut", queue: "cut", payload: 1 },
    { name: "join", queue: "join", payload: 1, after: ["cut"] },
    { name: "send", queue: "send", payload: 1, after: ["join"] },
  ];
  await api.call("POST /workflows", { body: { id: "m-video", tasks } });
  const { id, leaseToken } = await api.call<ClaimedTask>("POST /tasks/claim", {
    body: { queues: ["cut"] },
  });
  await api.advance(250);
  await api.call("POST /tasks/:id/result", {
    params: { id },
    body: { state: "completed", leaseToken },
  });
  await api.fail("join", thrownAt(7), "no codec");
  for (const name of ["z-video", "a-audio", "k-video"]) {
    await api.advance(5);
    await api.call("POST /workflows", { body: { id: name, tasks } });
    if (name === "a-audio") await api.restart("clean");
  }

  const flow = await api.call<Type.Static<typeof workflowSchema>>("GET /workflows/:id", {
    params: { id: "m-video" },
  });
  const { startedAt = "", finishedAt = "" } = flow.tasks[0] ?? {};
  assert.equal(Date.parse(finishedAt) - Date.parse(startedAt), 250);
  assert.deepEqual(
    [flow.error, ...flow.tasks.map(({ error }) => error)],
    ["join: no codec", undefined, "no codec", "PREDECESSOR_FAILED"],
  );

  const list = async (filter: Record<string, string>) => {
    const ids: string[] = [];
    for (let after = {}; ;) {
      const query = { ...filter, ...after, limit: "1" };
      const page = await api.call<Type.Static<typeof workflowPageSchema>>("GET /workflows", {
        query,
      });
      ids.push(...page.workflows.map((one) => one.id.charAt(0)));
      if (page.cursor === undefined) return ids.join("");
      after = { cursor: page.cursor };
    }
  };
  assert.deepEqual(
    [await list({}), await list({ order: "newest" }), await list({ order: "oldest" })],
    ["akmz", "kazm", "mzak"],
  );
  assert.deepEqual(
    [await list({ state: "failed" }), await list({ text: "video", state: "active" })],
    ["m", "kz"],
  );
});

test("a search for workflows waits for the tenant's earlier list", async () => {
  const api = await Api.start();
  const { product } = api;
  const earlier = new AbortController();
  const running = product.services.admin.runAsList(specTenant, () => once(earlier.signal, "abort"));
  const search = product.send({ route: "GET /workflows", query: { text: "a" } }, specIdentity);
  await api.call("GET /workflows");
  await api.advance(100);
  assert.equal(search.response?.status, undefined);
  earlier.abort();
  await running;
  await product.loop.runUntil(() => search.response !== null);
  assert.equal(search.response?.status, 200);
});

test("steps are compared without their ids and rounds", () => {
  const groupsOf = (...steps: string[]) =>
    new Set(steps.map((step) => summarizeError("q", {}, step).fingerprint)).size;
  const uuid = "abcdefab-89a0-80ee-abcd-426c006b162d";
  const ids = [uuid, "ab123456", "abcdefab", "7", "ann.lee@example.org"];
  assert.equal(groupsOf(...ids.map((id) => `ship-${id}`)), 1);
  for (const name of ["a-7-%", "%_item_7", "%7", "%:a7f", "%.7", "% a7@example.org", "poll/7/%"]) {
    const ship = name.replace("%", "ship");
    assert.equal(groupsOf(ship, ship.replace("7", "81")), 1, name);
    assert.equal(groupsOf(ship, name.replace("%", "refund")), 2, name);
  }
});
