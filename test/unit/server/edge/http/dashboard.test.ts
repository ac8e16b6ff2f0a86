/** Serving the dashboard: access, encodings and security headers. */
import assert from "node:assert/strict";
import { after, describe, test } from "node:test";
import { gunzipSync, gzipSync } from "node:zlib";
import { closeAll, startHttp } from "./harness.ts";

const page = "<!doctype html><title>QuorumQ</title>";
const script = "console.log(1)";
const plain: Readonly<Record<string, string>> = { "index.html": page, "main-AB12.js": script };
const dashboard = {
  read: (name: string, coding: string) => {
    const text = plain[name];
    if (text === undefined || coding === "br") return Promise.resolve(null);
    return Promise.resolve(coding === "gzip" ? gzipSync(text) : Buffer.from(text));
  },
};
const html = { accept: "text/html,application/xhtml+xml" };

after(closeAll);

describe("dashboard", () => {
  test("a browser gets the page at /, a program gets a plain 404", async () => {
    const http = await startHttp({ dashboard });
    const response = await http.get("/", html);
    assert.equal(response.status, 200);
    assert.equal(response.text, page);
    assert.equal(response.headers.get("cache-control"), "no-store");
    const policy = response.headers.get("content-security-policy") ?? "";
    assert.match(policy, /default-src 'none'/u);
    assert.doesNotMatch(policy, /unsafe|https?:|\*/u);
    assert.equal((await http.get("/")).status, 404);
    assert.equal((await http.post("/", {})).status, 405);
  });

  test("assets are cacheable, because their names change with their content", async () => {
    const http = await startHttp({ dashboard });
    const response = await http.get("/dashboard/main-AB12.js", { "accept-encoding": "gzip;q=0" });
    assert.equal(response.text, script);
    assert.match(response.headers.get("cache-control") ?? "", /immutable/u);
    assert.match(response.headers.get("content-type") ?? "", /^text\/javascript/u);
    const socket = await http.raw(
      "GET /dashboard/main-AB12.js HTTP/1.1\r\nhost: a\r\naccept-encoding: gzip\r\nconnection: close\r\n\r\n",
    );
    assert.equal(socket.headers.get("content-encoding"), "gzip");
    assert.equal(gunzipSync(Buffer.from(socket.text, "latin1")).toString(), script);
  });

  test("nothing else is served, whatever the path says", async () => {
    const http = await startHttp({ dashboard });
    for (const name of ["none.js", "..%2findex.html", "index.html", "main.js%00", "a.b.js"]) {
      const { status } = await http.get(`/dashboard/${name}`, html);
      assert.ok(status === 404 || status === 400, `${name}: ${status}`);
    }
  });

  test("a node without the dashboard has no such routes", async () => {
    const http = await startHttp();
    assert.equal((await http.get("/", html)).status, 404);
    assert.equal((await http.post("/", {})).status, 404);
  });
});

describe("GET /v1/identity", () => {
  const token = (name: string) => name.padEnd(32, "x");
  const entry = { tenant: "acme", scopes: null };

  test("reports the permissions of all of a token's entries", async () => {
    const { sha256OfToken } = await import("../../../../../src/server/auth/token-entries.ts");
    const of = (name: string) => ({ ...entry, subject: name, sha256: sha256OfToken(token(name)) });
    const http = await startHttp({
      tokens: [
        { ...of("both"), roles: ["worker"], queues: ["mail"] },
        { ...of("both"), roles: ["producer"], queues: ["sms"] },
        { ...of("boss"), roles: ["admin"], queues: null },
        { ...of("scraper"), roles: ["monitor"], queues: null },
      ],
    });
    const send = async (name: string) =>
      (await http.get("/v1/identity", { authorization: `Bearer ${token(name)}` })).body;
    assert.deepEqual(await send("both"), {
      tenant: "acme",
      subject: "both",
      roles: ["producer", "worker"],
      queues: ["mail", "sms"],
    });
    assert.deepEqual((await send("boss"))["roles"], ["admin", "operator", "monitor"]);
    assert.deepEqual((await send("scraper"))["roles"], ["monitor"]);
    assert.equal((await http.get("/v1/identity")).status, 401);
  });
});
