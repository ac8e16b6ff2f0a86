import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { QuorumQError } from "../../../../src/clients/typescript/index.ts";
import { httpClient } from "../../../http-client.ts";
import { closeServers, codeIs, deadUrl, json, listen, taskBody, taskId } from "./http-server.ts";
import { ManualEffects } from "./manual-effects.ts";

const id = taskId;
const task = taskBody;

afterEach(closeServers);

test("a task is read with the token", async () => {
  const node = await listen((_, response) => json(response, 200, task));
  const found = await httpClient(node.url, { token: "t" }).tasks.get(id);
  assert.deepEqual([found.id, found.queue, found.payload], [id, "mail", { to: "a" }]);
  const [{ path, authorization } = {}] = node.seen;
  assert.deepEqual([path, authorization], [`/v1/tasks/${id}`, "Bearer t"]);
});

test("a result is null until the task has finished", async () => {
  const result = { taskId: id, state: "completed", result: 7, finishedAt: task.createdAt };
  const bodies = [
    { task, result: null },
    { task, result },
  ];
  const node = await listen((_, response) => json(response, 200, bodies.shift()));
  const client = httpClient(node.url);
  assert.equal((await client.tasks.getResult(id)).result, null);
  assert.equal((await client.tasks.getResult(id, { waitSeconds: 5 })).result?.result, 7);
  assert.equal(node.seen[1]?.path, `/v1/tasks/${id}/result?waitSeconds=5`);
});

test("a long poll that a stopping node cuts short is resumed", async () => {
  const result = { taskId: id, state: "completed", finishedAt: task.createdAt };
  const bodies = [
    { task, result: null },
    { task, result },
  ];
  const node = await listen((_, response) => json(response, 200, bodies.shift()));
  const client = httpClient(node.url);
  const fetched = await client.tasks.getResult(id, { waitSeconds: 60 });
  assert.equal(fetched.result?.state, "completed");
  assert.match(node.seen[1]?.path ?? "", /waitSeconds=5[0-9]$/u);
});

test("the error has the code from the response body, and the request is not retried", async () => {
  const node = await listen((_, response) =>
    json(response, 409, { error: "it has ended", code: "already_settled" }),
  );
  const call = httpClient(node.url).tasks.cancel(id);
  await assert.rejects(call, codeIs("already_settled"));
  assert.equal(node.seen.length, 1);
});

test("a redirect to a member is followed with the token; one to another host is not followed", async () => {
  const other = await listen((_, response) => json(response, 200, task));
  const nodes: unknown[] = [];
  const first = await listen((request, response) => {
    if (request.url === "/cluster/nodes") json(response, 200, { nodes, leader: null });
    else json(response, 307, {}, { location: `${other.url}${request.url}` });
  });
  const client = httpClient(first.url, { token: "t", timeoutMs: 500 });
  await assert.rejects(client.tasks.cancel(id), /is not a member of the cluster/u);
  assert.equal(other.seen.length, 0);
  nodes.push({ id: "n2", http: other.url });
  await client.tasks.cancel(id);
  assert.deepEqual(
    other.seen.map((seen) => [seen.path.split("/").at(-1), seen.authorization]),
    [
      ["livez", undefined],
      ["cancel", "Bearer t"],
    ],
  );
});

test("a redirect to an unreachable leader is ignored, and the endpoints are tried", async () => {
  const gone = await deadUrl();
  const follower = await listen((request, response) =>
    json(response, 307, { code: "not_leader" }, { location: `${gone}${request.url}` }),
  );
  const leader = await listen((_, response) => json(response, 200, task));
  const client = httpClient([follower.url, leader.url]);
  await client.tasks.cancel(id);
  assert.deepEqual([follower.seen.length > 0, leader.seen.length], [true, 1]);
});

test("an endless response is canceled and not retried indefinitely", async () => {
  let sent = 0;
  const piece = Buffer.alloc(1024 * 1024, " ");
  const node = await listen((_, response) => {
    const more = (): void => {
      while (!response.destroyed && response.write(piece)) sent++;
    };
    response.writeHead(200).on("drain", more);
    more();
  });
  const call = httpClient(node.url).tasks.get(id);
  await assert.rejects(call, codeIs("internal"));
  assert.ok(node.seen.length <= 2 && sent < 200, `${sent} MiB in ${node.seen.length} responders`);
});

test("the error names the unreachable address and the reason", async () => {
  const gone = await deadUrl();
  const call = httpClient(gone, { timeoutMs: 200 }).tasks.get(id);
  await assert.rejects(call, (error) => {
    return (
      error instanceof QuorumQError && error.message.includes(`${gone} did not respond: connect`)
    );
  });
});

test("at most three redirects are followed", async () => {
  const node = await listen((request, response) =>
    json(response, 307, { error: "not leader", code: "not_leader" }, { location: request.url }),
  );
  // The first backoff is also the last: it moves the clock past the deadline.
  const effects = new ManualEffects();
  const { after } = effects.timers;
  effects.timers.after = (delayMs, callback) => {
    const timer = after(delayMs, callback);
    if (delayMs < 1_000) setImmediate(() => effects.advance(30_000));
    return timer;
  };
  const call = httpClient(node.url, { effects }).tasks.cancel(id);
  await assert.rejects(call, (error) => {
    assert.ok(codeIs("timeout")(error));
    return error instanceof QuorumQError && codeIs("not_leader")(error.cause);
  });
  assert.equal(node.seen.length, 4);
});

test("the client skips a node without a leader, and a dead one", async () => {
  const gone = await deadUrl();
  const waiting = await listen((_, response) =>
    json(response, 503, { error: "election", code: "no_leader" }),
  );
  const good = await listen((_, response) => json(response, 200, task));
  const endpoints = [gone, waiting.url, good.url];
  assert.equal((await httpClient(endpoints).tasks.get(id)).id, id);
});

test("a node that never responds causes a timeout", async () => {
  const node = await listen(() => undefined);
  const call = httpClient(node.url, { timeoutMs: 50 }).tasks.get(id);
  await assert.rejects(call, codeIs("timeout"));
});

test("an invalid URL is rejected", () => {
  assert.throws(() => httpClient("127.0.0.1:8080"), codeIs("invalid_argument"));
});

test("a failed leadership transfer is not retried, because writes pause during each attempt", async () => {
  const node = await listen((_, response) =>
    json(response, 408, { error: "n2 did not take over; n1 leads on", code: "timeout" }),
  );
  const call = httpClient(node.url).cluster.transferLeader({ to: "n2" });
  await assert.rejects(call, codeIs("timeout"));
  assert.equal(node.seen.length, 1);
});

test("unknown options are rejected before anything is sent", async () => {
  const node = await listen((_, response) => json(response, 200, task));
  const client = httpClient(node.url);
  const wrong = { delay: 5 } as object;
  const named = { code: "invalid_argument", message: /\bdelay: unknown option; use/u };
  const item = { queue: "mail", payload: 1, ...wrong };
  await assert.rejects(client.tasks.enqueue("mail", 1, wrong), named);
  await assert.rejects(client.tasks.enqueueMany([item]), named);
  await assert.rejects(client.tasks.enqueue("mail", 1, { uniqueKey: "a", ...wrong }), named);
  await assert.rejects(client.workflows.create({ tasks: { a: item } }), named);
  const schedule = (more: object) =>
    client.schedules.set("a", { queue: "mail", payload: 1 }, { everySeconds: 1, ...more });
  await assert.rejects(schedule(wrong), /delay: unknown option/u);
  await assert.rejects(schedule({ tz: "Asia/Tokyo" }), /tz: unknown option; use timeZone/u);
  await assert.rejects(schedule({ uniqueKey: "a" }), /uniqueKey: unknown option/u);
  const ship = { queue: "ship", payload: 1, dependsOn: ["pay"] };
  await assert.rejects(
    client.workflows.create({ tasks: { ship } }),
    /dependsOn: unknown option; use after/u,
  );
  const endpoints = "http://user:secret@127.0.0.1:8080";
  assert.throws(() => httpClient(endpoints), codeIs("invalid_argument"));
  assert.equal(node.seen.length, 0);
});

test("settings that arrive without an ETag are not overwritten", async () => {
  const node = await listen((_, response) => json(response, 200, { queue: "mail" }));
  const updated = httpClient(node.url).queues.update("mail", () => ({ maxAttempts: 2 }));
  await assert.rejects(updated, { code: "internal", message: /no ETag/ });
  assert.equal(node.seen.length, 1);
});
