/** Tests that one owner's requests cannot use up the lookups and connections of a client. */
import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { syncBuiltinESMExports } from "node:module";
import { createServer, type Socket } from "node:net";
import { describe, type TestContext, test } from "node:test";
import { createOutbound, type OutboundRequest } from "../../../../src/common/platform/outbound.ts";
import { Resolver } from "../../../../src/common/platform/resolver.ts";
import { createTimers } from "../../../../src/common/platform/system.ts";

describe("lookups", () => {
  /** Returns a resolver, and the lookups that it runs with the functions that end them. */
  function start(t: TestContext) {
    const running = new Map<string, () => void>();
    t.mock.method(dns, "lookup", (host: string, _: unknown, done: (...all: unknown[]) => void) => {
      assert.ok(!running.has(host));
      running.set(host, () => running.delete(host) && done(null, [{ address: "10.0.0.1" }]));
    });
    syncBuiltinESMExports();
    t.after(() => {
      t.mock.restoreAll();
      syncBuiltinESMExports();
    });
    return { running, resolver: new Resolver(createTimers(), 8) };
  }

  test("of one owner leave a thread for another", (t) => {
    const { running, resolver } = start(t);
    for (let i = 0; i < 50; i++)
      void resolver.resolve(`slow${i}`, {}, { owner: "a", hasFailed: false });
    for (const host of ["x", "y"])
      void resolver.resolve(host, {}, { owner: "b", hasFailed: false });
    assert.deepEqual([...running.keys()], ["slow0", "slow1", "x"]);
    running.get("x")?.();
    assert.deepEqual([...running.keys()], ["slow0", "slow1", "y"]);
  });

  test("of one name are shared, so that it does not delay the owner's other names", (t) => {
    const { running, resolver } = start(t);
    for (const host of [...Array<string>(32).fill("slow"), "quick"]) {
      void resolver.resolve(host, {}, { owner: "a", hasFailed: false });
    }
    assert.deepEqual([...running.keys()], ["slow", "quick"]);
  });

  test("are dropped when their requests have timed out, without counting as failed", async (t) => {
    const { running, resolver } = start(t);
    const caller = { owner: "a", hasFailed: false };
    for (const host of ["x", "y", "z"]) void resolver.cached(host, caller);
    caller.hasFailed = true;
    for (const end of [...running.values()]) end();
    assert.equal(running.size, 0);
    const again = resolver.cached("z", { owner: "a", hasFailed: false });
    running.get("z")?.();
    assert.deepEqual(await again, ["10.0.0.1"]);
  });
});

describe("connections", () => {
  const ok = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

  async function listen(t: TestContext, serve: (socket: Socket) => void) {
    const sockets: Socket[] = [];
    const closed: Promise<unknown>[] = [];
    const server = createServer((socket) => {
      sockets.push(socket.on("error", () => undefined));
      closed.push(new Promise((resolve) => socket.once("close", resolve)));
      serve(socket);
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => {
      server.close();
      for (const socket of sockets) socket.destroy();
    });
    const url = new URL(`http://127.0.0.1:${(server.address() as { port: number }).port}`);
    return { url, sockets, closed };
  }

  function get(url: URL, more: Partial<OutboundRequest> = {}): OutboundRequest {
    return { method: "GET", url, headers: {}, timeoutMs: 600_000, responseBytes: 100, ...more };
  }

  test("that are idle are bounded, at the expense of the owner with the most", async (t) => {
    const outbound = createOutbound(createTimers(), {}, 3);
    const serve = (socket: Socket) => socket.on("data", () => socket.write(ok));
    const quiet = await listen(t, serve);
    await outbound(get(quiet.url, { owner: "quiet" }));
    const closed: Promise<unknown>[] = [];
    for (let i = 0; i < 8; i++) {
      const busy = await listen(t, serve);
      await outbound(get(busy.url, { owner: "busy" }));
      closed.push(...busy.closed);
    }
    await Promise.all(closed.slice(0, 6));
    await outbound(get(quiet.url, { owner: "quiet" }));
    assert.equal(quiet.sockets.length, 1);
  });

  test("are closed if the server responds without reading the body", async (t) => {
    const { url, sockets, closed } = await listen(t, (socket) => socket.write(ok));
    const body = Buffer.alloc(32 * 1024 * 1024);
    await createOutbound(createTimers(), {})(get(url, { method: "POST", body }));
    sockets[0]?.resume();
    await closed[0];
    assert.ok((sockets[0]?.bytesRead ?? 0) < body.length);
  });

  test("are closed if the server keeps sending interim responses", async (t) => {
    const { url } = await listen(t, (socket) =>
      socket.write("HTTP/1.1 102 Wait\r\n\r\n".repeat(99)),
    );
    await assert.rejects(createOutbound(createTimers(), {})(get(url)), /too many 1xx/u);
  });
});
