/** codeQ's topics: the responses, and the queue settings and limits that a policy produces. */
import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import type { TopicSettings } from "../../../../../src/common/base/topics.ts";
import { assertRejected, closeAll, type Harness, startHttp } from "./harness.ts";

const path = "/v1/codeq/admin/topics/payments-events";
const policy = {
  priorityTiers: [5, 1, 10],
  maxAttempts: 5,
  deadLetterTopicRef: "payments-events-dlq",
  retentionSeconds: 604_800,
  maxConsumers: 20,
};

let http: Harness;
let settings: TopicSettings;

beforeEach(async () => {
  http = await startHttp();
  settings = { backoffSeconds: 3, limits: ["stripe"] };
  http.admin.queueSettings = async () => settings;
  http.admin.setQueue = async (_tenant, _queue, given) => {
    settings = given;
  };
});
after(closeAll);

test("a topic is its queue's settings, and has a version", async () => {
  assertRejected(await http.get(path), 404, "not_found");
  const made = await http.send("PUT", path, policy);
  assert.equal(made.status, 201, made.text);
  const { createdAt, updatedAt, ...rest } = made.body;
  assert.equal(createdAt, updatedAt);
  assert.deepEqual(rest, {
    topicId: "default.payments-events",
    tenantId: "default",
    topicName: "payments-events",
    policy: { ...policy, priorityTiers: [1, 5, 10] },
    version: 1,
  });
  const { topic, ...own } = settings;
  assert.equal(topic?.[0], 1);
  assert.deepEqual(own, {
    backoffSeconds: 3,
    priorities: [1, 5, 9],
    maxAttempts: 5,
    deadLetterQueue: "payments-events-dlq",
    doneRetentionSeconds: 604_800,
    failedRetentionSeconds: 604_800,
    limits: ["stripe", "topic:payments-events"],
  });
  assert.deepEqual(http.limits.sets.get("topic:payments-events"), { concurrency: 20 });
  assert.deepEqual((await http.get(path)).body, made.body);
});

test("an identical policy changes nothing, and a different one increments the version", async () => {
  await http.send("PUT", path, policy);
  const before = settings;
  const again = await http.send("PUT", path, { ...policy, priorityTiers: [10, 5, 1] });
  assert.deepEqual([again.status, again.body["version"]], [200, 1]);
  assert.equal(settings, before);
  const { maxConsumers, retentionSeconds, ...less } = policy;
  const other = await http.send("PUT", path, less);
  assert.deepEqual([other.status, other.body["version"]], [200, 2]);
  assert.deepEqual(settings.limits, ["stripe"]);
  assert.ok(!http.limits.sets.has("topic:payments-events"));
  assert.deepEqual((await http.get(path)).body["policy"], { ...less, priorityTiers: [1, 5, 10] });
});

test("deleting a topic keeps the settings that its policy does not control", async () => {
  await http.send("PUT", path, policy);
  const unmeant = await http.send("DELETE", path);
  assertRejected(unmeant, 400, "invalid_argument", "deletionPolicy");
  assert.equal((await http.send("DELETE", `${path}?deletionPolicy=Delete`)).status, 204);
  assert.deepEqual(settings, { backoffSeconds: 3, limits: ["stripe"], topic: [0, 0, 0, []] });
  settings = { backoffSeconds: 3 };
  assert.equal((await http.send("DELETE", `${path}?deletionPolicy=Delete`)).status, 204);
});

test("an invalid policy gets codeQ's status and names the field", async () => {
  const wrong: readonly [object, string][] = [
    [{ priorityTiers: [] }, "priorityTiers"],
    [{ priorityTiers: [11] }, "priorityTiers"],
    [{ priorityTiers: [1, 1] }, "priorityTiers"],
    [{ maxAttempts: 101 }, "maxAttempts"],
    [{ deadLetterTopicRef: "No_Label" }, "deadLetterTopicRef"],
    [{ deadLetterTopicRef: "payments-events" }, "deadLetterTopicRef"],
    [{ retentionSeconds: -1 }, "retentionSeconds"],
    [{ maxConsumers: 10_001 }, "maxConsumers"],
  ];
  for (const [change, field] of wrong) {
    const response = await http.send("PUT", path, { ...policy, ...change });
    assertRejected(response, 422, "invalid_argument", field);
  }
  const text = await http.send("PUT", path, { ...policy, maxAttempts: "5" });
  assertRejected(text, 400, "invalid_argument", "maxAttempts");
  const other = "/v1/codeq/admin/topics/GENERATE_MASTER";
  assertRejected(await http.send("PUT", other, policy), 422, "invalid_argument", "topicName");
});
