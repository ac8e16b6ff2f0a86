import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import type { JWK } from "jose";
import { constants } from "../../../../src/common/base/constants/index.ts";
import type { Logger } from "../../../../src/common/base/effects.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { Authenticator } from "../../../../src/server/auth/authenticator.ts";
import { parseCodeqIssuer, parseIssuersFile } from "../../../../src/server/auth/issuers.ts";
import { sha256OfToken } from "../../../../src/server/auth/token-entries.ts";
import { makeKey, sign, type TestKey } from "./issuer.ts";

const quiet = () => undefined;
const logger: Logger = {
  debug: quiet,
  info: quiet,
  warn: quiet,
  error: quiet,
  child: () => logger,
};
const rules = { allowsPlain: false };
const startSeconds = 1_790_000_000;
const inAnHour = startSeconds + 3600;

let nowMs: number;
let keys: readonly unknown[] | Error;
let reads: string[];
let first: TestKey;

beforeEach(async () => {
  nowMs = 0;
  reads = [];
  first = await makeKey("one");
  keys = [first.published];
});

const deps = {
  clock: { monotonicMs: () => nowMs, wallMs: () => startSeconds * 1000 + nowMs },
  logger,
  readJson: (url: string): Promise<unknown> => {
    reads.push(url);
    if (keys instanceof Error) return Promise.reject(keys);
    if (url.endsWith("/openid-configuration")) {
      return Promise.resolve({ issuer: "https://issuer", jwks_uri: "https://issuer/keys" });
    }
    return Promise.resolve({ keys });
  },
  readJsonFile: (path: string): Promise<unknown> => {
    reads.push(path);
    return Promise.resolve({ keys });
  },
};

const entry = { issuer: "https://issuer", audience: "queue", roles: ["worker"] };

function make(...entries: readonly object[]) {
  const issuers = parseIssuersFile(entries.length > 0 ? entries : [entry], rules);
  const tokens = [
    {
      sha256: sha256OfToken("fixed"),
      subject: "fixed",
      tenant: "default",
      roles: ["producer"] as const,
      scopes: null,
      queues: null,
    },
  ];
  return new Authenticator({ tokens, issuers, keys: deps, open: false, producerAsWorker: false });
}

type Auth = ReturnType<typeof make>;

/** Returns the code and message of the rejection, or "". */
async function rejectionOf(auth: Auth, token: string): Promise<string> {
  try {
    await auth.prepare(token);
    auth.authenticate(token, "known");
    return "";
  } catch (error) {
    assert.ok(error instanceof QueueError);
    return `${error.code}: ${error.message}`;
  }
}

describe("a signed token", () => {
  test("is accepted alongside static tokens, with keys from discovery, and is verified once", async () => {
    const auth = make();
    assert.equal(auth.prepare("fixed"), null);
    const token = await sign(first, inAnHour);
    await auth.prepare(token);
    const identity = auth.authenticate(token, "worker");
    assert.deepEqual([identity.subject, identity.tenant], ["someone", "default"]);
    assert.throws(() => auth.authenticate(token, "producer"), { code: "permission_denied" });
    assert.equal(auth.prepare(token), null);
    assert.deepEqual(reads, [
      "https://issuer/.well-known/openid-configuration",
      "https://issuer/keys",
    ]);
  });

  test("expires on time, allowing for clock skew", async () => {
    const auth = make();
    const token = await sign(first, startSeconds + 60);
    assert.equal(await rejectionOf(auth, token), "");
    nowMs = (60 + constants.issuerSkewSeconds - 1) * 1000;
    assert.equal(await rejectionOf(auth, token), "");
    nowMs += 2000;
    assert.equal(await rejectionOf(auth, token), "unauthenticated: the token has expired");
  });

  test("is rejected if it is not for this node or has no valid signature", async () => {
    const auth = make();
    const stranger = await makeKey("one");
    const cases = [
      [await sign(first, inAnHour, { aud: "mail" }), 'the token is for another audience: ["mail"]'],
      [
        await sign(first, inAnHour, { iss: "https://x" }),
        `the token's issuer is not known here: "https://x"`,
      ],
      [await sign(stranger, inAnHour), "the token is not valid: its signature is wrong"],
      ["an-opaque-token", "the token is not known, and it is not a signed JWT"],
      [await sign(first, inAnHour, { nbf: inAnHour }), "the token is not valid yet"],
      [
        "eyJhbGciOiJub25lIn0.eyJpc3MiOiJodHRwczovL2lzc3VlciJ9.AAAA",
        "the token is not valid: it must be signed with a public-key algorithm, such as RS256",
      ],
    ] as const;
    for (const [token, why] of cases) {
      assert.equal(await rejectionOf(auth, token), `unauthenticated: ${why}`);
    }
  });
});

describe("the audience", () => {
  const accessToken = (claims: object) => sign(first, inAnHour, { aud: undefined, ...claims });

  test("of a token without aud is its client_id", async () => {
    const auth = make();
    assert.equal(await rejectionOf(auth, await accessToken({ client_id: "queue" })), "");
    const other = await accessToken({ client_id: "mail" });
    assert.match(await rejectionOf(auth, other), /another audience: \["mail"\]$/);
    const none = await accessToken({ azp: "queue" });
    assert.match(await rejectionOf(auth, none), /neither aud nor client_id$/);
  });

  test("of a token with aud is never its client_id", async () => {
    for (const aud of ["mail", ["mail"], [], ""]) {
      const token = await accessToken({ aud, client_id: "queue" });
      assert.match(await rejectionOf(make(), token), /^unauthenticated: .*audience/);
    }
  });

  test("selects the entry whose reason a rejection gives, in any order", async () => {
    const entries = [
      { ...entry, tenantClaim: "org" },
      { ...entry, audience: "mail" },
    ];
    const token = await sign(first, inAnHour);
    for (const auth of [make(...entries), make(...[...entries].reverse())]) {
      assert.match(await rejectionOf(auth, token), /org is not in the token/);
    }
  });
});

describe("an issuer's keys", () => {
  test("that cannot be fetched are reported as such during the cooldown too, without an address", async () => {
    const auth = make();
    const token = await sign(first, inAnHour);
    keys = Object.assign(new Error("connect ECONNREFUSED 10.0.0.7:443"), { code: "ECONNREFUSED" });
    const text = "the keys of the token's issuer cannot be fetched (ECONNREFUSED): try again";
    assert.equal(await rejectionOf(auth, token), `issuer_unavailable: ${text}`);
    assert.equal(await rejectionOf(auth, token), `issuer_unavailable: ${text}`);
    assert.equal(reads.length, 1);
  });

  test("in a file are read again for an unknown key, and the issuer need not be a URL", async () => {
    const auth = make({ ...entry, issuer: "cluster", jwksFile: "/keys.json" });
    assert.equal(await rejectionOf(auth, await sign(first, inAnHour, { iss: "cluster" })), "");
    const second = await makeKey("two");
    keys = [second.published];
    nowMs += constants.keysCooldownMs;
    assert.equal(await rejectionOf(auth, await sign(second, inAnHour, { iss: "cluster" })), "");
    assert.deepEqual(reads, ["/keys.json", "/keys.json"]);
  });

  test("are not fetched in plaintext with a token that was meant for https", async () => {
    const readJson = (url: string) => {
      reads.push(url);
      return Promise.resolve({ issuer: "https://issuer", jwks_uri: "http://issuer/keys" });
    };
    const issuers = parseIssuersFile([{ ...entry, jwksTokenFile: "/token" }], rules);
    const options = { tokens: [], issuers, open: false, producerAsWorker: false };
    const auth = new Authenticator({ ...options, keys: { ...deps, readJson } });
    assert.match(await rejectionOf(auth, await sign(first, inAnHour)), /jwks_uri without https/);
    assert.equal(reads.length, 1);
  });

  test("are refetched for an unknown key, and a token sent during the cooldown can be retried", async () => {
    const auth = make();
    assert.equal(await rejectionOf(auth, await sign(first, inAnHour)), "");
    const second = await makeKey("two");
    keys = [first.published, second.published];
    const token = await sign(second, inAnHour);
    assert.match(
      await rejectionOf(auth, token),
      /^issuer_unavailable: .*were just fetched.*try again/,
    );
    nowMs = constants.keysCooldownMs;
    assert.equal(await rejectionOf(auth, token), "");
  });

  test("stay cached while the issuer is down; without any, the error is retryable", async () => {
    const auth = make();
    const token = await sign(first, inAnHour);
    keys = new Error("no route");
    assert.match(await rejectionOf(auth, token), /^issuer_unavailable: /);
    nowMs += constants.keysCooldownMs;
    keys = [first.published];
    assert.equal(await rejectionOf(auth, token), "");
    keys = new Error("no route");
    nowMs += constants.keysFreshMs + constants.signedTrustMs;
    assert.equal(await rejectionOf(auth, token), "");
  });

  test("are reported while they cannot be fetched, and retried without a token", async () => {
    const auth = make();
    assert.deepEqual(auth.checkHealth(), []);
    keys = new Error("no route");
    await rejectionOf(auth, await sign(first, inAnHour));
    assert.match(auth.checkHealth()[0]?.text ?? "", /https:..issuer cannot be fetched .no route/);
    keys = [first.published];
    nowMs += constants.keysRetryMs;
    auth.checkHealth();
    await new Promise(setImmediate);
    assert.deepEqual(auth.checkHealth(), []);
  });

  test("can be replaced under the same key id", async () => {
    const auth = make();
    assert.equal(await rejectionOf(auth, await sign(first, inAnHour)), "");
    const second = await makeKey("one");
    keys = [second.published];
    nowMs += constants.keysCooldownMs;
    assert.equal(await rejectionOf(auth, await sign(second, inAnHour)), "");
  });

  test("invalidate their tokens when they are revoked", async () => {
    const auth = make();
    const token = await sign(first, inAnHour);
    assert.equal(await rejectionOf(auth, token), "");
    keys = [(await makeKey("two")).published];
    nowMs += constants.keysFreshMs;
    // Still cached. This starts the refresh.
    await rejectionOf(auth, token);
    nowMs += constants.signedTrustMs;
    assert.match(await rejectionOf(auth, token), /^unauthenticated: the token's key/);
  });

  test("need no ids, and one of an unknown type does not invalidate the others", async () => {
    const [a, b] = [await makeKey(), await makeKey()];
    keys = [null, { kty: "new" }, a.published, b.published] satisfies (JWK | null)[];
    const auth = make();
    assert.equal(await rejectionOf(auth, await sign(a, inAnHour)), "");
    assert.equal(await rejectionOf(auth, await sign(b, inAnHour)), "");
    const stranger = await makeKey();
    assert.match(await rejectionOf(auth, await sign(stranger, inAnHour)), /^unauthenticated/);
  });

  test("marked EdDSA verify tokens marked Ed25519, and vice versa", async () => {
    const key = await makeKey("ed", "EdDSA");
    keys = [key.published];
    const auth = make();
    for (const alg of ["EdDSA", "Ed25519"]) {
      assert.equal(await rejectionOf(auth, await sign(key, inAnHour, { alg }, { alg })), "");
    }
  });
});

describe("claims", () => {
  async function identityOf(issuer: object, claims: Record<string, unknown>) {
    const auth = make({ issuer: "https://issuer", audience: ["queue"], ...issuer });
    const token = await sign(first, inAnHour, claims);
    await auth.prepare(token);
    return auth.authenticate(token, "known");
  }

  test("name tenant, roles, queues and scopes", async () => {
    const issuer = {
      tenantClaim: "org",
      rolesClaim: "realm.roles",
      roleNames: { mailers: ["producer", "worker"], ops: "operator" },
    };
    const identity = await identityOf(issuer, {
      org: "acme",
      realm: { roles: ["mailers", "others"] },
      eventTypes: ["mail"],
      scope: "openid codeq:claim codeq:admin",
    });
    assert.equal(identity.tenant, "acme");
    const roles = ["producer", "worker", "admin", "operator"] as const;
    assert.deepEqual(
      roles.map((role) => identity.hasRole(role)),
      [true, true, false, false],
    );
    assert.deepEqual([identity.mayUse("mail"), identity.mayUse("sms")], [true, false]);
    assert.deepEqual([identity.can("codeq:claim"), identity.can("codeq:nack")], [true, false]);
  });

  test("are found under names that contain dots, at any depth", async () => {
    const cases: readonly [string, Record<string, unknown>][] = [
      ["kubernetes.io.namespace", { "kubernetes.io": { namespace: "shop" } }],
      ["https://example.com/org", { "https://example.com/org": "shop" }],
      ["https://example.com/app.org.id", { "https://example.com/app": { org: { id: "shop" } } }],
      ["a.b.example.com.org", { a: { b: { example: {} }, "b.example.com": { org: "shop" } } }],
      ["a.b.c", { a: { "b.c": "shop" } }],
      ["a.b", { a: { b: "nested" }, "a.b": "shop" }],
    ];
    for (const [tenantClaim, claims] of cases) {
      const { tenant } = await identityOf({ tenantClaim, roles: ["worker"] }, claims);
      assert.equal(tenant, "shop", tenantClaim);
    }
    const inherited = identityOf(
      { tenantClaim: "a.constructor.name", roles: ["worker"] },
      { a: {} },
    );
    await assert.rejects(inherited, /is not in the token/);
  });

  test("explain a missing role", async () => {
    const auth = make({ issuer: "https://issuer", audience: "queue", rolesClaim: "groups" });
    const cases: readonly [Record<string, unknown>, RegExp][] = [
      [{}, /no role worker; it has no claim groups$/],
      [{ groups: ["staff"] }, /no value of its claim groups grants that$/],
      [{ _claim_names: { groups: "src1" } }, /replaced the claim groups with a link/],
    ];
    for (const [claims, text] of cases) {
      const token = await sign(first, inAnHour, claims);
      await auth.prepare(token);
      assert.throws(() => auth.authenticate(token, "worker"), text);
    }
  });

  test("that are missing or malformed grant nothing", async () => {
    await assert.rejects(identityOf({ tenantClaim: "org", roles: ["admin"] }, {}), /org is no/);
    const named = identityOf({ roles: ["admin"] }, { eventTypes: ["a b"] });
    await assert.rejects(named, /eventTypes is not a list/);
    const none = await identityOf({ rolesClaim: "roles" }, { roles: ["root"] });
    assert.equal(none.hasRole("admin"), false);
  });

  test("allow only the queues that both names list, with every provider", async () => {
    const config = { issuer: "https://issuer", audience: "queue", jwksUrl: "https://issuer/keys" };
    const cases: readonly [Record<string, unknown>, string[]][] = [
      [{ queues: ["a"] }, ["a"]],
      [{ queues: ["a"], eventTypes: ["*"] }, ["a"]],
      [{ queues: ["*"], eventTypes: ["b"] }, ["b"]],
      [{ queues: ["a", "b"], eventTypes: ["b", "c"] }, ["b"]],
      [{ queues: ["a"], eventTypes: ["b"] }, []],
    ];
    for (const [claims, queues] of cases) {
      assert.deepEqual((await identityOf({ roles: ["admin"] }, claims)).queues, new Set(queues));
      for (const role of ["producer", "worker"] as const) {
        const issuer = parseCodeqIssuer(role, config, role, rules);
        const found = issuer.permissionsOf({ sub: "s", scope: "codeq:claim", ...claims });
        assert.deepEqual(found.queues, queues);
      }
    }
  });

  test("of codeQ's provider keep their meaning", async () => {
    const config = { issuer: "https://issuer", audience: "queue", jwksUrl: "https://issuer/keys" };
    const issuers = (["producer", "worker"] as const).map((role) =>
      parseCodeqIssuer(role, config, role, rules),
    );
    const auth = new Authenticator({
      tokens: [],
      issuers,
      keys: deps,
      open: false,
      producerAsWorker: false,
    });
    const token = await sign(first, inAnHour, {
      tid: "acme",
      role: "admin",
      scope: "codeq:claim",
      eventTypes: ["*"],
    });
    await auth.prepare(token);
    assert.equal(auth.authenticate(token, "admin").tenant, "acme");
    assert.equal(auth.authenticate(token, "worker").can("codeq:result"), false);
    const mixed = await sign(first, inAnHour, { tid: "acme", tenantId: "other" });
    assert.match(await rejectionOf(auth, mixed), /^permission_denied: .*different tenants/);
  });
});

test("entries of the issuers file are validated", () => {
  const cases: readonly [object, RegExp][] = [
    [{ issuer: "https://a", roles: ["worker"] }, /issuers\[0\]\.audience is required/],
    [{ issuer: "a", audience: "q", roles: ["worker"] }, /must be a URL with https, or jwksUrl/],
    [{ issuer: "http://a", audience: "q", roles: ["worker"] }, /unless tls is off/],
    [{ issuer: "https://a", audience: "q" }, /must have roles/],
    [{ issuer: "https://a", audience: "q", roles: ["root"] }, /roles\[0\] must be one of/],
    [{ issuer: "https://a", audience: "q", roles: ["worker"], key: 1 }, /key is not a known/],
    [{ ...entry, jwksFile: "/k", jwksUrl: "https://a/k" }, /jwksFile cannot be used with/],
    [{ ...entry, jwksFile: "/k", jwksTokenFile: "/t" }, /jwksFile cannot be used with/],
  ];
  for (const [one, text] of cases) assert.throws(() => parseIssuersFile([one], rules), text);
});
