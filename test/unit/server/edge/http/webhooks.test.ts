/** The HTTP routes of webhook secrets and subscriptions. */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { WebhookQueueSettings } from "../../../../../src/common/base/webhook-secrets.ts";
import { sha256OfToken } from "../../../../../src/server/auth/token-entries.ts";
import { assertRejected, closeAll, startHttp } from "./harness.ts";

after(closeAll);

test("an admin reads the tenant's secret, unless the token is restricted to some queues", async () => {
  const entry = (token: string, tenant: string, queues: readonly string[] | null) =>
    ({
      sha256: sha256OfToken(token),
      subject: token,
      tenant,
      roles: ["admin"],
      scopes: null,
      queues,
    }) as const;
  const http = await startHttp({
    tokens: [entry("a", "acme", null), entry("b", "other", null), entry("c", "acme", ["mail"])],
    webhookSecrets: (tenant, turn) => [`new-${tenant}`, `old-${turn?.[0]}`],
  });
  http.admin.queueSettings = async () =>
    ({ maxAttempts: 7, secretGeneration: [4, 9] }) as WebhookQueueSettings;
  const read = (token: string) =>
    http.get("/v1/webhooks/secret", { authorization: `Bearer ${token}` });
  assert.deepEqual((await read("a")).body, { secret: "new-acme", previousSecret: "old-4" });
  const other = await read("b");
  assert.equal(other.body["secret"], "new-other");
  assert.equal(other.headers.get("cache-control"), "no-store");
  assertRejected(await read("c"), 403, "permission_denied");
  const rotate = { authorization: "Bearer a" };
  const rotated = await http.post("/v1/webhooks/secret/rotate", undefined, rotate);
  assert.equal(rotated.body["previousSecret"], "old-5");
  const [, tenant, queue, settings] = http.admin.calls.at(-1) ?? [];
  const { secretGeneration, ...others } = settings as WebhookQueueSettings;
  assert.deepEqual(
    [tenant, queue, others, secretGeneration?.[0]],
    ["$", "acme", { maxAttempts: 7 }, 5],
  );
  assert.ok(!http.logLines.join().includes("new-"), "no secret in the log");
});

test("without a configured secret there is none to read", async () => {
  const http = await startHttp();
  assertRejected(await http.get("/v1/webhooks/secret"), 404, "not_found");
});

test("a worker subscribes as with codeQ, and its numbers are clamped", async () => {
  const http = await startHttp();
  const path = "/v1/codeq/workers/subscriptions";
  const made = await http.post(path, { callbackUrl: "http://a.example/x", ttlSeconds: 1e9 });
  assert.equal(made.status, 200, made.text);
  const { subscriptionId, expiresAt } = made.body as Readonly<Record<string, string>>;
  assert.equal(expiresAt, "2026-09-21T14:13:20.000Z");
  const standard = { mode: "fanout", group: "", intervalMs: 0 };
  const queues = ["GENERATE_MASTER", "GENERATE_CREATIVE"];
  const terms = { url: "http://a.example/x", queues, ...standard };
  assert.deepEqual(http.subscriptions.at(-1), ["default", subscriptionId, terms, 86_400_000]);
  assert.equal((await http.post(`${path}/${subscriptionId}/heartbeat`)).status, 200);
  assert.deepEqual(http.subscriptions.at(-1), ["default", subscriptionId, null, 300_000]);
  assert.equal(
    (await http.send("DELETE", `/v1/workers/subscriptions/${subscriptionId}`)).status,
    200,
  );
  assert.deepEqual(http.subscriptions.at(-1), ["default", subscriptionId, null, 0]);
  assertRejected(await http.post(`${path}/x/heartbeat`), 404, "not_found");
});

test("an unusable subscription is rejected", async () => {
  const http = await startHttp();
  const good = { callbackUrl: "http://a.example/", queues: ["mail"] };
  const wrong: readonly [object, string][] = [
    [{ callbackUrl: "ftp://a.example/" }, "callbackUrl"],
    [{ callbackUrl: "http://[/" }, "callbackUrl"],
    [{ queues: [] }, "queues"],
    [{ queues: ["no name"] }, "queues[0]"],
    [{ deliveryMode: "group" }, "groupId"],
    [{ minIntervalSeconds: 0 }, "minIntervalSeconds"],
  ];
  for (const [change, field] of wrong) {
    const response = await http.post("/v1/workers/subscriptions", { ...good, ...change });
    assertRejected(response, 400, "invalid_argument", field);
  }
});
