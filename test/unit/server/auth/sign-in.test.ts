/**
 * Dashboard sign-in against an in-memory issuer. integration/dashboard/sign-in.test.ts uses a real
 * one.
 */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { before, beforeEach, describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { Logger } from "../../../../src/common/base/effects.ts";
import { Authenticator } from "../../../../src/server/auth/authenticator.ts";
import { parseIssuersFile } from "../../../../src/server/auth/issuers.ts";
import { type IssuerRequest, SignIn } from "../../../../src/server/auth/sign-in.ts";
import { makeKey, sign, type TestKey } from "./issuer.ts";

const quiet = () => undefined;
const logger: Logger = {
  debug: quiet,
  info: quiet,
  warn: quiet,
  error: quiet,
  child: () => logger,
};
const name = "https://login.example.com/realms/acme";
const page = "https://queue.example.com/q/";
const client = { clientId: "dashboard", clientSecret: "s: %c", parameters: { prompt: "login" } };
const entry = { issuer: name, audience: "queue", roles: ["admin"], signIn: client };
const endpoints = {
  issuer: name,
  jwks_uri: `${name}/keys`,
  authorization_endpoint: `${name}/auth?tenant=7`,
  token_endpoint: `${name}/token`,
  revocation_endpoint: `${name}/revoke`,
  end_session_endpoint: `${name}/logout`,
};

let key: TestKey;
/** The requests that the issuer has received, in order. */
let requests: { readonly url: string; readonly form: URLSearchParams; readonly secret: string }[];
/** The issuer's responses to the next requests. */
let responses: (() => Promise<Response>)[];
let discovery: unknown;

const clock = { monotonicMs: () => performance.now(), wallMs: () => Date.now() };
const readJson = (url: string): Promise<unknown> => {
  if (url.endsWith("/keys")) return Promise.resolve({ keys: [key.published] });
  return discovery instanceof Error ? Promise.reject(discovery) : Promise.resolve(discovery);
};
const ask = (url: string, { headers, body }: IssuerRequest): Promise<Response> => {
  requests.push({ url, form: new URLSearchParams(body), secret: headers["authorization"] ?? "" });
  const next = responses.shift();
  assert.ok(next, "the issuer was asked once more");
  return next();
};

function json(status: number, body: object): () => Promise<Response> {
  return () => Promise.resolve(Response.json(body, { status }));
}

const nowSeconds = () => Math.floor(Date.now() / 1000);

/** The issuer's tokens. @param access - claims of the access token */
async function tokens(nonce: string, access: object = {}, ahead = 0): Promise<object> {
  const iat = nowSeconds() + ahead;
  const idClaims = { iss: name, aud: "dashboard", nonce, iat };
  return {
    token_type: "Bearer",
    access_token: await sign(key, iat + 300, { iss: name, aud: "queue", iat, ...access }),
    id_token: await sign(key, iat + 300, idClaims),
    refresh_token: "next",
  };
}

function make(given: object = entry): SignIn {
  const issuers = parseIssuersFile([given], { allowsPlain: false });
  const keys = { clock, logger, readJson, readJsonFile: readJson };
  const options = { tokens: [], issuers, keys, open: false, producerAsWorker: false };
  return new SignIn({ authenticator: new Authenticator(options), clock, readJson, fetch: ask });
}

/** Starts a sign-in and returns from the issuer's page. */
async function comeBack(signIn: SignIn, more: object = {}) {
  const { url: _url, ...begun } = await signIn.begin(name, page);
  const response = new URLSearchParams({ code: "once", state: begun.state, ...more });
  return { ...begun, page, callbackQuery: String(response) };
}

before(async () => {
  key = await makeKey("one", "RS256");
});

beforeEach(() => {
  requests = [];
  responses = [];
  discovery = endpoints;
});

describe("a sign-in with an issuer", () => {
  test("redirects to the issuer and yields a token that the node accepts", async () => {
    const signIn = make();
    assert.deepEqual(signIn.offers(), [{ issuer: name, label: "login.example.com" }]);
    const begun = await signIn.begin(name, page);
    const url = new URL(begun.url);
    assert.equal(url.origin + url.pathname, `${name}/auth`);
    const query = Object.fromEntries(url.searchParams);
    assert.deepEqual(query, {
      tenant: "7",
      prompt: "login",
      response_type: "code",
      client_id: "dashboard",
      redirect_uri: page,
      scope: "openid",
      state: begun.state,
      nonce: begun.nonce,
      code_challenge: createHash("sha256").update(begun.verifier).digest("base64url"),
      code_challenge_method: "S256",
    });

    const given = await tokens(begun.nonce);
    responses = [json(200, given)];
    const response = `?code=once&state=${begun.state}&session_state=x`;
    const signedIn = await signIn.finish(name, { ...begun, page, callbackQuery: response });
    assert.equal(signedIn.token, (given as { access_token: string }).access_token);
    assert.equal(signedIn.refreshToken, "next");
    assert.ok(signedIn.endsInSeconds > 290 && signedIn.endsInSeconds <= 300);
    const [{ url: to, form, secret } = assert.fail()] = requests;
    assert.equal(to, endpoints.token_endpoint);
    assert.deepEqual(
      [form.get("code"), form.get("redirect_uri"), form.get("code_verifier")],
      ["once", page, begun.verifier],
    );
    assert.equal(Buffer.from(secret.slice(6), "base64").toString(), "dashboard:s%3A+%25c");
  });

  test("tries the other client authentication method if the issuer rejects the first", async () => {
    const signIn = make();
    const back = await comeBack(signIn);
    responses = [json(401, { error: "invalid_client" }), json(200, await tokens(back.nonce))];
    await signIn.finish(name, back);
    assert.equal(requests[1]?.form.get("client_secret"), "s: %c");
  });

  test("uses the ID token if the access token is not valid for this node", async () => {
    const signIn = make({ ...entry, audience: "dashboard" });
    const back = await comeBack(signIn);
    const given = { ...(await tokens(back.nonce)), access_token: "opaque" };
    responses = [json(200, given)];
    const { token } = await signIn.finish(name, back);
    assert.equal(token, (given as unknown as { id_token: string }).id_token);
  });

  test("always uses the ID token if the access token's key is never published", async () => {
    const signIn = make({ ...entry, audience: "dashboard" });
    const hidden = await makeKey("hidden", "RS256");
    // The second time, the key refresh is still in its cooldown.
    for (let i = 0; i < 2; i++) {
      const back = await comeBack(signIn);
      const access = await sign(hidden, nowSeconds() + 300, { iss: name, aud: "dashboard" });
      const given = { ...(await tokens(back.nonce)), access_token: access };
      responses = [json(200, given)];
      const { token } = await signIn.finish(name, back);
      assert.equal(token, (given as unknown as { id_token: string }).id_token);
    }
  });

  test("refreshes the token, and revokes the refresh token on sign-out", async () => {
    const signIn = make();
    const { refresh_token: _, ...kept } = (await tokens("")) as Record<string, string>;
    responses = [json(200, { ...kept, id_token: undefined })];
    // The issuer sent no new refresh token, so the old one stays valid.
    assert.equal((await signIn.renew(name, "old")).refreshToken, "old");
    responses = [() => Promise.resolve(new Response(null, { status: 200 }))];
    const { url } = await signIn.end(name, "old");
    assert.equal(url, `${endpoints.end_session_endpoint}?client_id=dashboard`);
    assert.deepEqual([requests[1]?.url, requests[1]?.form.get("token")], [`${name}/revoke`, "old"]);
  });
});

describe("a failed sign-in reports the cause and the fix", () => {
  const cases: readonly [string, () => Promise<unknown>, string, RegExp][] = [
    [
      "somebody says no at the issuer",
      async () => {
        const signIn = make();
        const more = { error: "access_denied", error_description: "No thanks" };
        return signIn.finish(name, await comeBack(signIn, more));
      },
      "permission_denied",
      /^login\.example\.com did not sign you in \(access_denied: No thanks\)$/u,
    ],
    [
      "an answer belongs to another sign-in",
      async () => {
        const signIn = make();
        const back = await comeBack(signIn);
        return signIn.finish(name, { ...back, state: "other" });
      },
      "permission_denied",
      /state/u,
    ],
    [
      "a token belongs to another sign-in",
      async () => {
        const signIn = make();
        const back = await comeBack(signIn);
        responses = [json(200, await tokens("other"))];
        return signIn.finish(name, back);
      },
      "permission_denied",
      /nonce/u,
    ],
    [
      "the client is not known there",
      async () => {
        const signIn = make();
        const rejection = json(401, { error: "invalid_client" });
        responses = [rejection, rejection];
        return signIn.finish(name, await comeBack(signIn));
      },
      "permission_denied",
      /does not accept the dashboard as its client \(invalid_client\): see signIn/u,
    ],
    [
      "the session with the issuer is over",
      () => {
        responses = [json(400, { error: "invalid_grant" })];
        return make().renew(name, "old");
      },
      "unauthenticated",
      /sign in again/u,
    ],
    [
      "the token is for others",
      async () => {
        const signIn = make();
        const back = await comeBack(signIn);
        responses = [json(200, await tokens(back.nonce, { aud: "account" }))];
        return signIn.finish(name, back);
      },
      "permission_denied",
      /accepts none of its tokens \(access_token: the token is for another audience: .*; id_token: /u,
    ],
    [
      "the token is too long",
      async () => {
        const signIn = make();
        const back = await comeBack(signIn);
        const groups = Array.from({ length: 1800 }, (_, i) => `group-${i}`);
        responses = [json(200, await tokens(back.nonce, { groups }))];
        return signIn.finish(name, back);
      },
      "permission_denied",
      /bytes, over the limit of 16384: it may list too many groups/u,
    ],
    [
      "a clock is wrong",
      async () => {
        const signIn = make();
        const back = await comeBack(signIn);
        responses = [json(200, await tokens(back.nonce, {}, -4000))];
        return signIn.finish(name, back);
      },
      "permission_denied",
      /clocks of this node and of login\.example\.com differ by 400\d s/u,
    ],
    [
      "the issuer is away",
      () => {
        discovery = new Error("connect ECONNREFUSED 10.0.0.7:443");
        return make().begin(name, page);
      },
      "issuer_unavailable",
      /^login\.example\.com is unreachable: connect ECONNREFUSED$/u,
    ],
    [
      "the issuer goes away",
      async () => {
        const signIn = make();
        responses = [() => Promise.reject(new Error("no response within 5 s"))];
        return signIn.finish(name, await comeBack(signIn));
      },
      "issuer_unavailable",
      /is unreachable: no response within 5 s$/u,
    ],
    [
      "the address belongs to another issuer",
      () => {
        discovery = { ...endpoints, issuer: "http://keycloak:8080" };
        return make().begin(name, page);
      },
      "issuer_unavailable",
      /belongs to another issuer: "http:\/\/keycloak:8080"/u,
    ],
    [
      "nobody is asked",
      () => make({ ...entry, signIn: undefined }).begin(name, page),
      "not_found",
      /no sign-in/u,
    ],
  ];
  for (const [what, run, code, message] of cases) {
    test(what, () => assert.rejects(run, { code, message }));
  }

  test("and concurrent requests to an unresponsive issuer are limited", async () => {
    const signIn = make();
    const release: (() => void)[] = [];
    const silent = () =>
      new Promise<Response>((_, reject) => release.push(() => reject(new Error("late"))));
    responses = Array.from({ length: constants.concurrentSignIns }, () => silent);
    const waiting = responses.map(() => signIn.renew(name, "old"));
    await assert.rejects(signIn.renew(name, "old"), { code: "overloaded", message: /too many/u });
    while (release.length < waiting.length) await new Promise(setImmediate);
    for (const one of release) one();
    for (const one of waiting) await assert.rejects(one, /late/u);
    responses = [json(400, { error: "invalid_grant" })];
    await assert.rejects(signIn.renew(name, "old"), { code: "unauthenticated" });
  });
});

describe("signIn of an issuers file", () => {
  test("is validated", () => {
    const parse =
      (signIn: unknown, more: object = {}) =>
      () =>
        parseIssuersFile([{ ...entry, ...more, signIn }], { allowsPlain: false });
    assert.throws(parse({}), /signIn\.clientId is required/u);
    assert.throws(parse({ ...client, secret: "x" }), /signIn\.secret is not a known field/u);
    assert.throws(
      parse({ ...client, parameters: { a: 1 } }),
      /signIn\.parameters\.a must be a string/u,
    );
    assert.throws(parse(client, { issuer: "acme", jwksUrl: `${name}/keys` }), /discoveryUrl/u);
    assert.throws(() => parseIssuersFile([entry, entry], { allowsPlain: false }), /signIn twice/u);
  });
});
