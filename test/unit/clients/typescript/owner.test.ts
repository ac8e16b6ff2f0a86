/** How a group member handles assignments that arrive out of order. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { createOwner } from "../../../../src/clients/typescript/coordination/owner.ts";

interface Listed {
  readonly token: number;
  readonly isLeaving: boolean;
}

test("a released resource is not reacquired from a stale assignment", async () => {
  let list: Listed = { token: 10, isLeaving: false };
  let version = 1;
  let release: ServerResponse | null = null;
  const responded: number[] = [];
  const server = createServer(async (request, response) => {
    const body = (await json(request)) as { members?: { member: string }[]; waitSeconds?: number };
    const { members = [], waitSeconds } = body;
    const { url = "" } = request;
    response.setHeader("content-type", "application/json");
    if (url.endsWith("/watch")) {
      // The others wait until the member stops.
      if (waitSeconds === 0) response.end("{}");
      return;
    }
    if (url.endsWith("/release")) {
      release = response;
      return;
    }
    responded.push(version);
    const resources = [{ resource: "part", ...list }];
    const one = { group: "g", member: members[0]?.member, version: `${version}`, resources };
    response.end(JSON.stringify({ members: [one], left: 1 }));
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const tokens: number[] = [];
  const owner = createOwner({
    endpoints: `http://127.0.0.1:${port}`,
    group: "g",
    ttlSeconds: 1,
    onAcquire: (_, signal, token) => {
      tokens.push(token);
      return new Promise<void>((resolve) => signal.addEventListener("abort", () => resolve()));
    },
  });
  const until = async (isSo: () => boolean) => {
    while (!isSo()) await new Promise((resolve) => setImmediate(resolve));
  };
  const reported = async (next: Listed) => {
    list = next;
    version++;
    await until(() => responded.filter((one) => one === version).length > 1);
  };
  void owner.start();
  await until(() => tokens.length === 1);
  await reported({ token: 10, isLeaving: true });
  await until(() => release !== null);
  await reported({ token: 10, isLeaving: false });
  assert.deepEqual([tokens, owner.owned()], [[10], []]);
  (release as ServerResponse | null)?.end("{}");
  await reported({ token: 12, isLeaving: false });
  assert.deepEqual([tokens, owner.owned()], [[10, 12], ["part"]]);
  await owner.stop();
  server.closeAllConnections();
  server.close();
});

test("a member renews without its resources after they were rejected, and offers them again", async () => {
  const offers: boolean[] = [];
  let onRenewal: () => void = () => undefined;
  const server = createServer(async (request, response) => {
    const body = (await json(request)) as {
      members?: { member: string; resources?: string[] }[];
      waitSeconds?: number;
    };
    response.setHeader("content-type", "application/json");
    if (!request.url?.endsWith("/renew")) {
      if (!body.waitSeconds) response.end("{}");
      return;
    }
    const { member, resources } = body.members?.[0] ?? {};
    offers.push(resources !== undefined);
    const outcome = resources ? { code: "overloaded", error: "full" } : { version: "1" };
    response.end(JSON.stringify({ members: [{ group: "g", member, ...outcome }] }));
    onRenewal();
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const options = { group: "g", ttlSeconds: 1, resources: ["part"], onAcquire: () => undefined };
  const owner = createOwner({ endpoints: `http://127.0.0.1:${port}`, ...options });
  void owner.start();
  await new Promise<void>((resolve) => {
    onRenewal = () => void (offers.filter(Boolean).length >= 2 && resolve());
  });
  await owner.stop();
  server.closeAllConnections();
  server.close();
  assert.equal(offers[offers.indexOf(true) + 1], false);
});

test("an infinite cap is refused, because JSON would send it as null", () => {
  const options = { endpoints: "http://127.0.0.1:1", group: "g", onAcquire: () => undefined };
  assert.throws(() => createOwner({ ...options, cap: Number.POSITIVE_INFINITY }), {
    code: "invalid_argument",
    message: /cap must be an integer/,
  });
});
