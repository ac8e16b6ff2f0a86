import assert from "node:assert/strict";
import dns from "node:dns";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, type RequestListener, type Server } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { syncBuiltinESMExports } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, beforeEach, describe, mock, test } from "node:test";
import { runCerts } from "../../../../src/cli/commands/certs.ts";
import type { CliSession } from "../../../../src/cli/session.ts";
import { createOutbound, type OutboundRequest } from "../../../../src/common/platform/outbound.ts";
import { createProxySelector, type ProxyVariables } from "../../../../src/common/platform/proxy.ts";
import { createClock, createTimers } from "../../../../src/common/platform/system.ts";
import { createAddressFilter } from "../../../../src/common/platform/webhook-addresses.ts";
import { ForwardProxy, listenLocally } from "../../../forward-proxy.ts";

describe("the proxy for a URL", () => {
  const proxyOf = (env: ProxyVariables, url: string) => createProxySelector(env)(new URL(url));

  test("depends on its scheme, and a lower-case variable takes precedence", () => {
    const env = { HTTP_PROXY: "plain:3128", HTTPS_PROXY: "https://upper", https_proxy: "" };
    assert.equal(proxyOf(env, "http://a.com")?.url.href, "http://plain:3128/");
    assert.equal(proxyOf(env, "https://a.com")?.url.href, "https://upper/");
    assert.equal(proxyOf({ ...env, https_proxy: "lower" }, "https://a.com")?.url.host, "lower");
    assert.equal(proxyOf({ HTTP_PROXY: "plain" }, "https://a.com"), null);
  });

  test("is none for loopback and for the entries of NO_PROXY", () => {
    const env = {
      HTTPS_PROXY: "proxy",
      NO_PROXY: "Example.com, .svc *.corp.net,port.org:8443,,10.0.0.0/8,bad/entry",
      no_proxy: "192.168.1.1,fd00::/8,[2001:db8::1]:8443",
    };
    const direct = `localhost 127.0.0.2 [::1] example.com a.b.example.com example.com. a.svc corp.net
      a.corp.net port.org:8443 10.9.8.7 192.168.1.1:444 [fd00::5] [2001:db8::1]:8443`;
    const proxied = "badexample.com example.com.au port.org 11.0.0.1 192.168.1.11 [2001:db8::1]";
    for (const host of direct.split(/\s+/u))
      assert.equal(proxyOf(env, `https://${host}`), null, host);
    for (const host of proxied.split(" ")) assert.ok(proxyOf(env, `https://${host}`), host);
    assert.equal(proxyOf({ ...env, NO_PROXY: "*" }, "https://a.org"), null);
  });

  test("is rejected without its value if the variable is invalid", () => {
    const message = "HTTP_PROXY must be an http or https URL, with percent-encoded credentials";
    for (const value of ["socks5://u:secret@p", "http://u:sec#ret@p", "http://u:12/secret@p"]) {
      assert.throws(() => proxyOf({ HTTP_PROXY: value }, "http://a.com"), { message });
    }
  });
});

describe("a request through a proxy", () => {
  const addresses: Readonly<Record<string, readonly string[]>> = {
    localhost: ["127.0.0.1"],
    "proxy.internal": ["127.0.0.1"],
    "public.example.com": ["93.184.216.34"],
    "mixed.example.com": ["93.184.216.34", "10.0.0.5"],
  };
  const pem = { cert: "", key: "", ca: "" };
  const ports = { plainPort: 0, tunnelPort: 0 };
  const servers: Server[] = [];
  let lookups: string[];
  let proxy: ForwardProxy;

  const echo: RequestListener = (request, response) => {
    const { host, authorization, "proxy-authorization": leaked } = request.headers;
    request.resume();
    response.end([host, request.url, authorization, leaked].filter(Boolean).join(" "));
  };

  before(async () => {
    const out = mkdtempSync(join(tmpdir(), "quorumq-outbound-"));
    const session = { effects: { clock: createClock() }, output: { print: () => undefined } };
    await runCerts(session as unknown as CliSession, ["a=*.example.com,2606:2800::1"], { out });
    const read = (name: string) => readFileSync(join(out, `${name}.pem`), "utf8");
    Object.assign(pem, { cert: read("a"), key: read("a-key"), ca: read("ca") });
    rmSync(out, { recursive: true });
    const [plain, secure] = [createServer(echo), createSecureServer(pem, echo)];
    servers.push(plain, secure);
    ports.plainPort = await listenLocally(plain);
    ports.tunnelPort = await listenLocally(secure);
  });
  after(() => {
    for (const server of servers) server.close().closeAllConnections();
  });

  beforeEach(async () => {
    proxy = await ForwardProxy.start({ ...ports, credentials: "user:p@ss" });
    lookups = [];
    mock.method(dns, "lookup", (host: string, _: unknown, done: (...args: unknown[]) => void) => {
      lookups.push(host);
      const found = addresses[host]?.map((address) => ({ address, family: 4 }));
      setImmediate(() => done(found ? null : new Error("ENOTFOUND"), found));
    });
    syncBuiltinESMExports();
  });
  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
    proxy.stop();
  });

  /** Returns a function that posts a webhook, and resolves with the response's body. */
  function client(url = `http://user:p%40ss@proxy.internal:${proxy.port}`, allow: string[] = []) {
    const outbound = createOutbound(createTimers(), { HTTP_PROXY: url, HTTPS_PROXY: url });
    const filter = createAddressFilter({ allow, allowsLoopback: false });
    return async (text: string, more: Partial<OutboundRequest> = {}): Promise<string> => {
      const target = new URL(text);
      const { body } = await outbound({
        method: "POST",
        url: target,
        headers: {},
        body: Buffer.from("{}"),
        ca: pem.ca,
        timeoutMs: 60_000,
        responseBytes: 1000,
        mayReach: (address) => filter(target.hostname, address),
        ...more,
      });
      return body.toString();
    };
  }

  test("is tunneled for https and forwarded for http, and only the proxy sees its credentials", async () => {
    const post = client();
    assert.equal(await post("https://public.example.com/a?b"), "public.example.com /a?b");
    assert.equal(await post("https://[2606:2800::1]:8443/"), "[2606:2800::1]:8443 /");
    const plain = await post("http://a:b@public.example.com:81/c?d#e");
    assert.equal(plain, "public.example.com:81 /c?d Basic YTpi");
    assert.deepEqual(proxy.requests, [
      "CONNECT public.example.com:443",
      "CONNECT [2606:2800::1]:8443",
      "POST http://public.example.com:81/c?d",
    ]);
    assert.equal(lookups.filter((host) => host === "public.example.com").length, 1);
  });

  test("verifies the server's certificate", async () => {
    await assert.rejects(client()("https://example.org/"), /does not match certificate/);
    await assert.rejects(client()("https://93.184.216.34/"), /does not match certificate/);
  });

  test("does not reach private addresses, or internal names that only the proxy resolves", async () => {
    const post = client();
    assert.equal(await post("http://unknown.example.com/"), "unknown.example.com /");
    const hosts = `10.0.0.1 169.254.169.254 [fd00::1] 2130706433 mixed.example.com wiki wiki.
      metadata.google.internal api.shop.svc.cluster.local. a.localdomain localhost:${proxy.port}
      proxy.internal:${proxy.port}`;
    for (const host of hosts.split(/\s+/u)) {
      await assert.rejects(post(`http://${host}/`), /webhooks may not call/, host);
      await assert.rejects(post(`https://${host}/`), /webhooks may not call/, host);
    }
    assert.deepEqual(proxy.requests, ["POST http://unknown.example.com/"]);
  });

  test("reaches the private hosts in webhooks.allow", async () => {
    const post = client(undefined, ["wiki", "10.0.0.0/24"]);
    for (const host of ["wiki", "10.0.0.1", "mixed.example.com"]) {
      assert.equal(await post(`http://${host}/`), `${host} /`);
    }
  });

  test("names the proxy's failure, without its address or credentials", async () => {
    const urls = ["https://public.example.com/", "http://public.example.com/"] as const;
    for (const url of urls) {
      const label = `the proxy in ${url.startsWith("https") ? "HTTPS" : "HTTP"}_PROXY`;
      await assert.rejects(client(`http://user:wrong@127.0.0.1:${proxy.port}`)(url), {
        message: `${label} refused the request with status 407: check its credentials`,
      });
      await assert.rejects(client("http://user:secret@127.0.0.1:1")(url), {
        message: `the connection to ${label} failed: ECONNREFUSED`,
      });
    }
    proxy.tunnelStatus = 403;
    await assert.rejects(client()(urls[0]), /HTTPS_PROXY refused the request with status 403$/);
    proxy.tunnelStatus = 0;
    await assert.rejects(client()(urls[0], { timeoutMs: 50 }), {
      message: "no response within 0.05 s through the proxy in HTTPS_PROXY",
    });
  });
});
