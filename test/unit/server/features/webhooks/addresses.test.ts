import assert from "node:assert/strict";
import { test } from "node:test";
import { createWebhookUrlCheck } from "../../../../../src/common/platform/webhook-addresses.ts";

const check = createWebhookUrlCheck({ allow: [], allowsLoopback: false });
const urlsOf = (hosts: string) => hosts.split(/\s+/u).map((host) => `http://${host}/path`);

test("a URL with any spelling of a private address is found without a lookup", () => {
  const hosts = `10.0.0.1 10.0.0.1.:81 10.1 167772161 0xa000001 012.0.0.1 %31%30.0.0.1 0 127.1
    169.254.169.254 example.com@10.0.0.1 a@b@10.0.0.1 10.0.0.1\\@example.com /10.0.0.1 \\10.0.0.1
    10.0.0.1#@example.com 10.0.0.1?@example.com [::1] [::] [0:0:0:0:0:0:0:1] [FD00::1]:8443
    [::ffff:10.0.0.1] [::ffff:a00:1] [64:ff9b::a00:1] localhost LocalHost.:81 app.localhost`;
  for (const url of urlsOf(hosts)) assert.match(check(url) ?? "", /webhooks\.allow/u, url);
});

test("a URL that no request can be sent to is invalid", () => {
  for (const url of urlsOf("[ a:65536 a:0 a:b 256.0.0.1 %:%@a a%20b ? [fe80::1%25eth0]")) {
    assert.equal(check(url), "is not a valid URL", url);
  }
});

test("public addresses and all other names are accepted", () => {
  const hosts = `93.184.216.34 [2606:2800::1] example.com 10.0.0.1@example.com example.com/10.0.0.1
    10.0.0.1.example.com localhost.example.com notlocalhost hooks.internal`;
  for (const url of urlsOf(hosts)) assert.equal(check(url), null, url);
});

test("the URLs that webhooks.allow or a loopback-only node permits are accepted", () => {
  const accepted = (allow: string[], allowsLoopback = false) => {
    const own = createWebhookUrlCheck({ allow, allowsLoopback });
    return ["10.1.2.3", "10.2.0.1", "localhost", "127.0.0.1", "[::1]"]
      .filter((host) => own(`https://${host}`) === null)
      .join(" ");
  };
  assert.equal(accepted(["10.1.0.0/16"]), "10.1.2.3");
  assert.equal(accepted(["localhost"]), "localhost");
  assert.equal(accepted(["::1"]), "localhost [::1]");
  assert.equal(accepted([], true), "localhost 127.0.0.1 [::1]");
  assert.equal(accepted(["*"]), "10.1.2.3 10.2.0.1 localhost 127.0.0.1 [::1]");
});
