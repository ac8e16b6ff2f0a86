/**
 * A node logs one JSON line per start, stop, rejected request, slow request and admin action, with
 * the request id that the caller received. Successful requests are not logged.
 */
import assert from "node:assert/strict";
import { chmodSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { canary, makeDirectory, type Server, startServer } from "./process.ts";

const slowMs = 50;
const admin = `${canary}-admin-${"x".repeat(32)}`;
const directory = makeDirectory();
let server: Server;

type Line = Readonly<Record<string, unknown>>;

interface Reply {
  readonly status: number;
  readonly body: string;
  readonly requestId: string;
}

before(async () => {
  const tokens = join(directory.path, "tokens.yaml");
  writeFileSync(tokens, `- {token: "${admin}", subject: ada, roles: [admin, producer, worker]}\n`);
  chmodSync(tokens, 0o600);
  server = await startServer(join(directory.path, "data"), {
    AUTH_TOKENS_FILE: tokens,
    QUORUMQ_HTTP_SLOW_MS: String(slowMs),
  });
});
after(async () => {
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function lines(output = server.output.stdout): Line[] {
  return output
    .split("\n")
    .filter((text) => text !== "")
    .map((text) => JSON.parse(text) as Line);
}

/** The lines with this request id, without their time. On a busy machine, any request may be slow. */
function linesOf(requestId: string, includesSlow = false): Line[] {
  return lines()
    .filter((line) => line["requestId"] === requestId)
    .filter((line) => includesSlow || line["text"] !== "slow request")
    .map(({ time: _, requestId: __, ...rest }) => rest);
}

/** Sends a request. Its log lines are written before the next response on the same connection. */
async function sendRequest(
  method: string,
  path: string,
  body?: unknown,
  headers: Readonly<Record<string, string>> = { authorization: `Bearer ${admin}` },
): Promise<Reply> {
  const response = await fetch(`${server.url}${path}`, {
    method,
    headers: { ...headers, ...(body !== undefined && { "content-type": "application/json" }) },
    ...(body !== undefined && { body: JSON.stringify(body) }),
  });
  const text = await response.text();
  await fetch(`${server.url}/livez`);
  return {
    status: response.status,
    body: text,
    requestId: response.headers.get("x-request-id") ?? "",
  };
}

test("a start is logged with the addresses, and when the node serves", () => {
  const [listens, ...more] = lines().filter((line) => line["text"] === "node listens");
  assert.deepEqual(more, []);
  const { http, grpc, metrics } = server.ports;
  assert.deepEqual(
    [listens?.["http"], listens?.["grpc"], listens?.["metrics"]],
    [http, grpc, metrics].map((port) => `127.0.0.1:${port}`),
  );
  const serves = lines().filter((line) => line["text"] === "node serves");
  assert.deepEqual(
    serves.map((line) => [line["level"], line["node"], line["shards"]]),
    [["info", "node1", 1]],
  );
});

test("every line has a level, a time and a message", () => {
  for (const { level, time, text } of lines()) {
    assert.match(String(level), /^(info|warn|error)$/);
    assert.match(String(time), /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$/);
    assert.equal(typeof text, "string");
  }
});

test("successful requests are not logged", async () => {
  const created = await sendRequest("POST", "/v1/tasks", { queue: "mail", payload: 1 });
  assert.equal(created.status, 202);
  assert.notEqual(created.requestId, "");
  assert.deepEqual(linesOf(created.requestId), []);
});

test("a rejected request is logged, with the caller if known", async () => {
  const bad = await sendRequest("POST", "/v1/tasks", { queue: "mail" });
  assert.equal(bad.status, 400);
  assert.equal(JSON.parse(bad.body).requestId, bad.requestId);
  const line = {
    level: "info",
    method: "POST",
    route: "/v1/tasks",
    code: "invalid_argument",
    from: "127.0.0.1",
    subject: "ada",
    tenant: "default",
    text: "request rejected",
  };
  assert.deepEqual(linesOf(bad.requestId), [line]);
  const anonymous = await sendRequest("POST", "/v1/tasks", { queue: "mail", payload: 1 }, {});
  assert.equal(anonymous.status, 401);
  const { subject: _, tenant: __, ...unknown } = { ...line, code: "unauthenticated" };
  assert.deepEqual(linesOf(anonymous.requestId), [unknown]);
});

test("a rejected request names its target, but no step or key", async () => {
  for (const [method, path] of [
    ["POST", "tasks/it/abandon"],
    ["GET", "tasks/it/steps/private"],
    ["GET", "limits/it/keys/private"],
  ] as const) {
    const lines = linesOf((await sendRequest(method, `/v1/${path}`)).requestId);
    assert.equal(lines.find(({ text }) => text === "request rejected")?.["target"], "it", path);
    assert.doesNotMatch(JSON.stringify(lines), /private/);
  }
});

test("bytes that are not HTTP, and a CONNECT, are logged", async () => {
  for (const [bytes, code] of [
    ["NONSENSE\r\n\r\n", "invalid_argument"],
    ["CONNECT a:443 HTTP/1.1\r\nHost: a\r\n\r\n", "method_not_allowed"],
  ] as const) {
    const requestId = requestIdIn(await sendRaw(bytes));
    await fetch(`${server.url}/livez`);
    assert.deepEqual(linesOf(requestId), [{ level: "info", code, text: "request rejected" }]);
  }
});

test("a slow request is logged, but a long poll is not", async () => {
  const body = JSON.stringify({ queue: "slow", payload: 1 });
  const response = await sendRaw(
    [
      "POST /v1/tasks HTTP/1.1",
      "host: localhost",
      `authorization: Bearer ${admin}`,
      "content-type: application/json",
      `content-length: ${body.length}`,
      "expect: 100-continue",
      "connection: close",
      "\r\n",
    ].join("\r\n"),
    async () => {
      // the node has the headers: the time counts from now on
      const from = performance.now();
      while (performance.now() - from < 2 * slowMs) await fetch(`${server.url}/livez`);
      return body;
    },
  );
  const requestId = requestIdIn(response);
  await fetch(`${server.url}/livez`);
  const [{ ms, ...line } = {}, ...more] = linesOf(requestId, true);
  assert.deepEqual(more, []);
  assert.deepEqual(line, {
    level: "info",
    route: "/v1/tasks",
    status: 202,
    text: "slow request",
  });
  assert.ok(Number(ms) >= 2 * slowMs, String(ms));
  const waited = await sendRequest("POST", "/v1/tasks/claim", {
    queues: ["none"],
    waitSeconds: 1,
  });
  assert.equal(waited.status, 204);
  assert.deepEqual(linesOf(waited.requestId, true), []);
});

interface Operation {
  readonly requestBody?: {
    readonly content: Readonly<Record<string, { readonly example?: unknown }>>;
  };
}

const adminAction =
  /^\/(admin|tenant)\/|^\/(queues|groups)\/[^/]+\/|^\/tasks\/(cleanup|change)$|^\/elections\/.*(depose|retry)$/u;

test("every admin action is logged with its caller, successful or not", async () => {
  const { paths } = JSON.parse((await sendRequest("GET", "/openapi.json")).body) as {
    readonly paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>;
  };
  const actions = Object.entries(paths)
    // A plan or a check changes nothing, and producers and workers use the routes of single-shard queues.
    .filter(([path]) => adminAction.test(path) && !/\/(plan|check|transactions|read)$/u.test(path))
    .flatMap(([path, methods]) =>
      Object.entries(methods).flatMap(([method, operation]) =>
        ["get", "servers"].includes(method)
          ? []
          : [{ path, method: method.toUpperCase(), operation }],
      ),
    );
  assert.ok(actions.length >= 8, `${actions.length} actions`);
  const names = new Set<unknown>();
  for (const { path, method, operation } of actions) {
    const named = path.replace("{queue}", "mail").replace("{id}", "n9");
    const full = `/v1${path.includes("topics") ? "/codeq" : ""}${named.replace(/\{(election|group)\}/, "reports")}`;
    const example = operation.requestBody?.content["application/json"]?.example;
    // codeQ's way to confirm a deletion.
    const query = path.includes("topics") && method === "DELETE" ? "?deletionPolicy=Delete" : "";
    const { requestId, status } = await sendRequest(method, `${full}${query}`, example);
    // a node without Raft refuses to change its members
    const isRejected = path.startsWith("/admin/members") || path.startsWith("/admin/leader");
    const text = isRejected ? "request rejected" : "admin action";
    const audited = linesOf(requestId).filter((line) => line["text"] === text);
    assert.equal(audited.length, 1, `${method} ${full}: ${status}`);
    const [line] = audited;
    assert.deepEqual([line?.["subject"], line?.["tenant"]], ["ada", "default"]);
    const { queue } = (example ?? {}) as { readonly queue?: string };
    assert.equal(line?.["queue"], path.includes("{queue}") ? "mail" : queue);
    names.add(isRejected ? `${method} ${line?.["route"]}` : line?.["action"]);
  }
  assert.equal(names.size, actions.length, "each action has its own name");
});

test("changes of schedules, batches and workflows are logged with their names", async () => {
  const period = { from: "2026-01-01T00:00:00Z", to: "2026-01-01T00:00:00Z" };
  await sendRequest("POST", "/v1/batches", { id: "it" });
  const { body } = await sendRequest("POST", "/v1/workflows", {
    tasks: [{ name: "a", queue: "mail", payload: 1 }],
  });
  const { id } = JSON.parse(body) as { readonly id: string };
  for (const [action, method, path, body] of [
    ["set schedule", "PUT", "schedules/it", { queue: "mail", payload: 1, cron: "@yearly" }],
    ["run schedule", "POST", "schedules/it/run"],
    ["backfill schedule", "POST", "schedules/it/backfill", period],
    ["pause schedule", "POST", "schedules/it/pause"],
    ["resume schedule", "POST", "schedules/it/resume"],
    ["delete schedule", "DELETE", "schedules/it"],
    ["cancel batch", "POST", "batches/it/cancel"],
    ["retry batch", "POST", "batches/it/retry"],
    ["delete batch", "DELETE", "batches/it"],
    ["cancel workflow", "POST", `workflows/${id}/cancel`],
    ["retry workflow", "POST", `workflows/${id}/retry`],
  ] as const) {
    const { requestId } = await sendRequest(method, `/v1/${path}`, body);
    const line = linesOf(requestId).find(({ text }) => text === "admin action");
    const found = [line?.["action"], line?.["subject"], line?.[action.split(" ")[1] ?? ""]];
    assert.deepEqual(found, [action, "ada", path.split("/")[1]]);
  }
});

test("a stop is logged with its reason, as the last line", async () => {
  server.signal("SIGTERM");
  const { code, stdout } = await server.ended;
  assert.equal(code, 0);
  const stops = lines(stdout).filter((line) => line["text"] === "stopping");
  assert.deepEqual(
    stops.map((line) => line["signal"]),
    ["SIGTERM"],
  );
  assert.equal(lines(stdout).at(-1)?.["text"], "stopped");
});

function requestIdIn(response: string): string {
  return /^x-request-id: (\S+)/im.exec(response)?.[1] ?? "";
}

/** Sends bytes, and more after 100 Continue. @returns the whole response */
function sendRaw(bytes: string, onContinue?: () => Promise<string>): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect(server.ports.http, "127.0.0.1", () => socket.write(bytes));
    let response = "";
    let isContinued = false;
    socket.setEncoding("latin1").on("data", (text: string) => {
      response += text;
      if (isContinued || onContinue === undefined || !response.startsWith("HTTP/1.1 100")) return;
      isContinued = true;
      onContinue().then((more) => socket.write(more), reject);
    });
    socket.on("end", () => resolve(response));
    socket.on("error", reject);
  });
}

test("a node whose log pipe is closed keeps running and stops gracefully", async () => {
  const lone = await startServer(join(directory.path, "unread"));
  lone.closeOutput();
  // The node logs the reload.
  lone.signal("SIGHUP");
  assert.equal((await fetch(`${lone.url}/readyz`)).status, 200);
  lone.signal("SIGTERM");
  assert.equal((await lone.ended).code, 0);
});
