/**
 * Authorization matrix: calls every route of the OpenAPI document and sends every message of the
 * protos with each role, without each scope, with a token for other queues, and as another tenant.
 * The lists come from those documents, so a new route or message is either covered or fails here.
 * Then every field that declares a named object is given one that the token does not allow.
 *
 * Each caller has two tokens, a static one and a signed one (JWT). Each route is called with both,
 * and codeQ's operations are also called under /v1/codeq.
 */

import assert from "node:assert/strict";
import { chmodSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import * as grpc from "@grpc/grpc-js";
import { type AnyDefinition, loadSync } from "@grpc/proto-loader";
import type { JWK } from "jose";
import type { Reference } from "../../src/common/base/task/references.ts";
import { codeqOperations } from "../../src/server/edge/http/codeq/operations.ts";
import { eachItem, type NamedField } from "../../src/server/edge/http/named-fields.ts";
import type { HttpRoute } from "../../src/server/edge/http/route.ts";
import { allRoutes } from "../../src/server/edge/http/routes/index.ts";
import { features } from "../../src/server/node/features.ts";
import { makeKey, sign, type TestKey } from "../unit/server/auth/issuer.ts";
import { requestUnder, withCodeqNames } from "../unit/server/edge/http/fakes/codeq-client.ts";
import { makeDirectory, type Server, startServer } from "./process.ts";

const roles = ["producer", "worker", "admin", "publisher", "operator", "monitor"];
const scopes = ["claim", "heartbeat", "abandon", "nack", "result", "subscribe"].map(
  (name) => `codeq:${name}`,
);
const all = ["producer", "worker", "admin"];
/** A marker that must not appear in any response to an unauthorized caller. */
const secret = "marked-5c1e";

interface Operation {
  /** The body to send. */
  readonly example: unknown;
  readonly method: string;
  readonly path: string;
  readonly security?: readonly unknown[];
  readonly requestBody?: {
    readonly content: { readonly "application/json": { readonly example: unknown } };
  };
  readonly "x-roles"?: readonly string[];
  readonly "x-scope"?: string;
}

interface RequestTarget {
  readonly id?: string | undefined;
  readonly queue?: string;
  readonly leaseToken?: string | undefined;
}

interface Reply {
  readonly status: number;
  readonly text: string;
}

const directory = makeDirectory();
const operations: Operation[] = [];
let server: Server;

const tokenOf = (name: string): string => `${name}-${"t".repeat(40)}`;
const signed = new Map<string, string>();
/** Marks a path that is called with the signed token. It is not sent. */
const signedMark = "signed:";
const apiPrefixes = ["/v1", `${signedMark}/v1`, "/v1/codeq"];
const keys: JWK[] = [];
const issuer = createServer((_, response) => response.end(JSON.stringify({ keys })));

interface TokenEntry {
  readonly subject: string;
  readonly tenantId: string;
  readonly roles?: readonly string[];
  readonly scopes?: readonly string[];
  readonly queues?: readonly string[];
}

/** A signed token with the same rights as an entry of the tokens file. */
async function signAs(key: TestKey, entry: TokenEntry): Promise<void> {
  const { subject: sub, tenantId: tenant, roles: groups, scopes: some, queues } = entry;
  const scope = some?.join(" ");
  const claims = {
    sub,
    tenant,
    groups,
    ...(scope && { scope }),
    ...(queues && { queues }),
  };
  signed.set(sub, await sign(key, Math.floor(Date.now() / 1000) + 3600, claims));
}

before(async () => {
  const entry = (name: string, more: Partial<TokenEntry>) => {
    return { token: tokenOf(name), subject: name, tenantId: "acme", ...more };
  };
  const file = join(directory.path, "tokens.json");
  const entries = [
    ...roles.map((role) => entry(role, { roles: [role] })),
    ...scopes.map((scope) =>
      entry(`without ${scope}`.replace(" ", "-"), {
        roles: ["worker"],
        scopes: scopes.filter((one) => one !== scope),
      }),
    ),
    entry("owner", { roles: all }),
    entry("guest", { roles: all, queues: ["open"] }),
    entry("tenant-reader", { roles: ["producer"] }),
    entry("tenant-reader", { roles: ["admin"], queues: ["open"] }),
    entry("mixed", { roles: ["admin"], queues: ["shut"] }),
    entry("mixed", { roles: ["worker"], queues: ["open"] }),
    entry("outsider", { roles: all, tenantId: "other" }),
  ];
  writeFileSync(file, JSON.stringify(entries));
  chmodSync(file, 0o600);
  const key = await makeKey("one");
  keys.push(key.published);
  for (const one of entries) await signAs(key, one);
  await signAs(await makeKey("one"), entry("unknown", { roles: all }));
  await new Promise<void>((resolve) => issuer.listen(0, "127.0.0.1", resolve));
  const jwksUrl = `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/keys`;
  const issuers = join(directory.path, "issuers.json");
  const names = { audience: "queue", tenantClaim: "tenant", rolesClaim: "groups" };
  writeFileSync(issuers, JSON.stringify([{ issuer: "https://issuer", jwksUrl, ...names }]));
  chmodSync(issuers, 0o600);
  server = await startServer(join(directory.path, "data"), {
    AUTH_TOKENS_FILE: file,
    QUORUMQ_AUTH_ISSUERS_FILE: issuers,
  });
  const document = (await (await fetch(`${server.url}/openapi.json`)).json()) as {
    readonly paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>;
  };
  for (const [path, item] of Object.entries(document.paths)) {
    const { servers, ...methods } = item as Readonly<Record<string, Operation>>;
    const prefixes =
      servers === undefined ? apiPrefixes : [path.includes("/topics/") ? "/v1/codeq" : ""];
    for (const [method, operation] of Object.entries(methods)) {
      for (const prefix of prefixes) {
        const given = operation.requestBody?.content["application/json"].example;
        // With this mode, every role may name a queue whose order is settled.
        const example = path === "/definitions" && given ? { ...given, mode: "ensure" } : given;
        const sent = requestUnder(prefix, method.toUpperCase(), path, example);
        if (sent === null) continue;
        operations.push({
          ...operation,
          method: method.toUpperCase(),
          path: sent.url,
          example: sent.body,
        });
      }
    }
  }
  assert.ok(operations.length > 50, `${operations.length}`);
  await send("PUT", "/v1/queues/defined", "owner", { ordered: false });
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  issuer.close();
  directory.remove();
});

async function send(
  method: string,
  path: string,
  token: string | null,
  body?: unknown,
  headers: Readonly<Record<string, string>> = {},
): Promise<Reply> {
  const isSigned = path.startsWith(signedMark);
  const secretOf = (name: string) => (isSigned ? signed.get(name) : tokenOf(name));
  const response = await fetch(server.url + path.replace(signedMark, ""), {
    method,
    headers: {
      ...headers,
      ...(token !== null && { authorization: `Bearer ${secretOf(token)}` }),
      ...(body !== undefined && { "content-type": "application/json" }),
    },
    ...(body !== undefined && { body: JSON.stringify(body) }),
  });
  return { status: response.status, text: await response.text() };
}

/** Adapts the document's example to one task and queue. */
function aim(value: unknown, { id, queue = "open", leaseToken }: RequestTarget): unknown {
  if (Array.isArray(value)) return value.map((one) => aim(one, { id, queue, leaseToken }));
  if (typeof value !== "object" || value === null) return value;
  const aimed = Object.entries(value).map(([name, field]) => {
    if (["queue", "command", "election", "group"].includes(name)) return [name, queue];
    if (["queues", "commands", "eventTypes"].includes(name)) return [name, [queue]];
    if (name === "taskId" && id !== undefined) return [name, id];
    if (name === "leaseToken" && leaseToken !== undefined) return [name, leaseToken];
    if (name === "waitSeconds") return [name, 0];
    return [name, aim(field, { id, queue, leaseToken })];
  });
  return Object.fromEntries(aimed);
}

const nobody = "018f0000-0000-7000-8000-000000010000";

function callRoute(
  operation: Operation,
  token: string | null,
  target: RequestTarget = {},
): Promise<Reply> {
  const { method, path, example } = operation;
  const { id = nobody, queue = "open" } = target;
  const place = path.includes("/members/") ? "n9" : id;
  const schedule = path.replace(
    /\{name\}|(?<=workflows\/)\{id\}/u,
    queue === "shut" ? "shut" : "any",
  );
  // A stream of events ends after the first ones.
  const ending = isEventStream(path) ? "?seconds=0" : "";
  const query = path.endsWith("by-idempotency-key") ? "?idempotencyKey=the-key" : ending;
  const url =
    schedule.replace("{id}", place).replace(/\{(?:queue|election|group)\}/u, queue) + query;
  return send(method, url, token, aim(example, target));
}

const isRejected = ({ status }: Reply): boolean => status === 401 || status === 403;
/** Only an admin may declare a queue to which other routes have given settings. */
const ownQueueOf = ({ path }: Operation): RequestTarget =>
  path.endsWith("/declare") || path.endsWith("/{queue}/check")
    ? { queue: "declared" }
    : path.endsWith("/definitions")
      ? { queue: "defined" }
      : {};
const named = ({ method, path }: Operation): string => `${method} ${path}`;

describe("each route of the document", () => {
  test("declares the roles that it accepts", () => {
    const silent = operations.filter((one) => !one["x-roles"] && one.security?.length !== 0);
    assert.deepEqual(silent.map(named), []);
    assert.deepEqual(
      operations.filter((one) => !one["x-roles"]).map(({ path }) => path.replace(/^\/v1/u, "")),
      ["/cluster/nodes", `${signedMark}/v1/cluster/nodes`].concat([
        "/livez",
        "/readyz",
        "/healthz",
        "/health",
        `${signedMark}/v1/health`,
        "/openapi.json",
      ]),
    );
  });

  test("that stops work accepts an admin", () => {
    const stopping = operations.filter(
      ({ path, method }) =>
        /\/(tasks|queues|schedules|batches|workflows)\//u.test(path) &&
        (/\/(pause|cancel)$/u.test(path) ||
          (/^delete$/iu.test(method) && /\/(schedules|batches)\//u.test(path))),
    );
    assert.ok(stopping.length >= 7);
    assert.deepEqual(stopping.filter((one) => !one["x-roles"]?.includes("admin")).map(named), []);
  });

  test("rejects unknown tokens and tokens of other roles", async () => {
    const wrong: string[] = [];
    for (const operation of operations) {
      const allowed = operation["x-roles"];
      if (allowed === undefined) continue;
      const responses = [null, "unknown", ...roles].map(async (who) => {
        const reply = await callRoute(operation, who, ownQueueOf(operation));
        const isRight =
          who === null || who === "unknown"
            ? reply.status === 401
            : isRejected(reply) !== allowed.includes(who);
        if (!isRight) wrong.push(`${named(operation)} for ${who}: ${reply.status} ${reply.text}`);
      });
      await Promise.all(responses);
    }
    assert.deepEqual(wrong, []);
  });

  test("that needs a scope is forbidden without it, and for no other reason", async () => {
    const wrong: string[] = [];
    for (const operation of operations.filter((one) => one["x-roles"]?.includes("worker"))) {
      const responses = scopes.map(async (scope) => {
        const reply = await callRoute(operation, `without-${scope}`, ownQueueOf(operation));
        if (isRejected(reply) !== (operation["x-scope"] === scope)) {
          wrong.push(`${named(operation)} without ${scope}: ${reply.status}`);
        }
      });
      await Promise.all(responses);
    }
    assert.deepEqual(wrong, []);
  });
});

interface Closed {
  readonly ids: readonly string[];
  readonly leaseToken: string;
  readonly leased: string;
  /** Returns everything that the owner sees of these tasks. */
  snapshot(): Promise<string>;
}

/** Creates tasks that other callers may not access: one ready, one leased and one completed. */
async function makeClosed(): Promise<Closed> {
  const task = { queue: "shut", payload: secret };
  const claim = async (): Promise<{ readonly id: string; readonly leaseToken: string }> => {
    const body = { queues: ["shut"], workerId: "owner" };
    return JSON.parse((await send("POST", "/v1/tasks/claim", "owner", body)).text);
  };
  await send("POST", "/v1/tasks", "owner", task);
  const done = await claim();
  const result = { state: "completed", result: secret, leaseToken: done.leaseToken };
  assert.equal((await send("POST", `/v1/tasks/${done.id}/result`, "owner", result)).status, 200);
  await send("POST", "/v1/tasks", "owner", task);
  const leased = await claim();
  const yearly = { queue: "shut", payload: secret, cron: "0 0 1 1 *" };
  assert.equal((await send("PUT", "/v1/schedules/shut", "owner", yearly)).status, 200);
  const flow = { id: "shut", tasks: [{ name: "a", ...task }] };
  assert.equal((await send("POST", "/v1/workflows", "owner", flow)).status, 201);
  const keyed = { ...task, idempotencyKey: "the-key" };
  const { id } = JSON.parse((await send("POST", "/v1/tasks", "owner", keyed)).text);
  const ids = [done.id, leased.id, id as string];
  return {
    ids,
    leased: leased.id,
    leaseToken: leased.leaseToken,
    snapshot: async () => {
      const seen = await Promise.all(
        ids.map((one) => send("GET", `/v1/tasks/${one}/result`, "owner")),
      );
      const schedule = await send("GET", "/v1/schedules/shut", "owner");
      const { queues } = JSON.parse((await send("GET", "/v1/queues", "owner")).text);
      const queue = (queues as { queue: string }[]).find((one) => one.queue === "shut");
      const { ready, leased: held, failed, paused } = queue as unknown as Record<string, unknown>;
      return JSON.stringify([
        seen.map(({ text }) => text),
        schedule.text,
        (await send("GET", "/v1/workflows/shut", "owner")).text,
        ready,
        held,
        failed,
        paused,
      ]);
    },
  };
}

describe("tasks of a queue that a token may not access", () => {
  let closed: Closed;
  let seen: string;
  before(async () => {
    closed = await makeClosed();
    seen = await closed.snapshot();
    assert.ok(seen.includes(secret));
  });

  for (const who of ["guest", "outsider"]) {
    test(`are neither shown nor changed by any route, for a ${who}`, async () => {
      const bodies: string[] = [];
      for (const operation of operations) {
        if (!operation["x-roles"]) continue;
        for (const id of closed.ids) {
          const target = { id, queue: "shut", leaseToken: closed.leaseToken };
          const { status, text } = await callRoute(operation, who, target);
          // The other tenant has a queue of the same name, with the examples' payloads.
          const isShown = text.includes(secret) || (who === "guest" && text.includes('"shut"'));
          if (isShown || status >= 500) bodies.push(`${named(operation)}: ${status} ${text}`);
          if (!operation.path.includes("{id}")) break;
        }
      }
      assert.deepEqual(bodies, []);
      // Try to reach them through a permitted queue.
      for (const action of ["purge", "retry"]) {
        const path = `/v1/queues/open/${action}`;
        const { text } = await send("POST", path, who, { ids: closed.ids });
        assert.match(text, /"(?:purged|retried)":0/u);
        assert.doesNotMatch(text, /"state":"/u);
      }
      assert.equal(await closed.snapshot(), seen);
    });
  }

  test("are counted and listed for those who may see them, without the lease token", async () => {
    const open = await send("POST", "/v1/tasks", "owner", { queue: "open", payload: "mine" });
    assert.equal(open.status, 202);
    for (const path of ["/v1/tasks", "/v1/tasks?limit=1000", "/v1/queues"]) {
      const mine = await send("GET", path, "guest");
      assert.match(mine.text, /"open"/u);
      assert.doesNotMatch(mine.text, /shut|leaseToken/u);
    }
    const theirs = await send("GET", "/v1/tasks?queue=shut", "owner");
    assert.match(theirs.text, new RegExp(secret, "u"));
    assert.doesNotMatch(theirs.text, /leaseToken/u);
    const one = await send("GET", `/v1/tasks/${closed.leased}`, "owner");
    assert.match(one.text, /"state":"leased"/u);
    assert.doesNotMatch(one.text, /leaseToken/u);
  });

  for (const who of ["guest", "outsider"]) {
    test(`are neither delivered nor changed over gRPC, for a ${who}`, async () => {
      for (const kind of ["worker", "producer"] as const) {
        const frames = hostile(closed);
        assert.deepEqual(armsOf(kind).sort(), Object.keys(frames[kind]).sort(), "each message");
        for (const [name, frame] of Object.entries(frames[kind])) {
          const responses = await sendEvent(kind, who, { [name]: frame });
          const text = JSON.stringify(responses);
          assert.ok(!text.includes(secret), `${name}: ${text}`);
          // The other tenant has its own queues, of any name.
          const isTask = kind === "producer" || name === "ready";
          const isOpen =
            ["hello", "stop", "receipt", "start"].includes(name) || (who === "outsider" && isTask);
          const expected = isTask
            ? /permission_denied|PERMISSION_DENIED|PermissionDenied/u
            : /not_found/u;
          if (!isOpen) assert.match(text, expected, name);
        }
      }
      assert.equal(await closed.snapshot(), seen);
    });
  }

  test("are settled by the worker that holds them, by its lease token", async () => {
    const { leased, leaseToken } = closed;
    const wrong = { leaseToken: String(Number(leaseToken) + 1) };
    assert.equal((await send("POST", `/v1/tasks/${leased}/heartbeat`, "owner", wrong)).status, 409);
    const right = { leaseToken };
    assert.equal((await send("POST", `/v1/tasks/${leased}/heartbeat`, "owner", right)).status, 200);
  });
});

type Location = "path" | "query" | "header" | "body" | "item";

/** A value that the caller may not name, and the response that proves it. */
interface Probe {
  readonly value: string;
  readonly expected: RegExp;
  /** Default: the guest. */
  readonly who?: string;
}

/** Returns a copy of `object` with `value` at `path`. */
function withValue(object: unknown, [name, ...rest]: readonly string[], value: string): unknown {
  if (name === undefined) return value;
  if (name === eachItem) return [withValue((object as unknown[] | undefined)?.[0], rest, value)];
  const fields = (object ?? {}) as Readonly<Record<string, unknown>>;
  return { ...fields, [name]: withValue(fields[name], rest, value) };
}

/** Sends the route's example for the queue `open`, with one field replaced. */
function sendProbe(
  prefix: string,
  route: HttpRoute,
  [location, { path }]: readonly [Location, Pick<NamedField, "path">],
  { value, who = "guest" }: Omit<Probe, "expected">,
): Promise<Reply> {
  const [method = "", current = ""] = route.endpoint.split(" ");
  const codeq = prefix === "/v1/codeq" ? codeqOperations[route.endpoint] : undefined;
  const pattern = codeq?.path ?? current;
  const given = (wanted: Location) => (location === wanted ? { [path.join()]: value } : {});
  const parameters = {
    id: pattern.startsWith("/workflows") ? "mixed" : nobody,
    ...given("path"),
  } as Record<string, string>;
  const url = pattern.replace(/:(\w+)/gu, (_, name) => parameters[name] ?? "open");
  const ending = isEventStream(url) ? { seconds: "0" } : {};
  const query = new URLSearchParams({ ...ending, ...given("query") });
  let body = route.body && aim(route.example ?? {}, {});
  if (location === "body") body = withValue(body, path, value);
  if (location === "item") {
    if (route.endpoint === "POST /tasks/steps" && path.join() === "batchId") {
      const [{ taskId, leaseToken, name }] = (body as { items: [Record<string, unknown>] }).items;
      body = { items: [{ taskId, leaseToken, name, op: "wait_batch" }] };
    }
    const list = Object.keys(body ?? {}).find((name) =>
      Array.isArray(Reflect.get(Object(body), name)),
    );
    body = withValue(body, [list ?? "", eachItem, ...path], value);
  }
  return send(
    method,
    `${prefix}${url}?${query}`,
    who,
    withCodeqNames(body, codeq?.body),
    given("header"),
  );
}

const routes = allRoutes(features).filter(({ role }) => role !== "none");
const namedFields = routes.flatMap((route) =>
  (["path", "query", "header", "body", "item"] as const).flatMap((location) =>
    route.named[location].map((field) => ({ route, location, field })),
  ),
);

/** Returns whether a route reads a field under `prefix`. */
function isRead(prefix: string, route: HttpRoute, location: Location, path: NamedField["path"]) {
  if (prefix !== "/v1/codeq") return route.mount !== "codeq";
  const operation = codeqOperations[route.endpoint];
  if (operation === undefined) return false;
  if (location !== "body" && location !== "item") return true;
  const name = String(path.findLast((part) => part !== eachItem));
  return name.startsWith("queue") || operation.accepts?.includes(name) === true;
}

async function jsonOf<T>(reply: Promise<Reply>): Promise<T> {
  const { status, text } = await reply;
  assert.ok(status < 300, text);
  return JSON.parse(text) as T;
}

describe("each field that names something", () => {
  let snapshot: () => Promise<string>;
  let probeOf: (field: NamedField) => Probe;
  before(async () => {
    await jsonOf(send("PUT", "/v1/queues/open", "owner", {}));
    const hidden = { queue: "hidden", payload: secret };
    const { id } = await jsonOf<{ id: string }>(send("POST", "/v1/tasks", "owner", hidden));
    await jsonOf(send("POST", "/v1/tasks/claim", "owner", { queues: ["hidden"] }));
    await jsonOf(send("PUT", "/v1/schedules/hidden", "owner", { ...hidden, cron: "0 0 1 1 *" }));
    await jsonOf(send("PUT", "/v1/limits/hidden", "owner", { concurrency: 9 }));
    const tasks = [{ name: "hidden", ...hidden }];
    await jsonOf(send("POST", "/v1/workflows", "owner", { id: "hidden", tasks }));
    await jsonOf(send("POST", "/v1/batches", "owner", { id: "hidden", onFinish: hidden }));
    const mixed = { id: "mixed", tasks: [...tasks, { name: "own", queue: "open", payload: 1 }] };
    const flow = await jsonOf<{ tasks: { taskId: string }[] }>(
      send("POST", "/v1/workflows", "owner", mixed),
    );
    const url = "http://127.0.0.1:9/";
    const terms = { callbackUrl: url, queues: ["unused"] };
    const { subscriptionId } = await jsonOf<{ subscriptionId: string }>(
      send("POST", "/v1/workers/subscriptions", "owner", terms),
    );
    const paths = [`tasks/${id}`, "schedules/hidden", "limits/hidden", "queues/hidden"];
    snapshot = async () => {
      const all = [...paths, "workflows/hidden", "workflows/mixed", "batches/hidden"];
      return JSON.stringify(
        await Promise.all(all.map((one) => send("GET", `/v1/${one}`, "owner"))),
      );
    };
    probeOf = ({ reference, path }) => {
      const name = path.findLast((part) => part !== eachItem);
      const codeqName = name
        ?.replace(/^queue$/u, "command")
        .replace("queues", "(commands|eventTypes)");
      const denied = new RegExp(`"permission_denied".*"field":"[^"]*(${name}|${codeqName})`, "u");
      const [forbidden, absent] = [/"permission_denied"/u, /"not_found"/u];
      const step = name === "taskId" ? (flow.tasks[0]?.taskId ?? "") : "hidden";
      const probes: Readonly<Record<Exclude<Reference, "nothing">, Probe>> = {
        queue: { value: "hidden", expected: denied },
        managedQueue: { value: "hidden", expected: denied },
        limit: { value: "hidden", expected: denied },
        coordination: { value: "hidden", expected: denied },
        idempotencyKey: { value: "$backfill/hidden/2026-01-01T00:00:00.000Z", expected: denied },
        webhook: { value: url, expected: forbidden, who: "worker" },
        callback: { value: url, expected: forbidden, who: "without-codeq:subscribe" },
        node: { value: "n9", expected: forbidden },
        task: { value: id, expected: absent },
        schedule: { value: "hidden", expected: absent },
        workflow: { value: "hidden", expected: absent },
        batch: { value: "hidden", expected: absent },
        batchMember: { value: "hidden", expected: absent },
        subscription: { value: subscriptionId, expected: absent },
        leasedTask: { value: id, expected: absent },
        selectedTask: { value: id, expected: /"(purged|retried|changed)":0/u },
        workflowTask: { value: step, expected: denied },
        newId: { value: "hidden", expected: /"idempotency_conflict"/u },
      };
      return probes[reference as keyof typeof probes];
    };
  });

  for (const prefix of apiPrefixes) {
    test(`rejects what the token does not allow, under ${prefix}`, async () => {
      const before = await snapshot();
      const wrong: string[] = [];
      for (const { route, location, field } of namedFields) {
        // A new workflow has no tasks but those of the request.
        if (route.id === "createWorkflow" && field.reference === "workflowTask") continue;
        // These need a single-shard queue; see unit/server/features/transactions/rights.test.ts.
        const isOfTransactions = ["runTransactions", "checkTransactions", "readQueue"].includes(
          route.id,
        );
        if (isOfTransactions && location !== "path") continue;
        if (!isRead(prefix, route, location, field.path)) continue;
        const probe = probeOf(field);
        const { status, text } = await sendProbe(prefix, route, [location, field], probe);
        if (probe.expected.test(text) && !text.includes(secret)) continue;
        wrong.push(`${route.endpoint} ${field.path.join(".")}: ${status} ${text}`);
      }
      assert.deepEqual(wrong, []);
      assert.ok(namedFields.length > 100, `${namedFields.length}`);
      assert.equal(await snapshot(), before);
    });

    test(`accepts $webhook only if it is declared, from an admin of all queues, under ${prefix}`, async () => {
      const queues = namedFields.filter(({ field }) => /queue/iu.test(field.reference));
      const undeclared = routes
        .filter(({ query, mount }) => !query?.["queue"] && mount === undefined)
        .map((route) => ({ route, location: "query", field: { path: ["queue"] } }) as const);
      const wrong: string[] = [];
      for (const { route, location, field } of [...queues, ...undeclared]) {
        if (!isRead(prefix, route, location, field.path)) continue;
        const isDeclared = "reference" in field && field.reference === "managedQueue";
        // The JWT of a token with two entries has only the last.
        for (const who of isDeclared ? ["guest", "tenant-reader"] : ["owner"]) {
          const probe = { value: "$webhook", who };
          const { status, text } = await sendProbe(prefix, route, [location, field], probe);
          const expected = isDeclared
            ? /"permission_denied"/u
            : /"(invalid_argument|permission_denied)"/u;
          if (!expected.test(text)) wrong.push(`${route.endpoint} for ${who}: ${status} ${text}`);
        }
      }
      assert.deepEqual(wrong, []);
      const deliveries = await send("GET", "/v1/tasks?queue=$webhook", "owner");
      assert.deepEqual(deliveries, { status: 200, text: '{"tasks":[]}' });
    });
  }

  test("the settings of $webhook cannot name a URL, a limit or another queue", async () => {
    const set = (body: object) => send("PUT", "/v1/queues/$webhook", "owner", body);
    const url = "http://127.0.0.1:9/";
    for (const body of [{ webhook: url }, { limits: ["a"] }, { copyTo: ["other"] }]) {
      assert.match((await set(body)).text, /is not allowed for \$webhook/u);
    }
    assert.equal((await set({ maxAttempts: 3 })).status, 200);
  });

  test("an entry's queues do not count for the roles of the token's other entries", async () => {
    const tasks = [{ name: "more", queue: "shut", payload: 1 }];
    const elections = [{ election: "shut", notificationsAfter: 0 }];
    const notice = { channel: "a", payload: 1 };
    const replies = [
      await send("POST", "/v1/workflows/mixed/tasks", "mixed", { tasks }),
      await send("POST", "/v1/elections/shut/notifications", "mixed", notice),
      await send("POST", "/v1/elections/watch", "tenant-reader", { elections }),
      await send("GET", "/v1/elections/shut/notifications", "tenant-reader"),
    ];
    assert.deepEqual(
      replies.map(({ status }) => status),
      [403, 403, 403, 403],
    );
  });

  test("a link does not show a later task of another queue that has the same ID", async () => {
    const task = { queue: "open", payload: 1, idempotencyKey: "reused" };
    const { id } = await jsonOf<{ id: string }>(send("POST", "/v1/tasks", "guest", task));
    const { link } = await jsonOf<{ link: string }>(send("POST", `/v1/tasks/${id}/link`, "guest"));
    const read = (part: string) => send("GET", `/v1/tasks/${id}${part}?link=${link}`, null);
    assert.equal((await read("")).status, 200);
    await jsonOf(send("POST", "/v1/queues/open/purge", "guest", { ids: [id] }));
    await jsonOf(send("POST", "/v1/tasks", "owner", { ...task, queue: "hidden" }));
    for (const part of ["", "/result", "/log", "/events"]) {
      assert.equal((await read(part)).status, 404, part);
    }
  });

  test("gRPC applies the same rights to an idempotency key", async () => {
    const task = { seq: 1, command: "open", idempotency_key: "$backfill/hidden/1" };
    for (const event of [{ create: task }, { create_batch: { tasks: [task] } }]) {
      assert.match(
        JSON.stringify(await sendEvent("producer", "guest", event)),
        /permission_denied/u,
      );
    }
  });
});

const protos = fileURLToPath(new URL("../../proto/", import.meta.url));
const definitions = loadSync(["producerpb.proto", "workerpb.proto"], {
  includeDirs: [protos],
  keepCase: true,
  longs: String,
  enums: String,
});

/** Returns the names of the messages that a client can send. */
function armsOf(kind: "worker" | "producer"): string[] {
  const name = kind === "worker" ? "Worker" : "Producer";
  const event = definitions[`${kind}pb.${name}ClientEvent`] as AnyDefinition & {
    readonly type: { readonly field: readonly { readonly name: string }[] };
  };
  return event.type.field.map((field) => field.name);
}

function hostile({ leased, leaseToken }: Closed) {
  const task = { task_id: leased, lease_token: leaseToken };
  const create = { seq: 1, command: "shut", payload: Buffer.from("1") };
  const result = { ...task, status: "COMPLETED", result_json: Buffer.from('"forged"') };
  return {
    worker: {
      hello: {},
      ready: { commands: ["shut"], count: 1 },
      result,
      result_batch: { results: [result] },
      nack: { ...task, reason: "forged" },
      heartbeat: { ...task, extend_seconds: 9 },
      abandon: task,
      stop: {},
      receipt: {},
      start: { count: 1 },
      release: task,
    },
    producer: { hello: {}, create, create_batch: { tasks: [create] } },
  } as const;
}

/** Sends Hello and one more message. @returns the responses, or the stream's final status */
async function sendEvent(
  kind: "worker" | "producer",
  who: string,
  event: object,
): Promise<unknown[]> {
  const name = kind === "worker" ? "WorkerStream" : "ProducerStream";
  const packages = grpc.loadPackageDefinition(definitions) as unknown as Record<
    string,
    Record<string, grpc.ServiceClientConstructor>
  >;
  const Client = packages[`${kind}pb`]?.[name] as grpc.ServiceClientConstructor;
  const client = new Client(`127.0.0.1:${server.ports.grpc}`, grpc.credentials.createInsecure());
  const call = client["Stream"]?.() as unknown as grpc.ClientDuplexStream<object, object>;
  const responses: unknown[] = [];
  await new Promise<void>((resolve) => {
    call.on("data", (reply: object) => {
      responses.push(reply);
      if (responses.length === 1) {
        call.write(event);
        call.end();
      }
    });
    call.on("error", (error: grpc.ServiceError) => {
      responses.push(`${grpc.status[error.code]} ${error.details}`);
      resolve();
    });
    call.on("end", resolve);
    const token = who === "outsider" ? signed.get(who) : tokenOf(who);
    const hello = { token, ...(kind === "worker" && { worker_id: "owner" }) };
    call.write({ hello });
  });
  client.close();
  return responses.slice(1);
}

test("a forbidden election or group does not affect the other ones of a process", async () => {
  const lists = {
    "/v1/elections/campaign": ["shut", "open"].map((election) => ({ election, candidate: "a" })),
    "/v1/owners/renew": ["shut", "open"].map((group) => ({ group, member: "a" })),
  };
  for (const [path, target] of Object.entries(lists)) {
    const list = path.includes("owners") ? "members" : "elections";
    const { status, text } = await send("POST", path, "guest", { [list]: target });
    const items = (JSON.parse(text) as Readonly<Record<string, readonly object[]>>)[list] ?? [];
    const codes = items.map((one) => ("code" in one ? one.code : "ok"));
    assert.deepEqual([status, codes], [200, ["permission_denied", "ok"]], text);
  }
});

/** A queue's event log is not a stream. */
function isEventStream(path: string): boolean {
  return path.endsWith("/events") && !path.includes("/queues/");
}

test("a worker runs a new definition only after a publisher has published it", async () => {
  const definitions = [{ queue: "deployed", settings: { maxAttempts: 1 } }];
  const publish = async (who: string, mode: string) =>
    (await send("POST", "/v1/definitions", who, { mode, definitions })).status;
  assert.equal(await publish("worker", "start"), 403);
  assert.equal(await publish("publisher", "deploy"), 200);
  assert.equal(await publish("worker", "start"), 200);
  assert.equal(await publish("worker", "deploy"), 403);
  assert.equal(await publish("producer", "renew"), 403);
});
