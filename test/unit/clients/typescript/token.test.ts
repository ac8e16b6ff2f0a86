import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { TokenCache } from "../../../../src/clients/typescript/token.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { httpClient } from "../../../http-client.ts";
import { closeServers, json, listen, taskBody } from "./http-server.ts";
import { ManualEffects } from "./manual-effects.ts";

/** Builds a JWT with only the parts that a client reads. */
function signed(endMs: number, name = ""): string {
  const claims = Buffer.from(JSON.stringify({ exp: endMs / 1000, name })).toString("base64url");
  return `e30.${claims}.x`;
}

describe("a token from a function", () => {
  test("is fetched once, and again when most of its lifetime has passed", async () => {
    const effects = new ManualEffects();
    let calls = 0;
    const tokens = new TokenCache(
      () => signed(effects.clock.wallMs() + 100_000, `${++calls}`),
      effects.clock,
    );
    const both = await Promise.all([tokens.get(), tokens.get()]);
    assert.equal(both[0], both[1]);
    effects.nowMs += 79_000;
    assert.equal(tokens.get(), both[0]);
    effects.nowMs += 2_000;
    assert.notEqual(await tokens.get(), both[0]);
    assert.equal(calls, 2);
  });

  test("stays in use until it expires if the refresh fails", async () => {
    const effects = new ManualEffects();
    const token = signed(effects.clock.wallMs() + 100_000);
    let isDown = false;
    const tokens = new TokenCache(async () => {
      if (isDown) throw new Error("away");
      return token;
    }, effects.clock);
    await tokens.get();
    isDown = true;
    effects.nowMs += 90_000;
    assert.equal(await tokens.get(), token);
    effects.nowMs += 11_000;
    await assert.rejects(async () => tokens.get(), /away/);
  });

  test("is fetched again when a server rejects it, unless it is fresh", async () => {
    const effects = new ManualEffects();
    let calls = 0;
    const tokens = new TokenCache(() => `t${++calls}`, effects.clock);
    assert.equal(await tokens.get(), "t1");
    assert.equal(tokens.invalidate("t1"), false);
    effects.nowMs += constants.clientTokenMs;
    assert.equal(tokens.invalidate("t1"), true);
    assert.equal(await tokens.get(), "t2");
    assert.equal(tokens.invalidate("t1"), true);
    assert.equal(await tokens.get(), "t2");
  });

  test("is sent with an HTTP request, which is retried with the next token", async () => {
    const effects = new ManualEffects();
    const seen: (string | undefined)[] = [];
    const server = await listen((request, response) => {
      seen.push(request.headers.authorization);
      if (request.headers.authorization === "Bearer t2") json(response, 200, taskBody);
      else json(response, 401, { code: "unauthenticated", error: "over" });
    });
    let calls = 0;
    const client = httpClient(server.url, { token: async () => `t${++calls}`, effects });
    await assert.rejects(client.tasks.cancel(taskBody.id), { code: "unauthenticated" });
    effects.nowMs += constants.clientTokenMs;
    await client.tasks.cancel(taskBody.id);
    assert.deepEqual(seen, ["Bearer t1", "Bearer t1", "Bearer t2"]);
    closeServers();
  });
});
