import assert from "node:assert/strict";
import { test } from "node:test";
import { type ErrorCode, QueueError } from "../../../../src/common/base/errors.ts";
import { Authenticator } from "../../../../src/server/auth/authenticator.ts";
import {
  sha256OfToken,
  type TokenEntry,
  type TokenRole,
} from "../../../../src/server/auth/token-entries.ts";

function entry(
  token: string,
  roles: readonly TokenRole[],
  more: Partial<TokenEntry> = {},
): TokenEntry {
  const sha256 = sha256OfToken(token);
  return {
    sha256,
    subject: `${token}-subject`,
    tenant: "default",
    roles,
    scopes: null,
    queues: null,
    ...more,
  };
}

function make(tokens: readonly TokenEntry[], producerAsWorker = false) {
  return new Authenticator({ tokens, open: false, producerAsWorker });
}

function code(run: () => unknown): ErrorCode | "accepted" {
  try {
    run();
    return "accepted";
  } catch (error) {
    assert.ok(error instanceof QueueError);
    return error.code;
  }
}

const auth = make([
  entry("p", ["producer"]),
  entry("w", ["worker"], { scopes: ["codeq:claim"], queues: ["mail"] }),
  entry("a", ["admin"]),
]);

const table: readonly [
  token: string | null,
  role: TokenRole | "any",
  expected: ErrorCode | "accepted",
][] = [
  [null, "producer", "unauthenticated"],
  [null, "any", "unauthenticated"],
  ["", "any", "unauthenticated"],
  ["nobody", "producer", "unauthenticated"],
  ["p ", "producer", "unauthenticated"],
  ["P", "producer", "unauthenticated"],
  ["x".repeat(8192), "producer", "unauthenticated"],
  ["p", "producer", "accepted"],
  ["p", "worker", "permission_denied"],
  ["p", "admin", "permission_denied"],
  ["p", "any", "accepted"],
  ["w", "worker", "accepted"],
  ["w", "producer", "permission_denied"],
  ["a", "admin", "accepted"],
  ["a", "producer", "permission_denied"],
  ["a", "any", "accepted"],
];

for (const [token, role, expected] of table) {
  test(`token ${token?.slice(0, 8) ?? "none"} in the role ${role}: ${expected}`, () => {
    assert.equal(
      code(() => auth.authenticate(token, role)),
      expected,
    );
  });
}

test("an identity knows its tenant, scopes and queues", () => {
  const identity = auth.authenticate("w", "worker");
  assert.equal(identity.tenant, "default");
  assert.equal(identity.subject, "w-subject");
  assert.equal(identity.can("codeq:claim"), true);
  assert.equal(identity.can("codeq:result"), false);
  assert.equal(identity.can("codeq:admin"), false);
  assert.equal(identity.mayUse("mail"), true);
  assert.equal(identity.mayUse("Mail"), false);
});

test("absent scopes and queues mean all of the role, and none of another role", () => {
  const free = make([entry("w", ["worker"])]).authenticate("w", "worker");
  assert.equal(free.can("codeq:nack"), true);
  assert.equal(free.can("codeq:admin"), false);
  assert.equal(free.mayUse("anything"), true);
  assert.equal(auth.authenticate("p", "producer").can("codeq:claim"), false);
});

test("the scope codeq:admin makes an admin", () => {
  const admin = make([entry("p", ["producer"], { scopes: ["codeq:admin"] })]);
  assert.equal(admin.authenticate("p", "admin").can("codeq:admin"), true);
});

test("one token may be a producer and a worker with two subjects: the route decides", () => {
  const both = make([
    entry("t", ["producer"], { subject: "prod" }),
    entry("t", ["worker"], { subject: "work" }),
  ]);
  assert.equal(both.authenticate("t", "producer").subject, "prod");
  assert.equal(both.authenticate("t", "worker").subject, "work");
  assert.equal(
    code(() => both.authenticate("t", "admin")),
    "permission_denied",
  );
});

test("a producer acts as a worker only if that is allowed", () => {
  const allowed = make([entry("p", ["producer"])], true);
  assert.equal(allowed.authenticate("p", "worker").can("codeq:claim"), true);
  assert.equal(
    code(() => make([entry("p", ["producer"])]).authenticate("p", "worker")),
    "permission_denied",
  );
});

test("a producer that may act as a worker has all scopes of one, and its own queues", () => {
  const own = { scopes: ["codeq:publish"], queues: ["mail"] };
  const identity = make([entry("p", ["producer"], own)], true).authenticate("p", "worker");
  for (const scope of ["codeq:claim", "codeq:nack", "codeq:result"] as const) {
    assert.equal(identity.can(scope), true, scope);
  }
  assert.equal(identity.mayUse("mail"), true);
  assert.equal(identity.mayUse("sms"), false);
});

test("an admin may change the cluster if there is one tenant; otherwise only an operator may", () => {
  const admin = entry("a", ["admin"]);
  const may = (auth: ReturnType<typeof make>, token: string, role: TokenRole) =>
    code(() => auth.authenticate(token, role));
  const alone = make([admin, entry("w", ["worker"])]);
  assert.equal(may(alone, "a", "operator"), "accepted");
  assert.equal(may(alone, "a", "monitor"), "accepted");
  assert.equal(may(alone, "w", "operator"), "permission_denied");
  const shared = make([
    admin,
    entry("b", ["admin"], { tenant: "other" }),
    entry("o", ["operator"]),
    entry("m", ["monitor"]),
    entry("q", ["worker"], { scopes: ["quorumq:operator"] }),
  ]);
  for (const token of ["a", "b", "m"]) {
    assert.equal(may(shared, token, "operator"), "permission_denied", token);
  }
  for (const token of ["o", "q"]) assert.equal(may(shared, token, "operator"), "accepted", token);
  for (const token of ["o", "m"]) {
    assert.equal(may(shared, token, "monitor"), "accepted", token);
    assert.equal(
      code(() => shared.authenticate(token, "any")),
      "permission_denied",
    );
    assert.equal(
      code(() => shared.authenticate(token, "known")),
      "accepted",
    );
  }
});

test("an admin that is restricted to some queues may not change the cluster", () => {
  const guest = make([entry("a", ["admin"], { queues: ["mail"] })]);
  assert.equal(
    code(() => guest.authenticate("a", "operator")),
    "permission_denied",
  );
});

test("a token with two entries reads the queues of both, and acts on those of its role", () => {
  const both = make([
    entry("t", ["worker"], { queues: ["mail"] }),
    entry("t", ["producer"], { queues: ["sms"] }),
  ]);
  assert.deepEqual([...(both.authenticate("t", "any").queues ?? [])], ["mail", "sms"]);
  assert.equal(both.authenticate("t", "worker").mayUse("sms"), false);
  const free = make([entry("t", ["worker"], { queues: ["mail"] }), entry("t", ["producer"])]);
  assert.equal(free.authenticate("t", "any").queues, null);
});

test("a token with its own worker entry keeps that entry when producers may act as workers", () => {
  const mixed = make(
    [entry("t", ["producer"]), entry("t", ["worker"], { subject: "own", scopes: ["codeq:claim"] })],
    true,
  );
  const identity = mixed.authenticate("t", "worker");
  assert.equal(identity.subject, "own");
  assert.equal(identity.can("codeq:nack"), false);
});

test("replaced tokens apply from the next call on", () => {
  const changing = make([entry("old", ["worker"])]);
  changing.replace({ tokens: [entry("new", ["worker"])] });
  assert.equal(
    code(() => changing.authenticate("old", "worker")),
    "unauthenticated",
  );
  assert.equal(changing.authenticate("new", "worker").subject, "new-subject");
});

test("a contradictory list is rejected and leaves the tokens unchanged", () => {
  const kept = make([entry("t", ["worker"])]);
  const twoTenants = [entry("x", ["worker"]), entry("x", ["producer"], { tenant: "other" })];
  const twice = [entry("x", ["worker"]), entry("x", ["worker"])];
  assert.equal(
    code(() => kept.replace({ tokens: twoTenants })),
    "invalid_argument",
  );
  assert.equal(
    code(() => kept.replace({ tokens: twice })),
    "invalid_argument",
  );
  assert.equal(kept.authenticate("t", "worker").subject, "t-subject");
});

test("without tokens every request is rejected, unless the node is open", () => {
  assert.equal(
    code(() => make([]).authenticate("t", "any")),
    "unauthenticated",
  );
  const open = new Authenticator({ tokens: [], open: true, producerAsWorker: false });
  const identity = open.authenticate(null, "admin");
  assert.deepEqual([identity.subject, identity.tenant], ["anonymous", "default"]);
  assert.equal(identity.can("codeq:admin"), true);
  assert.equal(identity.can("codeq:claim"), true);
  assert.equal(identity.mayUse("q"), true);
  open.replace({ tokens: [entry("t", ["worker"])] });
  assert.equal(
    code(() => open.authenticate(null, "worker")),
    "unauthenticated",
  );
});

test("the response time does not reveal the position of the matching entry", () => {
  const many = Array.from({ length: 200 }, (_, i) => entry(`token-${i}`, ["worker"]));
  const slow = make(many);
  const cost = (token: string) => {
    let best = Number.POSITIVE_INFINITY;
    for (let round = 0; round < 60; round++) {
      const started = performance.now();
      for (let i = 0; i < 50; i++) slow.authenticate(token, "worker");
      best = Math.min(best, performance.now() - started);
    }
    return best;
  };
  cost("token-0");
  const first = cost("token-0");
  const last = cost("token-199");
  // If the search stopped at the match, the first entry would take a twentieth of the last one's
  // time.
  assert.ok(first > last / 2 && last > first / 2, `first ${first} ms, last ${last} ms`);
});

test("a connection's last token authenticates neither another token nor a revoked one", () => {
  const authenticator = make([entry("alpha", ["producer"]), entry("gamma", ["producer"])]);
  const connection = {};
  const subjectOf = (token: string) =>
    authenticator.authenticate(token, "producer", connection).subject;
  assert.equal(subjectOf("alpha"), "alpha-subject");
  assert.equal(subjectOf("alpha"), "alpha-subject");
  for (const token of ["alph", "alphb", "alphaalpha"]) {
    assert.throws(() => subjectOf(token), { code: "unauthenticated" });
  }
  assert.throws(() => authenticator.authenticate("alpha", "worker", connection), {
    code: "permission_denied",
  });
  assert.equal(subjectOf("gamma"), "gamma-subject");
  authenticator.replace({ tokens: [entry("alpha", ["producer"])] });
  assert.throws(() => subjectOf("gamma"), { code: "unauthenticated" });
});

test("a token with several entries has their highest rate on routes for any role", () => {
  const producer = entry("t", ["producer"], { rate: { requests: 5, bytes: 100 } });
  const worker = entry("t", ["worker"], { rate: { requests: 9, bytes: 0 } });
  assert.deepEqual(make([producer], true).authenticate("t", "any").rate, producer.rate);
  assert.deepEqual(make([producer, worker]).authenticate("t", "any").rate, worker.rate);
});
