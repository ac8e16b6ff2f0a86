/** The table of old names: every row works, and nothing else uses an old name. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { withUniqueFields } from "../../../src/api/protobuf/client-create-frame.ts";
import { parseTokensFile } from "../../../src/auth/token-entries.ts";
import { present } from "../../../src/base/assert.ts";
import { decodeQueueSettings, encodeQueueSettings } from "../../../src/base/task/queue-settings.ts";
import { type OldName, type OldNames, oldRoutes } from "../../../src/edge/http/deprecated/names.ts";
import { ResponseTranslator } from "../../../src/edge/http/deprecated/responses.ts";
import { createOpenApi } from "../../../src/edge/http/openapi.ts";
import type { HttpRoute } from "../../../src/edge/http/route.ts";
import { allRoutes } from "../../../src/edge/http/routes/index.ts";
import { features } from "../../../src/node/features.ts";
import { bodyForPath, withCodeqNames } from "./fakes/codeq-client.ts";
import { taskView } from "./fakes/router.ts";
import { assertRejected, closeAll, type Harness, startHttp, type TestResponse } from "./harness.ts";

type Values = Record<string, unknown>;

interface Schema {
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly items?: Schema;
  readonly anyOf?: readonly Schema[];
  readonly allOf?: readonly Schema[];
}

const id = "01890a5d-ac96-774b-bcce-b30209900000";
const routes = allRoutes(features);
const table = Object.entries(oldRoutes).map(([endpoint, old]) => {
  const route = routes.find((one) => one.endpoint === endpoint);
  return { route: present(route, endpoint), ...old };
});
const roles = ["producer", "worker", "admin"];
const tokens = parseTokensFile(
  [
    { token: "owner", subject: "owner", roles },
    { token: "guest", subject: "guest", roles, eventTypes: ["open"] },
  ],
  { tokenBytesMin: 1 },
);
const owner = { authorization: "Bearer owner" };
const oldSdk = { ...owner, "user-agent": "quorumq-sdk/0.1.0" };

let http: Harness;
before(async () => {
  http = await startHttp({ tokens });
});
after(closeAll);

/** Returns each row with the current names that lead to it. */
function rowsOf(names: OldNames = {}, path: string[] = []): [string[], OldName][] {
  return Object.entries(names).flatMap(([name, row]) => [
    [[...path, name], row] as [string[], OldName],
    ...rowsOf(row.fields, [...path, name]),
  ]);
}

function propertiesOf({ properties, items, anyOf = [], allOf = [] }: Schema = {}): Values {
  const parts = [...anyOf, ...allOf, ...(items ? [items] : [])];
  return Object.assign({}, properties, ...parts.map(propertiesOf));
}

function send(route: HttpRoute, path: string, body?: object): Promise<TestResponse> {
  const [method = ""] = route.endpoint.split(" ");
  const url = path.replace(/:(\w+)/gu, (_, name) => (name === "id" ? id : "mail"));
  return http.send(method, url, body, owner);
}

const pathOf = ({ endpoint }: HttpRoute) => endpoint.replace(/^\w+ /u, "");

/** Returns the route's example, with a field of the body or of its first item replaced. */
function exampleWith(route: HttpRoute, [first = "", inner]: string[], fields: Values): Values {
  const example = structuredClone(route.example ?? {}) as Values;
  const object = (inner ? (example[first] as Values[])[0] : example) as Values;
  delete object[inner ?? first];
  Object.assign(object, fields);
  return example;
}

/** Returns the error of the request, or of its first item. */
function failureOf({ body }: TestResponse): Values {
  return (body["results"] as Values[] | undefined)?.[0] ?? body;
}

describe("every row of the table", () => {
  test("names a field of the schemas, and no old name has a new meaning", () => {
    for (const { route, body, query, response } of table) {
      const [, format] = route.response;
      const lists = Object.keys(route.body?.properties ?? {}).filter(
        (name) => body?.[name]?.fields,
      );
      const items = route.item ? lists.map((name) => [name, route.item]) : [];
      const parts: [OldNames | undefined, unknown][] = [
        [body, { properties: { ...route.body?.properties, ...Object.fromEntries(items) } }],
        [query, { properties: route.query }],
        [typeof format === "string" ? {} : response, format],
      ];
      for (const [names, schema] of parts) {
        for (const [path, { oldName }] of rowsOf(names)) {
          // A dependency's outcome has no schema.
          if (path.at(-1) === "omitted") continue;
          let fields = propertiesOf(schema as Schema);
          for (const name of path.slice(0, -1)) fields = propertiesOf(fields[name] as Schema);
          const at = `${route.endpoint} ${path.join(".")}`;
          assert.ok((path.at(-1) ?? "") in fields, at);
          assert.ok(oldName === undefined || !(oldName in fields), at);
        }
      }
    }
  });

  test("with an old path reaches the same route, and is marked as deprecated under /v1", async () => {
    for (const { route, path } of table) {
      if (path === undefined) continue;
      const body = route.body && (route.example ?? {});
      const current =
        route.mount === "codeq" ? null : await send(route, `/v1${pathOf(route)}`, body);
      const old = await send(route, `/v1${path}`, body);
      const codeq = await send(
        route,
        `/v1/codeq${path}`,
        withCodeqNames(body, oldRoutes[route.endpoint]?.body) as object,
      );
      for (const { text } of [old, codeq]) assert.doesNotMatch(text, /no such route|this method/u);
      if (current)
        assert.deepEqual([old.status, codeq.status], [current.status, current.status], path);
      const headers = [current, old, codeq].map((one) => one?.headers.has("deprecation") === true);
      assert.deepEqual(headers, [false, true, false], path);
    }
  });

  test("of a body is validated, and errors name it as it was sent", async () => {
    for (const { route, body } of table) {
      for (const [path, { oldName }] of rowsOf(body)) {
        if (oldName === undefined) continue;
        const name = path.at(-1) as string;
        const prefix = path.length > 1 ? `${path[0]}[0].` : "";
        const attempt = async (mount: string, fields: Values) =>
          failureOf(
            await send(
              route,
              mount + pathOf(route),
              bodyForPath(
                route.endpoint.split(" ")[0] ?? "",
                mount + pathOf(route),
                exampleWith(route, path, fields),
              ),
            ),
          );
        const current = await attempt("/v1", { [name]: true });
        assert.equal(current["field"], prefix + name, route.endpoint);
        for (const mount of ["/v1", "/v1/codeq"]) {
          const { field, error } = await attempt(mount, { [oldName]: true });
          assert.deepEqual(
            [field, error],
            [prefix + oldName, String(current["error"]).replace(name, oldName)],
          );
        }
        const both = await attempt("/v1", { [oldName]: true, [name]: true });
        assert.equal(
          both["error"],
          `${prefix}${oldName} is the deprecated name of ${name}: send only ${name}`,
        );
      }
    }
  });

  test("of a body accepts its old values", async () => {
    for (const { route, body } of table) {
      for (const [path, { oldName, values = {} }] of rowsOf(body)) {
        const name = path.at(-1) as string;
        for (const [value, oldValue] of Object.entries(values)) {
          const attempt = (fields: Values) =>
            send(route, `/v1${pathOf(route)}`, exampleWith(route, path, fields));
          const current = await attempt({ [name]: value });
          const old = await attempt({ [oldName ?? name]: oldValue });
          assert.equal(old.status, current.status, `${route.endpoint} ${oldValue}`);
          assert.doesNotMatch(old.text, /must be one of/u);
          assert.ok(old.headers.has("deprecation"));
        }
      }
    }
  });

  /** Returns an object with every field of `names`, and what a caller should get for it. */
  function sampleOf(names: OldNames, keepsCurrent: boolean, turn: number): [Values, Values] {
    // User data that has the names of the table, and characters that end JSON values.
    const payload = {
      ...Object.fromEntries(Object.keys(names).map((n) => [n, "failed"])),
      s: '\\"}],é\\',
    };
    const [current, old]: [Values, Values] = [{ payload }, { payload }];
    for (const [name, { oldName, values, keepsBoth, fields, isMap, marksError }] of Object.entries(
      names,
    )) {
      if (marksError) continue;
      const choices = Object.entries(values ?? { queue: "queue" });
      let pair: unknown[] = present(choices[turn % choices.length], "a value");
      if (fields) {
        const wrap = (one: Values) => (isMap ? { omitted: one } : turn % 2 ? [one, one] : one);
        pair = sampleOf(fields, keepsCurrent, turn).map(wrap);
      }
      current[name] = pair[0];
      if (keepsBoth || keepsCurrent) old[name] = pair[0];
      old[oldName ?? name] = pair[1];
    }
    return [current, old];
  }

  test("of a response is translated, and payloads and the keys of maps are not", () => {
    for (const { route, response = {} } of table) {
      for (let turn = 0; turn < 16; turn++) {
        const keepsCurrent = turn >= 8;
        const [current, old] = sampleOf(response, keepsCurrent, turn);
        const translator = () =>
          new ResponseTranslator(JSON.stringify(current), {
            keepsCurrent,
            translateFailure: String,
          });
        const text = translator().translate(response);
        assert.deepEqual(JSON.parse(text), old, route.endpoint);
        const parts: string[] = [];
        Array.from(translator().translateInSteps(response, (part) => parts.push(part)));
        assert.equal(parts.join(""), text);
      }
    }
  });
});

describe("an old caller", () => {
  test("gets both names, and any other caller only the current ones", async () => {
    const namesIn = ({ body }: TestResponse) =>
      ["queue", "command", "status"].filter((n) => n in body);
    const create = (path: string, name: string, headers = owner) =>
      http.post(path, { [name]: "mail", payload: 1 }, headers);
    assert.deepEqual(namesIn(await create("/v1/tasks", "queue")), ["queue"]);
    assert.deepEqual(namesIn(await create("/v1/tasks", "command")), ["queue", "command", "status"]);
    assert.deepEqual(namesIn(await create("/v1/tasks", "queue", oldSdk)), [
      "queue",
      "command",
      "status",
    ]);
    assert.deepEqual(namesIn(await create("/v1/codeq/tasks", "command")), ["command", "status"]);
    assert.deepEqual((await http.get("/health", oldSdk)).body["findings"], []);
    const byKey = await http.get("/v1/tasks/by-key?key=a", owner);
    assert.deepEqual(namesIn(byKey), ["queue", "command", "status"]);
    const both = await http.get("/v1/tasks?command=a&queue=a", owner);
    assertRejected(both, 400, "invalid_argument", "command");
  });

  test("gets its payload byte for byte, also in a long response", async () => {
    const payload = `{ "queue" : "\\"}é", "state":"ready", "n": 12345678901234567890, "x": "${"€".repeat(300)}" }`;
    const items = Array(200).fill(`{"command":"mail","payload":${payload}}`);
    const { text, body } = await http.post(
      "/v1/tasks/batch",
      `{"tasks":[${items},{"command":5,"payload":1}]}`,
      owner,
    );
    assert.equal(text.split(`"command":"mail","payload":${payload},`).length, 201);
    assert.equal(
      (body["results"] as Values[])[200]?.["error"],
      "tasks[200].command must be string",
    );
    const stored = Buffer.from(` ["${"é".repeat(70_000)}"] `);
    http.router.stubTask = async () => taskView({ id, payload: stored });
    const task = await http.get(`/v1/tasks/${id}`, oldSdk);
    assert.ok(task.text.includes(`"payload":${stored},`) && task.body["status"] === "PENDING");
  });

  test("gets errors with the name that it used for each field, and the old values", async () => {
    const errorOf = async (path: string, body: object) =>
      (await http.post(path, body, owner)).body["error"];
    const result = `/v1/tasks/${id}/result`;
    const mixed = { command: "a", payload: 1, fairnessKey: 5 };
    assert.equal(await errorOf("/v1/tasks", mixed), "fairnessKey must be string");
    assert.equal(await errorOf("/v1/tasks", { key: "a", payload: 1 }), "command is required");
    assert.equal(
      await errorOf(result, { status: "completed" }),
      "status must be one of COMPLETED,FAILED",
    );
    assert.equal(
      await errorOf(result, { status: "FAILED" }),
      "error is required when status is FAILED",
    );
    assert.equal(
      await errorOf(result, { state: "failed" }),
      "error is required when state is failed",
    );
  });

  test("needs the same rights", async () => {
    const guest = { authorization: "Bearer guest" };
    const task = { command: "shut", payload: 1 };
    const requests: [request: string, body: object | undefined, field: string][] = [
      ["POST /tasks", task, "command"],
      ["POST /tasks/unique", { ...task, uniqueKey: "k" }, "command"],
      ["POST /tasks/batch", { tasks: [task] }, "tasks[0].command"],
      ["POST /workflows", { tasks: [{ ...task, name: "a" }] }, "tasks[0].command"],
      ["PUT /schedules/a", { ...task, cron: "@daily" }, "command"],
      ["POST /tasks/claim", { commands: ["open", "shut"] }, "commands[1]"],
      [
        "POST /workers/subscriptions",
        { callbackUrl: "https://a.example", eventTypes: ["shut"] },
        "eventTypes[0]",
      ],
      ["POST /admin/tasks/change", { action: "cancel", command: "shut" }, "command"],
      ["POST /admin/queues/shut/purge", { states: ["dead"] }, "command"],
      ["GET /tasks?command=shut", undefined, "command"],
      ["GET /admin/events?command=shut", undefined, "command"],
    ];
    for (const prefix of ["/v1", "/v1/codeq"]) {
      for (const [request, body, field] of requests) {
        const [method = "", path] = request.split(" ");
        const failure = failureOf(await http.send(method, prefix + path, body, guest));
        assert.deepEqual(
          [failure["code"], failure["field"]],
          ["permission_denied", field],
          request,
        );
      }
    }
    // codeQ's dialect ignores the current name beside the old one, in either order.
    for (const body of [
      { queue: "open", ...task },
      { ...task, queue: "open" },
    ]) {
      assert.equal((await http.post("/v1/codeq/tasks", body, guest)).status, 403);
    }
  });
});

test("under /v1/codeq the current names are unknown fields", async () => {
  const post = (path: string, body: object) => http.post(`/v1/codeq${path}`, body, owner);
  const task = { command: "q", payload: 1, fairnessKey: "7 8", workflowId: 42, onDuplicate: 1 };
  assert.equal((await post("/tasks", task)).status, 202);
  assert.doesNotMatch((await post("/tasks/batch", { tasks: [task] })).text, /error|7 8/u);
  const unnamed = await post("/tasks", { queue: "q", payload: 1 });
  assertRejected(unnamed, 400, "invalid_argument", "command");
  assert.equal((await post(`/tasks/${id}/nack`, { error: { code: 1 } })).status, 200);
  assert.ok((await post("/tasks/claim", { queues: 7 })).status < 300);
  assert.equal((await http.get("/v1/codeq/tasks?queue=a%20b&order=asc", owner)).status, 200);
  // This path is not codeQ's.
  assertRejected(await post("/tasks/count", { queue: "a b" }), 400, "invalid_argument", "queue");
});

test("an unknown webhook state is rejected with the allowed ones", async () => {
  const { text } = await http.send("PUT", "/v1/queues/q", { webhookStates: ["x"] }, owner);
  assert.match(text, /webhookStates\[0\] must be one of completed,/u);
});

test("an entry of the tokens file lists its queues under either name, but not both", () => {
  const parse = (fields: object) =>
    parseTokensFile([{ token: "t", subject: "s", roles, ...fields }], { tokenBytesMin: 1 })[0]
      ?.queues;
  assert.deepEqual([parse({ queues: ["a"] }), parse({ eventTypes: ["a"] })], [["a"], ["a"]]);
  assert.throws(() => parse({ queues: ["a"], eventTypes: ["a"] }), /eventTypes is the deprecated/u);
});

test("stored settings and the gRPC wire keep their spelling", () => {
  const settings = {
    webhook: "https://a.example",
    webhookStates: ["dead"],
    ordered: true,
  } as const;
  const row = encodeQueueSettings(settings);
  assert.ok(row.includes('{"webhook":"https://a.example","webhookEnds":["dead"],"ordered":true}'));
  assert.deepEqual(decodeQueueSettings(row), settings);
  const unique = { uniqueKey: "k", uniqueFor: "unfinished", onDuplicate: "reject" } as const;
  const frame = Buffer.from(withUniqueFields(new Uint8Array(0), unique, 0));
  assert.ok(frame.includes("unended") && frame.includes("refuse"));
});

describe("old names", () => {
  const rows = table.flatMap((one) =>
    [one.body, one.query, one.response].flatMap((names) => rowsOf(names)),
  );
  const oldNames = new Set(
    rows.flatMap(([, { oldName = [], values = {} }]) => [oldName, Object.values(values)].flat()),
  );
  /** Words that also have another use, such as the `status` of a probe or the `key` of TLS. */
  const shared = ["key", "status", "reason", "workflow", "step", "replace", "postpone"];
  const words = [...oldNames].filter((name) => !shared.includes(name));
  const isProse = (word: string) => /^[a-z]+$/u.test(word) && !/^(unended|dlq)$/u.test(word);
  const paths = table.flatMap(({ route, path }) =>
    path && route.mount !== "codeq" ? [path.replace(/:\w+/gu, "[^/ ]+")] : [],
  );
  const pattern = new RegExp(
    [
      `\\b(${words.filter((word) => !isProse(word)).join("|")})\\b`,
      `["\`](${words.filter(isProse).join("|")})["\`]`,
      "[?&/][:{]?command\\b[=}/ `]",
      ...paths,
    ].join("|"),
    "gu",
  );

  test("do not appear in the OpenAPI document", () => {
    const others = routes.filter(({ tag }) => tag.name !== "steps");
    assert.deepEqual(createOpenApi(others, "0").match(pattern), null);
    // An old name of other routes is the current name of a step's field.
    assert.deepEqual(new Set(createOpenApi(routes, "0").match(pattern)), new Set(['"until"']));
  });

  test("do not appear in the documentation", () => {
    const root = new URL("../../../", import.meta.url);
    // These pages list the old names, or describe formats that keep them.
    const exempt = /changelog|codeq|grpc|formats/u;
    const pages = readdirSync(new URL("src/docs", root), { recursive: true, encoding: "utf8" })
      .filter((name) => name.endsWith(".md") && !exempt.test(name))
      .map((name) => `src/docs/${name}`);
    const found = ["README.md", ...pages].flatMap((page) =>
      (readFileSync(new URL(page, root), "utf8").match(pattern) ?? []).map(
        (name) => `${page}: ${name}`,
      ),
    );
    // A step's field, and the headings of a table.
    const isUnrelated = /steps\.md: `until`$|bullmq-import\.md: (FAILED|COMPLETED)$/u;
    assert.deepEqual(
      found.filter((one) => !isUnrelated.test(one)),
      [],
    );
  });

  test("are all listed in the changelog", () => {
    const changelog = readFileSync(
      new URL("../../../src/docs/changelog.md", import.meta.url),
      "utf8",
    );
    const [, section = ""] = /### Deprecated HTTP names(.*?)\n### /su.exec(changelog) ?? [];
    assert.deepEqual(
      words.filter((word) => !section.includes(word)),
      [],
    );
  });
});
