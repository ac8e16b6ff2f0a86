import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { createOutbound } from "../../../../../src/common/platform/outbound.ts";
import { createTimers } from "../../../../../src/common/platform/system.ts";
import { createAddressFilter } from "../../../../../src/common/platform/webhook-addresses.ts";
import { parseConfig } from "../../../../../src/server/config/config.ts";
import { secretsOf } from "../../../../../src/server/features/webhooks/delivery/secrets.ts";
import { signatureOf } from "../../../../../src/server/features/webhooks/delivery/signature.ts";

describe("signatures", () => {
  const body = Buffer.from('{"test": 2432232314}');
  const call = { id: "msg_p5jXN8AQM9LWM0D4loKWxJek", seconds: 1614265330, body };
  const none = { own: [], shared: [] };
  const codeqOf = (secret: string) =>
    createHmac("sha256", secret).update(`1614265330.${body}`).digest("hex");

  test("follow the Standard Webhooks and codeQ formats", () => {
    // The example from the specification.
    const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const headers = signatureOf({ ...none, own: [secret] }, call);
    assert.equal(headers["webhook-signature"], "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    assert.equal(headers["x-codeq-signature"], codeqOf(secret));
    assert.deepEqual(Object.keys(signatureOf(none, call)), ["webhook-id", "webhook-timestamp"]);
  });

  test("use the decoded key of a secret of codeQ that lacks its padding", () => {
    const padded = "QbfE2M9cSxCIp1xc/8+CmB1Pe2ZAWTPYkq6uk4V4GQM=";
    const files = { read: () => "", mode: () => 0o600, exists: () => false };
    const signatureWith = (env: Record<string, string>) => {
      const { secret } = parseConfig({ argv: [], env, files }).config.webhooks;
      return signatureOf({ ...none, shared: [secret] }, call)["webhook-signature"];
    };
    assert.equal(
      signatureWith({ WEBHOOK_HMAC_SECRET: padded.slice(0, -1) }),
      signatureWith({ QUORUMQ_WEBHOOKS_SECRET: padded }),
    );
  });

  test("use per-tenant secrets, including the previous ones", () => {
    const configured = { secret: "new", previousSecret: "old" };
    const [acme, other] = ["acme", "other"].map((tenant) => secretsOf(configured, tenant));
    assert.ok(acme && other);
    assert.equal(new Set([...acme.own, ...other.own]).size, 4);
    // Padded, because the Go library rejects a secret without padding.
    for (const secret of acme.own) assert.match(secret, /^whsec_[A-Za-z0-9+/]{43}=$/u);
    const headers = signatureOf(acme, call);
    const each = acme.own.map((own) => signatureOf({ ...none, own: [own] }, call));
    const signatures = each.map((one) => one["webhook-signature"]);
    assert.deepEqual(headers["webhook-signature"]?.split(" "), signatures);
    assert.equal(headers["x-codeq-signature"], codeqOf(acme.own[0] as string));
    assert.deepEqual(secretsOf({ secret: "", previousSecret: "" }, "acme"), none);
  });

  test("include a tenant's rotated secret for one more day", () => {
    const configured = { secret: "new", previousSecret: "" };
    const [first] = secretsOf(configured, "acme").own;
    const day = constants.webhookSecretMs;
    const { own } = secretsOf(configured, "acme", [1, 1_000], 999 + day);
    assert.deepEqual([own.length, own[1]], [2, first]);
    assert.deepEqual(secretsOf(configured, "acme", [1, 1_000], 1_000 + day).own, [own[0]]);
  });

  test("of the default tenant can be verified with the configured secret", () => {
    const secrets = secretsOf({ secret: "new", previousSecret: "" }, "default");
    const headers = signatureOf(secrets, call);
    assert.equal(headers["x-codeq-signature"], codeqOf("new"));
    assert.equal(headers["webhook-signature"]?.split(" ").length, 2);
    assert.ok(!secrets.own.includes("new"));
  });
});

test("5.1-27: private network addresses are blocked unless allowed", () => {
  const reach = createAddressFilter({
    allow: ["10.1.0.0/16", "hooks.internal"],
    allowsLoopback: false,
  });
  const blocked = [
    "127.0.0.1",
    "10.2.0.1",
    "169.254.169.254",
    "192.168.1.1",
    "100.64.0.1",
    "0.0.0.0",
    "::1",
    "::",
    "::ffff:10.2.0.1",
    "::ffff:7f00:1",
    "64:ff9b::a00:1",
    "::a9fe:a9fe",
    "fd00::1",
    "fe80::1",
    "168.63.129.16",
    "::ffff:0:a00:1",
  ];
  for (const name of ["a.internal..", "a...", "metadata.goog", "METADATA.goog."]) {
    assert.equal(reach(name, null), false, name);
  }
  for (const name of ["example.com.", "pki.goog"]) assert.equal(reach(name, null), true, name);
  for (const address of blocked) assert.equal(reach("h", address), false, address);
  for (const address of ["93.184.216.34", "2606:2800::1", "10.1.2.3", "::ffff:10.1.2.3"]) {
    assert.equal(reach("h", address), true, address);
  }
  assert.equal(reach("HOOKS.internal", "10.2.0.1"), true);
  assert.equal(createAddressFilter({ allow: ["*"], allowsLoopback: false })("h", "10.0.0.1"), true);
  assert.equal(createAddressFilter({ allow: [], allowsLoopback: true })("h", "127.0.0.1"), true);
});

test("requests go only to allowed addresses, follow no redirects and time out", async (t) => {
  const server = createServer((request, response) => {
    if (request.url === "/slow") return;
    if (request.url === "/large") response.end(Buffer.alloc(100_000));
    else response.writeHead(302, { location: "/other" }).end();
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  t.after(() => server.close().closeAllConnections());
  const { port } = server.address() as AddressInfo;
  const outbound = createOutbound(createTimers(), {});
  const checked: (string | null)[] = [];
  const post = (url: string, isAllowed = true) =>
    outbound({
      method: "POST",
      url: new URL(url),
      headers: {},
      body: Buffer.from("{}"),
      timeoutMs: url.endsWith("/slow") ? 200 : 60_000,
      responseBytes: 1000,
      mayReach(address) {
        checked.push(address);
        return isAllowed;
      },
    });
  assert.equal((await post(`http://localhost:${port}/`)).status, 302);
  const large = await post(`http://127.0.0.1:${port}/large`);
  assert.deepEqual([large.body.length, large.isComplete], [1000, false]);
  await assert.rejects(post(`http://127.0.0.1:${port}/slow`), /no response within 0\.2 s/);
  await assert.rejects(post(`http://127.0.0.1:${port}/`, false), /127\.0\.0\.1: webhooks may not/);
  await assert.rejects(
    createOutbound(createTimers())({
      method: "GET",
      url: new URL(`http://localhost:${port}/`),
      headers: {},
      timeoutMs: 60_000,
      responseBytes: 1,
      mayReach: () => false,
    }),
    /localhost \(.*\): webhooks may not/,
  );
  assert.ok(checked.includes("127.0.0.1"));
});
