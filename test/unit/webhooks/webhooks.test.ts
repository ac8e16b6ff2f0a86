import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { beforeEach, describe, test } from "node:test";
import { constants } from "../../../src/base/constants/index.ts";
import type { Logger, Metrics } from "../../../src/base/effects.ts";
import type { Grant } from "../../../src/base/task/grant.ts";
import { encodeMetadata } from "../../../src/base/task/metadata.ts";
import { WebhookDispatcher } from "../../../src/features/webhooks/delivery/dispatcher.ts";
import { secretsOf } from "../../../src/features/webhooks/delivery/secrets.ts";
import { WebhookSender } from "../../../src/features/webhooks/delivery/sender.ts";
import { signatureOf } from "../../../src/features/webhooks/delivery/signature.ts";
import {
  createOutbound,
  type OutboundClient,
  type OutboundRequest,
} from "../../../src/platform/outbound.ts";
import { createTimers } from "../../../src/platform/system.ts";
import { createAddressFilter } from "../../../src/platform/webhook-addresses.ts";
import type { ClaimOutcome, ClaimRequest, SettleBatch } from "../../../src/router/router.ts";

const none = () => undefined;
const logger: Logger = { debug: none, info: none, warn: none, error: none, child: () => logger };
const metrics = { counter: () => ({ add: none }) } as unknown as Metrics;

interface Sent {
  readonly request: OutboundRequest;
  respond(status: number, headers?: Readonly<Record<string, string>>): Promise<void>;
  fail(): Promise<void>;
}

let claims: { readonly request: ClaimRequest; readonly done: (outcome: ClaimOutcome) => void }[];
let settled: string[];
let sent: Sent[];
let delays: { readonly ms: number; readonly run: () => void }[];
let caller: WebhookDispatcher;

const nextIteration = () => new Promise<void>((resolve) => setImmediate(resolve));

function batch(): SettleBatch {
  const record =
    (what: string) =>
    (id: Uint8Array, _at: number, _token: number, ...more: readonly unknown[]) =>
      void settled.push([what, id[0], ...more.filter((one) => one !== null)].join(" "));
  const ops = ["complete", "fail", "nack", "postpone", "release"].map((op) => [op, record(op)]);
  return { ...Object.fromEntries(ops), send: none } as unknown as SettleBatch;
}

/** Holds each request until the test responds to it. */
const outbound: OutboundClient = (request) =>
  new Promise((resolve, reject) => {
    sent.push({
      request,
      respond(status, headers = {}) {
        resolve({ status, headers, body: Buffer.alloc(0), isComplete: true });
        return nextIteration();
      },
      fail() {
        reject(new Error("silence"));
        return nextIteration();
      },
    });
  });

const sender = new WebhookSender(
  { outbound, clock: { wallMs: () => 1_790_000_000_000 }, metrics },
  {
    version: "1",
    secretsOf: (tenant) => ({ own: [`s-${tenant}`], shared: [] }),
    mayReach: () => true,
  },
);

beforeEach(() => {
  [claims, settled, sent, delays] = [[], [], [], []];
  caller = new WebhookDispatcher(
    {
      router: {
        claim(request, done) {
          claims.push({ request, done });
          return { cancel: none };
        },
        settleBatch: batch,
      },
      sender,
      timers: {
        after(ms, run) {
          const one = { ms, run };
          delays.push(one);
          return { cancel: () => void delays.splice(delays.indexOf(one), 1) };
        },
        soon: (run) => void setImmediate(run),
      },
      logger,
    },
    { nodeId: "n1" },
  );
  caller.start();
});

/**
 * Grants one delivery per URL to the pending claim. The first byte of each id is its number, from
 * 1.
 */
function grantDeliveries(...urls: readonly string[]): void {
  const payloads = Buffer.from('{"a":1}');
  const count = urls.length;
  const ids = Buffer.alloc(16 * count);
  for (let i = 0; i < count; i++) ids[16 * i] = i + 1;
  const grant = {
    queue: "acme",
    leaseToken: 7,
    count,
    ids,
    payloads: payloads,
    payloadFrom: new Uint32Array(count),
    payloadTo: new Uint32Array(count).fill(payloads.length),
    metadata: urls.map((webhook) => encodeMetadata({ webhook })),
  } as unknown as Grant;
  claims.shift()?.done({ kind: "granted", grants: [grant], count });
}

describe("webhook deliveries", () => {
  test("are signed, and settled according to the receiver's response", async () => {
    grantDeliveries("http://a/x?y", "http://b", "http://c", "http://d", "http://[");
    assert.equal(sent[0]?.request.url.href, "http://a/x?y");
    const headers = sent[0]?.request.headers ?? {};
    assert.equal(headers["x-codeq-timestamp"], "1790000000");
    const ofTenant = createHmac("sha256", "s-acme").update('1790000000.{"a":1}').digest("hex");
    assert.equal(headers["x-codeq-signature"], ofTenant);
    await sent[0]?.respond(204);
    await sent[1]?.respond(500);
    await sent[2]?.respond(503, { "retry-after": "20" });
    await sent[3]?.fail();
    await nextIteration();
    assert.deepEqual(settled, [
      "fail 5 the webhook is not a valid URL",
      "complete 1",
      "nack 2 -1 answered 500",
      "nack 3 20000 answered 503",
      "nack 4 -1 silence",
    ]);
  });

  test("wait until the date in Retry-After, by the receiver's clock and for an hour at most", async () => {
    const at = (seconds: number) => new Date(1_790_000_000_000 + seconds * 1000).toUTCString();
    grantDeliveries("http://a", "http://b", "http://c", "http://d");
    await sent[0]?.respond(429, { "retry-after": at(90) });
    await sent[1]?.respond(503, { "retry-after": at(-470), date: at(-500) });
    await sent[2]?.respond(503, { "retry-after": at(86_400) });
    await sent[3]?.respond(503, { "retry-after": at(-1) });
    await nextIteration();
    assert.deepEqual(settled, [
      "nack 1 90000 answered 429",
      "nack 2 30000 answered 503",
      "nack 3 3600000 answered 503",
      "nack 4 -1 answered 503",
    ]);
  });

  test("to a slow receiver are postponed while others proceed", async () => {
    const slow = Array<string>(2 * constants.webhookReceiverCalls).fill("http://slow/");
    grantDeliveries(...slow);
    assert.equal(sent.length, constants.webhookReceiverCalls);
    grantDeliveries("http://slow/", "http://quick/");
    await nextIteration();
    assert.equal(sent.at(-1)?.request.url.host, "quick");
    assert.deepEqual(settled, [`postpone 1 ${constants.webhookDeferMs} `]);
    // Only deliveries for the slow receiver remain, so the next claim is delayed and small.
    grantDeliveries("http://slow/");
    assert.equal(claims.length, 0);
    delays.find(({ ms }) => ms === constants.webhookProbeMs)?.run();
    assert.equal(claims[0]?.request.count, constants.webhookProbe);
  });

  test("to a receiver that keeps timing out are still attempted", async () => {
    grantDeliveries(...Array<string>(constants.webhookReceiverCalls).fill("http://slow/"));
    for (const one of sent.splice(0)) await one.fail();
    grantDeliveries(...Array<string>(3).fill("http://slow/"));
    assert.ok(sent.length >= 1);
  });

  test("are released on shutdown if queued, and finish if in flight", async () => {
    grantDeliveries(...Array<string>(constants.webhookReceiverCalls + 1).fill("http://a/"));
    const stopped = caller.stop();
    for (const one of sent) await one.respond(200);
    await stopped;
    await nextIteration();
    assert.equal(settled.filter((text) => text.startsWith("release")).length, 1);
    assert.equal(settled.filter((text) => text.startsWith("complete")).length, sent.length);
  });
});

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
