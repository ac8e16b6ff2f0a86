/** A codeQ topic on a real node: its policy applies to creates, claims and failed tasks. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { makeDirectory, startServer } from "./process.ts";

test("the policy of a topic is enforced", async () => {
  const directory = makeDirectory();
  const server = await startServer(directory.path);
  const send = async (method: string, path: string, body?: object) => {
    const response = await fetch(`${server.url}/v1/codeq${path}`, {
      method,
      ...(body && { headers: { "content-type": "application/json" }, body: JSON.stringify(body) }),
    });
    const text = await response.text();
    return { status: response.status, body: text === "" ? {} : JSON.parse(text) };
  };
  const topic = "/admin/topics/payments";
  const policy = {
    priorityTiers: [1, 3],
    maxAttempts: 1,
    deadLetterTopicRef: "payments-dlq",
    maxConsumers: 1,
  };
  assert.equal((await send("PUT", topic, policy)).status, 201);
  assert.deepEqual((await send("GET", topic)).body.policy, policy);
  const create = (priority: number) =>
    send("POST", "/tasks", { command: "payments", payload: { priority }, priority });
  const refused = await create(2);
  assert.deepEqual([refused.status, refused.body.code], [400, "invalid_argument"]);
  const made = await create(3);
  assert.equal(made.status, 202);
  await create(1);
  const claim = (command: string, waitSeconds = 0) =>
    send("POST", "/tasks/claim", { commands: [command], waitSeconds });
  const first = await claim("payments");
  assert.equal(first.body.id, made.body.id);
  assert.equal((await claim("payments")).status, 204, "one consumer at a time");
  assert.equal((await send("POST", `/tasks/${made.body.id}/nack`, {})).body.status, "dlq");
  const letter = await claim("payments-dlq", 5);
  assert.equal(letter.status, 200);
  assert.deepEqual(JSON.parse(letter.body.payload), { priority: 3 });
  assert.deepEqual(letter.body.tags, [made.body.id]);
  const second = await claim("payments", 5);
  const result = await send("POST", `/tasks/${second.body.id}/result`, {
    status: "FAILED",
    error: "no",
  });
  assert.equal(result.status, 200);
  const stats = await send("GET", "/admin/queues/payments");
  assert.equal(stats.body.dlq, 1, "a permanent failure is not in codeQ's dead-letter queue");
  await create(1);
  const third = await claim("payments", 5);
  await send("POST", `/tasks/${third.body.id}/nack`, {});
  assert.deepEqual((await claim("payments-dlq", 5)).body.tags, [third.body.id], "nor is it copied");
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});
