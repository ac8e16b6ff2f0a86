/** The table of codeQ's operations: every row works, and /v1/codeq serves nothing else. */

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { parseTokensFile } from "../../../../../src/server/auth/token-entries.ts";
import {
  codeqOperations,
  type Spelling,
  type Spellings,
} from "../../../../../src/server/edge/http/codeq/operations.ts";
import { ResponseTranslator } from "../../../../../src/server/edge/http/codeq/responses.ts";
import { type HttpRoute, pathsOf } from "../../../../../src/server/edge/http/route.ts";
import { allRoutes } from "../../../../../src/server/edge/http/routes/index.ts";
import { features } from "../../../../../src/server/node/features.ts";
import { withCodeqNames } from "./fakes/codeq-client.ts";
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
const table = Object.entries(codeqOperations).map(([endpoint, operation]) => {
  const route = routes.find((one) => one.endpoint === endpoint);
  return { route: present(route, endpoint), ...operation };
});
const roles = ["producer", "worker", "admin"];
const tokens = parseTokensFile(
  [
    { token: "owner", subject: "owner", roles },
    { token: "guest", subject: "guest", roles, queues: ["open"] },
  ],
  { tokenBytesMin: 1 },
);
const owner = { authorization: "Bearer owner" };

let http: Harness;
before(async () => {
  http = await startHttp({ tokens });
});
after(closeAll);

/** Returns each row with the native names that lead to it. */
function rowsOf(names: Spellings = {}, path: string[] = []): [string[], Spelling][] {
  return Object.entries(names).flatMap(([name, row]) => [
    [[...path, name], row] as [string[], Spelling],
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

test("/v1/codeq serves the twenty operations of codeQ", () => {
  const served = routes.flatMap((route) =>
    pathsOf(route)
      .filter(([url]) => url.startsWith("/v1/codeq/"))
      .map(([url]) => route.endpoint.replace(/ .*/u, ` ${url.slice("/v1/codeq".length)}`)),
  );
  assert.deepEqual(served.sort(), [
    "DELETE /admin/topics/:queue",
    "GET /admin/queues",
    "GET /admin/queues/:queue",
    "GET /admin/topics/:queue",
    "GET /raft/status",
    "GET /tasks/:id",
    "GET /tasks/:id/result",
    "POST /admin/tasks/cleanup",
    "POST /tasks",
    "POST /tasks/:id/abandon",
    "POST /tasks/:id/heartbeat",
    "POST /tasks/:id/nack",
    "POST /tasks/:id/result",
    "POST /tasks/batch",
    "POST /tasks/batch/results",
    "POST /tasks/claim",
    "POST /tasks/claim/batch",
    "POST /workers/subscriptions",
    "POST /workers/subscriptions/:id/heartbeat",
    "PUT /admin/topics/:queue",
  ]);
});

test("/v1 does not accept codeQ's paths and names", async () => {
  assertRejected(await http.get("/v1/admin/queues", owner), 404, "not_found");
  const task = { queue: "q", command: "q", payload: 1 };
  assertRejected(await http.post("/v1/tasks", task, owner), 400, "invalid_argument", "command");
  assertRejected(await http.get("/v1/tasks?command=q", owner), 400, "invalid_argument", "command");
});

describe("every row of the table", () => {
  test("names a field of the schemas, and none of codeQ's names has a native meaning", () => {
    for (const { route, body, response } of table) {
      const lists = Object.keys(route.body?.properties ?? {}).filter(
        (name) => body?.[name]?.fields,
      );
      const items = route.item ? lists.map((name) => [name, route.item]) : [];
      const parts: [Spellings | undefined, unknown][] = [
        [body, { properties: { ...route.body?.properties, ...Object.fromEntries(items) } }],
        [response, route.response[1]],
      ];
      for (const [names, schema] of parts) {
        for (const [path, { name }] of rowsOf(names)) {
          let fields = propertiesOf(schema as Schema);
          for (const outer of path.slice(0, -1)) fields = propertiesOf(fields[outer] as Schema);
          const at = `${route.endpoint} ${path.join(".")}`;
          assert.ok((path.at(-1) ?? "") in fields, at);
          assert.ok(name === undefined || !(name in fields), at);
        }
      }
    }
  });

  test("accepts only fields that its route has", () => {
    const namesIn = (schema?: Schema): string[] =>
      Object.entries(propertiesOf(schema)).flatMap(([name, one]) => [
        name,
        ...namesIn(one as Schema),
      ]);
    for (const { route, accepts = [], body } of table) {
      const known = [...namesIn(route.body as Schema), ...namesIn(route.item)];
      const renamed = rowsOf(body).map(([, { name }]) => name);
      const unknown = accepts.filter((name) => !known.includes(name) && !renamed.includes(name));
      assert.deepEqual(unknown, [], route.endpoint);
    }
  });

  test("of a body is validated, and errors name it as codeQ does", async () => {
    for (const { route, body, path: codeqPath = pathOf(route) } of table) {
      for (const [path, { name }] of rowsOf(body)) {
        if (name === undefined) continue;
        const native = path.at(-1) as string;
        const prefix = path.length > 1 ? `${path[0]}[0].` : "";
        const sent = exampleWith(route, path, { [native]: true });
        const expected = failureOf(await send(route, `/v1${pathOf(route)}`, sent));
        assert.equal(expected["field"], prefix + native, route.endpoint);
        const translated = withCodeqNames(sent, body) as object;
        const { field, error } = failureOf(await send(route, `/v1/codeq${codeqPath}`, translated));
        assert.deepEqual(
          [field, error],
          [prefix + name, String(expected["error"]).replace(native, name)],
        );
      }
    }
  });

  /** Returns an object with every field of `names`, and what a caller should get for it. */
  function sampleOf(names: Spellings, turn: number): [Values, Values] {
    // User data that has the names of the table, and characters that end JSON values.
    const payload = {
      ...Object.fromEntries(Object.keys(names).map((n) => [n, "failed"])),
      s: '\\"}],é\\',
    };
    const [native, codeq]: [Values, Values] = [{ payload }, { payload }];
    for (const [field, { name, values, keepsBoth, fields, marksError }] of Object.entries(names)) {
      if (marksError) continue;
      const choices = Object.entries(values ?? { queue: "queue" });
      let pair: unknown[] = present(choices[turn % choices.length], "a value");
      if (fields) pair = sampleOf(fields, turn).map((one) => (turn % 2 ? [one, one] : one));
      native[field] = pair[0];
      if (keepsBoth) codeq[field] = pair[0];
      codeq[name ?? field] = pair[1];
    }
    return [native, codeq];
  }

  test("of a response is translated, and payloads are not", () => {
    for (const { route, response = {} } of table) {
      for (let turn = 0; turn < 8; turn++) {
        const [native, codeq] = sampleOf(response, turn);
        const translator = () => new ResponseTranslator(JSON.stringify(native), String);
        const text = translator().translate(response);
        assert.deepEqual(JSON.parse(text), codeq, route.endpoint);
        const parts: string[] = [];
        Array.from(translator().translateInSlices(response, (part) => parts.push(part)));
        assert.equal(parts.join(""), text);
      }
    }
  });
});

describe("a client of codeQ", () => {
  test("gets its payload byte for byte, also in a long response", async () => {
    const payload = `{ "queue" : "\\"}é", "state":"ready", "n": 12345678901234567890, "x": "${"€".repeat(300)}" }`;
    const items = Array(200).fill(`{"command":"mail","payload":${payload}}`);
    const sent = `{"tasks":[${items},{"command":5,"payload":1}]}`;
    const { body } = await http.post("/v1/codeq/tasks/batch", sent, owner);
    const results = body["results"] as { task?: Values; error?: string }[];
    assert.equal(results.filter(({ task }) => task?.["payload"] === payload).length, 200);
    assert.equal(results[200]?.error, "tasks[200].command must be string");
    const stored = ` ["${"é".repeat(70_000)}"] `;
    http.router.stubTask = async () => taskView({ id, payload: Buffer.from(stored) });
    const task = await http.get(`/v1/codeq/tasks/${id}`, owner);
    assert.deepEqual([task.body["payload"], task.body["status"]], [stored, "PENDING"]);
  });

  test("gets errors with its own names and values", async () => {
    const errorOf = async (path: string, body: object) =>
      (await http.post(`/v1/codeq${path}`, body, owner)).body["error"];
    const result = `/tasks/${id}/result`;
    assert.equal(await errorOf("/tasks", { payload: 1 }), "command is required");
    assert.equal(
      await errorOf(result, { status: "completed" }),
      "status must be one of COMPLETED,FAILED",
    );
    assert.equal(
      await errorOf(result, { status: "FAILED" }),
      "error is required when status is FAILED",
    );
  });

  test("needs the same rights", async () => {
    const guest = { authorization: "Bearer guest" };
    const task = { command: "shut", payload: 1 };
    const requests: [request: string, body: object | undefined, field: string][] = [
      ["POST /tasks", task, "command"],
      ["POST /tasks/batch", { tasks: [task] }, "tasks[0].command"],
      ["POST /tasks/claim", { commands: ["open", "shut"] }, "commands[1]"],
      [
        "POST /workers/subscriptions",
        { callbackUrl: "https://a.example", eventTypes: ["shut"] },
        "eventTypes[0]",
      ],
      ["GET /admin/queues/shut", undefined, "command"],
    ];
    for (const [request, body, field] of requests) {
      const [method = "", path] = request.split(" ");
      const failure = failureOf(await http.send(method, `/v1/codeq${path}`, body, guest));
      assert.deepEqual([failure["code"], failure["field"]], ["permission_denied", field], request);
    }
    // The native name is ignored beside codeQ's, in either order.
    for (const body of [
      { queue: "open", ...task },
      { ...task, queue: "open" },
    ]) {
      assert.equal((await http.post("/v1/codeq/tasks", body, guest)).status, 403);
    }
  });

  test("may send any field that codeQ ignores", async () => {
    const post = (path: string, body: object) => http.post(`/v1/codeq${path}`, body, owner);
    const task = { command: "q", payload: 1, fairnessKey: "7 8", workflowId: 42, onDuplicate: 1 };
    assert.equal((await post("/tasks", task)).status, 202);
    assert.doesNotMatch((await post("/tasks/batch", { tasks: [task] })).text, /error|7 8/u);
    const unnamed = await post("/tasks", { queue: "q", payload: 1 });
    assertRejected(unnamed, 400, "invalid_argument", "command");
    assert.equal((await post(`/tasks/${id}/nack`, { error: { code: 1 } })).status, 200);
    assert.ok((await post("/tasks/claim", { queues: 7 })).status < 300);
  });
});

test("an unknown webhook state is rejected with the allowed ones", async () => {
  const { text } = await http.send("PUT", "/v1/queues/q", { webhookStates: ["x"] }, owner);
  assert.match(text, /webhookStates\[0\] must be one of completed,/u);
});
